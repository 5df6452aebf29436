//! Counts of pods on nodes, and the order of the nodes.

use serde_json::json;

use super::*;

fn node(name: &str, zone: &str) -> Arc<Value> {
    Arc::new(json!({"metadata": {"name": name, "labels": {"topology.kubernetes.io/zone": zone}},
        "status": {"allocatable": {"cpu": "4", "pods": "10"}}}))
}

fn pod(uid: &str, node: &str, phase: &str) -> Arc<Pod> {
    let object = json!({"metadata": {"name": uid, "uid": uid}, "status": {"phase": phase},
        "spec": {"nodeName": node, "containers": [{"resources": {"requests": {"cpu": "1"}}}]}});
    Arc::new(Pod::parse(Arc::new(object), Release::DEFAULT))
}

fn used(cluster: &Cluster, node: &str) -> Option<i64> {
    cluster.node(node).map(|node| node.requested.milli_cpu)
}

fn name(cluster: &Cluster, id: Option<NodeId>) -> Option<&str> {
    id.map(|id| &*cluster.node_by_id(id).name)
}

#[test]
fn a_pod_counts_until_it_finishes_or_is_deleted() {
    let mut cluster = Cluster::default();
    cluster.update_node(&node("n1", "a"));
    cluster.update_pod(pod("a", "n1", "Running"));
    cluster.update_pod(pod("b", "n1", "Running"));
    assert_eq!(used(&cluster, "n1"), Some(2000));
    let freed = cluster.update_pod(pod("a", "n1", "Succeeded"));
    assert_eq!(name(&cluster, freed), Some("n1"));
    let freed = cluster.remove_pod(&"b".into());
    assert_eq!(name(&cluster, freed), Some("n1"));
    assert_eq!(used(&cluster, "n1"), Some(0));
}

#[test]
fn an_assumed_pod_counts_at_once_and_only_once_after_it_is_confirmed() {
    let mut cluster = Cluster::default();
    cluster.update_node(&node("n1", "a"));
    cluster.assume(pod("a", "", "Pending"), "n1");
    assert_eq!(used(&cluster, "n1"), Some(1000));
    cluster.update_pod(pod("a", "n1", "Pending"));
    assert_eq!(used(&cluster, "n1"), Some(1000));
    assert!(!cluster.forget_assumed(&"a".into()), "a confirmed pod is not taken back");
    assert_eq!(used(&cluster, "n1"), Some(1000));
}

#[test]
fn a_failed_binding_frees_the_resources() {
    let mut cluster = Cluster::default();
    cluster.update_node(&node("n1", "a"));
    cluster.assume(pod("a", "", "Pending"), "n1");
    assert!(cluster.forget_assumed(&"a".into()));
    assert_eq!(used(&cluster, "n1"), Some(0));
}

#[test]
fn pods_seen_before_their_node_count_once_it_comes() {
    let mut cluster = Cluster::default();
    cluster.update_pod(pod("a", "n1", "Running"));
    cluster.update_node_order();
    assert_eq!(cluster.node_count(), 0);
    cluster.update_node(&node("n1", "a"));
    assert_eq!(used(&cluster, "n1"), Some(1000));
    cluster.remove_node("n1");
    cluster.update_node(&node("n1", "a"));
    assert_eq!(used(&cluster, "n1"), Some(1000));
}

#[test]
fn nodes_are_tried_zone_by_zone_in_turn() {
    let mut cluster = Cluster::default();
    for (name, zone) in [("n1", "a"), ("n2", "a"), ("n3", "b"), ("n4", "a"), ("n5", "b"), ("gone", "c")] {
        cluster.update_node(&node(name, zone));
    }
    cluster.remove_node("gone");
    cluster.update_node_order();
    let order: Vec<&str> = cluster.nodes().map(|node| &*node.name).collect();
    assert_eq!(order, ["n1", "n3", "n2", "n5", "n4"]);
}
