//! Disruption budgets while pods leave and their replacements start.
//!
//! The counts begin with the status that the disruption controller has written. A replacement is taken to become
//! healthy if its predecessor was. Source of the rules: upstream `pkg/registry/core/pod/storage/eviction.go`.

use std::collections::{BTreeMap, HashSet};

use apimachinery::meta;
use apimachinery::selector::LabelSelector;
use apimachinery::views::corev1::PodPhase;
use apimachinery::views::policyv1::UnhealthyPodEvictionPolicyType;
use apimachinery::views::{View, corev1, policyv1};

use super::BudgetOutcome;
use crate::cluster::WorkloadKind;
use crate::labels::{selector, selects};
use crate::pod::{Pod, PodUid};
use crate::snapshot::Snapshot;
use crate::watches::Source;

#[derive(Default)]
pub(super) struct Budgets {
    by_namespace: BTreeMap<String, Vec<Budget>>,
    /// Pods that were healthy when they left their node. Their replacements have the same uid.
    were_healthy: HashSet<PodUid>,
}

struct Budget {
    selector: LabelSelector,
    /// `after` is the current number.
    outcome: BudgetOutcome,
    /// Its controller allows no disruption however many pods are healthy, as after a failure to count them.
    is_frozen: bool,
    evicts_unready: bool,
}

impl Budgets {
    pub(super) fn new(snapshot: &Snapshot) -> Budgets {
        let mut budgets = Budgets::default();
        for object in snapshot.of(Source::Workloads(WorkloadKind::DisruptionBudget)) {
            let (meta, budget) = (meta::of(object), policyv1::PodDisruptionBudget::of(object));
            let (spec, status) = (budget.spec(), budget.status());
            let healthy = status.current_healthy();
            let has_failed = status.conditions().iter().any(|condition| condition.reason() == "SyncFailed");
            budgets.by_namespace.entry(meta.namespace().to_owned()).or_default().push(Budget {
                selector: selector(spec.selector()),
                outcome: BudgetOutcome {
                    namespace: meta.namespace().to_owned(),
                    name: meta.name().to_owned(),
                    desired_healthy: status.desired_healthy(),
                    before: healthy,
                    lowest: healthy,
                    after: healthy,
                    blocked: 0,
                },
                is_frozen: has_failed || status.expected_pods() == 0,
                evicts_unready: spec.unhealthy_pod_eviction_policy_enum()
                    == UnhealthyPodEvictionPolicyType::AlwaysAllow,
            });
        }
        budgets
    }

    fn of<'b>(&'b mut self, pod: &'b Pod) -> impl Iterator<Item = &'b mut Budget> {
        let budgets = self.by_namespace.get_mut(&pod.namespace).into_iter().flatten();
        budgets.filter(|budget| selects(&budget.selector, &pod.labels))
    }

    /// Why the API server would refuse to evict the pod.
    pub(super) fn refusal(&mut self, pod: &Pod) -> Option<String> {
        let budgets: Vec<&mut Budget> = self.of(pod).collect();
        let first = budgets.first()?;
        let object = pod.whole();
        if corev1::Pod::of(&object).status().phase_enum() == PodPhase::Pending {
            return None;
        }
        if budgets.len() > 1 {
            let names: Vec<&str> = budgets.iter().map(|budget| budget.outcome.name.as_str()).collect();
            return Some(format!("a pod with several budgets cannot be evicted: {}", names.join(", ")));
        }
        let BudgetOutcome { name, desired_healthy: desired, after: healthy, .. } = &first.outcome;
        let is_harmless = !is_ready(pod) && (first.evicts_unready || (*desired > 0 && healthy >= desired));
        match (is_harmless, first.is_frozen) {
            (true, _) => None,
            (false, true) => Some(format!("the budget {name} allows no eviction; see its status")),
            (false, false) if healthy > desired => None,
            (false, false) => {
                Some(format!("the budget {name} needs {desired} healthy pods and has {healthy}"))
            }
        }
    }

    /// The pod stays where it is, for good.
    pub(super) fn block(&mut self, pod: &Pod) {
        self.of(pod).for_each(|budget| budget.outcome.blocked += 1);
    }

    pub(super) fn leave(&mut self, pod: &Pod) {
        let is_counted = self.of(pod).next().is_some();
        if !is_counted || pod.deleting || !(self.were_healthy.contains(&pod.uid) || is_ready(pod)) {
            return;
        }
        self.were_healthy.insert(pod.uid.clone());
        for Budget { outcome, .. } in self.of(pod) {
            outcome.after -= 1;
            outcome.lowest = outcome.lowest.min(outcome.after);
        }
    }

    pub(super) fn start(&mut self, pod: &Pod) {
        if self.were_healthy.contains(&pod.uid) {
            self.of(pod).for_each(|budget| budget.outcome.after += 1);
        }
    }

    /// Those that block an eviction, or that the change takes below their minimum.
    pub(super) fn concerned(&self) -> Vec<BudgetOutcome> {
        let outcomes = self.by_namespace.values().flatten().map(|budget| &budget.outcome);
        outcomes
            .filter(|it| it.blocked > 0 || it.lowest < it.desired_healthy.min(it.before))
            .cloned()
            .collect()
    }
}

fn is_ready(pod: &Pod) -> bool {
    let object = pod.whole();
    let conditions = corev1::Pod::of(&object).status().conditions();
    conditions.iter().any(|condition| (condition.type_(), condition.status()) == ("Ready", "True"))
}
