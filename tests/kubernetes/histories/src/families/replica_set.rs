//! A ReplicaSet or a ReplicationController.

use kubeclient::Value;
use serde_json::json;

use super::workloads::*;
use crate::family::{Family, Scene};
use crate::kubelet::{self, Fate, MIN_READY_S};

pub(super) const FAMILY: Family = Family { name: "replica-set", manager: &MANAGER, steps: 24, generate };

const FATES: &[Fate] = &[
    Fate::Unbound,
    Fate::Pending,
    Fate::Unknown,
    Fate::Unready,
    Fate::Ready,
    Fate::Ready,
    Fate::Available,
    Fate::Available,
    Fate::Old,
];

fn generate(scene: &mut Scene) {
    if run_kubelet(scene, FATES) {
        return;
    }
    let kinds = ["ReplicaSet", "ReplicationController"];
    let Some((kind, set)) = kinds.into_iter().find_map(|kind| Some((kind, scene.get(kind, NAME)?))) else {
        return create(scene);
    };
    match scene.below(22) {
        0..=5 => {
            let replicas = scene.below(5);
            change_spec(scene, kind, json!({"replicas": replicas}));
        }
        6..=8 => change_fate(scene, &FATES[1..]),
        9 => change_fate(scene, &[Fate::Exited(0), Fate::Exited(1)]),
        10..=12 => disturb_pod(scene),
        13 => add_stray_pod(scene, template()),
        14 | 15 => set_deletion_cost(scene),
        16 | 17 => toggle_refusal(scene, &["CREATE.pods", "DELETE.pods", "UPDATE.replicasets.status"]),
        18 => {
            let seconds = scene.pick(&[0, MIN_READY_S]);
            change_spec(scene, kind, json!({"minReadySeconds": seconds}));
        }
        19 => become_available(scene, &set),
        20 => change_image(scene, kind),
        _ => delete_owner(scene, kind, &set),
    }
}

fn create(scene: &mut Scene) {
    let mut set =
        workload(json!({"replicas": 1 + scene.below(4), "minReadySeconds": scene.pick(&[0, MIN_READY_S])}));
    if scene.chance(70) {
        return scene.create("ReplicaSet", NAME, set);
    }
    set["spec"]["selector"] = json!({"app": NAME});
    scene.create("ReplicationController", NAME, set);
}

fn set_deletion_cost(scene: &mut Scene) {
    let Some(pod) = scene.any("Pod", is_active) else { return };
    let cost = json!({"controller.kubernetes.io/pod-deletion-cost": scene.pick(&["-5", "7"])});
    scene.patch("Pod", name_of(&pod), json!({"metadata": {"annotations": cost}}));
}

/// Two pods with such times would be in no fixed order, so the pod is given another one afterwards.
fn become_available(scene: &mut Scene, set: &Value) {
    let Some(pod) = scene.any("Pod", |pod| is_active(pod) && !pod["spec"]["nodeName"].is_null()) else {
        return;
    };
    if set["spec"]["minReadySeconds"] == MIN_READY_S && !is_refusing(scene) {
        let fate = scene.pick(&[Fate::NearlyAvailable, Fate::ReadyWithoutTime]);
        scene.send(kubelet::set_fate(&pod, fate));
        scene.wait_s(u64::from(fate == Fate::NearlyAvailable));
        scene.then();
        scene.send(kubelet::set_fate(&pod, Fate::Available));
    }
}
