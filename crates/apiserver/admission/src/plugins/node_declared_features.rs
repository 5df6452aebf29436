//! NodeDeclaredFeatureValidator: refuses a resize of a running pod that needs features its node lacks.
//!
//! Source: Kubernetes 1.36 plugin/pkg/admission/nodedeclaredfeatures and component-helpers
//! `nodedeclaredfeatures/features`, the features that an update can need.
//! Not here: which nodes are suitable for a new pod (scheduler).

use apimachinery::Value;
use apimachinery::status::Status;
use apimachinery::views::View;
use apimachinery::views::corev1::{ContainerRestartPolicy, Node, Pod};

use super::pod_resize::{node_of_pod, old_if_resized_on_node};
use crate::Attributes;

pub(crate) async fn check(attributes: &Attributes<'_>, pod: &Value) -> Result<(), Status> {
    let pod = Pod::of(pod);
    let Some(old) = old_if_resized_on_node(attributes, pod) else { return Ok(()) };
    let mut missing = needed(old, pod);
    if missing.is_empty() {
        return Ok(());
    }
    let node = node_of_pod(attributes, pod).await?;
    missing.retain(|feature| !Node::of(node.value()).status().declared_features().contains(feature));
    if missing.is_empty() {
        return Ok(());
    }
    Err(attributes.forbidden(format_args!(
        "pod update requires features {} which are not available on node {:?}",
        missing.join(", "),
        pod.spec().node_name()
    )))
}

/// The features that a node needs for this update.
fn needed<'a>(old: Pod<'a>, new: Pod<'a>) -> Vec<&'static str> {
    let of_init_containers = |pod: Pod<'a>| {
        let containers = pod.spec().init_containers().iter();
        let not_sidecars =
            containers.filter(|container| container.restart_policy_enum() != ContainerRestartPolicy::Always);
        not_sidecars.map(|container| container.resources())
    };
    let mut needed = Vec::new();
    if old.spec().resources().is_set() != new.spec().resources().is_set()
        || !old.spec().resources().is_same(new.spec().resources())
    {
        needed.push("InPlacePodLevelResourcesVerticalScaling");
    }
    if of_init_containers(old).zip(of_init_containers(new)).any(|(old, new)| !old.is_same(new)) {
        needed.push("InPlacePodVerticalScalingInitContainers");
    }
    needed
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_some_changes_need_a_feature() {
        let size = |cpu: &str| json!({"requests": {"cpu": cpu}, "limits": {"cpu": cpu}});
        let old = json!({"status": {"qosClass": "Guaranteed"}, "spec": {
            "resources": size("1"), "containers": [{"resources": size("1")}],
            "initContainers": [{"resources": size("1")}, {"resources": size("1"), "restartPolicy": "Always"}]}});
        for (resized, expected) in [
            ("/spec/containers/0/resources", &[][..]),
            ("/spec/initContainers/1/resources", &[]),
            ("/spec/initContainers/0/resources", &["InPlacePodVerticalScalingInitContainers"]),
            ("/spec/resources", &["InPlacePodLevelResourcesVerticalScaling"]),
        ] {
            let mut new = old.clone();
            *new.pointer_mut(resized).unwrap() = size("2");
            assert_eq!(needed(Pod::of(&old), Pod::of(&new)), expected, "{resized}");
        }
    }
}
