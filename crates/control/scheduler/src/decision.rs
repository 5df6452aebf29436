//! The result of a scheduling cycle as an API object of kind Decision. It has the pod's name and is owned by the pod.
//!
//! Invariants: with what the API server adds the object has at most 4 KiB, whatever the size of the cluster: the
//! scores of the best nodes, some rejected ones by name, and counts of all reasons. `truncated` is true if nodes were
//! left out. `weighted` is `normalized × weight`, and `total` is the sum of `weighted`. Not here: the account of all
//! nodes (account.rs).

use std::borrow::Cow;

use apimachinery::views::ViewMut;
use apimachinery::views::binnaclev1alpha1::DecisionMut;
use apimachinery::{Value, meta};
use serde_json::json;

use crate::cycle::{Cycle, Outcome, ReasonCount, RejectedNode, ScoredNode};
use crate::pod::Pod;

pub(crate) const GROUP: &str = "scheduling.binnacle.dev";
pub(crate) const VERSION: &str = "v1alpha1";

/// Largest object, in bytes of JSON. The API server adds about 700.
const BYTES_MAX: usize = 3200;
/// Longest message; the pod's condition has the whole one.
const MESSAGE_BYTES_MAX: usize = 600;

/// Builds the object. `time` is RFC 3339. `resource_version` is that of the newest state that the decision used.
pub(crate) fn object(pod: &Pod, cycle: &Cycle, attempt: u32, time: &str, resource_version: &str) -> Value {
    let (result, message) = match &cycle.outcome {
        Outcome::Scheduled { node, .. } => {
            ("Scheduled", format!("Successfully assigned {} to {node}", pod.full_name()))
        }
        Outcome::Unschedulable { message, .. } => ("Unschedulable", message.clone()),
        Outcome::Error { message } => ("Error", message.clone()),
    };
    let mut object = json!({
        "apiVersion": format!("{GROUP}/{VERSION}"),
        "kind": "Decision",
        "metadata": {
            "name": pod.name,
            "namespace": pod.namespace,
            "ownerReferences": [{"apiVersion": "v1", "kind": "Pod", "name": pod.name,
                                 "uid": meta::of(&pod.object).uid()}],
        },
        "spec": {"podUid": meta::of(&pod.object).uid(), "attempt": attempt, "scheduler": pod.scheduler_name},
        "status": {
            "result": result,
            "message": shortened(&message, MESSAGE_BYTES_MAX),
            "time": time,
            "resourceVersion": resource_version,
            "evaluatedNodes": cycle.evaluated,
            "feasibleNodes": cycle.feasible,
            "truncated": false,
            "nodes": [],
            "rejected": [],
        },
    });
    if let Outcome::Scheduled { node, .. } = &cycle.outcome {
        DecisionMut::of(&mut object).status().node().set(node);
    }
    let mut room = BYTES_MAX.saturating_sub(object.to_string().len());
    let mut take = |value: &Value| {
        let bytes = value.to_string().len() + 1;
        let fits = bytes <= room;
        room -= if fits { bytes } else { 0 };
        fits
    };
    let mut best = cycle.best.iter().map(scored);
    let mut nodes: Vec<Value> = best.next().into_iter().filter(&mut take).collect();
    let counts: Vec<Value> = cycle.reasons.iter().map(count).filter(&mut take).collect();
    nodes.extend(best.chain(cycle.rejected.iter().map(rejected)).filter(&mut take));
    let mut decision = DecisionMut::of(&mut object);
    // `set` would omit `false`.
    decision.status().truncated().set_json(json!(nodes.len() < cycle.evaluated));
    decision.status().nodes().set_json(nodes.into());
    decision.status().rejected().set_json(counts.into());
    object
}

/// A feasible node with its scores.
pub(crate) fn scored(node: &ScoredNode) -> Value {
    let scores: Vec<Value> = node
        .lines
        .iter()
        .map(|line| {
            json!({"plugin": line.plugin, "raw": line.raw, "normalized": line.normalized,
                   "weight": line.weight, "weighted": line.normalized * line.weight})
        })
        .collect();
    json!({"name": node.name, "feasible": true, "scores": scores, "total": node.total})
}

pub(crate) fn rejected(node: &RejectedNode) -> Value {
    json!({"name": node.name, "feasible": false, "rejectedBy": node.plugin, "reasons": node.reasons})
}

fn count(count: &ReasonCount) -> Value {
    json!({"plugin": count.plugin, "reason": count.reason, "nodes": count.nodes})
}

/// A text of at most so many bytes; a longer one ends in ` ...`, as kube-scheduler's does.
pub(crate) fn shortened(text: &str, bytes_max: usize) -> Cow<'_, str> {
    const MARK: &str = " ...";
    if text.len() <= bytes_max {
        return text.into();
    }
    let mut end = bytes_max - MARK.len();
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    format!("{}{MARK}", &text[..end]).into()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::cluster::Cluster;
    use crate::cycle::Attempt;
    use crate::profile::Profile;
    use crate::testing::{items, parsed};

    fn decide(nodes: usize, cpu: &str) -> Value {
        let mut cluster = Cluster::default();
        for number in 0..nodes {
            let name = format!("{}-{number}", "a-rather-long-name-of-a-node.example.com".repeat(3));
            cluster.update_node(&Arc::new(json!({"metadata": {"name": name},
                "spec": {"taints": [{"key": format!("k{number}"), "effect": if number % 2 == 0 { "NoSchedule" } else { "" }}]},
                "status": {"allocatable": {"cpu": "4", "memory": "8Gi", "pods": "10"}}})));
        }
        cluster.update_node_order();
        let object = json!({"metadata": {"name": "app", "namespace": "default", "uid": "u1"},
            "spec": {"containers": [{"resources": {"requests": {"cpu": cpu, "memory": "1Gi"}}}]}});
        let (pod, profile) = (parsed(&object), Profile::new("default-scheduler"));
        let mut attempt = Attempt::start(&profile, &pod, &cluster, 0);
        attempt.score();
        let cycle = attempt.choose(|_| 0).unwrap_or_else(|| attempt.record(attempt.give_up(None)));
        super::object(&pod, &cycle, 1, "2026-01-02T03:04:05Z", "7")
    }

    #[test]
    fn the_total_is_the_sum_of_the_weighted_lines() {
        let decision = decide(2, "1");
        let best = &decision["status"]["nodes"][0];
        let sum: i64 = items(&best["scores"]).filter_map(|score| score["weighted"].as_i64()).sum();
        assert_eq!((&best["total"], &decision["status"]["truncated"]), (&json!(sum), &json!(false)));
        assert_eq!(decision["metadata"]["ownerReferences"][0]["uid"], "u1");
        assert_eq!(decision["status"]["node"], best["name"]);
    }

    #[test]
    fn a_decision_stays_small_however_many_nodes_there_are() {
        for cpu in ["1", "64"] {
            let decision = decide(3000, cpu);
            assert!(decision.to_string().len() <= BYTES_MAX, "{decision}");
            assert_eq!(decision["status"]["truncated"], true);
            let rejected = decision["status"]["rejected"].to_string();
            assert!(rejected.contains("node(s) had untolerated taint(s)"), "{decision}");
        }
    }
}
