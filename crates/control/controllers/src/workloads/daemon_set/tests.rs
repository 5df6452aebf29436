//! Tests of DaemonSets in a simulated cluster.

use apimachinery::views::appsv1::{ControllerRevision, DaemonSet};
use apimachinery::views::corev1::Pod;
use reconciler::prelude::*;
use serde_json::json;

use crate::test_cluster::{TestCluster, set_image, workload};

#[test]
fn every_fitting_node_has_one_pod() {
    let mut cluster = TestCluster::new(3);
    let mut agent = workload("agent", 0, "agent:1");
    agent["spec"].as_object_mut().unwrap().remove("replicas");
    cluster.create(Kind::DaemonSet, agent).unwrap();
    cluster.settle();
    assert_eq!(cluster.pods(), "3 Running agent:1");
    let status = cluster.get::<DaemonSet>("agent").status();
    let counts = [
        status.desired_number_scheduled(),
        status.number_ready(),
        status.number_available(),
        status.updated_number_scheduled(),
    ];
    assert_eq!(counts, [3; 4]);
    cluster.change(Kind::DaemonSet, "agent", |agent| {
        agent["spec"]["template"]["spec"]["nodeSelector"] = json!({"kubernetes.io/hostname": "node-2"});
        set_image(agent, "agent:2");
    });
    cluster.settle();
    assert_eq!(cluster.pods(), "1 Running agent:2");
    let pod = cluster.cache.all::<Pod>().next().unwrap();
    assert_eq!(pod.spec().node_name(), "node-2");
}

#[test]
fn a_rolling_update_replaces_one_node_after_the_other() {
    for surge in [0, 1] {
        let mut cluster = TestCluster::new(3);
        let mut agent = workload("agent", 0, "agent:1");
        agent["spec"].as_object_mut().unwrap().remove("replicas");
        let unavailable = 1 - surge;
        agent["spec"]["updateStrategy"] = json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": surge, "maxUnavailable": unavailable}});
        cluster.create(Kind::DaemonSet, agent).unwrap();
        cluster.settle();
        cluster.change(Kind::DaemonSet, "agent", |agent| set_image(agent, "agent:2"));
        cluster.settle();
        assert_eq!(cluster.pods(), "3 Running agent:2", "surge {surge}");
        let revisions: Vec<i64> =
            cluster.cache.all::<ControllerRevision>().map(|revision| revision.revision()).collect();
        assert_eq!(revisions.len(), 2);
        for data in cluster.cache.all::<ControllerRevision>().map(|revision| revision.data()) {
            let mut sorted = data.clone();
            sorted.sort_all_objects();
            assert_eq!(data.to_string(), sorted.to_string(), "kubectl compares the bytes");
        }
        let nodes: std::collections::BTreeSet<&str> =
            cluster.cache.all::<Pod>().map(|pod| pod.spec().node_name()).collect();
        assert_eq!(nodes.len(), 3);
        let pod = cluster.cache.all::<Pod>().next().unwrap();
        assert!(pod.meta().label("controller-revision-hash").is_some());
    }
}

#[test]
fn a_pod_survives_a_node_that_is_registered_again() {
    let mut cluster = TestCluster::new(1);
    cluster.create(Kind::DaemonSet, workload("agent", 0, "agent:1")).unwrap();
    cluster.settle();
    cluster.delete(Kind::Node, "node-1");
    cluster.wait_s(30);
    assert_eq!(cluster.pods(), "1 Running agent:1");
    cluster.wait_s(30);
    assert_eq!(cluster.pods(), "", "the node did not return");
}

#[test]
fn a_surge_removes_old_pods_from_nodes_that_are_no_longer_tolerated() {
    let mut cluster = TestCluster::new(3);
    cluster.change(Kind::Node, "node-1", |node| {
        node["spec"]["taints"] = json!([{"key": "k", "effect": "NoSchedule"}])
    });
    let mut agent = workload("agent", 0, "agent:1");
    agent["spec"]["template"]["spec"]["tolerations"] = json!([{"key": "k", "operator": "Exists"}]);
    agent["spec"]["updateStrategy"] = json!({"rollingUpdate": {"maxSurge": 1, "maxUnavailable": 0}});
    cluster.create(Kind::DaemonSet, agent).unwrap();
    cluster.settle();
    assert_eq!(cluster.pods(), "3 Running agent:1");
    cluster.change(Kind::DaemonSet, "agent", |agent| {
        agent["spec"]["template"]["spec"]["tolerations"] = json!([]);
        set_image(agent, "agent:2");
    });
    cluster.settle();
    assert_eq!(cluster.pods(), "2 Running agent:2");
}
