//! NodeAffinity: `nodeSelector` and required terms filter, preferred terms score. The configuration may add terms to
//! those of every pod.

use placement::{NodeSelector, PreferredTerm};

use crate::cluster::Cluster;
use crate::events::Event;
use crate::node::Node;
use crate::plugins::{CycleState, Plugin, Prepared, scale};
use crate::pod::Pod;
use crate::rejection::Rejection;

const NO_MATCH: &str = "node(s) didn't match Pod's node affinity/selector";

#[derive(Debug, Default)]
pub(crate) struct NodeAffinity {
    /// `addedAffinity`.
    pub(crate) required: NodeSelector,
    pub(crate) preferred: Vec<PreferredTerm>,
}

#[derive(Clone)]
struct State<'a> {
    plugin: &'a NodeAffinity,
    pod: &'a Pod,
}

impl Plugin for NodeAffinity {
    fn name(&self) -> &'static str {
        "NodeAffinity"
    }

    fn prepare<'a>(&'a self, pod: &'a Pod, _cluster: &'a Cluster) -> Result<Prepared<'a>, Rejection> {
        let nodes = pod.node_selector.node_names();
        if nodes.as_ref().is_some_and(|nodes| nodes.is_empty()) {
            return Err(Rejection::unresolvable("pod affinity terms conflict"));
        }
        let filters = !pod.node_selector.is_empty() || !self.required.is_empty();
        Ok(Prepared { nodes, ..Prepared::new(State { plugin: self, pod }).filters_if(filters) })
    }

    fn should_requeue(&self, pod: &Pod, event: &Event<'_>) -> bool {
        let state = State { plugin: self, pod };
        event.node(|change| change.labels).is_some_and(|node| state.filter(node).is_ok())
    }
}

impl<'a> CycleState<'a> for State<'a> {
    fn copy(&self) -> Box<dyn CycleState<'a> + 'a> {
        Box::new(self.clone())
    }

    fn filter(&self, node: &Node) -> Result<(), Rejection> {
        if !self.plugin.required.matches(&node.name, &node.labels) {
            return Err(Rejection::unresolvable("node(s) didn't match scheduler-enforced node affinity"));
        }
        match self.pod.node_selector.matches(&node.name, &node.labels) {
            true => Ok(()),
            false => Err(Rejection::unresolvable(NO_MATCH)),
        }
    }

    fn prepare_scores(&mut self, _feasible: &[&Node]) -> bool {
        !self.pod.preferred_node_terms.is_empty() || !self.plugin.preferred.is_empty()
    }

    /// The sum of the weights of the preferred terms that match.
    fn score(&self, node: &Node) -> i64 {
        let terms = self.pod.preferred_node_terms.iter().chain(&self.plugin.preferred);
        terms.filter(|term| term.matches(&node.name, &node.labels)).map(|term| term.weight).sum()
    }

    fn normalize(&self, scores: &mut [i64]) {
        scale(scores, false);
    }

    fn remedies(&self, node: &Node) -> Vec<String> {
        let selectors = [&self.plugin.required, &self.pod.node_selector];
        let unmet = selectors.into_iter().flat_map(|selector| selector.unmet(&node.name, &node.labels));
        unmet.map(|what| format!("the node needs {what}")).collect()
    }
}
