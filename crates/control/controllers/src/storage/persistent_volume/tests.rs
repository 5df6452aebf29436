//! Tests of the volume binder in a simulated cluster.

use apimachinery::views::corev1::{PersistentVolume, PersistentVolumeClaim};
use apimachinery::{Value, meta};
use reconciler::prelude::*;
use serde_json::json;

use super::{BIND_COMPLETED, provision, reclaim};
use crate::test_cluster::TestCluster;

fn object(name: &str, mut spec: Value, more: &Value) -> Value {
    spec["accessModes"] = json!(["ReadWriteOnce"]);
    spec["storageClassName"] = json!("disks");
    more.as_object().unwrap().iter().for_each(|(field, value)| spec[field] = value.clone());
    json!({"metadata": {"name": name}, "spec": spec})
}

fn volume(name: &str, size: &str, more: Value) -> (Kind, Value) {
    (Kind::PersistentVolume, object(name, json!({"capacity": {"storage": size}}), &more))
}

fn claim(name: &str, size: &str, more: Value) -> (Kind, Value) {
    (Kind::PersistentVolumeClaim, object(name, json!({"resources": {"requests": {"storage": size}}}), &more))
}

fn restored(name: &str, volume: &str) -> (Kind, Value) {
    let (kind, mut claim) = claim(name, "1Gi", json!({"volumeName": volume}));
    meta::of_mut(&mut claim).set_annotation(BIND_COMPLETED, "yes");
    (kind, claim)
}

/// Creates the objects one after the other.
fn cluster(objects: Vec<(Kind, Value)>) -> TestCluster {
    let mut cluster = TestCluster::new(0);
    for (kind, object) in objects {
        cluster.create(kind, object).unwrap();
        cluster.settle();
    }
    cluster
}

/// `a Bound v, b Pending`: the claims, and the volumes that name the bound ones.
fn claims(cluster: &TestCluster) -> String {
    let show = |claim: PersistentVolumeClaim<'_>| {
        let (name, phase) = (claim.meta().name(), claim.status().phase());
        if phase != "Bound" {
            return format!("{name} {phase}");
        }
        let volume = cluster.get::<PersistentVolume>(claim.spec().volume_name());
        assert_eq!(volume.spec().claim_ref().uid(), claim.meta().uid());
        assert_eq!(volume.status().phase(), "Bound");
        format!("{name} Bound {}", volume.meta().name())
    };
    cluster.cache.all::<PersistentVolumeClaim>().map(show).collect::<Vec<_>>().join(", ")
}

#[test]
fn a_claim_gets_the_volume_that_upstream_gives_it() {
    let plain = |name, size| volume(name, size, json!({}));
    let a = |size| claim("a", size, json!({}));
    let for_a = json!({"namespace": "d", "name": "a"});
    let shared = json!({"accessModes": ["ReadWriteOnce", "ReadWriteMany"]});
    for (objects, expected) in [
        (vec![plain("big", "9Gi"), plain("mid", "3Gi"), plain("small", "1Gi"), a("2Gi")], "a Bound mid"),
        (vec![plain("big", "9Gi"), volume("shared", "1Gi", shared), a("1Gi")], "a Bound big"),
        (vec![volume("v", "1Gi", json!({"storageClassName": "other"})), a("1Gi")], "a Pending"),
        (
            vec![
                plain("free", "1Gi"),
                volume("kept", "9Gi", json!({"storageClassName": "", "claimRef": for_a})),
                a("1Gi"),
            ],
            "a Bound kept",
        ),
        (
            vec![plain("free", "2Gi"), volume("kept", "1Gi", json!({"claimRef": for_a})), a("2Gi")],
            "a Bound free",
        ),
        (
            vec![plain("v", "1Gi"), a("1Gi"), claim("b", "1Gi", json!({"volumeName": "v"}))],
            "a Bound v, b Pending",
        ),
        (vec![plain("v", "1Gi"), restored("r", "v")], "r Bound v"),
        (vec![restored("r", "v")], "r Lost"),
        (vec![a("1Gi"), restored("r", "v"), plain("v", "1Gi")], "a Pending, r Bound v"),
        (vec![plain("v", "1Gi"), a("1Gi"), restored("r", "v")], "a Bound v, r Lost"),
    ] {
        assert_eq!(claims(&cluster(objects)), expected);
    }
}

#[test]
fn a_named_volume_that_does_not_fit_is_not_bound() {
    for (more, why) in [
        (json!({"capacity": {"storage": "1Mi"}}), "requested PV is too small"),
        (json!({"storageClassName": "other"}), "storageClassName does not match"),
        (json!({"volumeAttributesClassName": "fast"}), "volumeAttributesClassName does not match"),
        (json!({"volumeMode": "Block"}), "incompatible volumeMode"),
        (json!({"accessModes": ["ReadOnlyMany"]}), "incompatible accessMode"),
    ] {
        let cluster = cluster(vec![volume("v", "1Gi", more), claim("a", "1Gi", json!({"volumeName": "v"}))]);
        assert_eq!(claims(&cluster), "a Pending");
        assert!(
            cluster.events.contains(&format!("VolumeMismatch: Cannot bind to requested volume \"v\": {why}"))
        );
    }
}

#[test]
fn a_volume_that_loses_its_reference_returns_to_its_claim() {
    let named = claim("b", "1Gi", json!({"volumeName": "v"}));
    let mine = claim("mine", "1Gi", json!({}));
    let mut cluster = cluster(vec![
        volume("v", "1Gi", json!({})),
        mine,
        claim("a", "1Gi", json!({})),
        named,
        restored("c", "v"),
    ]);
    cluster.change(Kind::PersistentVolume, "v", |volume| volume["spec"]["claimRef"] = Value::Null);
    cluster.settle();
    assert_eq!(claims(&cluster), "a Pending, b Pending, c Lost, mine Bound v");
}

#[test]
fn a_volume_whose_claim_has_another_one_is_available_again() {
    let mut cluster = cluster(vec![volume("v", "1Gi", json!({})), claim("a", "1Gi", json!({}))]);
    let reference = super::reference(cluster.get::<PersistentVolumeClaim>("a"));
    let (kind, second) = volume("second", "1Gi", json!({"claimRef": reference}));
    cluster.create(kind, second).unwrap();
    cluster.settle();
    let second = cluster.get::<PersistentVolume>("second");
    let shown = [second.status().phase(), second.spec().claim_ref().name(), second.spec().claim_ref().uid()];
    assert_eq!(shown, ["Available", "a", ""]);
}

#[test]
fn a_volume_is_released_only_after_the_server_has_confirmed_that_its_claim_is_gone() {
    let mut cluster = TestCluster::new(0);
    let (kind, early) = volume("v", "1Gi", json!({"claimRef": {"namespace": "d", "name": "a", "uid": "u"}}));
    cluster.create(kind, early).unwrap();
    let context = Context { cache: &cluster.cache, now: Now::default(), failure: None };
    let actions = reclaim::plan(&context, &Key::new("", "v")).actions;
    assert!(
        matches!(
            actions[..],
            [Action::Confirm { kind: Kind::PersistentVolumeClaim, .. }, Action::Update { .. }]
        ),
        "{actions:?}"
    );
    cluster.settle();
    assert_eq!(cluster.get::<PersistentVolume>("v").status().phase(), "Released");
}

#[test]
fn a_released_host_path_volume_in_tmp_is_deleted() {
    let more = json!({"hostPath": {"path": "/tmp/v"}, "persistentVolumeReclaimPolicy": "Delete"});
    let (kind, mut provisioned) = volume("v", "1Gi", more);
    meta::of_mut(&mut provisioned)
        .set_annotation("pv.kubernetes.io/provisioned-by", "kubernetes.io/host-path");
    let mut cluster = cluster(vec![(kind, provisioned), claim("a", "1Gi", json!({}))]);
    assert!(cluster.get::<PersistentVolume>("v").meta().has_finalizer("kubernetes.io/pv-controller"));
    cluster.change(Kind::PersistentVolume, "v", |volume| volume["spec"]["claimRef"]["uid"] = json!("gone"));
    cluster.settle();
    assert_eq!(cluster.cache.count(Kind::PersistentVolume), 0);
}

#[test]
fn without_dynamic_provisioning_no_provisioner_is_asked() {
    for (flags, expected) in [("", Some("x.example")), ("--enable-dynamic-provisioning=false", None)] {
        let mut cluster = TestCluster::with_flags(0, flags);
        let class = (Kind::StorageClass, json!({"metadata": {"name": "disks"}, "provisioner": "x.example"}));
        for (kind, object) in [class, claim("a", "1Gi", json!({}))] {
            cluster.create(kind, object).unwrap();
        }
        cluster.settle();
        assert_eq!(provision::provisioner(cluster.get("a")), expected);
    }
}
