//! Counts the ended pods of a job exactly once.

use std::collections::{BTreeMap, BTreeSet};

use apimachinery::Value;
use apimachinery::views::List;
use apimachinery::views::batchv1::{Job, JobStatusMut};
use apimachinery::views::corev1::Pod;
use reconciler::prelude::*;
use serde_json::json;

use super::completion::Completion;
use super::failure_policy::{self, Outcome};
use super::{
    attempt, counts, failures_before, has_failed, has_succeeded, index_of, indexes, is_indexed, is_tracked,
};
use crate::workloads::to_i64;

/// Limit of pods in `status.uncountedTerminatedPods`. Source: upstream `MaxUncountedPods`.
const UNCOUNTED_MAX: usize = 500;

pub(super) struct Tally<'a> {
    /// For decisions: all pods that have ended, whether the status has them or not.
    pub(super) succeeded: i64,
    pub(super) failed: i64,
    /// For indexed jobs.
    pub(super) completed: BTreeSet<i64>,
    pub(super) failed_indexes: BTreeSet<i64>,
    /// By index: failed pods that keep their finalizer until they are replaced, because they hold the failures of
    /// their index.
    pub(super) held: BTreeMap<i64, Pod<'a>>,
    /// Uids in `status.uncountedTerminatedPods`.
    listed: BTreeSet<&'a str>,
}

impl<'a> Tally<'a> {
    pub(super) fn of(job: Job<'a>, pods: &[Pod<'a>]) -> Tally<'a> {
        let (status, completions) = (job.status(), job.spec().completions().unwrap_or(0));
        let uncounted = status.uncounted_terminated_pods();
        let mut tally = Tally {
            succeeded: status.succeeded() + to_i64(uncounted.succeeded().len()),
            failed: status.failed() + to_i64(uncounted.failed().len()),
            completed: indexes::parse(status.completed_indexes(), completions),
            failed_indexes: indexes::parse(status.failed_indexes().unwrap_or_default(), completions),
            held: BTreeMap::new(),
            listed: uncounted.succeeded().iter().chain(uncounted.failed()).collect(),
        };
        for &pod in pods.iter().filter(|pod| is_tracked(**pod) && counts(job, **pod)) {
            if !tally.listed.contains(pod.meta().uid()) {
                tally.add(job, pod);
            }
        }
        let served: BTreeSet<i64> =
            pods.iter().filter(|pod| pod.is_active()).filter_map(|pod| index_of(job, *pod)).collect();
        let held = std::mem::take(&mut tally.held).into_iter();
        tally.held = held.filter(|(index, _)| tally.is_open(*index) && !served.contains(index)).collect();
        if is_indexed(job) {
            tally.succeeded = to_i64(tally.completed.len());
        }
        tally
    }

    fn add(&mut self, job: Job<'_>, pod: Pod<'a>) {
        let index = index_of(job, pod);
        if has_succeeded(pod) {
            self.succeeded += 1;
            self.completed.extend(index);
        } else if has_failed(job, pod) {
            let outcome = failure_policy::apply(job, pod);
            self.failed += i64::from(outcome != Outcome::Ignore);
            let Some((limit, index)) = job.spec().backoff_limit_per_index().zip(index) else { return };
            if outcome == Outcome::FailIndex || outcome != Outcome::Ignore && failures_before(pod).0 >= limit
            {
                self.failed_indexes.insert(index);
            }
            let last = self.held.entry(index).or_insert(pod);
            if attempt(pod) > attempt(*last) {
                *last = pod;
            }
        }
    }

    /// Whether the index has neither succeeded nor failed.
    pub(super) fn is_open(&self, index: i64) -> bool {
        !self.completed.contains(&index) && !self.failed_indexes.contains(&index)
    }

    /// Writes the counts into `status`, and returns the pods whose finalizer may be removed once it is stored.
    ///
    /// When a Job ends or is deleted, its pods lose their finalizers. If it has failed, running pods count as failed.
    pub(super) fn write(
        &self,
        job: Job<'a>,
        pods: &[Pod<'a>],
        completion: Option<&Completion>,
        status: &mut Value,
    ) -> Vec<Pod<'a>> {
        let mut tracked: Vec<Pod<'a>> = pods.iter().copied().filter(|pod| is_tracked(*pod)).collect();
        let uids: BTreeSet<&str> = tracked.iter().map(|pod| pod.meta().uid()).collect();
        // Pods that have lost their finalizer move from the list to the counter.
        let split = |listed: List<'a, &'a str>, counted: i64| {
            let left: Vec<&str> = listed.iter().filter(|uid| uids.contains(uid)).collect();
            (counted + to_i64(listed.len() - left.len()), left)
        };
        let uncounted = job.status().uncounted_terminated_pods();
        let (succeeded, mut succeeded_uids) = split(uncounted.succeeded(), job.status().succeeded());
        let (failed, mut failed_uids) = split(uncounted.failed(), job.status().failed());
        let is_held = |pod: Pod<'a>| {
            index_of(job, pod).and_then(|index| self.held.get(&index)).is_some_and(|held| held.is(pod))
        };
        let is_listed = |pod: Pod<'_>| self.listed.contains(pod.meta().uid());
        let releases_all = completion.is_some() || job.is_terminating();
        tracked.retain(|&pod| {
            releases_all || is_listed(pod) || has_succeeded(pod) || has_failed(job, pod) && !is_held(pod)
        });
        tracked.sort_by_key(|pod| !is_listed(*pod));
        tracked.truncate(UNCOUNTED_MAX);
        let fails_all = completion.is_some_and(|completion| !completion.succeeded);
        for &pod in tracked.iter().filter(|pod| !is_listed(**pod) && counts(job, **pod)) {
            if has_succeeded(pod) {
                succeeded_uids.extend((!is_indexed(job)).then(|| pod.meta().uid()));
            } else if (fails_all || has_failed(job, pod))
                && failure_policy::apply(job, pod) != Outcome::Ignore
            {
                failed_uids.push(pod.meta().uid());
            }
        }
        let mut fields = JobStatusMut::of(status);
        fields.succeeded().set(if is_indexed(job) { self.succeeded } else { succeeded });
        fields.failed().set(failed);
        fields.completed_indexes().set(indexes::format(&self.completed));
        if job.spec().backoff_limit_per_index().is_some() {
            fields.failed_indexes().set(indexes::format(&self.failed_indexes));
        }
        fields.uncounted_terminated_pods().set_json(json!({}));
        succeeded_uids
            .into_iter()
            .for_each(|uid| drop(fields.uncounted_terminated_pods().succeeded().push(uid)));
        failed_uids.into_iter().for_each(|uid| drop(fields.uncounted_terminated_pods().failed().push(uid)));
        tracked
    }
}
