//! PodTopologySpread: distributes pods over zones, nodes or other domains.
//!
//! Source: Kubernetes 1.36 scheduler `podtopologyspread/{filtering,scoring}.go`.

use std::collections::HashMap;

use crate::cluster::Cluster;
use crate::events::Event;
use crate::node::Node;
use crate::plugins::{CycleState, Plugin, Prepared, SCORE_MAX};
use crate::pod::Pod;
use crate::rejection::Rejection;
use crate::spread::{HOSTNAME, SpreadConstraint, ZONE};

#[derive(Debug)]
pub(crate) struct PodTopologySpread {
    /// For pods without constraints of their own.
    pub(crate) defaults: Vec<SpreadConstraint>,
    /// The defaults are Kubernetes' own: nodes without some of the labels are scored, too.
    pub(crate) system_defaults: bool,
}

impl Default for PodTopologySpread {
    fn default() -> PodTopologySpread {
        let defaults =
            vec![SpreadConstraint::default(3, HOSTNAME, false), SpreadConstraint::default(5, ZONE, false)];
        PodTopologySpread { defaults, system_defaults: true }
    }
}

#[derive(Clone)]
struct State<'a> {
    plugin: &'a PodTopologySpread,
    pod: &'a Pod,
    cluster: &'a Cluster,
    hard: Vec<Counted>,
    /// By node id; 0 for nodes that are not scored.
    scores: Vec<i64>,
    /// Whether each of the feasible nodes is scored, in their order.
    scored: Vec<bool>,
}

/// A constraint, and the number of pods that it counts in each domain.
#[derive(Clone)]
struct Counted {
    constraint: SpreadConstraint,
    domains: HashMap<String, i64>,
    /// Pods in the emptiest domain.
    least: i64,
}

impl Plugin for PodTopologySpread {
    fn name(&self) -> &'static str {
        "PodTopologySpread"
    }

    fn prepare<'a>(&'a self, pod: &'a Pod, cluster: &'a Cluster) -> Result<Prepared<'a>, Rejection> {
        let state =
            State { plugin: self, pod, cluster, hard: Vec::new(), scores: Vec::new(), scored: Vec::new() };
        let hard = state.count(state.constraints(true));
        let filters = !hard.is_empty();
        Ok(Prepared::new(State { hard, ..state }).filters_if(filters))
    }

    fn should_requeue(&self, pod: &Pod, event: &Event<'_>) -> bool {
        match event {
            Event::PodPlaced { pod: other } | Event::PodRemoved { pod: other, .. } => {
                other.namespace == pod.namespace
                    && (pod.spread.is_empty()
                        || pod.spread.iter().any(|constraint| constraint.counts(&other.labels)))
            }
            Event::NodeDeleted => true,
            other => other.node(|change| change.labels || change.taints).is_some(),
        }
    }
}

impl State<'_> {
    fn constraints(&self, hard: bool) -> Vec<SpreadConstraint> {
        let of = |list: &[SpreadConstraint]| -> Vec<SpreadConstraint> {
            list.iter().filter(|constraint| constraint.hard == hard).cloned().collect()
        };
        if !self.pod.spread.is_empty() {
            return of(&self.pod.spread);
        }
        let defaults = of(&self.plugin.defaults);
        if defaults.is_empty() {
            return defaults;
        }
        let Some(default_selector) = self.cluster.workloads.default_selector(self.pod) else {
            return Vec::new();
        };
        defaults.iter().map(|constraint| constraint.with_selector(&default_selector)).collect()
    }

    /// Whether the pods of a node count for a constraint.
    fn includes(&self, constraint: &SpreadConstraint, node: &Node) -> bool {
        let affinity = &self.pod.node_selector;
        (!constraint.honors_node_affinity
            || affinity.is_empty()
            || affinity.matches(&node.name, &node.labels))
            && (!constraint.honors_taints
                || !node.taints.iter().any(|taint| taint.is_hard() && !self.pod.tolerates(taint)))
    }

    /// Pods that a constraint counts, by node.
    fn pods_by_node(&self, constraint: &SpreadConstraint) -> Vec<i64> {
        let mut counts = vec![0; self.cluster.ids_max()];
        for (labels, deleting, places) in self.cluster.pods.in_namespace(&self.pod.namespace) {
            if !deleting && constraint.counts(labels) {
                places.iter().for_each(|(node, pods)| counts[*node] += pods);
            }
        }
        counts
    }

    fn count(&self, constraints: Vec<SpreadConstraint>) -> Vec<Counted> {
        if constraints.is_empty() {
            return Vec::new();
        }
        let complete = |node: &&Node| has_all_keys(node, &constraints);
        let nodes: Vec<&Node> = self.cluster.nodes().filter(complete).collect();
        let counted = constraints.iter().map(|constraint| {
            let pods = self.pods_by_node(constraint);
            let mut domains: HashMap<String, i64> = HashMap::new();
            for node in nodes.iter().filter(|node| self.includes(constraint, node)) {
                let Some(value) = node.domain(&constraint.topology_key) else { continue };
                match domains.get_mut(value) {
                    Some(count) => *count += pods[node.id],
                    None => drop(domains.insert(value.to_owned(), pods[node.id])),
                }
            }
            let mut counted = Counted { constraint: constraint.clone(), domains, least: 0 };
            counted.find_least();
            counted
        });
        counted.collect()
    }

    /// As in kube-scheduler, this also counts pods that are being deleted, and those of an empty selector.
    fn change(&mut self, other: &Pod, node: &Node, by: i64) {
        let constraints = self.hard.iter().map(|counted| &counted.constraint);
        if other.namespace != self.pod.namespace
            || !constraints.clone().all(|constraint| node.labels.contains_key(&constraint.topology_key))
        {
            return;
        }
        let counts: Vec<bool> = constraints
            .map(|constraint| constraint.selects(&other.labels) && self.includes(constraint, node))
            .collect();
        for (counted, _) in self.hard.iter_mut().zip(counts).filter(|(_, counts)| *counts) {
            if let Some(value) = node.labels.get(&counted.constraint.topology_key) {
                *counted.domains.entry(value.clone()).or_default() += by;
                counted.find_least();
            }
        }
    }
}

fn has_all_keys(node: &Node, constraints: &[SpreadConstraint]) -> bool {
    constraints.iter().all(|constraint| node.domain(&constraint.topology_key).is_some())
}

impl Counted {
    fn find_least(&mut self) {
        let least = self.domains.values().min().copied().unwrap_or(0);
        self.least = if self.domains.len() < self.constraint.min_domains { 0 } else { least };
    }

    /// How much fuller than the emptiest domain the node's would be with the pod.
    fn skew(&self, pod: &Pod, value: &str) -> i64 {
        let itself = i64::from(self.constraint.selects(&pod.labels));
        self.domains.get(value).copied().unwrap_or(0) + itself - self.least
    }
}

impl<'a> CycleState<'a> for State<'a> {
    fn copy(&self) -> Box<dyn CycleState<'a> + 'a> {
        Box::new(self.clone())
    }

    fn filter(&self, node: &Node) -> Result<(), Rejection> {
        for counted in &self.hard {
            let Some(value) = node.domain(&counted.constraint.topology_key) else {
                return Err(Rejection::unresolvable(
                    "node(s) didn't match pod topology spread constraints (missing required label)",
                ));
            };
            if counted.skew(self.pod, value) > counted.constraint.max_skew {
                return Err(Rejection::resolvable("node(s) didn't match pod topology spread constraints"));
            }
        }
        Ok(())
    }

    fn add_pod(&mut self, pod: &Pod, node: &Node) {
        self.change(pod, node, 1);
    }

    fn remove_pod(&mut self, pod: &Pod, node: &Node) {
        self.change(pod, node, -1);
    }

    fn prepare_scores(&mut self, feasible: &[&Node]) -> bool {
        let constraints = self.constraints(false);
        if constraints.is_empty() {
            return false;
        }
        let needs_all_keys = !self.pod.spread.is_empty() || !self.plugin.system_defaults;
        let scored = |node: &Node| !needs_all_keys || has_all_keys(node, &constraints);
        self.scored = feasible.iter().map(|node| scored(node)).collect();
        let feasible: Vec<&Node> = feasible.iter().copied().filter(|node| scored(node)).collect();
        let mut sums: Vec<f64> = vec![0.0; feasible.len()];
        for constraint in &constraints {
            let key = &constraint.topology_key;
            let values: Vec<Option<&str>> = feasible.iter().map(|node| node.domain(key)).collect();
            let pods = self.pods_by_node(constraint);
            // A node is a domain of its own, so there is nothing to sum up.
            let per_node = key == HOSTNAME;
            let mut domains: HashMap<&str, i64> = HashMap::new();
            if !per_node {
                domains.extend(values.iter().map(|value| (value.unwrap_or(""), 0)));
                let used = pods.iter().enumerate().filter(|(_, pods)| **pods > 0);
                let used = used.map(|(id, _)| self.cluster.node_by_id(id));
                for node in used.filter(|node| node.exists && scored(node) && self.includes(constraint, node))
                {
                    domains
                        .get_mut(node.domain(key).unwrap_or(""))
                        .into_iter()
                        .for_each(|count| *count += pods[node.id]);
                }
            }
            let size = if per_node { feasible.len() } else { domains.len() };
            let weight = ((size + 2) as f64).ln();
            for ((node, value), sum) in feasible.iter().zip(values).zip(&mut sums) {
                let Some(value) = value else { continue };
                let count = if per_node { pods[node.id] } else { domains.get(value).copied().unwrap_or(0) };
                *sum += count as f64 * weight + (constraint.max_skew - 1) as f64;
            }
        }
        self.scores = vec![0; self.cluster.ids_max()];
        feasible.iter().zip(sums).for_each(|(node, sum)| self.scores[node.id] = sum.round() as i64);
        true
    }

    fn score(&self, node: &Node) -> i64 {
        self.scores.get(node.id).copied().unwrap_or(0)
    }

    /// Fewer pods are better. Nodes that lack a label get nothing.
    fn normalize(&self, scores: &mut [i64]) {
        let scored =
            || scores.iter().zip(&self.scored).filter(|(_, scored)| **scored).map(|(score, _)| *score);
        let (least, most) = (scored().min().unwrap_or(0), scored().max().unwrap_or(0).max(0));
        for (score, scored) in scores.iter_mut().zip(&self.scored) {
            *score = match (scored, most) {
                (false, _) => 0,
                (true, 0) => SCORE_MAX,
                (true, most) => SCORE_MAX * (most + least - *score) / most,
            };
        }
    }

    fn remedies(&self, node: &Node) -> Vec<String> {
        let remedy = |counted: &Counted| {
            let constraint = &counted.constraint;
            let key = &constraint.topology_key;
            match node.labels.get(key) {
                None => Some(format!("the node needs the label {key}")),
                Some(value) => {
                    let skew = counted.skew(self.pod, value);
                    let most = constraint.max_skew;
                    (skew > most).then(|| {
                        format!("{key}={value} would have {skew} pods more than the emptiest {key}, {most} are allowed")
                    })
                }
            }
        };
        self.hard.iter().filter_map(remedy).collect()
    }
}
