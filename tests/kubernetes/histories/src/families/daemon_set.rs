//! A DaemonSet on up to three nodes of its own.

use apimachinery::meta;
use kubeclient::Value;
use serde_json::json;

use super::workloads::*;
use crate::family::{Family, Scene};
use crate::kubelet::{self, Fate, MIN_READY_S};
use crate::step::Action;

pub(super) const FAMILY: Family = Family { name: "daemon-set", manager: &MANAGER, steps: 30, generate };

const KIND: &str = "DaemonSet";
const HASH: &str = "controller-revision-hash";
const REVISION: &str = "ControllerRevision";

fn generate(scene: &mut Scene) {
    // The revision that loses its last pod first is deleted, so pods of several revisions end one by one.
    let stopping: Vec<Value> = scene.all("Pod").into_iter().filter(kubelet::is_stopping).collect();
    if let Some(first) = stopping.first().filter(|_| !scene.all("Pod").iter().any(kubelet::is_new))
        && stopping.iter().any(|pod| meta::of(pod).label(HASH) != meta::of(first).label(HASH))
    {
        return scene.send(kubelet::finish(first));
    }
    if run_kubelet(
        scene,
        &[Fate::Unbound, Fate::Unready, Fate::Ready, Fate::Available, Fate::Available, Fate::Available],
    ) {
        return;
    }
    if scene.number == 0 {
        return ["a", "b"].into_iter().for_each(|node| add_node(scene, node));
    }
    let Some(set) = scene.get(KIND, NAME) else { return create(scene) };
    match scene.below(35) {
        0..=4 => change_image(scene, KIND),
        5..=9 => roll_slowly(scene, &set),
        10..=14 => heal_pod(scene),
        15 => change_fate(scene, &[Fate::Unready, Fate::Exited(0)]),
        16 => fail_pod(scene),
        17..=19 => disturb_pod(scene),
        20..=24 => change_node(scene),
        25 => {
            let strategy = strategy(scene);
            change_spec(scene, KIND, json!({"updateStrategy": strategy}));
        }
        26 => {
            let spec = pod_spec(scene);
            change_spec(scene, KIND, json!({"template": {"spec": spec}}));
        }
        27 => toggle_refusal(scene, &["CREATE.pods", "DELETE.pods", "UPDATE.daemonsets.status"]),
        28 => {
            let mut pod = template();
            let letter = scene.pick(&["a", "b", "c"]);
            pod["spec"]["nodeName"] = json!(format!("{}-{letter}", scene.namespace));
            add_stray_pod(scene, pod);
        }
        29 | 30 => disturb_revision(scene),
        32..=34 => {
            // Pods stay on a node with this taint, but no new one may come.
            let node = format!("{}-{}", scene.namespace.clone(), scene.pick(&["a", "b"]));
            scene.patch(
                "Node",
                &node,
                json!({"spec": {"taints": [{"key": "closed", "effect": "NoSchedule"}]}}),
            );
            then_poke(scene);
            scene.then();
            change_image(scene, KIND);
        }
        _ => delete_owner(scene, KIND, &set),
    }
}

fn create(scene: &mut Scene) {
    let mut set = workload(json!({
        "updateStrategy": strategy(scene), "revisionHistoryLimit": scene.pick(&[0, 1, 10]),
        "minReadySeconds": scene.pick(&[0, 0, MIN_READY_S])}));
    set["spec"]["template"]["spec"] = pod_spec(scene);
    scene.create(KIND, NAME, set);
}

fn pod_spec(scene: &mut Scene) -> Value {
    let not_ready = json!({"key": "node.kubernetes.io/not-ready", "operator": "Exists", "effect": "NoExecute",
                           "tolerationSeconds": 5});
    let in_zone = json!({"matchExpressions": [{"key": "zone", "operator": "NotIn", "values": ["far"]}]});
    let required =
        json!({"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [in_zone]}});
    json!({
        "containers": containers(1), "nodeSelector": {"history": scene.namespace}, "hostNetwork": scene.chance(20),
        "nodeName": scene.chance(12).then(|| format!("{}-a", scene.namespace)),
        "tolerations": scene.one_of(json!([null, [{"key": "taint", "operator": "Exists"}], [not_ready]])),
        "affinity": scene.one_of(json!([null, {"nodeAffinity": required}, {"nodeAffinity": {}}, {}]))})
}

/// With limits that leave upstream no choice among nodes, which it makes by chance.
fn strategy(scene: &mut Scene) -> Value {
    match scene.below(5) {
        0 => json!({"type": "OnDelete", "rollingUpdate": null}),
        1 | 2 => rolling(json!(9), json!(0)),
        _ => rolling(json!(0), json!(9)),
    }
}

fn rolling(surge: Value, unavailable: Value) -> Value {
    json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": surge, "maxUnavailable": unavailable}})
}

/// A rollout with tight limits. Which pods it has reached is compared at its end, how many after each step.
fn roll_slowly(scene: &mut Scene, set: &Value) {
    let (pods, status) = (scene.all("Pod"), &set["status"]);
    let counts = ["desiredNumberScheduled", "numberAvailable", "updatedNumberScheduled"];
    let is_healthy = counts.iter().all(|count| status[count] == pods.len()) && pods.iter().all(is_active);
    let is_held = pods.iter().any(|pod| !pod["metadata"]["finalizers"].is_null());
    // Otherwise the order of the nodes decides which revision is deleted first.
    let is_mixed = pods.iter().any(|pod| meta::of(pod).label(HASH) != meta::of(&pods[0]).label(HASH));
    if pods.len() < 2 || !is_healthy || is_held || is_mixed || is_refusing(scene) || is_terminating(set) {
        return;
    }
    let limit = scene.one_of(json!([1, "34%"]));
    let slow = if scene.chance(50) { rolling(limit, json!(0)) } else { rolling(json!(0), limit) };
    let template = json!({"spec": {"containers": containers(10 + scene.number)}});
    change_spec(scene, KIND, json!({"updateStrategy": slow, "template": template}));
    for _ in 0..2 * pods.len() {
        scene.undetermined("Pod");
        scene.then();
        scene.act(Action::StartPods(vec![Fate::Available]));
        scene.act(Action::FinishPods);
    }
    scene.then();
    let strategy = strategy(scene);
    change_spec(scene, KIND, json!({"updateStrategy": strategy}));
}

/// The replacement fails too, and is deleted after a backoff.
fn fail_pod(scene: &mut Scene) {
    let Some(pod) = scene.any("Pod", is_active).filter(|_| !is_refusing(scene)) else { return };
    if !scene.has_seen("FailedDaemonPod") {
        scene.send(kubelet::set_fate(&pod, Fate::Exited(1)));
        scene.then();
        scene.act(Action::StartPods(vec![Fate::Exited(1)]));
        scene.wait_s(1);
    }
}

fn add_node(scene: &mut Scene, letter: &str) {
    let node = json!({"metadata": {"labels": {"history": scene.namespace}}});
    scene.create("Node", &format!("{}-{letter}", scene.namespace), node);
}

fn change_node(scene: &mut Scene) {
    let letter = scene.pick(&["a", "b", "c"]);
    let name = format!("{}-{letter}", scene.namespace);
    if scene.get("Node", &name).is_none() {
        add_node(scene, letter);
        return then_poke(scene);
    }
    let key = scene.pick(&[
        "taint",
        "taint",
        "node.kubernetes.io/unschedulable",
        "node.kubernetes.io/network-unavailable",
    ]);
    let taint = json!({"key": key, "effect": scene.pick(&["NoSchedule", "NoSchedule", "NoExecute", "PreferNoSchedule"])});
    let zone = scene.pick(&["near", "far"]);
    match scene.below(7) {
        0 => scene.delete("Node", &name, "Background"),
        1 => scene.patch("Node", &name, json!({"metadata": {"labels": {"zone": zone}}})),
        2 | 3 => scene.patch("Node", &name, json!({"spec": {"taints": null}})),
        _ => scene.patch("Node", &name, json!({"spec": {"taints": [taint]}})),
    }
    then_poke(scene);
}

fn disturb_revision(scene: &mut Scene) {
    let Some(revision) = scene.any(REVISION, |_| true) else { return };
    let name = name_of(&revision);
    match scene.below(6) {
        0 => {
            scene.delete(REVISION, name, "Background");
            // Upstream does not watch the deletion of a revision that it has released.
            if meta::of(&revision).controller().is_none() {
                then_poke(scene);
            }
        }
        1 => orphan(scene, REVISION, &revision),
        2 => relabel(scene, REVISION, &revision),
        3 => scene.patch(REVISION, name, json!({"metadata": {"labels": {HASH: null}}})),
        _ => {
            // As from a backup. Upstream compares the data byte by byte, and has written it with sorted keys.
            let mut data = revision["data"].clone();
            data.sort_all_objects();
            // Of two with the same number, which counting up from an earlier copy would give, upstream keeps any.
            let number = 100 * scene.number;
            let copy = json!({"metadata": {"labels": {"app": NAME}}, "data": data, "revision": number});
            scene.create(REVISION, &format!("copy-{}", scene.number), copy);
        }
    }
}
