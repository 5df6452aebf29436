//! Which pods are evicted, and when none are.

use serde_json::{Value, json};

use super::*;
use crate::testing::{cluster, decide, node, outcome, parsed, pod, with};

/// A pod on a node with a priority and an application label.
fn running(name: &str, on: &str, cpu: &str, priority: i64, app: &str) -> Value {
    let placed = with(pod(name, cpu, "0"), "/spec", "nodeName", json!(on));
    let placed = with(placed, "/spec", "priority", json!(priority));
    with(placed, "/metadata", "labels", json!({"app": app}))
}

fn budget(app: &str, allowed: i64) -> Value {
    json!({"kind": "PodDisruptionBudget", "metadata": {"name": app, "namespace": "default"},
           "spec": {"selector": {"matchLabels": {"app": app}}}, "status": {"disruptionsAllowed": allowed}})
}

/// `node: victims`, or the end of the message.
fn preempts(objects: &[Value], cpu: &str, priority: i64) -> String {
    let preemptor = with(pod("high", cpu, "0"), "/spec", "priority", json!(priority));
    match decide(&cluster(objects), &preemptor).outcome {
        Outcome::Unschedulable { nomination: Some(nomination), .. } => {
            let victims: Vec<&str> = nomination.victims.iter().map(|pod| pod.name.as_str()).collect();
            format!("{}: {}", nomination.node, victims.join(" "))
        }
        Outcome::Unschedulable { message, .. } => {
            message.split("preemption: ").last().unwrap_or_default().to_owned()
        }
        other => format!("{other:?}"),
    }
}

#[test]
fn as_few_and_as_unimportant_pods_as_possible_have_to_leave() {
    let no_victims = "0/2 nodes are available: 2 No preemption victims found for incoming pod.";
    let no_help = "0/2 nodes are available: 2 Preemption is not helpful for scheduling.";
    let one = |name: &str, on: &str, priority: i64| running(name, on, "4", priority, "");
    let half = |name: &str, on: &str, priority: i64| running(name, on, "2", priority, "");
    let guarded = || running("a", "n1", "4", 1, "guarded");
    for (pods, cpu, expected) in [
        // Only one of two pods has to go, and the less important one.
        (vec![half("a", "n1", 1), half("b", "n1", 0), one("c", "n2", 9)], "2", "n1: b"),
        // Prefers the node whose most important victim has the lowest priority.
        (vec![one("a", "n1", 2), one("b", "n2", 1)], "3", "n2: b"),
        // One victim rather than two.
        (vec![half("a", "n1", 1), half("b", "n1", 1), one("c", "n2", 1)], "4", "n2: c"),
        // Budgets come first.
        (vec![guarded(), one("b", "n2", 2), budget("guarded", 0)], "3", "n2: b"),
        (vec![guarded(), one("b", "n2", 2), budget("guarded", 1)], "3", "n1: a"),
        (vec![one("a", "n1", 10), one("b", "n2", 11)], "3", no_victims),
        (vec![one("a", "n1", 1), one("b", "n2", 1)], "5", no_help),
    ] {
        let nodes = [node("n1", "4", "8Gi"), node("n2", "4", "8Gi")];
        let objects: Vec<Value> = nodes.into_iter().chain(pods).collect();
        assert_eq!(preempts(&objects, cpu, 10), expected);
    }
}

#[test]
fn room_that_is_kept_for_a_pod_is_not_given_to_less_important_ones() {
    let mut cluster = cluster(&[node("n1", "4", "8Gi")]);
    let waiting = with(pod("waiting", "3", "0"), "/spec", "priority", json!(5));
    cluster.nominate(Arc::new(parsed(&waiting)), "n1");
    let place =
        |priority: i64| outcome(&cluster, &with(pod("app", "2", "0"), "/spec", "priority", json!(priority)));
    assert!(place(5).unwrap_err().starts_with("0/1 nodes are available: 1 Insufficient cpu."));
    assert_eq!(place(6).as_deref(), Ok("n1"));
}

#[test]
fn a_pod_waits_for_the_pods_that_are_leaving_for_it() {
    let leaving = running("old", "n1", "4", 0, "");
    let leaving = with(leaving, "/metadata", "deletionTimestamp", json!("2026-01-02T03:04:05Z"));
    let condition = json!({"conditions": [
        {"type": "DisruptionTarget", "status": "True", "reason": "PreemptionByScheduler"}]});
    let leaving = with(leaving, "", "status", condition);
    let preemptor = with(pod("high", "4", "0"), "/spec", "priority", json!(9));
    let preemptor = with(preemptor, "", "status", json!({"nominatedNodeName": "n1"}));
    let message = outcome(&cluster(&[node("n1", "4", "8Gi"), leaving]), &preemptor).unwrap_err();
    let expected = "preemption: not eligible due to a terminating pod on the nominated node.";
    assert!(message.ends_with(expected), "{message}");
}

#[test]
fn a_pod_of_another_namespace_does_not_leave_for_a_claim_that_only_has_the_same_name() {
    let using = |pod: Value| {
        let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]);
        with(pod, "/spec", "volumes", volumes)
    };
    let claim = json!({"kind": "PersistentVolumeClaim",
        "metadata": {"name": "data", "namespace": "default", "uid": "c",
            "annotations": {"pv.kubernetes.io/bind-completed": "yes"}},
        "spec": {"accessModes": ["ReadWriteOncePod"], "volumeName": "disk"}});
    let disk = json!({"kind": "PersistentVolume", "metadata": {"name": "disk"}, "spec": {}});
    let user = using(running("user", "n1", "1", 100, ""));
    let other = with(using(running("other", "n1", "1", 0, "")), "/metadata", "namespace", json!("elsewhere"));
    let cluster = cluster(&[node("n1", "4", "8Gi"), claim, disk, user, other]);
    let preemptor = using(with(pod("high", "1", "0"), "/spec", "priority", json!(9)));
    let Outcome::Unschedulable { message, nomination, .. } = decide(&cluster, &preemptor).outcome else {
        panic!("the claim is in use")
    };
    assert!(message.contains("ReadWriteOncePod"), "{message}");
    assert!(nomination.is_none(), "{nomination:?}");
}
