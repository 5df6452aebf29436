//! InterPodAffinity: places pods near to or away from other pods, by the terms of both sides.
//!
//! Source: Kubernetes 1.36 scheduler `interpodaffinity/{filtering,scoring}.go`.

use crate::cluster::Cluster;
use crate::events::Event;
use crate::labels::Labels;
use crate::node::Node;
use crate::plugins::domains::Domains;
use crate::plugins::{CycleState, Plugin, Prepared, SCORE_MAX};
use crate::pod::Pod;
use crate::pod_affinity::Term;
use crate::rejection::Rejection;

#[derive(Debug)]
pub(crate) struct InterPodAffinity {
    /// Weight of the required terms of pods that exist, when they select the pod that is being placed.
    pub(crate) hard_pod_affinity_weight: i64,
    /// Preferred terms of pods that exist count only if the pod has some of its own.
    pub(crate) ignore_preferred_terms_of_existing_pods: bool,
}

impl Default for InterPodAffinity {
    fn default() -> InterPodAffinity {
        InterPodAffinity { hard_pod_affinity_weight: 1, ignore_preferred_terms_of_existing_pods: false }
    }
}

#[derive(Clone)]
struct State<'a> {
    plugin: &'a InterPodAffinity,
    pod: &'a Pod,
    cluster: &'a Cluster,
    /// Pods whose required anti-affinity selects this one.
    existing_anti_affinity: Domains,
    /// Pods that all required terms select.
    affinity_counts: Domains,
    /// Pods that this one's required anti-affinity selects.
    anti_affinity_counts: Domains,
    scores: Domains,
}

impl Plugin for InterPodAffinity {
    fn name(&self) -> &'static str {
        "InterPodAffinity"
    }

    fn prepare<'a>(&'a self, pod: &'a Pod, cluster: &'a Cluster) -> Result<Prepared<'a>, Rejection> {
        let mut state = State {
            plugin: self,
            pod,
            cluster,
            existing_anti_affinity: Domains::default(),
            affinity_counts: Domains::default(),
            anti_affinity_counts: Domains::default(),
            scores: Domains::default(),
        };
        state.count_existing_anti_affinity();
        state.count_selected();
        let filters = !state.existing_anti_affinity.is_empty()
            || !state.required().is_empty()
            || !state.forbidden().is_empty();
        Ok(Prepared::new(state).filters_if(filters))
    }

    fn should_requeue(&self, pod: &Pod, event: &Event<'_>) -> bool {
        let own = pod.affinity.as_deref();
        match event {
            // Its namespace may be one that a term selects, which is not looked up here.
            Event::PodPlaced { pod: placed } => {
                own.is_some_and(|own| own.required.iter().any(|term| term.selects(&placed.labels)))
            }
            Event::PodRemoved { pod: gone, .. } => {
                let forbidden = own.into_iter().flat_map(|own| &own.forbidden);
                let existing_anti_affinity = gone.affinity.iter().flat_map(|others| &others.forbidden);
                forbidden.into_iter().any(|term| term.selects(&gone.labels))
                    || existing_anti_affinity.into_iter().any(|term| term.selects(&pod.labels))
            }
            Event::Namespace => true,
            other => other.node(|change| change.labels).is_some(),
        }
    }
}

impl<'a> State<'a> {
    fn required(&self) -> &'a [Term] {
        self.pod.affinity.as_ref().map_or(&[], |affinity| &affinity.required)
    }

    fn forbidden(&self) -> &'a [Term] {
        self.pod.affinity.as_ref().map_or(&[], |affinity| &affinity.forbidden)
    }

    fn namespace_labels(&self, pod: &Pod) -> &'a Labels {
        self.cluster.namespace_labels(&pod.namespace)
    }

    /// Whether a term selects a pod.
    fn selects(&self, term: &Term, pod: &Pod) -> bool {
        term.covers(&pod.namespace, self.namespace_labels(pod)) && term.selects(&pod.labels)
    }

    fn selects_all(&self, terms: &[Term], pod: &Pod) -> bool {
        !terms.is_empty() && terms.iter().all(|term| self.selects(term, pod))
    }

    fn count_existing_anti_affinity(&mut self) {
        let mut existing_anti_affinity = Domains::default();
        for (affinity, places) in self.cluster.pods.with_affinity() {
            for term in affinity.forbidden.iter().filter(|term| self.selects(term, self.pod)) {
                for (node, pods) in places {
                    let labels = &self.cluster.node_by_id(*node).labels;
                    existing_anti_affinity.add(&term.topology_key, labels, *pods);
                }
            }
        }
        self.existing_anti_affinity = existing_anti_affinity;
    }

    fn count_selected(&mut self) {
        let (required, forbidden) = (self.required(), self.forbidden());
        if required.is_empty() && forbidden.is_empty() {
            return;
        }
        for namespace in self.cluster.pods.namespaces() {
            let labels = self.cluster.namespace_labels(namespace);
            let all_cover =
                !required.is_empty() && required.iter().all(|term| term.covers(namespace, labels));
            let covering: Vec<&Term> =
                forbidden.iter().filter(|term| term.covers(namespace, labels)).collect();
            if !all_cover && covering.is_empty() {
                continue;
            }
            for (labels, _deleting, places) in self.cluster.pods.in_namespace(namespace) {
                let matches_all = all_cover && required.iter().all(|term| term.selects(labels));
                let affinity = required.iter().filter(|_| matches_all).map(|term| (true, term));
                let anti_affinity =
                    covering.iter().copied().filter(|term| term.selects(labels)).map(|term| (false, term));
                for (is_affinity, term) in affinity.chain(anti_affinity) {
                    let counts =
                        if is_affinity { &mut self.affinity_counts } else { &mut self.anti_affinity_counts };
                    for (node, pods) in places {
                        counts.add(&term.topology_key, &self.cluster.node_by_id(*node).labels, *pods);
                    }
                }
            }
        }
    }

    /// A pod is added to or removed from the node.
    fn change(&mut self, other: &Pod, node: &Node, by: i64) {
        for term in other.affinity.iter().flat_map(|affinity| &affinity.forbidden) {
            if self.selects(term, self.pod) {
                self.existing_anti_affinity.add(&term.topology_key, &node.labels, by);
            }
        }
        if self.selects_all(self.required(), other) {
            for term in self.required() {
                self.affinity_counts.add(&term.topology_key, &node.labels, by);
            }
        }
        for term in self.forbidden() {
            if self.selects(term, other) {
                self.anti_affinity_counts.add(&term.topology_key, &node.labels, by);
            }
        }
    }

    fn satisfies_required(&self, node: &Node) -> bool {
        let required = self.required();
        if !required.iter().all(|term| node.labels.contains_key(&term.topology_key)) {
            return false;
        }
        let found = |term: &Term| self.affinity_counts.get(&term.topology_key, &node.labels) > 0;
        // The first pod of a group whose pods want to be together has none to be near to.
        required.iter().all(found)
            || (self.affinity_counts.is_empty() && self.selects_all(required, self.pod))
    }
}

impl<'a> CycleState<'a> for State<'a> {
    fn copy(&self) -> Box<dyn CycleState<'a> + 'a> {
        Box::new(self.clone())
    }

    fn filter(&self, node: &Node) -> Result<(), Rejection> {
        if !self.satisfies_required(node) {
            return Err(Rejection::unresolvable("node(s) didn't match pod affinity rules"));
        }
        let near = |term: &Term| self.anti_affinity_counts.get(&term.topology_key, &node.labels) > 0;
        if self.forbidden().iter().any(near) {
            return Err(Rejection::resolvable("node(s) didn't match pod anti-affinity rules"));
        }
        if self.existing_anti_affinity.touches(&node.labels) {
            return Err(Rejection::resolvable("node(s) didn't satisfy existing pods anti-affinity rules"));
        }
        Ok(())
    }

    fn add_pod(&mut self, pod: &Pod, node: &Node) {
        self.change(pod, node, 1);
    }

    fn remove_pod(&mut self, pod: &Pod, node: &Node) {
        self.change(pod, node, -1);
    }

    fn prepare_scores(&mut self, _feasible: &[&Node]) -> bool {
        let preferred = self.pod.affinity.as_ref().map_or(&[][..], |affinity| &affinity.preferred);
        if self.plugin.ignore_preferred_terms_of_existing_pods && preferred.is_empty() {
            return false;
        }
        let (cluster, pod) = (self.cluster, self.pod);
        let mut scores = Domains::default();
        for (affinity, places) in cluster.pods.with_affinity() {
            let hard = affinity.required.iter().map(|term| (self.plugin.hard_pod_affinity_weight, term));
            let hard = hard.filter(|(weight, _)| *weight > 0);
            let soft = affinity.preferred.iter().map(|(weight, term)| (*weight, term));
            for (weight, term) in hard.chain(soft).filter(|(_, term)| self.selects(term, pod)) {
                for (node, pods) in places {
                    scores.add(&term.topology_key, &cluster.node_by_id(*node).labels, weight * pods);
                }
            }
        }
        for namespace in cluster.pods.namespaces().filter(|_| !preferred.is_empty()) {
            let labels = cluster.namespace_labels(namespace);
            let covering: Vec<_> =
                preferred.iter().filter(|(_, term)| term.covers(namespace, labels)).collect();
            for (labels, _deleting, places) in cluster.pods.in_namespace(namespace) {
                for (weight, term) in covering.iter().filter(|(_, term)| term.selects(labels)) {
                    for (node, pods) in places {
                        scores.add(&term.topology_key, &cluster.node_by_id(*node).labels, weight * pods);
                    }
                }
            }
        }
        self.scores = scores;
        !self.scores.is_untouched()
    }

    fn score(&self, node: &Node) -> i64 {
        self.scores.sum(&node.labels)
    }

    fn normalize(&self, scores: &mut [i64]) {
        let (least, most) = (scores.iter().min().copied(), scores.iter().max().copied());
        let (Some(least), Some(most)) = (least, most) else { return };
        for score in scores {
            *score = match most - least {
                0 => 0,
                range => (SCORE_MAX as f64 * ((*score - least) as f64 / range as f64)) as i64,
            };
        }
    }

    fn remedies(&self, node: &Node) -> Vec<String> {
        let missing = |term: &&Term| self.affinity_counts.get(&term.topology_key, &node.labels) <= 0;
        let near = |term: &&Term| self.anti_affinity_counts.get(&term.topology_key, &node.labels) > 0;
        let missing = self.required().iter().filter(missing);
        let missing = missing
            .map(|term| format!("no pod that the pod wants near it has the same {}", term.topology_key));
        let near = self.forbidden().iter().filter(near);
        let near = near.map(|term| format!("a pod that the pod avoids has the same {}", term.topology_key));
        let existing_anti_affinity = self
            .existing_anti_affinity
            .touches(&node.labels)
            .then(|| "a pod that is there avoids this one".to_owned());
        missing.chain(near).chain(existing_anti_affinity).collect()
    }
}
