//! RuntimeClass: sets the overhead, the node selector and the tolerations of pods with a runtime class.
//!
//! Texts are upstream's (`plugin/pkg/admission/runtimeclass`).

use std::sync::Arc;

use apimachinery::Value;
use apimachinery::status::{Status, quote};
use apimachinery::views::corev1::{Pod, PodMut, PodSpecMut};
use apimachinery::views::nodev1::RuntimeClass;
use apimachinery::views::{View, ViewMut};
use storage::object::Object;
use storage::resources::{PODS, RUNTIME_CLASSES};

use super::tolerations::coverage;
use crate::Attributes;

/// The pod contradicts its class.
#[derive(Debug, thiserror::Error)]
enum Conflict {
    #[error("pod rejected: Pod Overhead set without corresponding RuntimeClass defined Overhead")]
    UndefinedOverhead,
    #[error("pod rejected: Pod's Overhead doesn't match RuntimeClass's defined Overhead")]
    OtherOverhead,
    #[error(
        "conflict: runtimeClass.scheduling.nodeSelector[{key}] = {of_class}; pod.spec.nodeSelector[{key}] = {of_pod}"
    )]
    NodeSelector { key: String, of_class: String, of_pod: String },
}

pub(crate) async fn admit(attributes: &Attributes<'_>, pod: &mut Value) -> Result<(), Status> {
    if !attributes.creates(PODS) {
        return Ok(());
    }
    let Some(class) = class_of(attributes, Pod::of(pod)).await? else { return Ok(()) };
    apply(RuntimeClass::of(class.value()), PodMut::of(pod).spec())
        .map_err(|conflict| attributes.forbidden(conflict))
}

/// Policies and webhooks may have changed the class or the overhead.
pub(crate) async fn check(attributes: &Attributes<'_>, pod: &Value) -> Result<(), Status> {
    if !attributes.creates(PODS) {
        return Ok(());
    }
    let class = class_of(attributes, Pod::of(pod)).await?;
    let own = Pod::of(pod).spec().overhead();
    match class.as_ref().and_then(|class| RuntimeClass::of(class.value()).overhead().option()) {
        Some(overhead) => attributes.require(own.is_same(overhead.pod_fixed()), Conflict::OtherOverhead),
        None => {
            let is_set = !own.is_empty() || attributes.empty_fields.lock().contains("spec.overhead");
            attributes.require(!is_set, Conflict::UndefinedOverhead)
        }
    }
}

async fn class_of(attributes: &Attributes<'_>, pod: Pod<'_>) -> Result<Option<Arc<Object>>, Status> {
    match pod.spec().runtime_class_name() {
        None => Ok(None),
        Some("") => Err(Status::unforeseen("resource name may not be empty")),
        Some(name) => attributes.look_up(RUNTIME_CLASSES, name).await?.map(Some).ok_or_else(|| {
            attributes.forbidden(format_args!("pod rejected: RuntimeClass {} not found", quote(name)))
        }),
    }
}

fn apply(class: RuntimeClass<'_>, mut spec: PodSpecMut<'_>) -> Result<(), Conflict> {
    if let Some(overhead) = class.overhead().option() {
        let own = spec.view().overhead();
        if !own.is_empty() && !own.is_same(overhead.pod_fixed()) {
            return Err(Conflict::OtherOverhead);
        }
        spec.overhead().set_json(overhead.pod_fixed().json().clone());
    }
    for (key, of_class) in class.scheduling().node_selector().iter() {
        if let Some(of_pod) = spec.view().node_selector().get(key).filter(|of_pod| *of_pod != of_class) {
            let [key, of_class, of_pod] = [key, of_class, of_pod].map(str::to_owned);
            return Err(Conflict::NodeSelector { key, of_class, of_pod });
        }
        spec.node_selector().insert(key, of_class);
    }
    if let Some(scheduling) = class.scheduling().option() {
        coverage::merge(&mut spec, scheduling.tolerations().as_slice());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn apply(class: &Value, spec: &mut Value) -> Result<(), Conflict> {
        super::apply(RuntimeClass::of(class), PodSpecMut::of(spec))
    }

    #[test]
    fn a_class_adds_its_overhead_and_its_place() {
        let class = json!({"overhead": {"podFixed": {"cpu": "8"}}, "scheduling": {"nodeSelector": {"a": "b"},
            "tolerations": [{"key": "k", "operator": "Exists"}]}});
        let mut spec = json!({"runtimeClassName": "kata"});
        apply(&class, &mut spec).unwrap();
        assert_eq!(spec["overhead"], json!({"cpu": "8"}));
        assert_eq!((&spec["nodeSelector"]["a"], &spec["tolerations"][0]["key"]), (&json!("b"), &json!("k")));
        let once = spec.clone();
        apply(&class, &mut spec).unwrap();
        assert_eq!(spec, once);
        assert!(apply(&class, &mut json!({"overhead": {"cpu": "1"}})).is_err());
        assert!(apply(&class, &mut json!({"nodeSelector": {"a": "c"}})).is_err());
    }
}
