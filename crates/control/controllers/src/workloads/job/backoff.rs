//! The pause before a job replaces failed pods, which doubles with each failure in a row.
//!
//! The failures of a job are kept in memory, as upstream does, because its failed pods may be gone. Those of an index
//! are in the annotations of its last pod.

use std::collections::{HashMap, HashSet};

use apimachinery::views::batchv1::Job;
use apimachinery::views::corev1::{ConditionStatus, Pod};
use reconciler::prelude::*;

use super::{attempt, counts, has_ended, has_failed, has_succeeded, is_tracked};
use crate::workloads::{pods, to_i64};

/// Source: upstream `DefaultJobPodFailureBackOff`, `MaxJobPodFailureBackOff`.
const PAUSE_S: i64 = 10;
const PAUSE_S_MAX: i64 = 600;

/// By uid of the job.
#[derive(Default)]
pub(super) struct Backoffs(HashMap<String, Record>);

/// The ends that are final, because the job has counted them. Until then, the end of a pod may still change.
#[derive(Default)]
struct Record {
    failures: Failures,
    /// Uids of the pods in `failures` that still have their finalizer.
    counted: HashSet<String>,
}

/// Those since the job's last success.
#[derive(Clone, Copy, Default)]
struct Failures {
    count: i64,
    last_ended_s: i64,
}

impl Failures {
    /// With pods that the job counts at once. Only among these does the order of the ends matter.
    fn with(self, ended: &[Pod<'_>]) -> Failures {
        let ends = |succeeded: bool| {
            ended.iter().filter(move |pod| has_succeeded(**pod) == succeeded).map(|pod| ended_s(*pod))
        };
        let success_s = ends(true).max();
        let later: Vec<i64> = ends(false).filter(|end_s| Some(*end_s) > success_s).collect();
        let before = if success_s.is_some() { Failures::default() } else { self };
        Failures {
            count: before.count + to_i64(later.len()),
            last_ended_s: later.into_iter().max().unwrap_or(before.last_ended_s),
        }
    }
}

impl Record {
    fn lacks(&self, job: Job<'_>, pod: Pod<'_>) -> bool {
        is_tracked(pod)
            && (has_succeeded(pod) || has_failed(job, pod))
            && counts(job, pod)
            && !self.counted.contains(pod.meta().uid())
    }
}

impl Backoffs {
    pub(super) fn observe(&mut self, cache: &Cache, change: &Change<'_>) {
        if let Some(job) = change.of::<Job>().filter(|job| job.new.is_none_or(has_ended)) {
            self.0.remove(job.latest.meta().uid());
        }
        let released = change.of::<Pod>().filter(|pod| !pod.new.is_some_and(is_tracked));
        let Some(pod) = released.and_then(|pod| pod.old).filter(|pod| is_tracked(*pod)) else { return };
        let Some(owner) = pod.meta().controller() else { return };
        let job = cache.get::<Job>(pod.meta().namespace(), owner.name);
        let Some(job) = job.filter(|job| job.meta().uid() == owner.uid && !has_ended(*job)) else { return };
        let record = self.0.entry(owner.uid.to_owned()).or_default();
        if record.lacks(job, pod) {
            // It is the first to lose its finalizer of the pods that the job has counted at once.
            let others = cache.dependents(job.meta()).filter(|other| record.lacks(job, *other));
            let ended: Vec<Pod<'_>> = others.chain([pod]).collect();
            record.failures = record.failures.with(&ended);
            record.counted.extend(ended.iter().map(|pod| pod.meta().uid().to_owned()));
        }
        record.counted.remove(pod.meta().uid());
    }

    /// The time before which the job creates no pod.
    pub(super) fn until_s(&self, job: Job<'_>, pods: &[Pod<'_>]) -> i64 {
        let empty = Record::default();
        let record = self.0.get(job.meta().uid()).unwrap_or(&empty);
        let ended: Vec<Pod<'_>> = pods.iter().copied().filter(|pod| record.lacks(job, *pod)).collect();
        let failures = record.failures.with(&ended);
        if failures.count == 0 { 0 } else { failures.last_ended_s + pause_s(failures.count) }
    }
}

/// The time before which a failed pod of an index is not replaced.
pub(super) fn of_index_until_s(failed: Pod<'_>) -> i64 {
    ended_s(failed) + pause_s(attempt(failed) + 1)
}

fn pause_s(failures: i64) -> i64 {
    (PAUSE_S << (failures - 1).clamp(0, 10)).min(PAUSE_S_MAX)
}

/// The best estimate of when a pod has ended.
fn ended_s(pod: Pod<'_>) -> i64 {
    let statuses = pod.status().container_statuses().iter().chain(pods::sidecar_statuses(pod));
    let ends: Option<Vec<i64>> =
        statuses.map(|status| status.state().terminated().finished_at().unix_s()).collect();
    let unready = pod.condition("Ready").filter(|ready| ready.status_enum() == ConditionStatus::False);
    let deleted_s = pod.object_meta().deletion_timestamp().unix_s();
    (ends.and_then(|ends| ends.into_iter().max()))
        .or_else(|| unready?.last_transition_time().unix_s())
        .or_else(|| Some(deleted_s? - pod.meta().deletion_grace_period_s().unwrap_or(0)))
        .or_else(|| pod.object_meta().creation_timestamp().unix_s())
        .unwrap_or(0)
}
