//! Tests of deployments in a simulated cluster: actions of users, and the resulting pods.

use apimachinery::meta;
use apimachinery::views::appsv1::{Deployment, ReplicaSet};
use apimachinery::views::corev1::Pod;
use reconciler::prelude::*;
use serde_json::json;

use crate::test_cluster::{TestCluster, set_image, workload};

fn deploy(replicas: i64) -> TestCluster {
    let mut cluster = TestCluster::new(3);
    cluster.create(Kind::Deployment, workload("web", replicas, "nginx:1")).unwrap();
    cluster.settle();
    cluster
}

fn progress(cluster: &TestCluster) -> String {
    let condition = cluster.get::<Deployment>("web").condition("Progressing").unwrap();
    format!("{} {}", condition.status(), condition.reason())
}

fn revision(cluster: &TestCluster) -> &str {
    cluster.get::<Deployment>("web").meta().annotation("deployment.kubernetes.io/revision").unwrap()
}

/// Sizes of the replica sets, by image.
fn sizes(cluster: &TestCluster) -> String {
    let mut sizes: Vec<String> = cluster
        .cache
        .all::<ReplicaSet>()
        .map(|set| {
            let image = set.spec().template().spec().containers().first().unwrap().image().to_owned();
            format!("{image}={}", set.spec().replicas().unwrap())
        })
        .collect();
    sizes.sort();
    sizes.join(" ")
}

#[test]
fn a_new_deployment_runs_at_once_and_says_so() {
    let cluster = deploy(3);
    assert_eq!(cluster.pods(), "3 Running nginx:1");
    let status = cluster.get::<Deployment>("web").status();
    let counts =
        [status.replicas(), status.updated_replicas(), status.ready_replicas(), status.available_replicas()];
    assert_eq!((counts, status.observed_generation()), ([3; 4], 1));
    assert!(cluster.get::<Deployment>("web").is_true("Available"));
    assert_eq!((progress(&cluster).as_str(), revision(&cluster)), ("True NewReplicaSetAvailable", "1"));
    let scaled = cluster.events.iter().any(|event| {
        event.starts_with("ScalingReplicaSet: Scaled up replica set web-") && event.ends_with(" from 0 to 3")
    });
    assert!(scaled, "{:?}", cluster.events);
}

#[test]
fn a_rolling_update_keeps_within_its_limits_and_can_be_undone() {
    let mut cluster = deploy(4);
    cluster.check_always(|cache: &Cache| {
        let active: Vec<_> = cache.all::<Pod>().filter(|pod| pod.is_active()).collect();
        let ready = active.iter().filter(|pod| pod.is_ready()).count();
        assert!(active.len() <= 5 && ready >= 3, "{} pods, {ready} ready", active.len());
    });
    cluster.change(Kind::Deployment, "web", |web| set_image(web, "nginx:2"));
    cluster.settle();
    assert_eq!((cluster.pods().as_str(), revision(&cluster)), ("4 Running nginx:2", "2"));
    cluster.change(Kind::Deployment, "web", |web| set_image(web, "nginx:1"));
    cluster.settle();
    assert_eq!((cluster.pods().as_str(), revision(&cluster)), ("4 Running nginx:1", "3"));
    assert_eq!(sizes(&cluster), "nginx:1=4 nginx:2=0");
    let again = cluster.cache.all::<ReplicaSet>().find(|set| set.spec().replicas().unwrap() == 4).unwrap();
    assert_eq!(again.meta().annotation("deployment.kubernetes.io/revision-history"), Some("1"));
}

#[test]
fn recreate_never_runs_two_templates_at_once() {
    let mut cluster = TestCluster::new(2);
    let mut web = workload("web", 3, "nginx:1");
    web["spec"]["strategy"] = json!({"type": "Recreate"});
    cluster.create(Kind::Deployment, web).unwrap();
    cluster.settle();
    cluster.check_always(|cache: &Cache| {
        let running = cache.all::<Pod>().filter(|pod| !pod.is_finished());
        let images = running.map(|pod| pod.spec().containers().first().unwrap().image());
        let images: std::collections::BTreeSet<&str> = images.collect();
        assert!(images.len() <= 1, "{images:?}");
    });
    cluster.change(Kind::Deployment, "web", |web| set_image(web, "nginx:2"));
    cluster.settle();
    assert_eq!(cluster.pods(), "3 Running nginx:2");
}

#[test]
fn a_paused_deployment_scales_but_does_not_roll() {
    let mut cluster = deploy(2);
    cluster.change(Kind::Deployment, "web", |web| {
        web["spec"]["paused"] = json!(true);
        web["spec"]["replicas"] = json!(3);
        set_image(web, "nginx:2");
    });
    cluster.settle();
    assert_eq!(
        (cluster.pods().as_str(), progress(&cluster).as_str()),
        ("3 Running nginx:1", "Unknown DeploymentPaused")
    );
    cluster.change(Kind::Deployment, "web", |web| web["spec"]["paused"] = json!(false));
    cluster.settle();
    assert_eq!(
        (cluster.pods().as_str(), progress(&cluster).as_str()),
        ("3 Running nginx:2", "True NewReplicaSetAvailable")
    );
}

/// The example of upstream's documentation.
#[test]
fn scaling_in_the_middle_of_a_rollout_is_shared_out() {
    let mut cluster = TestCluster::new(3);
    let mut web = workload("web", 10, "nginx:1");
    web["spec"]["strategy"] =
        json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 3, "maxUnavailable": 2}});
    cluster.create(Kind::Deployment, web).unwrap();
    cluster.settle();
    cluster.change(Kind::Deployment, "web", |web| {
        set_image(web, "nginx:broken");
        web["spec"]["template"]["metadata"]["annotations"] =
            json!({"simulation.binnacle.dev/ready": "false"});
    });
    cluster.settle();
    assert_eq!(sizes(&cluster), "nginx:1=8 nginx:broken=5");
    cluster.change(Kind::Deployment, "web", |web| web["spec"]["replicas"] = json!(15));
    cluster.settle();
    assert_eq!(sizes(&cluster), "nginx:1=11 nginx:broken=7");
    cluster.wait_s(601);
    assert_eq!(progress(&cluster), "False ProgressDeadlineExceeded");
    cluster.check_always(|cache: &Cache| {
        let ready = cache.all::<Pod>().filter(|pod| pod.is_active() && pod.is_ready()).count();
        assert!(ready >= 4, "{ready} of 6 are ready");
    });
    cluster.change(Kind::Deployment, "web", |web| web["spec"]["replicas"] = json!(6));
    cluster.settle();
    assert_eq!(sizes(&cluster), "nginx:1=4 nginx:broken=5");
}

#[test]
fn old_replica_sets_go_beyond_the_history_limit() {
    let mut cluster = deploy(1);
    cluster.change(Kind::Deployment, "web", |web| web["spec"]["revisionHistoryLimit"] = json!(1));
    for image in ["nginx:2", "nginx:3", "nginx:4"] {
        cluster.change(Kind::Deployment, "web", |web| set_image(web, image));
        cluster.settle();
    }
    assert_eq!(sizes(&cluster), "nginx:3=0 nginx:4=1");
}

#[test]
fn a_pod_that_is_deleted_or_lost_with_its_node_is_replaced() {
    let mut cluster = deploy(3);
    let name = cluster.cache.all::<Pod>().next().unwrap().meta().name().to_owned();
    cluster.delete(Kind::Pod, &name);
    cluster.settle();
    assert_eq!(cluster.pods(), "3 Running nginx:1");
    cluster.change(Kind::Node, "node-2", |node| {
        node["spec"]["taints"] = json!([{"key": "simulation.binnacle.dev/failed", "effect": "NoExecute"}]);
    });
    cluster.settle();
    let elsewhere = cluster.cache.all::<Pod>().filter(|pod| pod.is_active());
    let elsewhere = elsewhere.filter(|pod| pod.spec().node_name() != "node-2").count();
    assert_eq!(elsewhere, 3);
}

#[test]
fn a_set_adopts_matching_pods_and_counts_them() {
    let mut cluster = TestCluster::new(1);
    let orphan = json!({"metadata": {"name": "lone", "labels": {"app": "web"}}, "spec": {"containers": [{"name": "c", "image": "nginx:0"}]}});
    cluster.create(Kind::Pod, orphan).unwrap();
    cluster.create(Kind::ReplicaSet, workload("web", 2, "nginx:1")).unwrap();
    cluster.settle();
    assert_eq!(cluster.pods(), "1 Running nginx:0, 1 Running nginx:1");
    cluster.change(Kind::Pod, "lone", |pod| pod["metadata"]["labels"]["app"] = json!("other"));
    cluster.settle();
    assert_eq!(cluster.pods(), "1 Running nginx:0, 2 Running nginx:1");
    assert!(cluster.get::<Pod>("lone").meta().controller().is_none());
}

#[test]
fn a_template_that_gains_a_zero_is_rolled_out_by_every_kind_of_workload() {
    for kind in [Kind::Deployment, Kind::StatefulSet, Kind::DaemonSet] {
        for (field, value) in [
            ("automountServiceAccountToken", json!(false)),
            ("securityContext", json!({"runAsUser": 0})),
            ("runtimeClassName", json!("")),
        ] {
            let mut cluster = TestCluster::new(2);
            cluster.create(kind, workload("web", 2, "web:1")).unwrap();
            cluster.settle();
            cluster.change(kind, "web", |web| web["spec"]["template"]["spec"][field] = value.clone());
            cluster.settle();
            assert_eq!(cluster.pods(), "2 Running web:1", "{kind:?} {field}");
            assert!(
                cluster.cache.all::<Pod>().all(|pod| pod.spec().json()[field] == value),
                "{kind:?} {field}"
            );
        }
    }
}

#[test]
fn a_zero_that_means_unset_replaces_no_pod() {
    for kind in [Kind::Deployment, Kind::StatefulSet, Kind::DaemonSet] {
        let mut cluster = TestCluster::new(2);
        cluster.create(kind, workload("web", 2, "web:1")).unwrap();
        cluster.settle();
        let before = cluster.uids(Kind::Pod);
        cluster.change(kind, "web", |web| web["spec"]["template"]["spec"]["hostNetwork"] = json!(false));
        cluster.settle();
        assert_eq!(cluster.uids(Kind::Pod), before, "{kind:?}");
    }
}

#[test]
fn the_longest_name_leaves_room_for_the_hash() {
    let mut cluster = TestCluster::new(1);
    let mut long = workload("web", 1, "web:1");
    long["metadata"]["name"] = json!("x".repeat(253));
    cluster.create(Kind::Deployment, long).unwrap();
    cluster.settle();
    let first = |kind| meta::of(cluster.cache.all_json(kind).next().unwrap());
    assert_eq!((first(Kind::ReplicaSet).name().len(), first(Kind::Pod).generate_name().len()), (253, 253));
}
