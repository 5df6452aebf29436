//! Jobs: run pods until the requested number has completed.
//!
//! Invariants:
//! - A pod is counted exactly once, also if controllers restart. Each pod has a finalizer. Its end is first recorded in
//!   `status.uncountedTerminatedPods`, then the finalizer is removed, and then the counters are updated.
//! - A job ends only after all its pods have ended.
//! - If the job no longer needs a pod (it is suspended, smaller or has succeeded), the finalizer is removed before the
//!   deletion, so the pod does not count as failed.
//!
//! Source of rules and texts: upstream's `pkg/controller/job`. Not here: counting (job/tally.rs), the result of the
//! job (job/completion.rs), pauses after failures (job/backoff.rs), the content of a pod (job/new_pod.rs), pods without
//! a job (job/orphans.rs), finished jobs (ttl_after_finished.rs).

mod backoff;
mod completion;
mod failure_policy;
mod indexes;
mod new_pod;
mod orphans;
mod tally;

use std::collections::BTreeSet;

use apimachinery::selector::LabelSelector;
use apimachinery::views::batchv1::{
    CompletionMode, Job, JobCondition, JobConditionMut, JobConditionType, JobStatus, JobStatusMut,
    PodReplacementPolicy,
};
use apimachinery::views::corev1::{ConditionStatus, Pod, PodPhase};
use apimachinery::{Value, meta};
use reconciler::prelude::*;
use reconciler::{Verb, conditions};
use serde_json::json;

use crate::selectors;
use crate::workloads::{controller_ref, pods, to_i64};
use backoff::Backoffs;
use completion::Completion;
use tally::Tally;

const FINALIZER: &str = "batch.kubernetes.io/job-tracking";
const INDEX: &str = "batch.kubernetes.io/job-completion-index";
const INDEX_FAILURES: &str = "batch.kubernetes.io/job-index-failure-count";
const INDEX_IGNORED_FAILURES: &str = "batch.kubernetes.io/job-index-ignored-failure-count";
/// Pods created or deleted by one plan.
const BURST_MAX: usize = 500;

#[derive(Default)]
pub(crate) struct JobController {
    backoffs: Backoffs,
}

impl Controller for JobController {
    fn name(&self) -> &'static str {
        "job-controller"
    }

    fn watches(&self) -> &'static [Kind] {
        &[Kind::Job, Kind::Pod]
    }

    fn affected(&mut self, cache: &Cache, change: &Change<'_>, keys: &mut Vec<Key>) {
        match change.kind {
            Kind::Job => keys.push(change.key()),
            _ => controller_ref::owners::<Job>(cache, change, keys),
        }
        self.backoffs.observe(cache, change);
        orphans::affected(cache, change, keys);
    }

    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan {
        orphans::plan(context.cache, key).unwrap_or_else(|| plan(&self.backoffs, context, key))
    }
}

impl<'a> controller_ref::Owner<'a> for Job<'a> {
    fn selector(self) -> Option<LabelSelector> {
        self.spec().selector().option().map(selectors::parse)
    }
}

/// The condition `Complete` or `Failed`, if one is true.
pub(super) fn end_of(job: Job<'_>) -> Option<JobCondition<'_>> {
    end_in(job.status())
}

fn end_in(status: JobStatus<'_>) -> Option<JobCondition<'_>> {
    let mut conditions = status.conditions().iter();
    conditions.find(|condition| {
        matches!(condition.type_enum(), JobConditionType::Complete | JobConditionType::Failed)
            && condition.status_enum() == ConditionStatus::True
    })
}

pub(super) fn has_ended(job: Job<'_>) -> bool {
    end_of(job).is_some()
}

fn is_indexed(job: Job<'_>) -> bool {
    job.spec().completion_mode_enum() == CompletionMode::Indexed
}

/// `None` unless the pod has one of the indexes of the job.
fn index_of(job: Job<'_>, pod: Pod<'_>) -> Option<i64> {
    let index = pod.meta().annotation(INDEX).filter(|_| is_indexed(job))?.parse().ok()?;
    (0..job.spec().completions()?).contains(&index).then_some(index)
}

/// Whether the end of the pod is counted.
fn counts(job: Job<'_>, pod: Pod<'_>) -> bool {
    !is_indexed(job) || index_of(job, pod).is_some()
}

/// Whether a terminating pod has not failed, and is not replaced, before it has ended.
fn waits_for_terminating(job: Job<'_>) -> bool {
    job.spec().pod_replacement_policy_enum() == PodReplacementPolicy::Failed
        || job.spec().pod_failure_policy().is_set()
}

fn has_failed(job: Job<'_>, pod: Pod<'_>) -> bool {
    pod.status().phase_enum() == PodPhase::Failed || is_stopping(pod) && !waits_for_terminating(job)
}

fn has_succeeded(pod: Pod<'_>) -> bool {
    pod.status().phase_enum() == PodPhase::Succeeded
}

/// Being deleted, but still running.
fn is_stopping(pod: Pod<'_>) -> bool {
    pod.is_terminating() && !pod.is_finished()
}

/// The counted and the ignored failures of the pod's index before it.
fn failures_before(pod: Pod<'_>) -> (i64, i64) {
    let number = |key| pod.meta().annotation(key).and_then(|text| text.parse::<i32>().ok());
    let read = |key| number(key).map_or(0, |number| i64::from(number).max(0));
    (read(INDEX_FAILURES), read(INDEX_IGNORED_FAILURES))
}

/// How many pods of its index came before this one.
fn attempt(pod: Pod<'_>) -> i64 {
    let (counted, ignored) = failures_before(pod);
    counted + ignored
}

fn is_tracked(pod: Pod<'_>) -> bool {
    pod.meta().has_finalizer(FINALIZER)
}

/// The finalizer is added with the owner reference and removed with it.
fn sync_finalizer(adoption: Action) -> Action {
    let (kind, part, mut object) = match adoption {
        Action::Update { kind, part, object } => (kind, part, object),
        other => return other,
    };
    if meta::of(&object).controller().is_none() {
        meta::of_mut(&mut object).remove_finalizer(FINALIZER);
    } else if !is_tracked(Pod::of(&object)) {
        // Upstream adopts by a strategic merge patch, which puts new items first.
        let finalizers = std::iter::once(FINALIZER).chain(meta::of(&object).finalizers());
        let finalizers: Vec<String> = finalizers.map(str::to_owned).collect();
        meta::of_mut(&mut object).set_finalizers(&finalizers);
    }
    Action::Update { kind, part, object }
}

fn release(pod: Pod<'_>) -> Action {
    Action::ownership(Kind::Pod, pod.without_finalizer(FINALIZER))
}

fn plan(backoffs: &Backoffs, context: &Context<'_>, key: &Key) -> Plan {
    let cache = context.cache;
    let managed = |job: &Job<'_>| {
        matches!(job.spec().managed_by().unwrap_or_default(), "" | "kubernetes.io/job-controller")
    };
    let Some(job) = cache.get::<Job>(&key.namespace, &key.name).filter(managed) else {
        return Plan::default();
    };
    if has_ended(job) {
        let left = cache.dependents::<Pod>(job.meta()).filter(|pod| is_tracked(*pod));
        return Plan { actions: left.map(release).collect(), wake_ms: None };
    }
    let dependents = controller_ref::dependents::<Pod, _>(cache, job);
    if !dependents.actions.is_empty() {
        return Plan { actions: dependents.actions.into_iter().map(sync_finalizer).collect(), wake_ms: None };
    }
    let (pods, now) = (dependents.members, context.now);
    let active: Vec<Pod<'_>> = pods.iter().copied().filter(|pod| pod.is_active()).collect();
    let tally = Tally::of(job, &pods);
    let is_refused = context.failure.is_some_and(|failure| failure.verb == Verb::Delete && !failure.conflict);
    // A job that needs no more successes ends when it is suspended, because that deletes its last pods.
    let is_stopped = job.spec().suspend() == Some(true) && !job.is_terminating() && !is_refused;
    let completion = completion::of(job, &tally, &pods, now)
        .or_else(|| completion::of_successes(job, &tally).filter(|_| is_stopped));
    let mut state = JobState { job, tally, pods, active, refused_ready: 0, ends: completion.is_some(), now };
    if is_refused {
        let unwanted = if completion.is_some() { state.active.clone() } else { state.superfluous() };
        state.refused_ready = unwanted.iter().filter(|pod| pod.is_ready()).count();
    }
    let mut plan = Plan::default();
    match completion {
        Some(completion) => {
            // A job does not begin to end while the deletion of its pods is refused.
            if is_refused && !state.active.is_empty() {
                state.count(None, &mut plan);
            }
            match completion.succeeded && !is_refused {
                true => plan.actions.extend(state.discard(&state.active)),
                false => plan.actions.extend(state.active.iter().map(|pod| state.delete(*pod))),
            }
            state.count(Some(&completion), &mut plan);
        }
        None => {
            state.count(None, &mut plan);
            if !job.is_terminating() {
                // Pods are created and deleted also while the status, or the removal of a finalizer, is refused.
                if context.failure.is_some_and(|failure| failure.verb == Verb::Update && !failure.conflict) {
                    plan.push(Action::Regardless);
                }
                state.manage(backoffs, &mut plan);
            }
            if let Some(deadline_s) = completion::deadline_s(job, now) {
                plan.wake_in_s(deadline_s.saturating_sub(now.wall_s));
            }
        }
    }
    plan
}

/// The state of a job that has not ended, for one plan.
struct JobState<'a> {
    job: Job<'a>,
    pods: Vec<Pod<'a>>,
    active: Vec<Pod<'a>>,
    /// Ready pods whose deletion is refused. As in upstream, they are not counted as ready.
    refused_ready: usize,
    /// It has succeeded or failed, even if its status cannot say so yet.
    ends: bool,
    tally: Tally<'a>,
    now: Now,
}

impl<'a> JobState<'a> {
    fn is_suspended(&self) -> bool {
        self.job.spec().suspend().unwrap_or(false)
    }

    fn stopping(&self) -> impl Iterator<Item = Pod<'a>> {
        self.pods.iter().copied().filter(|pod| is_stopping(*pod))
    }

    fn delete(&self, pod: Pod<'_>) -> Action {
        Action::delete(pod).reported(Report::deletes(self.job, "pod"))
    }

    /// Deletes pods so that they do not count as failed.
    fn discard(&self, pods: &[Pod<'_>]) -> Vec<Action> {
        let releases = pods.iter().filter(|pod| is_tracked(**pod)).map(|pod| release(*pod));
        releases.chain(pods.iter().map(|pod| self.delete(*pod))).collect()
    }

    /// Writes the status with its events, and then releases the pods that it lists. With a completion, the active pods
    /// were just deleted.
    fn count(&self, completion: Option<&Completion>, plan: &mut Plan) {
        let (job, mut status) = (self.job, json!({}));
        let mut released = self.tally.write(job, &self.pods, completion, &mut status);
        let all_ended = released.is_empty()
            && self.active.is_empty()
            && self.stopping().next().is_none()
            && !completion::is_orphaning(job);
        // Their deletion has changed them; the next plan releases them.
        released.retain(|pod| completion.is_none() || !pod.is_active());
        let (active, deleted) =
            if completion.is_some() { (&[][..], self.active.len()) } else { (&*self.active, 0) };
        let mut fields = JobStatusMut::of(&mut status);
        fields.active().set(to_i64(active.len()));
        fields.ready().set(to_i64(
            active.iter().filter(|pod| pod.is_ready()).count().saturating_sub(self.refused_ready),
        ));
        fields.terminating().set(to_i64(self.stopping().count() + deleted));
        let starts = !self.is_suspended();
        // The API server refuses the end of a job without a start, unless it had nothing to do.
        let may_end = starts || job.status().start_time().is_set() || job.spec().completions() == Some(0);
        match job.status().start_time().option() {
            Some(started) => fields.start_time().set(started.text()),
            None if starts => fields.start_time().set(self.now.text()),
            None => {}
        }
        let mut known = job.copy_conditions();
        match completion {
            Some(completion) => completion.write(&mut status, &mut known, all_ended && may_end, self.now),
            None if job.is_terminating() || self.ends => {}
            // As upstream, the event does not wait for the status.
            None => plan.actions.extend(self.suspend(&mut status, &mut known)),
        }
        JobStatusMut::of(&mut status).conditions().set_json(known.into());
        if !job.status().start_time().is_set() {
            // As upstream, a start is written only with another change. A job that is being deleted may have none.
            let mut unstarted = status.clone();
            JobStatusMut::of(&mut unstarted).start_time().remove();
            if job.has_status(&unstarted) {
                status = unstarted;
            }
        }
        let events = self.report_end(JobStatus::of(&status));
        plan.set_status(job, status);
        plan.actions.extend(events.into_iter().chain(released.into_iter().map(release)));
    }

    fn report_end(&self, status: JobStatus<'_>) -> Vec<Action> {
        let Some(end) = end_in(status) else { return Vec::new() };
        if end.type_enum() == JobConditionType::Failed {
            return vec![Action::warning(self.job, end.reason().to_owned(), end.message().to_owned())];
        }
        let too_many =
            self.job.spec().completions().filter(|completions| status.succeeded() > *completions).map(|_| {
                let text = "Too many succeeded pods running after completion count reached";
                Action::warning(self.job, "TooManySucceededPods", text.to_owned())
            });
        too_many
            .into_iter()
            .chain([Action::event(self.job, "Completed", "Job completed".to_owned())])
            .collect()
    }

    /// Sets the condition `Suspended`, and returns the event if it changes. The deadline begins anew afterwards.
    fn suspend(&self, status: &mut Value, known: &mut Vec<Value>) -> Option<Action> {
        let (state, reason, event, text, start) = match (self.is_suspended(), self.job.is_true("Suspended")) {
            (true, false) => ("True", "JobSuspended", "Suspended", "Job suspended", Value::Null),
            (false, true) => ("False", "JobResumed", "Resumed", "Job resumed", self.now.text().into()),
            _ => return None,
        };
        conditions::set(known, condition("Suspended", state, reason, text, self.now));
        JobStatusMut::of(status).start_time().set_json(start);
        Some(Action::event(self.job, event, text.to_owned()))
    }

    /// How many pods should be active.
    fn wanted(&self) -> i64 {
        let parallelism = self.job.spec().parallelism().unwrap_or(1);
        match self.job.spec().completions() {
            _ if self.is_suspended() => 0,
            Some(completions) => parallelism.min((completions - self.tally.succeeded).max(0)),
            None if self.tally.succeeded > 0 => to_i64(self.active.len()),
            None => parallelism,
        }
    }

    /// Deletes superfluous pods, or else creates missing ones.
    fn manage(&self, backoffs: &Backoffs, plan: &mut Plan) {
        let (spec, active, wanted) = (self.job.spec(), to_i64(self.active.len()), self.wanted());
        let superfluous = self.superfluous();
        if !superfluous.is_empty() {
            return plan.actions.extend(self.discard(&superfluous[..superfluous.len().min(BURST_MAX)]));
        }
        let awaited: Vec<Pod<'_>> = self.stopping().filter(|_| waits_for_terminating(self.job)).collect();
        let missing = usize::try_from(wanted - active - to_i64(awaited.len())).unwrap_or(0).min(BURST_MAX);
        if missing == 0 {
            return;
        }
        // With a failure limit per index, each index has its own pause.
        let pause_s = backoffs.until_s(self.job, &self.pods).saturating_sub(self.now.wall_s);
        if pause_s > 0 && spec.backoff_limit_per_index().is_none() {
            return plan.wake_in_s(pause_s);
        }
        let create = |pod: Value| Action::create(Kind::Pod, pod).reported(Report::creates(self.job, "pod"));
        if !is_indexed(self.job) {
            return plan.actions.extend(std::iter::repeat_n(new_pod::plain(self.job), missing).map(create));
        }
        let served: BTreeSet<i64> =
            self.active.iter().chain(&awaited).filter_map(|pod| index_of(self.job, *pod)).collect();
        let is_missing = |index: &i64| !served.contains(index) && self.tally.is_open(*index);
        for index in (0..spec.completions().unwrap_or(0)).filter(is_missing).take(missing) {
            let failed = self.tally.held.get(&index).copied();
            match failed.map_or(0, |failed| backoff::of_index_until_s(failed) - self.now.wall_s) {
                ..=0 => plan.push(create(new_pod::indexed(self.job, index, failed))),
                pause_s => plan.wake_in_s(pause_s),
            }
        }
    }

    /// The active pods whose index is unneeded or served twice, and those beyond the wanted number.
    fn superfluous(&self) -> Vec<Pod<'a>> {
        let wanted = usize::try_from(self.wanted()).unwrap_or(0);
        let mut pods = self.active.clone();
        pods::sort_for_deletion(&mut pods, |_| ());
        let mut served = BTreeSet::new();
        let is_useful = |pod: &Pod<'_>| {
            !is_indexed(self.job) || index_of(self.job, *pod).is_some_and(|index| served.insert(index))
        };
        let (useful, useless): (Vec<_>, Vec<_>) = pods.into_iter().rev().partition(is_useful);
        useless.into_iter().chain(useful.into_iter().skip(wanted).rev()).collect()
    }
}

/// Conditions of jobs also have the time of the last check.
fn condition(kind: &str, status: &str, reason: &str, message: &str, now: Now) -> Value {
    let mut condition = conditions::condition(kind, status, reason, message, now);
    JobConditionMut::of(&mut condition).last_probe_time().set(now.text());
    condition
}

#[cfg(test)]
mod tests;
