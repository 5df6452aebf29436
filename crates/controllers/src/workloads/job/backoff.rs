//! The pause before a job replaces failed pods, which doubles with each failure in a row.
//!
//! The failures of a job are kept in memory, as upstream does, because its failed pods may be gone. Those of an index
//! are in the annotations of its last pod.

use std::collections::HashMap;

use apimachinery::views::batchv1::Job;
use apimachinery::views::corev1::Pod;
use reconciler::prelude::*;

use super::{attempt, counts, has_ended, has_failed, has_succeeded, is_tracked};
use crate::workloads::pods;

/// Source: upstream `DefaultJobPodFailureBackOff`, `MaxJobPodFailureBackOff`.
const PAUSE_S: i64 = 10;
const PAUSE_S_MAX: i64 = 600;

/// By uid of the job.
#[derive(Default)]
pub(super) struct Backoffs(HashMap<String, Failures>);

/// Those since the job's last success.
#[derive(Default)]
struct Failures {
    count: i64,
    last_pod: String,
    last_ended_s: i64,
}

impl Backoffs {
    pub(super) fn observe(&mut self, cache: &Cache, change: &Change<'_>) {
        if let Some(job) = change.of::<Job>() {
            if job.new.is_none_or(has_ended) {
                self.0.remove(job.latest.meta().uid());
            } else if job.old.is_none() {
                // After a restart, its pods may have been listed first.
                self.count_anew(cache, job.latest);
            }
        }
        let Some((old, pod)) = change.of::<Pod>().and_then(|pod| Some((pod.old, pod.new?))) else { return };
        let Some(owner) = pod.meta().controller() else { return };
        let job = cache.get::<Job>(pod.meta().namespace(), owner.name);
        let Some(job) = job.filter(|job| job.meta().uid() == owner.uid && !has_ended(*job)) else { return };
        if old.is_some_and(|old| is_tracked(old) && (has_succeeded(old) || has_failed(job, old))) {
            return;
        }
        if has_succeeded(pod) && is_tracked(pod) && counts(job, pod) && self.0.contains_key(owner.uid) {
            // A success that is reported late does not end the pause of a later failure that still waits to be counted.
            self.count_anew(cache, job);
        } else {
            self.count(cache, job, pod);
        }
    }

    /// Counts the pods that the job still tracks, in the order of their ends.
    fn count_anew(&mut self, cache: &Cache, job: Job<'_>) {
        self.0.remove(job.meta().uid());
        let mut pods: Vec<Pod<'_>> = cache.dependents(job.meta()).filter(|pod| is_tracked(*pod)).collect();
        pods.sort_by_cached_key(|pod| (ended_s(*pod), has_succeeded(*pod)));
        pods.into_iter().for_each(|pod| self.count(cache, job, pod));
    }

    fn count(&mut self, cache: &Cache, job: Job<'_>, pod: Pod<'_>) {
        if !is_tracked(pod) || !counts(job, pod) {
            return;
        }
        if has_succeeded(pod) {
            self.0.remove(job.meta().uid());
        } else if has_failed(job, pod) {
            let known = self.0.entry(job.meta().uid().to_owned()).or_default();
            known.count += 1;
            // Of the failures that the job counts at once, the pause follows the latest.
            let is_together =
                cache.get::<Pod>(pod.meta().namespace(), &known.last_pod).is_some_and(is_tracked);
            if !is_together || ended_s(pod) >= known.last_ended_s {
                (known.last_pod, known.last_ended_s) = (pod.meta().name().to_owned(), ended_s(pod));
            }
        }
    }

    /// The time before which the job creates no pod.
    pub(super) fn until_s(&self, job: Job<'_>) -> i64 {
        self.0.get(job.meta().uid()).map_or(0, |known| known.last_ended_s + pause_s(known.count))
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
    let unready = pod.condition("Ready").filter(|ready| ready.status() == "False");
    let deleted_s = pod.object_meta().deletion_timestamp().unix_s();
    (ends.and_then(|ends| ends.into_iter().max()))
        .or_else(|| unready?.last_transition_time().unix_s())
        .or_else(|| Some(deleted_s? - pod.meta().deletion_grace_period_s().unwrap_or(0)))
        .or_else(|| pod.object_meta().creation_timestamp().unix_s())
        .unwrap_or(0)
}
