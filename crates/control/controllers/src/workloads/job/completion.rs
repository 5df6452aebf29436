//! Decides whether a job has succeeded or failed.
//!
//! There are two conditions for each result: `SuccessCriteriaMet` or `FailureTarget` is set at once, `Complete` or
//! `Failed` when no pod is left.

use apimachinery::Value;
use apimachinery::views::batchv1::{Job, JobCondition, JobStatusMut};
use apimachinery::views::corev1::{ConditionStatus, Pod, PodPhase, RestartPolicy};
use reconciler::prelude::*;

use super::failure_policy::{self, Outcome};
use super::tally::Tally;
use super::{condition, has_failed, indexes, is_indexed};
use crate::workloads::to_i64;

#[derive(Debug, PartialEq)]
pub(super) struct Completion {
    pub(super) succeeded: bool,
    reason: String,
    message: String,
}

fn failure(reason: &str, message: &str) -> Option<Completion> {
    Some(Completion { succeeded: false, reason: reason.to_owned(), message: message.to_owned() })
}

fn success(reason: &str, message: &str) -> Option<Completion> {
    Some(Completion { succeeded: true, reason: reason.to_owned(), message: message.to_owned() })
}

pub(super) fn of(job: Job<'_>, tally: &Tally<'_>, pods: &[Pod<'_>], now: Now) -> Option<Completion> {
    for (kind, succeeded) in [("SuccessCriteriaMet", true), ("FailureTarget", false)] {
        if let Some(known) = job.condition(kind).filter(|known| known.status_enum() == ConditionStatus::True)
        {
            let (reason, message) = (known.reason().to_owned(), known.message().to_owned());
            return Some(Completion { succeeded, reason, message });
        }
    }
    for pod in pods.iter().filter(|pod| has_failed(job, **pod)) {
        if let Outcome::FailJob(why) = failure_policy::apply(job, *pod) {
            return failure("PodFailurePolicy", &why);
        }
    }
    let limit = job.spec().backoff_limit().unwrap_or(6);
    let restarts_in_place = job.spec().template().spec().restart_policy_enum() == RestartPolicy::OnFailure;
    let restarted = if restarts_in_place { restarts(pods) } else { 0 };
    if tally.failed > limit || restarted > 0 && restarted >= limit {
        return failure("BackoffLimitExceeded", "Job has reached the specified backoff limit");
    }
    if deadline_s(job, now).is_some_and(|deadline_s| deadline_s <= now.wall_s) {
        return failure("DeadlineExceeded", "Job was active longer than specified deadline");
    }
    if is_indexed(job)
        && let Some(completion) = of_indexes(job, tally)
    {
        return Some(completion);
    }
    of_successes(job, tally).filter(|_| !is_orphaning(job) && !pods.iter().any(|pod| pod.is_active()))
}

/// Whether the garbage collector takes pods away from the job, which have not ended by that.
pub(super) fn is_orphaning(job: Job<'_>) -> bool {
    job.is_terminating() && job.meta().has_finalizer("orphan")
}

/// The result once no pod is active.
pub(super) fn of_successes(job: Job<'_>, tally: &Tally<'_>) -> Option<Completion> {
    let is_reached = tally.succeeded >= job.spec().completions().unwrap_or(1);
    success("CompletionsReached", "Reached expected number of succeeded pods").filter(|_| is_reached)
}

/// The time at which a running job fails.
pub(super) fn deadline_s(job: Job<'_>, now: Now) -> Option<i64> {
    let limit_s = job.spec().active_deadline_seconds().filter(|_| job.spec().suspend() != Some(true))?;
    // Earlier releases kept the start of a suspended job; it starts anew when it is resumed. One that is being
    // deleted keeps its condition.
    let resumes = job.is_true("Suspended") && !job.is_terminating();
    let started_s = job.status().start_time().unix_s().filter(|_| !resumes);
    Some(started_s.unwrap_or(now.wall_s).saturating_add(limit_s))
}

/// Restarts of containers, which count as failures for `restartPolicy: OnFailure`.
fn restarts(pods: &[Pod<'_>]) -> i64 {
    let running = pods
        .iter()
        .map(|pod| pod.status())
        .filter(|status| matches!(status.phase_enum(), PodPhase::Pending | PodPhase::Running));
    let statuses =
        running.flat_map(|status| status.container_statuses().iter().chain(status.init_container_statuses()));
    statuses.map(|status| status.restart_count()).sum()
}

fn of_indexes(job: Job<'_>, tally: &Tally<'_>) -> Option<Completion> {
    let failed = to_i64(tally.failed_indexes.len());
    if job.spec().max_failed_indexes().is_some_and(|limit| failed > limit) {
        return failure(
            "MaxFailedIndexesExceeded",
            "Job has exceeded the specified maximal number of failed indexes",
        );
    }
    let completions = job.spec().completions().unwrap_or(0);
    if failed > 0 && failed + tally.succeeded >= completions {
        return failure("FailedIndexes", "Job has failed indexes");
    }
    let position = job.spec().success_policy().rules().iter().position(|rule| {
        let needed = rule.succeeded_count().unwrap_or(i64::MAX);
        let Some(wanted) = rule.succeeded_indexes() else { return tally.succeeded >= needed };
        let listed: i64 =
            indexes::ranges(wanted, completions).map(|range| range.end() - range.start() + 1).sum();
        let found =
            indexes::ranges(wanted, completions).flat_map(|range| tally.completed.range(range)).count();
        found > 0 && to_i64(found) >= needed.min(listed)
    })?;
    success("SuccessPolicy", &format!("Matched rules at index {position}"))
}

impl Completion {
    /// `all_ended`: no pod runs or waits to be counted.
    pub(super) fn write(&self, status: &mut Value, known: &mut Vec<Value>, all_ended: bool, now: Now) {
        let (first, last) =
            if self.succeeded { ("SuccessCriteriaMet", "Complete") } else { ("FailureTarget", "Failed") };
        let mut add = |kind: &str| {
            if !known.iter().any(|condition| JobCondition::of(condition).type_() == kind) {
                known.push(condition(kind, "True", &self.reason, &self.message, now));
            }
        };
        add(first);
        if all_ended {
            add(last);
            if self.succeeded {
                JobStatusMut::of(status).completion_time().set(now.text());
            }
        }
    }
}
