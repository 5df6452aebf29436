//! Evicts pods: first the condition `DisruptionTarget`, then the deletion.

use apimachinery::Value;
use apimachinery::views::corev1::{ConditionStatus, Pod, PodConditionMut, PodMut};
use reconciler::conditions;
use reconciler::prelude::*;
use serde_json::json;

const DISRUPTION_TARGET: &str = "DisruptionTarget";

/// What the condition of a disrupted pod says.
pub(crate) struct Cause {
    pub(crate) reason: &'static str,
    pub(crate) message: &'static str,
    pub(crate) has_observed_generation: bool,
}

/// Reports, marks and deletes the pods, except those that were evicted for this cause already.
pub(crate) fn evict(
    pods: &[Pod<'_>],
    cause: &Cause,
    now: Now,
    event: impl Fn(Pod<'_>) -> Action,
) -> Vec<Action> {
    let open = || pods.iter().copied().filter(|pod| !pod.is_terminating() || !is_marked(*pod, cause));
    let marks = open()
        .filter(|pod| !is_marked(*pod, cause))
        .map(|pod| Action::status(Kind::Pod, disrupted(pod, cause, now)));
    open().map(event).chain(marks).chain(open().map(Action::delete)).collect()
}

pub(crate) fn is_marked(pod: Pod<'_>, cause: &Cause) -> bool {
    pod.condition(DISRUPTION_TARGET)
        .is_some_and(|known| known.status_enum() == ConditionStatus::True && known.reason() == cause.reason)
}

/// The pod with the condition `DisruptionTarget`.
pub(crate) fn disrupted(pod: Pod<'_>, cause: &Cause, now: Now) -> Value {
    let mut condition = conditions::condition(DISRUPTION_TARGET, "True", cause.reason, cause.message, now);
    if cause.has_observed_generation {
        PodConditionMut::of(&mut condition).observed_generation().set(pod.meta().generation());
    }
    let (mut changed, mut known) = (pod.to_json(), pod.copy_conditions());
    conditions::set(&mut known, condition);
    PodMut::of(&mut changed).status().conditions().set_json(json!(known));
    changed
}
