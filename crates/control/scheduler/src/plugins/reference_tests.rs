//! Compares the plugins that keep state with simple, slow definitions, on random clusters.
//!
//! A definition evaluates each pod directly; the plugin uses indexes and running sums.

use std::collections::{BTreeMap, BTreeSet};

use apimachinery::Value;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use serde_json::json;

use super::{CycleState, InterPodAffinity, Plugin, PodTopologySpread};
use crate::cluster::Cluster;
use crate::labels::Labels;
use crate::node::Node;
use crate::pod::Pod;
use crate::pod_affinity::Term;
use crate::profile::default_plugins;
use crate::spread::{HOSTNAME, SpreadConstraint};
use crate::testing::{cluster, parsed};

const CLUSTERS: u64 = 300;
const KEYS: [&str; 3] = ["zone", "rack", HOSTNAME];

struct Random(StdRng);

impl Random {
    fn below(&mut self, limit: usize) -> usize {
        self.0.random_range(0..limit)
    }

    fn of<'t>(&mut self, texts: &[&'t str]) -> &'t str {
        texts[self.below(texts.len())]
    }

    fn selector(&mut self) -> Value {
        match self.below(6) {
            0 => json!({}),
            1 => json!({"matchExpressions": [{"key": "app", "operator": "NotIn", "values": ["a"]}]}),
            _ => json!({"matchLabels": {"app": self.of(&["a", "b"])}}),
        }
    }

    fn term(&mut self) -> Value {
        let mut term = json!({"topologyKey": self.of(&KEYS), "labelSelector": self.selector()});
        match self.below(4) {
            0 => term["namespaces"] = json!(["x", "y"]),
            1 => term["namespaceSelector"] = json!({"matchLabels": {"team": "t"}}),
            _ => {}
        }
        term
    }

    fn affinity(&mut self) -> Value {
        let mut side = |present: usize| {
            let required: Vec<Value> = (0..self.below(present)).map(|_| self.term()).collect();
            let preferred = (0..self.below(2))
                .map(|_| json!({"weight": 1 + self.below(9), "podAffinityTerm": self.term()}));
            let preferred: Vec<Value> = preferred.collect();
            json!({"requiredDuringSchedulingIgnoredDuringExecution": required,
                   "preferredDuringSchedulingIgnoredDuringExecution": preferred})
        };
        json!({"podAffinity": side(2), "podAntiAffinity": side(2)})
    }

    fn spread(&mut self) -> Value {
        let constraint = |random: &mut Random| {
            json!({"maxSkew": 1 + random.below(2), "topologyKey": random.of(&KEYS), "labelSelector": random.selector(),
                   "whenUnsatisfiable": random.of(&["DoNotSchedule", "ScheduleAnyway"]),
                   "minDomains": 1 + random.below(3), "nodeTaintsPolicy": random.of(&["Honor", "Ignore"]),
                   "nodeAffinityPolicy": random.of(&["Honor", "Ignore"])})
        };
        (0..1 + self.below(2)).map(|_| constraint(self)).collect()
    }

    fn pod(&mut self, name: String, node: Option<usize>) -> Value {
        let mut pod = json!({"kind": "Pod", "metadata": {"name": name, "uid": name, "namespace": self.of(&["x", "y"]),
                "labels": {"app": self.of(&["a", "b", "c"])}},
            "spec": {"containers": [{"resources": {"requests": {"cpu": format!("{}m", 100 * self.below(9))}}}]}});
        if self.below(2) == 0 {
            pod["spec"]["affinity"] = self.affinity();
        }
        if self.below(2) == 0 {
            pod["spec"]["topologySpreadConstraints"] = self.spread();
        }
        if self.below(5) == 0 {
            pod["spec"]["nodeSelector"] = json!({"zone": "1"});
        }
        if self.below(9) == 0 {
            pod["metadata"]["deletionTimestamp"] = json!("2026-01-02T03:04:05Z");
        }
        if let Some(node) = node {
            pod["spec"]["nodeName"] = json!(format!("n{node}"));
        }
        pod
    }

    /// Nodes and namespaces, the pods on them, and one pod without a node.
    fn world(&mut self) -> (Vec<Value>, Vec<Value>, Value) {
        let nodes = 2 + self.below(6);
        let node = |random: &mut Random, number: usize| {
            let mut labels = json!({HOSTNAME: format!("n{number}")});
            for key in ["zone", "rack"] {
                if random.below(5) > 0 {
                    labels[key] = json!(random.below(3).to_string());
                }
            }
            let taints =
                if random.below(5) == 0 { json!([{"key": "k", "effect": "NoSchedule"}]) } else { json!([]) };
            json!({"kind": "Node", "metadata": {"name": format!("n{number}"), "labels": labels}, "spec": {"taints": taints},
                   "status": {"allocatable": {"cpu": "2", "pods": "9"}}})
        };
        let mut objects: Vec<Value> = (0..nodes).map(|number| node(self, number)).collect();
        objects.push(json!({"kind": "Namespace", "metadata": {"name": "x", "labels": {"team": "t"}}}));
        let count = self.below(14);
        let pods = (0..count).map(|number| {
            let node = self.below(nodes);
            self.pod(format!("p{number}"), Some(node))
        });
        let pods: Vec<Value> = pods.collect();
        (objects, pods, self.pod("new".to_owned(), None))
    }
}

/// The pods with their nodes, one by one.
struct Everything<'a> {
    cluster: &'a Cluster,
    pods: Vec<(&'a Pod, &'a Node)>,
}

impl<'a> Everything<'a> {
    fn of(cluster: &'a Cluster) -> Everything<'a> {
        let pods = cluster.nodes().flat_map(|node| node.pods().iter().map(move |pod| (&**pod, node)));
        Everything { cluster, pods: pods.collect() }
    }

    fn selects(&self, term: &Term, pod: &Pod) -> bool {
        term.covers(&pod.namespace, self.cluster.namespace_labels(&pod.namespace))
            && term.selects(&pod.labels)
    }

    /// May the pod be on the node, as far as other pods are concerned?
    fn affinity_allows(&self, pod: &Pod, node: &Node) -> bool {
        let terms = pod.affinity.as_deref();
        let (required, forbidden) =
            terms.map_or((&[][..], &[][..]), |terms| (&terms.required, &terms.forbidden));
        let by_all = |other: &Pod| required.iter().all(|term| self.selects(term, other));
        let near_all = required.iter().all(|term| {
            self.pods.iter().any(|(other, place)| by_all(other) && same(node, place, &term.topology_key))
        });
        let has_keys = required.iter().all(|term| node.labels.contains_key(&term.topology_key));
        let counted =
            |place: &Node| required.iter().any(|term| place.labels.contains_key(&term.topology_key));
        let first = by_all(pod) && !self.pods.iter().any(|(other, place)| by_all(other) && counted(place));
        let avoided = self.pods.iter().any(|(other, place)| {
            let avoids = |terms: &[Term], pod: &Pod| {
                terms.iter().any(|term| self.selects(term, pod) && same(node, place, &term.topology_key))
            };
            avoids(forbidden, other)
                || other.affinity.as_ref().is_some_and(|others| avoids(&others.forbidden, pod))
        });
        has_keys && (near_all || first) && !avoided
    }

    /// The sum of the weights of all terms, of both sides, that count for or against the node.
    fn affinity_score(&self, pod: &Pod, node: &Node) -> i64 {
        let mut score = 0;
        for (other, place) in &self.pods {
            let mut add = |weight: i64, term: &Term, selected: &Pod| {
                score += if self.selects(term, selected) && same(node, place, &term.topology_key) {
                    weight
                } else {
                    0
                };
            };
            for (weight, term) in pod.affinity.iter().flat_map(|terms| &terms.preferred) {
                add(*weight, term, other);
            }
            if let Some(others) = &other.affinity {
                others.preferred.iter().for_each(|(weight, term)| add(*weight, term, pod));
                others.required.iter().for_each(|term| add(1, term, pod));
            }
        }
        score
    }

    /// Pods that a constraint counts, by domain, over the nodes that have all keys and that the policies include.
    fn domains(&self, pod: &Pod, constraint: &SpreadConstraint, keys: &[&str]) -> BTreeMap<String, i64> {
        let included = |node: &Node| {
            let tainted = node.taints.iter().any(|taint| taint.is_hard() && !pod.tolerates(taint));
            keys.iter().all(|key| node.labels.contains_key(*key))
                && (!constraint.honors_node_affinity || pod.node_selector.matches(&node.name, &node.labels))
                && !(constraint.honors_taints && tainted)
        };
        let mut domains = BTreeMap::new();
        for node in self.cluster.nodes().filter(|node| included(node)) {
            let counts = |other: &&std::sync::Arc<Pod>| {
                other.namespace == pod.namespace && !other.deleting && constraint.counts(&other.labels)
            };
            let pods = node.pods().iter().filter(counts).count();
            *domains.entry(node.labels[&constraint.topology_key].clone()).or_default() +=
                i64::try_from(pods).unwrap();
        }
        domains
    }

    /// Would the node's domains be at most `maxSkew` fuller than the emptiest ones?
    fn spread_allows(&self, pod: &Pod, node: &Node) -> bool {
        let hard: Vec<&SpreadConstraint> = pod.spread.iter().filter(|constraint| constraint.hard).collect();
        let keys: Vec<&str> = hard.iter().map(|constraint| constraint.topology_key.as_str()).collect();
        hard.iter().all(|constraint| {
            let Some(value) = node.labels.get(&constraint.topology_key) else { return false };
            let domains = self.domains(pod, constraint, &keys);
            let least = if domains.len() < constraint.min_domains {
                0
            } else {
                domains.values().min().copied().unwrap_or(0)
            };
            let there = domains.get(value).copied().unwrap_or(0) + i64::from(constraint.selects(&pod.labels));
            there - least <= constraint.max_skew
        })
    }
}

/// Do both nodes have the same value of the label?
fn same(left: &Node, right: &Node, key: &str) -> bool {
    let of = |labels: &Labels| labels.get(key).cloned();
    of(&left.labels).is_some() && of(&left.labels) == of(&right.labels)
}

fn filter_of<'a>(plugin: &'a dyn Plugin, pod: &'a Pod, cluster: &'a Cluster) -> Box<dyn CycleState<'a> + 'a> {
    plugin.prepare(pod, cluster).unwrap().state
}

#[test]
fn affinity_and_spreading_mean_what_their_definitions_say() {
    let (mut allowed, mut scored) = (BTreeSet::new(), 0);
    for seed in 0..CLUSTERS {
        let (objects, pods, new) = Random(StdRng::seed_from_u64(seed)).world();
        let (cluster, pod) = (cluster(objects.iter().chain(&pods)), parsed(&new));
        let everything = Everything::of(&cluster);
        let (affinity, spread) = (InterPodAffinity::default(), PodTopologySpread::default());
        let mut near = filter_of(&affinity, &pod, &cluster);
        let even = filter_of(&spread, &pod, &cluster);
        let nodes: Vec<&Node> = cluster.nodes().collect();
        let scores = near.prepare_scores(&nodes);
        for node in nodes {
            let context = format!("seed {seed}, node {}, pod {new}", node.name);
            let (near_ok, even_ok) = (near.filter(node).is_ok(), even.filter(node).is_ok());
            assert_eq!(near_ok, everything.affinity_allows(&pod, node), "affinity: {context}");
            assert_eq!(even_ok, everything.spread_allows(&pod, node), "spreading: {context}");
            let score = if scores { near.score(node) } else { 0 };
            assert_eq!(score, everything.affinity_score(&pod, node), "affinity score: {context}");
            allowed.insert((near_ok, even_ok));
            scored += i64::from(score != 0);
        }
    }
    assert!(allowed.len() == 4 && scored > 100, "the clusters test too little: {allowed:?}, {scored} scores");
}

/// Preemption relies on this: removing a pod from the state of a cycle has the same result as a cluster without that
/// pod.
#[test]
fn a_pod_that_is_taken_away_leaves_no_trace_in_any_plugin() {
    let profile = default_plugins();
    let mut changed = 0;
    for seed in 0..CLUSTERS {
        let (objects, mut pods, new) = Random(StdRng::seed_from_u64(seed)).world();
        let Some(last) = pods.last().cloned() else { continue };
        let pod = parsed(&new);
        let with = cluster(objects.iter().chain(&pods));
        pods.pop();
        let without = cluster(objects.iter().chain(&pods));
        let gone = parsed(&last);
        // Like kube-scheduler, PodTopologySpread also subtracts pods that it has not counted.
        if pod
            .spread
            .iter()
            .any(|each| each.selects(&gone.labels) && (gone.deleting || !each.counts(&gone.labels)))
        {
            continue;
        }
        let mut left = with.node(&gone.node_name).unwrap().clone();
        left.remove_pod(&gone.uid);
        for enabled in &profile {
            let mut state = filter_of(&*enabled.plugin, &pod, &with);
            let before: Vec<bool> = with.nodes().map(|node| state.filter(node).is_ok()).collect();
            state.remove_pod(&gone, &left);
            let fresh = filter_of(&*enabled.plugin, &pod, &without);
            for (node, before) in without.nodes().zip(before) {
                let there = if node.name == left.name { &left } else { with.node(&node.name).unwrap() };
                let after = state.filter(there).is_ok();
                assert_eq!(
                    after,
                    fresh.filter(node).is_ok(),
                    "{} seed {seed} {}",
                    enabled.plugin.name(),
                    node.name
                );
                changed += i32::from(after != before);
            }
            state.add_pod(&gone, with.node(&gone.node_name).unwrap());
            let again: Vec<bool> = with.nodes().map(|node| state.filter(node).is_ok()).collect();
            let whole = filter_of(&*enabled.plugin, &pod, &with);
            assert_eq!(again, with.nodes().map(|node| whole.filter(node).is_ok()).collect::<Vec<_>>());
        }
    }
    assert!(changed > 20, "the clusters test too little");
}
