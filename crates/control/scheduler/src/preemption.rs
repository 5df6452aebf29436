//! Preemption: finds pods of lower priority to evict so that a pod fits.
//!
//! Each node that other pods make unusable is tried on a copy: all pods of lower priority leave, then as many as
//! possible come back, first those that a disruption budget protects. Source: Kubernetes 1.36 scheduler
//! `preemption/preemption.go`, `defaultpreemption/default_preemption.go`. Not here: evicting the pods (writer.rs).

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use apimachinery::version::Release;

use crate::cluster::DisruptionBudget;
use crate::cycle::{Attempt, Nomination, Outcome, PreparedPlugin, join_counts, passes};
use crate::node::Node;
use crate::pod::Pod;
use crate::profile::PreemptionLimits;
use crate::rejection::{Rejection, RejectionKind};

/// Shifts priorities, so that a sum is larger for more pods.
const PRIORITY_SHIFT: i64 = 1 << 31;

/// A node, and the pods that would be evicted from it.
#[derive(Clone, Debug)]
pub(crate) struct Candidate {
    pub(crate) node: String,
    /// Most important first.
    pub(crate) victims: Vec<Arc<Pod>>,
    /// How often a disruption budget would be violated.
    pub(crate) violations: i64,
}

/// Result of the search for a node.
pub(crate) enum Search {
    Candidates(Vec<Candidate>),
    /// Why there is none, and whether the pod keeps its previously nominated node.
    Nothing {
        why: String,
        keeps_nomination: bool,
    },
}

impl Attempt<'_> {
    /// Searches for nodes on which room can be made, after no node was feasible. `offset` is the first node to try.
    pub(crate) fn find_candidates(
        &self,
        limits: PreemptionLimits,
        offset: impl FnOnce(usize) -> usize,
    ) -> Search {
        if let Some(why) = self.why_not_eligible() {
            return Search::Nothing { why: why.to_owned(), keeps_nomination: true };
        }
        let resolvable = |kind: RejectionKind| kind == RejectionKind::Resolvable;
        let nodes: Vec<&Node> = self
            .rejected
            .iter()
            .filter(|node| resolvable(node.rejection.kind))
            .map(|node| node.node)
            .collect();
        let wanted = (nodes.len() * limits.nodes_percentage / 100).max(limits.nodes).min(nodes.len());
        let budgets: Vec<&DisruptionBudget> = self.cluster.workloads.budgets().collect();
        let first = if nodes.is_empty() { 0 } else { offset(nodes.len()) };
        let (mut candidates, mut failures): (Vec<Candidate>, Vec<Rejection>) = (Vec::new(), Vec::new());
        for node in nodes.iter().cycle().skip(first).take(nodes.len()) {
            match self.select_victims(node, &budgets) {
                Ok(candidate) => candidates.push(candidate),
                Err(rejection) => failures.push(rejection),
            }
            if candidates.len() >= wanted && candidates.iter().any(|candidate| candidate.violations == 0) {
                break;
            }
        }
        if !candidates.is_empty() {
            return Search::Candidates(candidates);
        }
        let total = self.cluster.node_count();
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        for reason in failures.iter().flat_map(|rejection| &rejection.reasons) {
            *counts.entry(reason).or_default() += 1;
        }
        if failures.len() < total {
            *counts.entry("Preemption is not helpful for scheduling").or_default() += total - failures.len();
        }
        let counts = join_counts(counts.into_iter());
        let why = format!("0/{total} nodes are available: {counts}.");
        Search::Nothing { why, keeps_nomination: false }
    }

    fn why_not_eligible(&self) -> Option<&'static str> {
        if !self.pod.preempts {
            return Some("not eligible due to preemptionPolicy=Never.");
        }
        let nominated = self.cluster.node(&self.pod.nominated_node)?;
        let rejection = self.rejected.iter().find(|rejected| rejected.node.id == nominated.id);
        if rejection.is_some_and(|rejected| rejected.rejection.kind == RejectionKind::Unresolvable) {
            return None;
        }
        let leaving = |pod: &Arc<Pod>| pod.preempted && pod.priority < self.pod.priority;
        let leaving = nominated.pods().iter().any(leaving);
        leaving.then_some("not eligible due to a terminating pod on the nominated node.")
    }

    /// The fewest and least important pods to evict from the node.
    fn select_victims(&self, node: &Node, budgets: &[&DisruptionBudget]) -> Result<Candidate, Rejection> {
        if !node.has_victims_for(self.pod) {
            return Err(Rejection::unresolvable("No preemption victims found for incoming pod"));
        }
        let mut trial = Trial {
            attempt: self,
            node: node.clone(),
            plugins: self.plugins.iter().map(PreparedPlugin::copy).collect(),
        };
        let mut possible: Vec<Arc<Pod>> =
            node.pods().iter().filter(|pod| pod.priority < self.pod.priority).cloned().collect();
        possible.iter().for_each(|pod| trial.remove(pod));
        trial.check().map_err(|(_, rejection)| rejection)?;
        possible.sort_by_key(|pod| importance(pod));
        let (protected, others) = by_protection(possible, budgets);
        let (mut victims, mut violations) = (Vec::new(), 0);
        for (pod, protected) in
            protected.into_iter().map(|pod| (pod, 1)).chain(others.into_iter().map(|pod| (pod, 0)))
        {
            trial.add(&pod);
            if trial.check().is_err() {
                trial.remove(&pod);
                victims.push(pod);
                violations += protected;
            }
        }
        victims.sort_by_key(|pod| importance(pod));
        Ok(Candidate { node: node.name.to_string(), victims, violations })
    }

    /// Ends a cycle in which no node was feasible, like kube-scheduler's PostFilter. `search` is `None` if the profile
    /// does not preempt.
    pub(crate) fn give_up(&self, search: Option<Search>) -> Outcome {
        if let Some(message) = self.error() {
            return Outcome::Error { message };
        }
        let mut message = self.failure_message();
        let mut reasons = Vec::new();
        let (mut nomination, mut clears_nomination, mut deallocated) = (None, true, None);
        if self.cluster.node_count() > 0 {
            let has_dynamic_resources = self.profile.has_dynamic_resources();
            if has_dynamic_resources
                && self.pre_filter_rejection.as_ref().is_some_and(|(plugin, _)| *plugin != "DynamicResources")
            {
                // kube-scheduler queries DynamicResources, which has prepared nothing, prints this text, and stops
                // there.
                message.push_str(" not found");
                let unschedulable_plugins = self.unschedulable_plugins();
                return Outcome::Unschedulable {
                    message,
                    unschedulable_plugins,
                    nomination,
                    clears_nomination: false,
                    deallocated: None,
                };
            }
            let post_filter = self.post_filter("DynamicResources");
            let text =
                post_filter.as_ref().map_or("no new claims to deallocate", |post_filter| post_filter.text);
            deallocated = post_filter.and_then(|post_filter| post_filter.deallocated);
            let reports_only_actions = self.cluster.release >= Release(37);
            if has_dynamic_resources && (deallocated.is_some() || !reports_only_actions) {
                reasons.push(text.to_owned());
            }
            match search {
                None => clears_nomination = !has_dynamic_resources,
                Some(Search::Candidates(candidates)) => {
                    nomination = pick(candidates)
                        .map(|candidate| Nomination { node: candidate.node, victims: candidate.victims });
                    reasons.clear();
                    if let Some(Nomination { node, victims }) = &nomination
                        && reports_only_actions
                    {
                        reasons.push(format!(
                            "preemption: found a potential placement for pod on node {node}, preempting {} victims",
                            victims.len()
                        ));
                    }
                    clears_nomination = false;
                }
                Some(Search::Nothing { why, keeps_nomination }) => {
                    reasons.push(format!("preemption: {why}"));
                    clears_nomination = !keeps_nomination;
                }
            }
        }
        if !reasons.is_empty() {
            message = format!("{message} {}", reasons.join(", "));
        }
        let unschedulable_plugins = self.unschedulable_plugins();
        Outcome::Unschedulable { message, unschedulable_plugins, nomination, clears_nomination, deallocated }
    }
}

/// A copy of a node on which changes are tried.
struct Trial<'t, 'a> {
    attempt: &'t Attempt<'a>,
    node: Node,
    plugins: Vec<PreparedPlugin<'a>>,
}

impl Trial<'_, '_> {
    fn remove(&mut self, pod: &Arc<Pod>) {
        self.node.remove_pod(&pod.uid);
        self.plugins.iter_mut().for_each(|plugin| plugin.state.remove_pod(pod, &self.node));
    }

    fn add(&mut self, pod: &Arc<Pod>) {
        self.node.add_pod(pod.clone());
        self.plugins.iter_mut().for_each(|plugin| plugin.state.add_pod(pod, &self.node));
    }

    fn check(&self) -> Result<(), (&'static str, Rejection)> {
        passes(&self.plugins, self.attempt.pod, &self.node, self.attempt.cluster)
    }
}

/// Sorts the most important pod first: higher priority, then longer running.
fn importance(pod: &Pod) -> (Reverse<i64>, i64, String) {
    (Reverse(pod.priority), pod.started_s, pod.full_name())
}

/// Pods whose end would violate a budget, and the others, in their order.
fn by_protection(pods: Vec<Arc<Pod>>, budgets: &[&DisruptionBudget]) -> (Vec<Arc<Pod>>, Vec<Arc<Pod>>) {
    let mut allowed: Vec<i64> = budgets.iter().map(|budget| budget.disruptions_allowed).collect();
    pods.into_iter().partition(|pod| {
        let mut violates = false;
        for (budget, allowed) in budgets.iter().zip(&mut allowed).filter(|(budget, _)| budget.protects(pod)) {
            debug_assert_eq!(budget.namespace, pod.namespace);
            *allowed -= 1;
            violates |= *allowed < 0;
        }
        violates
    })
}

/// The candidate that does the least harm: fewest violated budgets, least important first victim, smallest sum of
/// priorities, fewest victims, and the one whose most important victims started last.
pub(crate) fn pick(candidates: Vec<Candidate>) -> Option<Candidate> {
    candidates.into_iter().min_by_key(|candidate| {
        let victims = &candidate.victims;
        let highest = victims.first().map_or(i64::MIN, |pod| pod.priority);
        let sum: i64 = victims.iter().map(|pod| pod.priority + PRIORITY_SHIFT).sum();
        let most_important = victims.iter().filter(|pod| pod.priority == highest);
        let started_s = most_important.map(|pod| pod.started_s).min().unwrap_or(0);
        (candidate.violations, highest, sum, victims.len(), Reverse(started_s))
    })
}

#[cfg(test)]
mod tests;
