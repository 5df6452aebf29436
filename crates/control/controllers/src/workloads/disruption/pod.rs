//! Takes back a pod's condition `DisruptionTarget` if no deletion has followed, and warns of pods with several budgets.

use apimachinery::views::corev1::{ConditionStatus, Pod, PodConditionMut, PodMut};
use apimachinery::views::policyv1::PodDisruptionBudget;
use reconciler::conditions;
use reconciler::prelude::*;

/// Marks the keys of pods among those of budgets; no name has a slash.
const KEY_PREFIX: &str = "pod/";
const TARGET: &str = "DisruptionTarget";
/// Source: upstream `stalePodDisruptionTimeout`.
const TARGET_S_MAX: i64 = 120;

/// `None` if there is nothing to do for the pod.
pub(super) fn key(cache: &Cache, pod: Pod<'_>) -> Option<Key> {
    (targeted_s(pod).is_some() || first_of_several_budgets(cache, pod).is_some())
        .then(|| Key::new(pod.meta().namespace(), &format!("{KEY_PREFIX}{}", pod.meta().name())))
}

/// `None` for the key of a budget.
pub(super) fn plan(context: &Context<'_>, key: &Key) -> Option<Plan> {
    let mut plan = Plan::default();
    let Some(pod) = context.cache.get::<Pod>(&key.namespace, key.name.strip_prefix(KEY_PREFIX)?) else {
        return Some(plan);
    };
    if let Some(budget) = first_of_several_budgets(context.cache, pod) {
        let (namespace, name) = (pod.meta().namespace(), pod.meta().name());
        let text = format!(
            "Pod {namespace:?}/{name:?} matches multiple PodDisruptionBudgets.  Chose {:?} arbitrarily.",
            budget.meta().name()
        );
        plan.push(Action::warning(pod, "MultiplePodDisruptionBudgets", text));
    }
    match targeted_s(pod).map(|since_s| since_s + TARGET_S_MAX - context.now.wall_s) {
        Some(left_s @ 1..) => plan.wake_in_s(left_s),
        Some(_) => {
            let (mut known, mut changed) = (pod.copy_conditions(), pod.to_json());
            let mut condition = conditions::condition(TARGET, "False", "", "", context.now);
            PodConditionMut::of(&mut condition).observed_generation().set(pod.meta().generation());
            conditions::set(&mut known, condition);
            PodMut::of(&mut changed).status().conditions().set_json(known.into());
            plan.push(Action::status(Kind::Pod, changed));
        }
        None => {}
    }
    Some(plan)
}

/// Since when the pod has been waiting for a deletion. A kubelet that ends a pod does not delete it.
fn targeted_s(pod: Pod<'_>) -> Option<i64> {
    let condition =
        pod.condition(TARGET).filter(|condition| condition.status_enum() == ConditionStatus::True)?;
    (pod.is_active() && condition.reason() != "TerminationByKubelet")
        .then(|| condition.last_transition_time().unix_s().unwrap_or(0))
}

fn first_of_several_budgets<'a>(cache: &'a Cache, pod: Pod<'_>) -> Option<PodDisruptionBudget<'a>> {
    let mut matching = cache.budgets_selecting(pod.json()).into_iter();
    matching.next().filter(|_| matching.next().is_some())
}
