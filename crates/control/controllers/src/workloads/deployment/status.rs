//! The status of a deployment, which `kubectl rollout status`, `kubectl wait` and `helm --wait` read.

use apimachinery::views::appsv1::{
    Deployment, DeploymentCondition, DeploymentConditionMut, DeploymentMut, DeploymentStatus,
    DeploymentStatusMut, ReplicaSet, ReplicaSetStatus,
};
use apimachinery::{Value, meta};
use reconciler::conditions;
use reconciler::prelude::*;
use serde_json::json;

use super::{Rollout, UNLIMITED, history, size};

const PROGRESSING: &str = "Progressing";
const AVAILABLE: &str = "NewReplicaSetAvailable";
const TIMED_OUT: &str = "ProgressDeadlineExceeded";
const PAUSED: &str = "DeploymentPaused";
const RESUMED: &str = "DeploymentResumed";

/// Conditions of a deployment also have the time of their last update.
struct Conditions {
    list: Vec<Value>,
    now: Now,
}

impl Conditions {
    fn of(deployment: Deployment<'_>, now: Now) -> Conditions {
        Conditions { list: deployment.copy_conditions(), now }
    }

    fn find(&self, kind: &str) -> Option<DeploymentCondition<'_>> {
        self.list.iter().map(DeploymentCondition::of).find(|condition| condition.type_() == kind)
    }

    fn progress_reason(&self) -> &str {
        self.find(PROGRESSING).map_or("", |condition| condition.reason())
    }

    fn remove(&mut self, kind: &str) {
        conditions::remove(&mut self.list, kind);
    }

    /// A condition with the same status and reason is not changed, unless it is `confirmed`.
    fn set(&mut self, kind: &str, status: &str, reason: &str, message: &str, confirmed: bool) {
        let now = self.now.text();
        let known = self.find(kind).filter(|known| known.status() == status);
        if !confirmed && known.is_some_and(|known| known.reason() == reason) {
            return;
        }
        let since = known.map_or(json!(now), |known| known.last_transition_time().json().clone());
        self.remove(kind);
        self.list.push(json!({"type": kind, "status": status, "reason": reason, "message": message,
                              "lastUpdateTime": now, "lastTransitionTime": since}));
    }
}

fn deadline_s(deployment: Deployment<'_>) -> Option<i64> {
    deployment.spec().progress_deadline_seconds().filter(|seconds| *seconds != UNLIMITED)
}

/// Whether all pods are new and available.
pub(super) fn is_complete(rollout: &Rollout<'_>, status: DeploymentStatus<'_>) -> bool {
    [status.updated_replicas(), status.replicas(), status.available_replicas()] == [rollout.replicas; 3]
        && status.observed_generation() >= rollout.deployment.meta().generation()
}

/// Whether the rollout has made progress.
fn has_progressed(old: DeploymentStatus<'_>, new: DeploymentStatus<'_>) -> bool {
    let outdated = |status: DeploymentStatus<'_>| status.replicas() - status.updated_replicas();
    new.updated_replicas() > old.updated_replicas()
        || new.ready_replicas() > old.ready_replicas()
        || new.available_replicas() > old.available_replicas()
        || outdated(new) < outdated(old)
}

/// Writes only the conditions, and the revision of the current set.
fn write_conditions(
    rollout: &Rollout<'_>,
    conditions: Conditions,
    current: Option<ReplicaSet<'_>>,
) -> Action {
    let mut changed = rollout.deployment.to_json();
    if let Some(revision) = current.and_then(|set| set.meta().annotation(history::REVISION)) {
        meta::of_mut(&mut changed).set_annotation(history::REVISION, revision);
    }
    DeploymentMut::of(&mut changed).status().conditions().set_json(conditions.list.into());
    Action::status(Kind::Deployment, changed)
}

/// Shows that the deployment was paused or resumed, so that the time between does not count against its deadline.
pub(super) fn note_pause(now: Now, rollout: &Rollout<'_>) -> Option<Action> {
    deadline_s(rollout.deployment).filter(|_| !rollout.deployment.is_terminating())?;
    let mut conditions = Conditions::of(rollout.deployment, now);
    let (reason, message) = match (conditions.progress_reason(), rollout.is_paused()) {
        (PAUSED, false) => (RESUMED, "Deployment is resumed"),
        (TIMED_OUT | PAUSED, _) | (_, false) => return None,
        (_, true) => (PAUSED, "Deployment is paused"),
    };
    conditions.set(PROGRESSING, "Unknown", reason, message, false);
    Some(write_conditions(rollout, conditions, None))
}

/// Shows the revision of a current set that existed already, and starts the deadline if none runs.
pub(super) fn note_current_set(now: Now, rollout: &Rollout<'_>) -> Option<Action> {
    let (deployment, set) = (rollout.deployment, rollout.current?);
    let mut conditions = Conditions::of(deployment, now);
    if deadline_s(deployment).is_some() && conditions.find(PROGRESSING).is_none() {
        let message = format!("Found new replica set \"{}\"", set.meta().name());
        conditions.set(PROGRESSING, "True", "FoundNewReplicaSet", &message, false);
    } else if deployment.meta().annotation(history::REVISION)
        == Some(set.meta().annotation(history::REVISION)?)
    {
        return None;
    }
    Some(write_conditions(rollout, conditions, Some(set)))
}

fn replica_counts(rollout: &Rollout<'_>) -> Value {
    let sum =
        |count: fn(ReplicaSetStatus<'_>) -> i64| rollout.sets().map(|set| count(set.status())).sum::<i64>();
    let (desired, available): (i64, i64) =
        (rollout.sets().map(size).sum(), sum(|set| set.available_replicas()));
    let mut status = json!({});
    let mut fields = DeploymentStatusMut::of(&mut status);
    fields.observed_generation().set(rollout.deployment.meta().generation());
    fields.replicas().set(sum(|set| set.replicas()));
    fields.updated_replicas().set(rollout.current.map_or(0, |set| set.status().replicas()));
    fields.ready_replicas().set(sum(|set| set.ready_replicas()));
    fields.available_replicas().set(available);
    fields.unavailable_replicas().set((desired - available).max(0));
    if let Some(collisions @ 1..) = rollout.deployment.status().collision_count() {
        fields.collision_count().set(collisions);
    }
    fields.terminating_replicas().set(sum(|set| set.terminating_replicas().unwrap_or(0)));
    status
}

/// Adds the status to the plan if it has changed. `checks_progress` is false while the deployment is paused, scaled or
/// deleted; then neither missing progress nor failures of its sets are reported.
pub(super) fn sync(plan: &mut Plan, now: Now, rollout: &Rollout<'_>, checks_progress: bool) {
    let deployment = rollout.deployment;
    let mut conditions = Conditions::of(deployment, now);
    let mut status = replica_counts(rollout);
    let counts = DeploymentStatus::of(&status);
    if counts.available_replicas() >= rollout.replicas - rollout.unavailable_max {
        let message = "Deployment has minimum availability.";
        conditions.set("Available", "True", "MinimumReplicasAvailable", message, false);
    } else {
        let message = "Deployment does not have minimum availability.";
        conditions.set("Available", "False", "MinimumReplicasUnavailable", message, false);
    }
    if checks_progress {
        check_progress(&mut conditions, rollout, counts);
        copy_failure(&mut conditions, rollout);
        if let Some(seconds) = next_check_in_s(&conditions, rollout, counts) {
            plan.wake_in_s(seconds);
        }
    }
    DeploymentStatusMut::of(&mut status).conditions().set_json(conditions.list.into());
    plan.set_status(deployment, status);
}

/// Sets `Progressing`: complete, in progress, or failed.
fn check_progress(conditions: &mut Conditions, rollout: &Rollout<'_>, status: DeploymentStatus<'_>) {
    let Some(deadline_s) = deadline_s(rollout.deployment) else { return conditions.remove(PROGRESSING) };
    let was_complete =
        status.replicas() == status.updated_replicas() && conditions.progress_reason() == AVAILABLE;
    if was_complete {
        return;
    }
    let subject = match rollout.current {
        Some(set) => format!("ReplicaSet \"{}\"", set.meta().name()),
        None => format!("Deployment \"{}\"", rollout.deployment.meta().name()),
    };
    if is_complete(rollout, status) {
        let message = format!("{subject} has successfully progressed.");
        conditions.set(PROGRESSING, "True", AVAILABLE, &message, false);
    } else if has_progressed(rollout.deployment.status(), status) {
        conditions.set(PROGRESSING, "True", "ReplicaSetUpdated", &format!("{subject} is progressing."), true);
    } else if conditions
        .find(PROGRESSING)
        .is_some_and(|known| stuck_in_s(known, deadline_s, conditions.now) <= 0)
    {
        let message = format!("{subject} has timed out progressing.");
        conditions.set(PROGRESSING, "False", TIMED_OUT, &message, false);
    }
}

/// Seconds until a rollout without progress counts as failed.
fn stuck_in_s(progressing: DeploymentCondition<'_>, deadline_s: i64, now: Now) -> i64 {
    let reason = progressing.reason();
    if reason == AVAILABLE {
        return i64::MAX;
    }
    let confirmed_s = progressing.last_update_time().unix_s().unwrap_or(now.wall_s);
    confirmed_s + deadline_s - now.wall_s
}

fn next_check_in_s(
    conditions: &Conditions,
    rollout: &Rollout<'_>,
    status: DeploymentStatus<'_>,
) -> Option<i64> {
    let deadline_s = deadline_s(rollout.deployment)?;
    let known = conditions.find(PROGRESSING)?;
    if is_complete(rollout, status) || conditions.progress_reason() == TIMED_OUT {
        return None;
    }
    Some(stuck_in_s(known, deadline_s, conditions.now)).filter(|seconds| *seconds != i64::MAX)
}

/// Copies the reason why pods cannot be created from the replica sets, preferably from the current one.
fn copy_failure(conditions: &mut Conditions, rollout: &Rollout<'_>) {
    const FAILURE: &str = "ReplicaFailure";
    let sets = rollout.current.into_iter().chain(rollout.old.iter().copied());
    let found = sets.into_iter().find_map(|set| set.condition(FAILURE));
    let is_shown = |reason: &str| conditions.find(FAILURE).is_some_and(|shown| shown.reason() == reason);
    match found {
        Some(found) if is_shown(found.reason()) => {}
        Some(found) => {
            let mut copied = found.json().clone();
            DeploymentConditionMut::of(&mut copied)
                .last_update_time()
                .set_json(found.last_transition_time().json().clone());
            conditions::set(&mut conditions.list, copied);
        }
        None => conditions.remove(FAILURE),
    }
}

/// The deployment's status after its new replica set was refused, unless it shows that already.
pub(super) fn refused(now: Now, rollout: &Rollout<'_>, message: &str) -> Option<Action> {
    const REASON: &str = "ReplicaSetCreateError";
    let mut conditions = Conditions::of(rollout.deployment, now);
    if deadline_s(rollout.deployment).is_none() || conditions.progress_reason() == REASON {
        return None;
    }
    conditions.set(PROGRESSING, "False", REASON, message, false);
    Some(write_conditions(rollout, conditions, None))
}

/// The deployment's status right after its new replica set was created.
pub(super) fn created(now: Now, rollout: &Rollout<'_>, set: ReplicaSet<'_>) -> Action {
    let mut conditions = Conditions::of(rollout.deployment, now);
    if deadline_s(rollout.deployment).is_some() {
        let message = format!("Created new replica set \"{}\"", set.meta().name());
        conditions.set(PROGRESSING, "True", "NewReplicaSetCreated", &message, false);
    }
    write_conditions(rollout, conditions, Some(set))
}
