//! Which requests of a pod count during a resize, when its spec and its node state different ones.
//!
//! In 1.36 each container counts with its largest request. From 1.37 on, the pod counts with the largest of three sums:
//! what it asks for, what its node has allocated, and what its node has applied. The spec does not count if the node
//! has found the resize infeasible. Source: k8s.io/component-helpers `AggregateContainerRequests`.

use std::collections::BTreeMap;

use apimachinery::version::Release;
use apimachinery::views::corev1::PodConditionType;
use apimachinery::views::{View, corev1};

use super::{ResourceList, Resources, is_sidecar};

/// Which request of each container goes into a sum.
#[derive(Clone, Copy)]
pub(super) enum Stage {
    Largest,
    Desired,
    Allocated,
    Applied,
}

pub(super) struct Resize<'a> {
    /// The sums to compare.
    pub(super) stages: &'static [Stage],
    /// Sums that the node reports for the whole pod, which are compared too.
    pub(super) reported: Stated<'a>,
    statuses: BTreeMap<&'a str, corev1::ContainerStatus<'a>>,
    is_infeasible: bool,
}

impl<'a> Resize<'a> {
    pub(super) fn of(pod: corev1::Pod<'a>, release: Release) -> Resize<'a> {
        let status = pod.status();
        let pending = status
            .conditions()
            .iter()
            .find(|condition| condition.type_enum() == PodConditionType::PodResizePending);
        let is_infeasible = pending.is_some_and(|condition| condition.reason() == "Infeasible");
        let statuses = status.container_statuses().iter().chain(status.init_container_statuses());
        let mut statuses: BTreeMap<&str, _> = statuses.map(|status| (status.name(), status)).collect();
        let sums = [status.resources().requests(), status.allocated_resources()];
        let mut reported = Stated([None; 3]);
        let stages: &[Stage] = if release < Release(37) {
            for container in pod.spec().init_containers().iter().filter(|container| !is_sidecar(*container)) {
                statuses.remove(container.name());
            }
            &[Stage::Largest]
        } else if sums.iter().all(|sum| !sum.is_empty()) {
            reported = Stated([Some(sums[0]), Some(sums[1]), None]);
            if is_infeasible { &[] } else { &[Stage::Desired] }
        } else if is_infeasible {
            &[Stage::Allocated, Stage::Applied]
        } else if statuses.is_empty() {
            &[Stage::Desired]
        } else {
            &[Stage::Desired, Stage::Allocated, Stage::Applied]
        };
        Resize { stages, reported, statuses, is_infeasible }
    }

    pub(super) fn stated(&self, container: corev1::Container<'a>, stage: Stage) -> Stated<'a> {
        let status = self.statuses.get(container.name());
        let filled = |list: &ResourceList<'_>| !list.is_empty();
        let desired = || (!self.is_infeasible).then(|| container.resources().requests());
        let allocated = || status.map(|status| status.allocated_resources()).filter(filled).or_else(desired);
        let list = match stage {
            Stage::Largest => {
                let reported = status.map(|status| (status.resources(), status.allocated_resources()));
                return self.largest_of(container.resources(), reported);
            }
            Stage::Desired => desired(),
            Stage::Allocated => allocated(),
            Stage::Applied => {
                status.map(|status| status.resources().requests()).filter(filled).or_else(allocated)
            }
        };
        Stated([list, None, None])
    }

    /// The requests in the spec, and the applied and allocated requests that the kubelet reports in the status.
    pub(super) fn largest_of(
        &self,
        spec: corev1::ResourceRequirements<'a>,
        reported: Option<(corev1::ResourceRequirements<'a>, ResourceList<'a>)>,
    ) -> Stated<'a> {
        Stated(match reported.filter(|(applied, _)| applied.is_set()) {
            None => [Some(spec.requests()), None, None],
            Some((applied, allocated)) => {
                [(!self.is_infeasible).then(|| spec.requests()), Some(applied.requests()), Some(allocated)]
            }
        })
    }
}

/// Lists of requests of which the largest counts, for each resource.
pub(super) struct Stated<'a>([Option<ResourceList<'a>>; 3]);

impl<'a> Stated<'a> {
    pub(super) fn names(&self) -> impl Iterator<Item = &'a str> {
        self.0.iter().flatten().flat_map(|list| list.keys())
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.0.iter().flatten().any(|list| list.contains_key(name))
    }

    pub(super) fn largest(&self) -> Resources {
        let mut largest = Resources::default();
        self.0.iter().flatten().for_each(|list| largest.raise_to(&Resources::from_list(*list)));
        largest
    }
}
