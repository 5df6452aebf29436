//! LimitPodHardAntiAffinityTopology: required anti-affinity is allowed only between nodes, not between larger domains.
//!
//! The text is upstream's (`plugin/pkg/admission/antiaffinity`).

use apimachinery::Value;
use apimachinery::status::Status;
use apimachinery::views::View;
use apimachinery::views::corev1::Pod;
use storage::resources::PODS;

use crate::Attributes;

const HOST_NAME: &str = "kubernetes.io/hostname";

pub(crate) fn check(attributes: &Attributes<'_>, pod: &Value) -> Result<(), Status> {
    if !attributes.creates_or_updates(PODS) {
        return Ok(());
    }
    let anti_affinity = Pod::of(pod).spec().affinity().pod_anti_affinity();
    let terms = anti_affinity.required_during_scheduling_ignored_during_execution();
    match terms.iter().map(|term| term.topology_key()).find(|key| *key != HOST_NAME) {
        None => Ok(()),
        Some(key) => Err(attributes.forbidden(format_args!(
            "affinity.PodAntiAffinity.RequiredDuringScheduling has TopologyKey {key} but only key {HOST_NAME} is allowed"
        ))),
    }
}
