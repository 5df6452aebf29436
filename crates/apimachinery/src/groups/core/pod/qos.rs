//! The quality of service class of a pod. Source: upstream `pkg/apis/core/helper/qos`.

use crate::quantity::Quantity;
use crate::views;
use crate::views::corev1::{Pod, PodSpec, ResourceRequirements};
use crate::views::{Map, View};

pub(super) const COMPUTE: [&str; 2] = ["cpu", "memory"];

/// The class in the status, which a client may choose when it creates the pod, or else that of the spec.
pub(super) fn reported(pod: Pod<'_>) -> &str {
    match pod.status().qos_class() {
        "" => class(pod.spec()),
        reported => reported,
    }
}

/// From the CPU and memory of the pod itself, or else of its containers.
pub(crate) fn class(spec: PodSpec<'_>) -> &'static str {
    let amount = |amounts: Map<'_, views::Quantity<'_>>, name: &str| {
        amounts.get(name)?.amount().filter(|amount| *amount > Quantity::ZERO)
    };
    let all: Vec<ResourceRequirements<'_>> = match spec.resources().option() {
        Some(own) => vec![own],
        None => spec
            .containers()
            .iter()
            .chain(spec.init_containers())
            .map(|container| container.resources())
            .collect(),
    };
    let (mut any, mut guaranteed) = (false, !all.is_empty());
    for resources in all {
        for name in COMPUTE {
            let (request, limit) = (amount(resources.requests(), name), amount(resources.limits(), name));
            any |= request.is_some() || limit.is_some();
            guaranteed &= limit.is_some() && (!resources.requests().contains_key(name) || request == limit);
        }
    }
    match (any, guaranteed) {
        (false, _) => "BestEffort",
        (true, true) => "Guaranteed",
        (true, false) => "Burstable",
    }
}
