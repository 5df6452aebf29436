//! Tests of StatefulSets in a simulated cluster.

use apimachinery::Value;
use apimachinery::views::appsv1::StatefulSet;
use apimachinery::views::corev1::{PersistentVolumeClaim, Pod};
use reconciler::prelude::*;
use serde_json::json;

use crate::test_cluster::{TestCluster, set_image, workload};

fn set(replicas: i64) -> Value {
    let mut set = workload("db", replicas, "db:1");
    set["spec"]["serviceName"] = json!("db");
    set
}

/// `db-0 db:1, db-1 db:2` in the order of names.
fn members(cluster: &TestCluster) -> String {
    let pods = cluster.cache.all::<Pod>();
    let show =
        |pod: Pod<'_>| format!("{} {}", pod.meta().name(), pod.spec().containers().first().unwrap().image());
    pods.map(show).collect::<Vec<_>>().join(", ")
}

#[test]
fn pods_start_in_order_with_names_and_claims_of_their_own() {
    let mut cluster = TestCluster::new(2);
    let mut db = set(3);
    db["spec"]["volumeClaimTemplates"] = json!([{"metadata": {"name": "data"}, "spec": {
        "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}}]);
    cluster.create(Kind::StatefulSet, db).unwrap();
    cluster.settle();
    assert_eq!(members(&cluster), "db-0 db:1, db-1 db:1, db-2 db:1");
    let created: Vec<&String> = cluster.events.iter().filter(|event| event.contains("Create Pod")).collect();
    assert_eq!(created.len(), 3);
    assert_eq!(created[0], "SuccessfulCreate: Create Pod db-0 in StatefulSet db successful");
    let pod = cluster.get::<Pod>("db-1");
    assert_eq!((pod.spec().hostname(), pod.spec().subdomain()), ("db-1", "db"));
    assert_eq!(pod.spec().volumes().first().unwrap().persistent_volume_claim().claim_name(), "data-db-1");
    assert_eq!(cluster.cache.all::<PersistentVolumeClaim>().count(), 3);
    let is_bound = |claim: PersistentVolumeClaim<'_>| claim.status().phase() == "Bound";
    assert!(cluster.cache.all::<PersistentVolumeClaim>().all(is_bound), "simulated nodes bring a class");
    let status = cluster.get::<StatefulSet>("db").status();
    assert_eq!((status.ready_replicas(), status.current_replicas()), (3, 3));
    assert_eq!(status.current_revision(), status.update_revision());
}

#[test]
fn an_update_stops_at_the_partition_and_goes_on_when_it_moves() {
    let mut cluster = TestCluster::new(2);
    cluster.create(Kind::StatefulSet, set(3)).unwrap();
    cluster.settle();
    cluster.change(Kind::StatefulSet, "db", |db| {
        db["spec"]["updateStrategy"]["rollingUpdate"]["partition"] = json!(2);
        set_image(db, "db:2");
    });
    cluster.settle();
    assert_eq!(members(&cluster), "db-0 db:1, db-1 db:1, db-2 db:2");
    assert_eq!(cluster.get::<StatefulSet>("db").status().updated_replicas(), 1);
    // A pod below the partition is created again with the old template.
    cluster.delete(Kind::Pod, "db-0");
    cluster.settle();
    assert_eq!(members(&cluster), "db-0 db:1, db-1 db:1, db-2 db:2");
    cluster.change(Kind::StatefulSet, "db", |db| {
        db["spec"]["updateStrategy"]["rollingUpdate"]["partition"] = json!(0)
    });
    cluster.settle();
    assert_eq!(members(&cluster), "db-0 db:2, db-1 db:2, db-2 db:2");
    let status = cluster.get::<StatefulSet>("db").status();
    assert_eq!(status.current_revision(), status.update_revision());
}

#[test]
fn scaling_down_removes_the_highest_and_claims_as_the_policy_says() {
    for (policy, left) in [("Retain", 3), ("Delete", 1)] {
        let mut cluster = TestCluster::new(1);
        let mut db = set(3);
        db["spec"]["volumeClaimTemplates"] =
            json!([{"metadata": {"name": "data"}, "spec": {"accessModes": ["ReadWriteOnce"]}}]);
        db["spec"]["persistentVolumeClaimRetentionPolicy"] =
            json!({"whenScaled": policy, "whenDeleted": "Retain"});
        cluster.create(Kind::StatefulSet, db).unwrap();
        cluster.settle();
        cluster.change(Kind::StatefulSet, "db", |db| db["spec"]["replicas"] = json!(1));
        cluster.settle();
        assert_eq!(members(&cluster), "db-0 db:1");
        let owned = cluster
            .cache
            .all::<PersistentVolumeClaim>()
            .filter(|claim| claim.object_meta().owner_references().is_empty());
        assert_eq!(owned.count(), left, "{policy}: claims that stay have no owner");
    }
}

#[test]
fn a_set_that_is_far_too_large_grows_in_steps() {
    let mut cluster = TestCluster::new(1);
    let mut db = set(0);
    db["spec"]["podManagementPolicy"] = json!("Parallel");
    cluster.create(Kind::StatefulSet, db).unwrap();
    cluster.settle();
    cluster.change(Kind::StatefulSet, "db", |db| db["spec"]["replicas"] = json!(i32::MAX));
    let context = Context { cache: &cluster.cache, now: Now { wall_s: 0, ms: 0 }, failure: None };
    assert_eq!(super::plan(&context, &Key::new("d", "db")).actions.len(), super::BURST_MAX);
}

#[test]
fn a_set_leaves_the_orphans_of_another_set_with_its_selector_alone() {
    let mut cluster = TestCluster::new(1);
    let mut green = set(1);
    green["metadata"]["name"] = json!("green");
    cluster.create(Kind::StatefulSet, set(1)).unwrap();
    cluster.create(Kind::StatefulSet, green.clone()).unwrap();
    cluster.settle();
    let pods = cluster.uids(Kind::Pod);
    cluster.delete_and_orphan(Kind::StatefulSet, "green");
    cluster.settle();
    assert!(cluster.get::<Pod>("green-0").meta().controller().is_none());
    cluster.create(Kind::StatefulSet, green).unwrap();
    cluster.settle();
    assert_eq!(cluster.get::<Pod>("green-0").meta().controller().unwrap().name, "green");
    assert_eq!(cluster.uids(Kind::Pod), pods);
}

/// A set with the policy `Delete` whose claim exists already and has this owner.
fn with_owned_claim(owner: Value) -> TestCluster {
    let mut cluster = TestCluster::new(1);
    let spec = json!({"accessModes": ["ReadWriteOnce"]});
    let claim = json!({"metadata": {"name": "data-db-0", "ownerReferences": [owner]}, "spec": spec});
    cluster.create(Kind::PersistentVolumeClaim, claim).unwrap();
    let mut db = set(1);
    db["spec"]["volumeClaimTemplates"] = json!([{"metadata": {"name": "data"}, "spec": spec}]);
    db["spec"]["persistentVolumeClaimRetentionPolicy"] =
        json!({"whenScaled": "Delete", "whenDeleted": "Delete"});
    cluster.create(Kind::StatefulSet, db).unwrap();
    cluster.settle();
    cluster
}

#[test]
fn the_retention_policy_does_not_apply_to_a_claim_with_another_controller() {
    for kind in ["ConfigMap", "Pod"] {
        let owner =
            json!({"apiVersion": "v1", "kind": kind, "name": "operator", "uid": "u", "controller": true});
        let cluster = with_owned_claim(owner.clone());
        assert_eq!(members(&cluster), "db-0 db:1");
        assert_eq!(
            cluster.get::<PersistentVolumeClaim>("data-db-0").object_meta().owner_references().as_slice(),
            [owner]
        );
    }
}

#[test]
fn a_pod_waits_until_the_claim_of_its_predecessor_is_gone() {
    let mut cluster =
        with_owned_claim(json!({"apiVersion": "v1", "kind": "Pod", "name": "db-0", "uid": "earlier"}));
    assert_eq!(members(&cluster), "");
    cluster.delete(Kind::PersistentVolumeClaim, "data-db-0");
    cluster.settle();
    assert_eq!(members(&cluster), "");
    cluster.change(Kind::PersistentVolumeClaim, "data-db-0", |claim| {
        claim["metadata"]["finalizers"] = json!([])
    });
    cluster.settle();
    assert_eq!(members(&cluster), "db-0 db:1");
}
