//! The scores that a scheduler gave the feasible nodes of one pod, in a form that both schedulers can report.
//!
//! kube-scheduler logs the scores of all nodes. Ours writes those of the best three into a Decision.

use std::collections::BTreeMap;

use apimachinery::views::binnaclev1alpha1::Decision;
use kubeclient::Value;
use serde_json::json;

/// The kind under which an observation has them.
pub(crate) const SCORES: &str = "Scores";
const BEST_MAX: usize = 3;

#[derive(Clone, Default)]
pub(crate) struct Scores {
    feasible: usize,
    /// By node and plugin, weighted. Zero is left out.
    nodes: BTreeMap<String, BTreeMap<String, i64>>,
}

impl Scores {
    /// `None` if there was no choice.
    pub(crate) fn of_decision(decision: Decision<'_>) -> Option<Scores> {
        let mut scores = Scores::default();
        for node in decision.status().nodes() {
            node.scores().iter().for_each(|score| scores.set(node.name(), score.plugin(), score.weighted()));
        }
        scores.feasible = decision.status().feasible_nodes().try_into().ok()?;
        (scores.feasible > 1).then_some(scores)
    }

    pub(crate) fn set(&mut self, node: &str, plugin: &str, score: i64) {
        let of_node = self.nodes.entry(node.to_owned()).or_default();
        of_node.extend((score != 0).then(|| (plugin.to_owned(), score)));
        self.feasible = self.nodes.len();
    }

    fn best_totals(&self) -> Vec<i64> {
        let mut totals: Vec<i64> = self.nodes.values().map(|scores| scores.values().sum()).collect();
        totals.sort_by_key(|total| -total);
        totals.truncate(BEST_MAX);
        totals
    }

    pub(crate) fn is_tie(&self) -> bool {
        matches!(self.best_totals()[..], [first, second, ..] if first == second)
    }

    /// If more than three nodes are feasible, the third may be any of several, so only its total counts.
    pub(crate) fn describe(&self) -> Value {
        let totals = self.best_totals();
        let third = totals.last().filter(|_| self.feasible > BEST_MAX);
        let mut nodes = self.nodes.clone();
        nodes.retain(|_, scores| third.is_none_or(|third| scores.values().sum::<i64>() > *third));
        json!({"feasible": self.feasible, "totals": totals, "nodes": nodes})
    }
}
