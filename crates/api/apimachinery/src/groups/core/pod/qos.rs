//! The quality of service class of a pod. Source: upstream `pkg/apis/core/helper/qos`.

use super::defaults::is_of_pods;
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
    class_by(spec, spec.resources().option())
}

/// The pod's own resources count only if they have an amount.
pub(super) fn class_since_37(spec: PodSpec<'_>) -> &'static str {
    let own = spec.resources();
    let has_amount = own.requests().iter().chain(own.limits().iter()).any(|(name, _)| is_of_pods(name));
    class_by(spec, has_amount.then_some(own))
}

fn class_by<'a>(spec: PodSpec<'a>, own: Option<ResourceRequirements<'a>>) -> &'static str {
    let amount = |amounts: Map<'_, views::Quantity<'_>>, name: &str| {
        amounts.get(name)?.amount().filter(|amount| *amount > Quantity::ZERO)
    };
    let all: Vec<ResourceRequirements<'_>> = match own {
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
