//! Forecasts for small clusters. That they equal what a cluster then does is tested with the whole program.

use apimachinery::meta;
use serde_json::json;

use super::workload::Workload;
use super::*;
use crate::cluster::WorkloadKind;
use crate::storage::StorageKind;
use crate::testing::{node, pod, with};
use crate::watches::Source;

const ZONE: &str = "topology.kubernetes.io/zone";

fn snapshot(objects: impl IntoIterator<Item = Value>) -> Snapshot {
    let mut snapshot = Snapshot::default();
    for object in objects {
        let source = match meta::of(&object).kind() {
            "Node" => Source::Nodes,
            "Pod" => Source::Pods,
            "StorageClass" => Source::Storage(StorageKind::Class),
            _ => Source::Workloads(WorkloadKind::DisruptionBudget),
        };
        snapshot.add(source, object);
    }
    snapshot
}

/// Four processors, in the zone that is the first letter of its name.
fn machine(name: &str) -> Value {
    let labels =
        json!({"kubernetes.io/hostname": name, ZONE: &name[..1], "simulation.binnacle.dev/pool": "work"});
    with(node(name, "4", "16Gi"), "/metadata", "labels", labels)
}

/// `owner` is `Kind/name`, or empty.
fn running(name: &str, owner: &str, cpu: &str, node: &str) -> Value {
    let mut pod = with(pod(name, cpu, "1Mi"), "/spec", "nodeName", json!(node));
    pod["status"] = json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]});
    if let Some((kind, name)) = owner.split_once('/') {
        pod["metadata"]["labels"] = json!({"app": name});
        pod["metadata"]["ownerReferences"] =
            json!([{"apiVersion": "apps/v1", "kind": kind, "name": name, "uid": owner, "controller": true}]);
    }
    pod
}

fn budget(app: &str, desired: i64, healthy: i64) -> Value {
    json!({"kind": "PodDisruptionBudget", "metadata": {"namespace": "default", "name": app},
        "spec": {"selector": {"matchLabels": {"app": app}}},
        "status": {"desiredHealthy": desired, "currentHealthy": healthy, "expectedPods": healthy}})
}

fn workload(kind: &str, replicas: i64, cpu: &str) -> Value {
    json!({"apiVersion": "apps/v1", "kind": kind, "metadata": {"namespace": "default", "name": "new"}, "spec": {
        "replicas": replicas, "template": {"metadata": {"labels": {"app": "new"}}, "spec": pod("", cpu, "1Mi")["spec"]}}})
}

fn drain(snapshot: &Snapshot, node: &str) -> Forecast {
    disrupt(snapshot, &Nodes::Named(vec![node.to_owned()]), &disruption::drain).unwrap()
}

fn lose_zone(snapshot: &Snapshot, zone: &str, deleted: bool) -> Forecast {
    let play = |rehearsal: &mut Rehearsal<'_>, nodes: &[String]| disruption::lose(rehearsal, nodes, deleted);
    disrupt(snapshot, &Nodes::OfZones(vec![zone.to_owned()]), &play).unwrap()
}

fn create(snapshot: &Snapshot, object: Value) -> Forecast {
    let mut rollout = Rollout::default();
    rollout.workloads.extend(Workload::new(snapshot, object, None, None));
    answer(snapshot, Vec::new(), &[], &|rehearsal| rollout.play(rehearsal))
}

/// `name Fate node`, by name.
fn fates(forecast: &Forecast) -> Vec<String> {
    let line = |pod: &PodOutcome| format!("{} {:?} {}", pod.name, pod.fate, pod.to.as_deref().unwrap_or("-"));
    let mut lines: Vec<String> = forecast.pods.iter().map(line).collect();
    lines.sort();
    lines
}

fn missing(forecast: &Forecast) -> Vec<(usize, usize)> {
    forecast.missing.iter().map(|missing| (missing.nodes, missing.still_pending)).collect()
}

#[test]
fn a_drain_moves_what_a_controller_replaces() {
    let pods = [("web", "ReplicaSet/web"), ("logs", "DaemonSet/logs"), ("bare", "")];
    let pods = pods.map(|(name, owner)| running(name, owner, "1", "a1"));
    let forecast = drain(&snapshot(["a1", "b1"].map(machine).into_iter().chain(pods)), "a1");
    assert_eq!(fates(&forecast), ["bare Lost -", "logs Stays a1", "web Moves b1"]);
    assert!(!forecast.fits && forecast.missing.is_empty());
}

#[test]
fn a_budget_lets_the_next_pod_go_once_the_last_one_is_replaced() {
    let cluster = |cpu: &str| {
        let pods = ["w1", "w2", "w3"].map(|name| running(name, "ReplicaSet/web", "1", "a1"));
        let others = [running("other", "", cpu, "b1"), budget("web", 2, 3)];
        snapshot(["a1", "b1"].map(machine).into_iter().chain(pods).chain(others))
    };
    let forecast = drain(&cluster("1"), "a1");
    assert_eq!(fates(&forecast), ["w1 Moves b1", "w2 Moves b1", "w3 Moves b1"]);
    assert!(forecast.fits && forecast.budgets.is_empty());

    let forecast = drain(&cluster("3"), "a1");
    assert_eq!(fates(&forecast), ["w1 Moves b1", "w2 Pending -", "w3 Blocked a1"]);
    assert_eq!((forecast.budgets[0].blocked, forecast.budgets[0].after), (1, 2));
    assert_eq!(forecast.advice[0].remedies[0].change, "the pod wants 1 cpu, 0 of 4 are free");
    assert_eq!(missing(&forecast), [(1, 0)]);
}

#[test]
fn a_pod_that_moves_preempts_one_of_lower_priority() {
    let urgent = with(running("urgent", "ReplicaSet/urgent", "3", "a1"), "/spec", "priority", json!(9));
    let objects = [machine("a1"), machine("b1"), urgent, running("batch", "ReplicaSet/batch", "2", "b1")];
    let forecast = drain(&snapshot(objects.into_iter().chain([budget("batch", 1, 1)])), "a1");
    assert_eq!(fates(&forecast), ["batch Pending -", "urgent Moves b1"]);
    assert_eq!((forecast.budgets[0].lowest, forecast.budgets[0].after), (0, 0));
}

#[test]
fn a_lost_zone_counts_for_spread_constraints_until_its_nodes_are_deleted() {
    let spread = json!([{"maxSkew": 1, "topologyKey": ZONE, "whenUnsatisfiable": "DoNotSchedule",
        "labelSelector": {"matchLabels": {"app": "web"}}}]);
    let web = |name: &str, node: &str| {
        with(running(name, "ReplicaSet/web", "1", node), "/spec", "topologySpreadConstraints", spread.clone())
    };
    let pods =
        [web("w1", "a1"), web("w2", "b1"), running("db-0", "StatefulSet/db", "1", "a1"), budget("web", 2, 2)];
    let cluster = snapshot(["a1", "b1"].map(machine).into_iter().chain(pods));
    let forecast = lose_zone(&cluster, "a", false);
    assert_eq!(
        (fates(&forecast), missing(&forecast)),
        (vec!["db-0 Lost -".into(), "w1 Pending -".into()], vec![])
    );
    let forecast = lose_zone(&cluster, "a", true);
    assert_eq!(fates(&forecast), ["db-0 Moves b1", "w1 Moves b1"]);
    assert_eq!((forecast.fits, forecast.budgets[0].lowest, forecast.budgets[0].after), (true, 1, 2));
}

#[test]
fn new_nodes_carry_the_pods_of_daemon_sets_and_fill_the_zones_evenly() {
    let daemons = ["a1", "b1"].map(|node| running(node, "DaemonSet/logs", "1", node));
    let forecast = create(
        &snapshot(["a1", "b1"].map(machine).into_iter().chain(daemons)),
        workload("Deployment", 18, "1"),
    );
    assert_eq!(forecast.pods.iter().filter(|pod| pod.fate == Fate::Starts).count(), 6);
    assert_eq!(missing(&forecast), [(4, 0)]);
    assert_eq!(forecast.missing[0].zones, [("a".to_owned(), 2), ("b".to_owned(), 2)].into());
}

#[test]
fn no_pool_helps_a_pod_that_is_larger_than_its_nodes() {
    let forecast = create(&snapshot([machine("a1")]), workload("Deployment", 1, "5"));
    assert_eq!((fates(&forecast), missing(&forecast)), (vec!["new-new-1 Pending -".into()], vec![]));
}

#[test]
fn a_daemon_set_gets_a_pod_on_each_node_that_it_tolerates() {
    let tainted = with(machine("c1"), "/spec", "taints", json!([{"key": "gpu", "effect": "NoSchedule"}]));
    let cordoned = with(machine("a1"), "/spec", "unschedulable", json!(true));
    let cluster = snapshot([cordoned, machine("b1"), tainted, running("full", "", "4", "b1")]);
    let forecast = create(&cluster, workload("DaemonSet", 0, "1"));
    assert_eq!(fates(&forecast), ["new-a1 Starts a1", "new-b1 Pending -"]);
}

#[test]
fn a_daemon_set_with_pods_of_two_revisions_gets_no_second_pod_on_a_node() {
    let pods = ["a1", "b1"].map(|node| {
        let labels = json!({"app": "new", "controller-revision-hash": node});
        with(running(node, "DaemonSet/new", "1", node), "/metadata", "labels", labels)
    });
    let cluster = snapshot(["a1", "b1"].map(machine).into_iter().chain(pods));
    let set = with(workload("DaemonSet", 0, "1"), "/metadata", "uid", json!("DaemonSet/new"));
    let mut rollout = Rollout::default();
    rollout.workloads.extend(Workload::new(&cluster, set.clone(), Some(&set), None));
    let forecast = answer(&cluster, Vec::new(), &[], &|rehearsal| rollout.play(rehearsal));
    assert_eq!(fates(&forecast), ["a1 Stays a1", "b1 Stays b1"]);
}

#[test]
fn a_stateful_set_needs_volumes_and_starts_its_pods_in_order() {
    let claims = json!([{"metadata": {"name": "data"}, "spec": {"accessModes": ["ReadWriteOnce"]}}]);
    let set = with(workload("StatefulSet", 2, "1"), "/spec", "volumeClaimTemplates", claims);
    let forecast = create(&snapshot([machine("a1")]), set.clone());
    let reasons: Vec<&str> = forecast.pods.iter().filter_map(|pod| pod.reason.as_deref()).collect();
    assert!(reasons[0].contains("unbound immediate PersistentVolumeClaims"), "{reasons:?}");
    assert_eq!(reasons[1], "its StatefulSet waits for new-0");
    for mode in ["Immediate", "WaitForFirstConsumer"] {
        let annotations = json!({"storageclass.kubernetes.io/is-default-class": "true"});
        let class = json!({"kind": "StorageClass", "metadata": {"name": "disk", "annotations": annotations},
            "provisioner": "disk.example", "volumeBindingMode": mode});
        let forecast = create(&snapshot([machine("a1"), class]), set.clone());
        assert_eq!(fates(&forecast), ["new-0 Starts a1", "new-1 Starts a1"], "{mode}");
    }
}

#[test]
fn unknown_nodes_and_zones_are_named() {
    let cluster = snapshot(["a1", "b1"].map(machine)).cluster();
    let error = |nodes: Nodes| nodes.resolve(&cluster).unwrap_err().to_string();
    assert_eq!(error(Nodes::Named(vec!["x".into()])), "there is no node x; `kubectl get nodes` lists them");
    assert_eq!(error(Nodes::OfZones(vec!["x".into()])), "no node is in the zone x; the zones are a, b");
    assert_eq!(error(Nodes::Selected(LabelSelector::parse("x=y").unwrap())), "no node has the labels x=y");
}
