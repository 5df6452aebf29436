//! The status of a StatefulSet.

use apimachinery::Value;
use apimachinery::version::Release;
use apimachinery::views::appsv1::{
    StatefulSet, StatefulSetStatus, StatefulSetStatusMut, StatefulSetUpdateStrategyType,
};
use apimachinery::views::corev1::{Pod, PodPhase};
use reconciler::prelude::*;
use serde_json::json;

use super::revision_of;
use crate::workloads::{pods, to_i64};

/// The pods of a set, and the names of the revisions that they are updated from and to.
pub(super) struct Census<'a> {
    pub(super) set: StatefulSet<'a>,
    pub(super) pods: &'a [Pod<'a>],
    pub(super) current: &'a str,
    pub(super) update: &'a str,
    pub(super) now: Now,
    pub(super) release: Release,
}

fn is_ready(pod: Pod<'_>) -> bool {
    pod.status().phase_enum() == PodPhase::Running && pod.is_ready()
}

impl Census<'_> {
    fn count(&self, test: impl Fn(Pod<'_>) -> bool) -> i64 {
        to_i64(self.pods.iter().filter(|pod| test(**pod)).count())
    }

    fn of_revision(&self, name: &str) -> i64 {
        self.count(|pod| !pod.is_terminating() && revision_of(pod) == name)
    }

    /// As upstream, only the numbers count: a superfluous pod stands in for a missing one.
    pub(super) fn completes_update(&self) -> bool {
        let (spec, pods) = (self.set.spec(), to_i64(self.pods.len()));
        self.current != self.update
            && (spec.update_strategy().type_enum() != StatefulSetUpdateStrategyType::OnDelete
                || self.release >= Release(37))
            && [pods, self.count(is_ready), self.of_revision(self.update)]
                == [spec.replicas().unwrap_or(1); 3]
    }

    /// Before 1.37, the conditions that others have written stay only until something else changes.
    pub(super) fn status(&self) -> Value {
        let status = self.counts();
        let mut known = self.set.status().json().clone();
        StatefulSetStatusMut::of(&mut known).conditions().remove();
        if StatefulSetStatus::of(&known).is_same(StatefulSetStatus::of(&status)) {
            return self.set.status().json().clone();
        }
        status
    }

    /// When the update has deleted a pod.
    pub(super) fn status_after_deletion(&self) -> Value {
        let mut status = self.counts();
        let left = StatefulSetStatus::of(&status).current_replicas() - 1;
        StatefulSetStatusMut::of(&mut status).current_replicas().set(left.max(0));
        status
    }

    fn counts(&self) -> Value {
        let spec = self.set.spec();
        let is_available =
            |pod: Pod<'_>| is_ready(pod) && pods::is_available(pod, spec.min_ready_seconds(), self.now);
        let current = if self.completes_update() { self.update } else { self.current };
        let mut status = json!({});
        let mut fields = StatefulSetStatusMut::of(&mut status);
        fields.observed_generation().set(self.set.meta().generation());
        fields.ready_replicas().set(self.count(is_ready));
        fields.current_replicas().set(self.of_revision(current));
        fields.updated_replicas().set(self.of_revision(self.update));
        fields.replicas().set(to_i64(self.pods.len()));
        fields.available_replicas().set(self.count(is_available));
        fields.current_revision().set(current);
        fields.update_revision().set(self.update);
        fields.collision_count().set(self.set.status().collision_count().unwrap_or(0));
        if self.release >= Release(37) && !self.set.conditions().is_empty() {
            fields.conditions().set_json(self.set.copy_conditions().into());
        }
        status
    }
}
