//! RuntimeClass: sets the overhead, the node selector and the tolerations of pods with a runtime class.
//!
//! Texts are upstream's (`plugin/pkg/admission/runtimeclass`).

use apimachinery::Value;
use apimachinery::status::Status;
use apimachinery::views::corev1::{Pod, PodMut, PodSpecMut};
use apimachinery::views::nodev1::RuntimeClass;
use apimachinery::views::{View, ViewMut};
use storage::resources::{PODS, RUNTIME_CLASSES};

use super::tolerations::add_if_missing;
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
    let class = class_of(attributes, pod).await?;
    apply(RuntimeClass::of(&class), PodMut::of(pod).spec()).map_err(|conflict| attributes.forbidden(conflict))
}

/// After all mutations, the pod must have the overhead of its class and no other.
pub(crate) async fn check(attributes: &Attributes<'_>, pod: &Value) -> Result<(), Status> {
    if !attributes.creates(PODS) {
        return Ok(());
    }
    let (class, own) = (class_of(attributes, pod).await?, Pod::of(pod).spec().overhead());
    match RuntimeClass::of(&class).overhead().option() {
        None if !own.is_empty() => Err(attributes.forbidden(Conflict::UndefinedOverhead)),
        Some(overhead) if !own.is_same(overhead.pod_fixed()) => {
            Err(attributes.forbidden(Conflict::OtherOverhead))
        }
        _ => Ok(()),
    }
}

/// Null for a pod without a class.
async fn class_of(attributes: &Attributes<'_>, pod: &Value) -> Result<Value, Status> {
    match Pod::of(pod).spec().runtime_class_name() {
        None => Ok(Value::Null),
        Some("") => Err(Status::unforeseen("resource name may not be empty")),
        Some(name) => match attributes.look_up(RUNTIME_CLASSES, name).await? {
            Some(class) => Ok((**class.value()).clone()),
            None => {
                Err(attributes.forbidden(format_args!("pod rejected: RuntimeClass \"{name}\" not found")))
            }
        },
    }
}

fn apply(class: RuntimeClass<'_>, mut spec: PodSpecMut<'_>) -> Result<(), Conflict> {
    let own = spec.view().overhead();
    match class.overhead().pod_fixed().option() {
        None => {}
        Some(overhead) if !own.is_empty() && !own.is_same(overhead) => {
            return Err(Conflict::OtherOverhead);
        }
        Some(overhead) => spec.overhead().set_json(overhead.json().clone()),
    }
    for (key, of_class) in class.scheduling().node_selector().iter() {
        if let Some(of_pod) = spec.view().node_selector().get(key).filter(|of_pod| *of_pod != of_class) {
            let [key, of_class, of_pod] = [key, of_class, of_pod].map(str::to_owned);
            return Err(Conflict::NodeSelector { key, of_class, of_pod });
        }
        spec.node_selector().insert(key, of_class);
    }
    for toleration in class.scheduling().tolerations() {
        add_if_missing(&mut spec, toleration.json().clone());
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
