//! The status of a StatefulSet.

use apimachinery::Value;
use apimachinery::views::appsv1::{StatefulSet, StatefulSetStatus, StatefulSetStatusMut};
use apimachinery::views::corev1::Pod;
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
}

impl Census<'_> {
    fn count(&self, test: impl Fn(Pod<'_>) -> bool) -> i64 {
        to_i64(self.pods.iter().filter(|pod| test(**pod)).count())
    }

    /// As upstream, the conditions that others have written stay until something else changes.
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
        let is_ready = |pod: Pod<'_>| pod.status().phase() == "Running" && pod.is_ready();
        let is_available =
            |pod: Pod<'_>| is_ready(pod) && pods::is_available(pod, spec.min_ready_seconds(), self.now);
        let of_revision = |name: &str| self.count(|pod| !pod.is_terminating() && revision_of(pod) == name);
        let (replicas, ready, updated) =
            (to_i64(self.pods.len()), self.count(is_ready), of_revision(self.update));
        let is_complete = [replicas, ready, updated] == [spec.replicas().unwrap_or(1); 3];
        let current = if is_complete && spec.update_strategy().type_() != "OnDelete" {
            self.update
        } else {
            self.current
        };
        let mut status = json!({});
        let mut fields = StatefulSetStatusMut::of(&mut status);
        fields.observed_generation().set(self.set.meta().generation());
        fields.ready_replicas().set(ready);
        fields.current_replicas().set(of_revision(current));
        fields.updated_replicas().set(updated);
        fields.replicas().set(replicas);
        fields.available_replicas().set(self.count(is_available));
        fields.current_revision().set(current);
        fields.update_revision().set(self.update);
        fields.collision_count().set(self.set.status().collision_count().unwrap_or(0));
        status
    }
}
