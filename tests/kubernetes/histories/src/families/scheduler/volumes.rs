//! Random volumes and claims, and a stand-in for the volume controller and the provisioner.

use apimachinery::meta;
use apimachinery::version::Release;
use kubeclient::Value;
use serde_json::json;

use super::is_placed;
use super::nodes::{self, ZONE};
use crate::families::volume::{CLAIM, VOLUME};
use crate::families::workloads::name_of;
use crate::family::Scene;

pub(super) const DRIVER: &str = "csi.example.com";
const BOUND: &str = "pv.kubernetes.io/bind-completed";
const SELECTED: &str = "volume.kubernetes.io/selected-node";

fn named(scene: &Scene, name: &str) -> String {
    format!("{}-{name}", scene.namespace)
}

pub(super) fn create(scene: &mut Scene) {
    for (class, provisioner) in [("local", "kubernetes.io/no-provisioner"), ("made", DRIVER)] {
        let topologies =
            scene.maybe(40, |_| json!([{"matchLabelExpressions": [{"key": ZONE, "values": ["a", "c"]}]}]));
        let object = json!({"provisioner": provisioner, "volumeBindingMode": "WaitForFirstConsumer", "allowedTopologies": topologies});
        scene.create("StorageClass", &named(scene, class), object);
    }
    // From 1.37 on nodes are scored by any capacity that they reach, so none has two.
    let others = match scene.release >= Release(37) {
        true => json!({"matchExpressions": [{"key": ZONE, "operator": "NotIn", "values": ["a"]}]}),
        false => json!({}),
    };
    for (name, topology) in
        [("zone", json!({"matchLabels": {ZONE: "a"}})), ("all", scene.one_of(json!([others, others, null])))]
    {
        let capacity = json!({"storageClassName": named(scene, "made"), "nodeTopology": topology,
            "capacity": scene.pick(&["2Gi", "9Gi"]), "maximumVolumeSize": scene.chance(30).then_some("1Gi")});
        scene.create("CSIStorageCapacity", name, capacity);
    }
    for number in 0..3 {
        let (free, bound) = (named(scene, &format!("free{number}")), named(scene, &format!("bound{number}")));
        create_volume(scene, &free, "local", 1 + number);
        scene.patch_status(VOLUME, &free, json!({"phase": "Available"}));
        if scene.chance(92) {
            create_volume(scene, &bound, "none", 1);
        }
        let mode = scene.pick(&["ReadWriteOnce", "ReadWriteOncePod"]);
        create_claim(scene, &format!("bound{number}"), "none", mode);
        complete(scene, &format!("bound{number}"), &bound);
        let class = scene.pick(&["local", "local", "made", "made", "made", "none"]);
        create_claim(scene, &format!("open{number}"), class, "ReadWriteOnce");
    }
    if scene.chance(40) {
        let source = json!({"persistentVolumeName": named(scene, "bound0")});
        let spec = json!({"attacher": DRIVER, "nodeName": nodes::name(scene, 0), "source": source});
        scene.create("VolumeAttachment", &named(scene, "attached"), json!({"spec": spec}));
    }
    match scene.below(12) {
        0 => scene.delete(CLAIM, "open0", "Background"),
        1 => scene.patch_status(CLAIM, "bound1", json!({"phase": "Lost"})),
        _ => {}
    }
}

fn create_volume(scene: &mut Scene, name: &str, class: &str, size_gi: usize) {
    let affinity = scene.maybe(50, |scene| {
        let zone = json!({"key": ZONE, "operator": "In", "values": [scene.pick(&["a", "b"])]});
        json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [zone]}]}})
    });
    let labels =
        scene.one_of(json!([null, null, {ZONE: "a__c"}, {"failure-domain.beta.kubernetes.io/zone": "b"}]));
    let spec = json!({"capacity": {"storage": format!("{size_gi}Gi")}, "accessModes": ["ReadWriteOnce"], "nodeAffinity": affinity,
        "storageClassName": named(scene, class), "csi": {"driver": DRIVER, "volumeHandle": name}});
    scene.create(VOLUME, name, json!({"metadata": {"labels": labels}, "spec": spec}));
}

fn create_claim(scene: &mut Scene, name: &str, class: &str, mode: &str) {
    let spec = json!({"accessModes": [mode], "storageClassName": named(scene, class),
        "resources": {"requests": {"storage": scene.pick(&["1Gi", "1500Mi", "3Gi"])}}});
    scene.create(CLAIM, name, json!({"spec": spec}));
}

fn complete(scene: &mut Scene, claim: &str, volume: &str) {
    scene.patch(
        CLAIM,
        claim,
        json!({"metadata": {"annotations": {BOUND: "yes"}}, "spec": {"volumeName": volume}}),
    );
}

pub(super) fn of_pod(scene: &mut Scene) -> Value {
    let first = scene.below(3);
    let volume = |number: usize| {
        let claim = |prefix| json!({"persistentVolumeClaim": {"claimName": format!("{prefix}{}", (first + number) % 3)}});
        let read_only = scene.chance(50);
        let template = json!({"spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
        let mut volume = match scene.below(24) {
            0..=7 => claim("bound"),
            8..=15 => claim("open"),
            16 => scene.one_of(json!([claim("absent"), {"ephemeral": {"volumeClaimTemplate": template}}])),
            17 | 18 => json!({"image": {"reference": "data:1"}}),
            19 | 20 => {
                json!({"iscsi": {"targetPortal": "portal", "iqn": "iqn.2026-01.com.example:a", "lun": 0, "readOnly": read_only}})
            }
            21 => {
                json!({"rbd": {"monitors": ["a", scene.pick(&["b", "c"])], "image": "a", "readOnly": read_only}})
            }
            22 => json!({"gcePersistentDisk": {"pdName": "a", "readOnly": read_only}}),
            _ => json!({"awsElasticBlockStore": {"volumeID": "vol-1"}}),
        };
        volume["name"] = json!(format!("v{number}"));
        volume
    };
    (0..=first % 2).map(volume).collect()
}

/// Binds the claims for which the scheduler has chosen a volume or a node. False if there are none.
pub(super) fn bind(scene: &mut Scene) -> bool {
    let mut has_acted = false;
    // The backoff of a pod that has failed before is longer than a step waits.
    let has_failed =
        scene.all("Pod").iter().any(|pod| !is_placed(pod) && pod["status"]["conditions"].is_array());
    for claim in scene.all(CLAIM).iter().filter(|claim| meta::of(claim).annotation(BOUND).is_none()) {
        let name = name_of(claim);
        let reserved = scene.any(VOLUME, |volume| volume["spec"]["claimRef"]["name"] == name);
        let is_chosen = reserved.is_some() || meta::of(claim).annotation(SELECTED).is_some();
        if is_chosen && !has_acted && !has_failed && scene.chance(35) {
            give_up(scene, name, reserved.as_ref());
            return true;
        }
        if let Some(volume) = reserved {
            complete(scene, name, name_of(&volume));
        } else if meta::of(claim).annotation(SELECTED).is_some() {
            let volume = named(scene, name);
            let spec = json!({"capacity": {"storage": "3Gi"}, "accessModes": ["ReadWriteOnce"], "csi": {"driver": DRIVER, "volumeHandle": volume}});
            scene.create(VOLUME, &volume, json!({"spec": spec}));
            complete(scene, name, &volume);
        } else {
            continue;
        }
        has_acted = true;
        // kube-scheduler looks once a second.
        scene.wait_s(1);
    }
    has_acted
}

/// Takes the scheduler's choice back, as a provisioner does that fails. The scheduler chooses again after its backoff.
fn give_up(scene: &mut Scene, claim: &str, reserved: Option<&Value>) {
    match reserved {
        Some(volume) => scene.patch(VOLUME, name_of(volume), json!({"spec": {"claimRef": null}})),
        None => scene.patch(CLAIM, claim, json!({"metadata": {"annotations": {SELECTED: null}}})),
    }
    scene.wait_s(4);
}
