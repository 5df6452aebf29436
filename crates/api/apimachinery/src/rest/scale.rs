//! The `scale` subresource: the replicas of a workload as an `autoscaling/v1` Scale.

use serde_json::json;

use crate::checks::metadata;
use crate::kinds::Resource;
use crate::status::{FieldError, GroupKind, Status, quote};
use crate::structural::object::{ScalePaths, at};
use crate::views::autoscalingv1::{Scale, ScaleMut};
use crate::views::{View, ViewMut, collect_errors};
use crate::{Value, meta, names};

/// What a patch finds in the Scale of a custom object that has no replicas.
const NO_REPLICAS: i64 = i32::MIN as i64;

/// The Scale for a GET.
pub fn read(resource: &Resource, workload: &Value) -> Result<Value, Status> {
    match missing_path(resource, workload) {
        Some(path) => {
            Err(Status::internal(format!("the spec replicas field {} does not exist", quote(path))))
        }
        None => Ok(of(resource, workload)),
    }
}

/// The Scale that a request changes.
pub fn before_write(resource: &Resource, workload: &Value) -> Value {
    let mut scale = of(resource, workload);
    if missing_path(resource, workload).is_some() {
        ScaleMut::of(&mut scale).spec().replicas().set(NO_REPLICAS);
    }
    scale
}

/// [`apply`] with the refusals of a request.
pub fn write(resource: &Resource, workload: &Value, scale: &Value) -> Result<Value, Status> {
    if resource.custom.is_some() && Scale::of(scale).spec().replicas() == NO_REPLICAS {
        let path = quote(&paths(resource).spec_replicas);
        return Err(Status::bad_request(format!("the spec replicas field {path} cannot be empty")));
    }
    let name = meta::of(workload).name();
    apply(resource, workload, scale)
        .map_err(|errors| Status::invalid(GroupKind::new("autoscaling", "Scale"), name, &errors))
}

/// The path of a custom object's replicas, if nothing is there.
fn missing_path<'r>(resource: &'r Resource, workload: &Value) -> Option<&'r str> {
    let path = &resource.custom.as_ref()?.scale.as_ref()?.spec_replicas;
    matches!(at(workload, path), Ok(None)).then_some(path)
}

/// The Scale of a workload.
pub fn of(resource: &Resource, workload: &Value) -> Value {
    let paths = paths(resource);
    let read = |path: &str| at(workload, path).ok().flatten();
    let count = |path: &str| read(path).and_then(Value::as_i64).unwrap_or(0);
    let custom_selector = || Some(read(paths.label_selector.as_ref()?)?.as_str()?.to_owned());
    let mut value = json!({"kind": "Scale", "apiVersion": "autoscaling/v1", "metadata": {}, "spec": {}});
    let mut scale = ScaleMut::of(&mut value);
    for field in ["name", "namespace", "uid", "resourceVersion", "creationTimestamp"] {
        scale.metadata().set(field, meta::of(workload).field(field).cloned());
    }
    scale.spec().replicas().set(count(&paths.spec_replicas));
    scale.status().replicas().set(count(&paths.status_replicas));
    scale
        .status()
        .selector()
        .set(resource.selector_text(workload).or_else(custom_selector).unwrap_or_default());
    value
}

/// Paths of the numbers, which custom definitions can choose.
fn paths(resource: &Resource) -> ScalePaths {
    let custom = resource.custom.as_ref().and_then(|custom| custom.scale.clone());
    custom.unwrap_or_else(|| ScalePaths {
        spec_replicas: ".spec.replicas".to_owned(),
        status_replicas: ".status.replicas".to_owned(),
        label_selector: None,
    })
}

/// The path to the desired number of replicas.
pub fn replicas_path(resource: &Resource) -> Vec<String> {
    let path = paths(resource).spec_replicas;
    path.split('.').filter(|name| !name.is_empty()).map(str::to_owned).collect()
}

/// The workload with the replicas of a Scale, and with its resource version as a precondition.
pub fn apply(resource: &Resource, workload: &Value, scale: &Value) -> Result<Value, Vec<FieldError>> {
    let errors = collect_errors(scale, |scale| {
        let scale = scale.typed::<Scale<'_>>();
        // Of a custom object, only the result is validated.
        if resource.custom.is_none() {
            if resource.release.0 < 37 {
                metadata::prefix(scale.metadata(), names::dns1123_subdomain);
                metadata::common(scale.metadata());
                metadata::known_finalizers(scale.metadata());
            }
            scale.spec().replicas().not_negative();
        }
    });
    if !errors.is_empty() {
        return Err(errors);
    }
    let mut scaled = workload.clone();
    let replicas = replicas_path(resource).iter().fold(&mut scaled, |owner, name| {
        if !owner.is_object() {
            *owner = json!({});
        }
        &mut owner[name]
    });
    *replicas = Scale::of(scale).spec().replicas().into();
    let sent = meta::of(scale);
    let mut meta = meta::of_mut(&mut scaled);
    if !sent.resource_version().is_empty() {
        meta.set_resource_version(sent.resource_version());
    }
    if !sent.uid().is_empty() {
        meta.set_uid(sent.uid());
    }
    Ok(scaled)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::find;

    #[test]
    fn a_scale_shows_and_sets_the_replicas() {
        let deployments = find("apps", "v1", "deployments").unwrap();
        let workload = json!({
            "metadata": {"name": "a", "namespace": "d", "uid": "u", "resourceVersion": "5", "labels": {"x": "y"}},
            "spec": {"replicas": 2, "selector": {"matchLabels": {"app": "a"}}}, "status": {"replicas": 1},
        });
        let scale = of(deployments, &workload);
        assert_eq!(
            scale["metadata"],
            json!({"name": "a", "namespace": "d", "uid": "u", "resourceVersion": "5"})
        );
        assert_eq!(
            (&scale["spec"], &scale["status"]),
            (&json!({"replicas": 2}), &json!({"replicas": 1, "selector": "app=a"}))
        );
        let scaled = apply(deployments, &workload, &json!({"spec": {"replicas": 7}})).unwrap();
        assert_eq!(scaled["spec"]["replicas"], 7);
        assert!(apply(deployments, &workload, &json!({"spec": {"replicas": -1}})).is_err());
    }
}
