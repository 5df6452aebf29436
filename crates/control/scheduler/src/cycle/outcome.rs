//! The result of a finished cycle. Its size does not depend on the size of the cluster.

use std::borrow::Cow;
use std::sync::Arc;

use apimachinery::Value;

use super::{Attempt, ScoredNode};
use crate::plugins::Plan;
use crate::pod::Pod;

/// Nodes of which the scores are kept.
const BEST_MAX: usize = 3;
/// Rejected nodes that are kept by name.
const REJECTED_MAX: usize = 5;

#[derive(Clone, Debug)]
pub(crate) struct Cycle {
    pub(crate) outcome: Outcome,
    /// Numbers of evaluated nodes and of feasible ones.
    pub(crate) evaluated: usize,
    pub(crate) feasible: usize,
    /// The chosen node first, then by descending total.
    pub(crate) best: Vec<ScoredNode>,
    /// Some of the rejected nodes.
    pub(crate) rejected: Vec<RejectedNode>,
    pub(crate) reasons: Vec<ReasonCount>,
    /// Position of the first node of the next cycle. It moves on, so that all nodes are considered equally often.
    pub(crate) next_start: usize,
}

#[derive(Clone, Debug)]
pub(crate) enum Outcome {
    Scheduled {
        node: String,
        plan: Plan,
    },
    Unschedulable {
        message: String,
        /// Plugins that rejected nodes.
        unschedulable_plugins: Vec<&'static str>,
        nomination: Option<Nomination>,
        /// Preemption cannot help, so the nomination is withdrawn.
        clears_nomination: bool,
        /// A ResourceClaim whose devices are released, so that it can get others.
        deallocated: Option<Arc<Value>>,
    },
    /// A plugin or an extender failed; the pod is tried again.
    Error {
        message: String,
    },
}

/// A node on which room is made for the pod.
#[derive(Clone, Debug)]
pub(crate) struct Nomination {
    pub(crate) node: String,
    /// Pods that have to leave, most important first.
    pub(crate) victims: Vec<Arc<Pod>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RejectedNode {
    pub(crate) name: String,
    pub(crate) plugin: &'static str,
    pub(crate) reasons: Vec<Cow<'static, str>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReasonCount {
    pub(crate) plugin: &'static str,
    pub(crate) reason: Cow<'static, str>,
    pub(crate) nodes: usize,
}

impl Attempt<'_> {
    /// Chooses one of the best nodes; `tie` picks one of n equal ones. `None` if no node is feasible.
    pub(crate) fn choose(&self, mut tie: impl FnMut(usize) -> usize) -> Option<Cycle> {
        let best = self.scores.best();
        let chosen = *best.get(tie(best.len().max(1)).min(best.len().saturating_sub(1)))?;
        let node = self.feasible[chosen];
        let mut plan = Plan::default();
        self.plugins.iter().for_each(|plugin| plugin.state.reserve(node, &mut plan));
        let outcome = Outcome::Scheduled { node: node.name.to_string(), plan };
        let top = self.scores.top(BEST_MAX, chosen);
        let best = top.into_iter().map(|position| self.scores.node(position, &self.feasible[position].name));
        Some(Cycle { best: best.collect(), ..self.record(outcome) })
    }

    /// The result of an attempt without a chosen node.
    pub(crate) fn record(&self, outcome: Outcome) -> Cycle {
        let rejected = self.rejected.iter().take(REJECTED_MAX).map(|rejected| RejectedNode {
            name: rejected.node.name.to_string(),
            plugin: rejected.plugin,
            reasons: rejected.rejection.reasons.clone(),
        });
        Cycle {
            outcome,
            evaluated: self.feasible.len() + self.rejected.len(),
            feasible: self.feasible.len(),
            best: Vec::new(),
            rejected: rejected.collect(),
            reasons: self.reason_counts(),
            next_start: self.next_start,
        }
    }
}
