//! PodDisruptionBudgets over the pods of any kind of workload, and evictions.

use kubeclient::Value;
use serde_json::json;

use super::workloads::*;
use crate::family::{Family, Scene};
use crate::kubelet::Fate;
use crate::step::{Request, Verb};

pub(super) const FAMILY: Family = Family { name: "disruption", manager: &MANAGER, steps: 26, generate };

const KIND: &str = "PodDisruptionBudget";
const SCALED: [&str; 4] = ["Deployment", "ReplicaSet", "StatefulSet", "ReplicationController"];

fn generate(scene: &mut Scene) {
    if run_kubelet(scene, &[Fate::Available, Fate::Available, Fate::Available, Fate::Unready]) {
        return;
    }
    if scene.get(KIND, NAME).is_none() {
        let mut spec = limit(scene);
        spec["selector"] =
            scene.one_of(json!([{"matchLabels": {"tier": "a"}}, {"matchLabels": {"tier": "a"}}, {}]));
        return scene.create(KIND, NAME, json!({"spec": spec}));
    }
    // After the budget, which so has the event `NoPods` before a race can decide whether it sees its last pod replaced.
    if scene.number == 1 {
        create_workload(scene);
        return then_poke(scene);
    }
    match scene.below(22) {
        0..=3 => {
            let limit = limit(scene);
            change_spec(scene, KIND, limit);
        }
        4..=6 => change_fate(scene, &[Fate::Available, Fate::Unready, Fate::Exited(1)]),
        7..=9 => evict(scene),
        10 | 11 => {
            let Some(kind) = SCALED.into_iter().find(|kind| scene.get(kind, NAME).is_some()) else { return };
            let replicas = scene.below(5);
            change_spec(scene, kind, json!({"replicas": replicas}));
            then_poke(scene);
        }
        12 => {
            let Some(pod) = scene.any("Pod", |pod| pod["metadata"]["labels"]["app"] == NAME) else { return };
            if scene.chance(50) {
                delete_pod(scene, &pod)
            } else {
                relabel(scene, "Pod", &pod)
            }
            then_poke(scene);
        }
        13..=15 => add_foreign_pod(scene),
        16 | 17 => {
            let Some(pod) = scene.any("Pod", is_active) else { return };
            // An entry stays for a pod that is replaced under its name, unless the controller looks in between.
            let may_stay = scene.get("StatefulSet", NAME).is_none() && scene.chance(60);
            let since = if may_stay { "<t+90000>" } else { "<t-5000>" };
            scene.patch_status(KIND, NAME, json!({"disruptedPods": {name_of(&pod): since}}));
        }
        18 | 19 => {
            let Some(pod) = scene.any("Pod", is_active) else { return };
            let condition = json!({
                "type": "DisruptionTarget", "status": "True", "lastTransitionTime": scene.pick(&["<t-5000>", "<t+90000>"]),
                "reason": scene.pick(&["PreemptionByScheduler", "PreemptionByScheduler", "TerminationByKubelet"])});
            scene.patch_status("Pod", name_of(&pod), json!({"conditions": [condition]}));
        }
        20 => {
            let Some(pod) = scene.any("Pod", |pod| name_of(pod).starts_with("stray")) else { return };
            delete_pod(scene, &pod);
        }
        _ if scene.chance(50) => add_second_budget(scene),
        _ => scene.delete(KIND, NAME, "Background"),
    }
}

fn create_workload(scene: &mut Scene) {
    let kind = scene.pick(&SCALED);
    let mut owner = workload(json!({"replicas": 2 + scene.below(3)}));
    match kind {
        "ReplicationController" => owner["spec"]["selector"] = json!({"app": NAME}),
        "Deployment" => owner["spec"]["progressDeadlineSeconds"] = json!(90000),
        "StatefulSet" => owner["spec"]["podManagementPolicy"] = json!("Parallel"),
        _ => {}
    }
    // A ReplicaSet may belong to something that has no scale. Upstream relates sets by its uid in all namespaces.
    if kind == "ReplicaSet" && scene.chance(50) {
        let owners = [
            json!({"apiVersion": "example.com/v1", "kind": "Rollout", "name": NAME, "uid": scene.namespace, "controller": true}),
        ];
        owner["metadata"] = json!({"ownerReferences": owners});
    }
    scene.create(kind, NAME, owner);
}

fn limit(scene: &mut Scene) -> Value {
    let amount = scene.one_of(json!([0, 1, 2, 9, "34%", "100%"]));
    match scene.below(9) {
        0 => json!({"minAvailable": null, "maxUnavailable": null}),
        1..=4 => json!({"minAvailable": amount, "maxUnavailable": null}),
        _ => json!({"minAvailable": null, "maxUnavailable": amount}),
    }
}

fn evict(scene: &mut Scene) {
    // An eviction would make such a condition stale, and race with the controller that takes it back.
    let is_ended_by_kubelet = |pod: &Value| pod["status"].to_string().contains("TerminationByKubelet");
    let Some(pod) = scene.any("Pod", |pod| is_active(pod) && !is_ended_by_kubelet(pod)) else { return };
    // A refusal for another reason asks the client to wait and try again.
    let status = scene.get(KIND, NAME).unwrap_or_default()["status"].take();
    if status["observedGeneration"] == 0 && status["disruptionsAllowed"] != 0 {
        let eviction =
            json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name_of(&pod)}});
        scene.send([Request::new(Verb::Create, "Pod", name_of(&pod), eviction).to("eviction")]);
    }
}

/// A pod without a controller, or with one that is gone, unknown, or has no scale or one that cannot be read. A
/// finalizer keeps it.
fn add_foreign_pod(scene: &mut Scene) {
    let mut pod = template();
    pod["metadata"]["labels"]["app"] = json!("other");
    let Some(namespace) = scene.get("Namespace", &scene.namespace) else { return };
    if scene.all("Pod").iter().any(|pod| name_of(pod).starts_with("stray")) {
        return;
    }
    let (name, kind) = (format!("fleet-{}", scene.number), scene.pick(&["StatefulSet", "ReplicaSet"]));
    let owner = scene.one_of(json!([
        null,
        {"apiVersion": "example.com/v1", "kind": "Unknown", "name": "one", "uid": "u", "controller": true},
        {"apiVersion": "v1", "kind": "Namespace", "name": scene.namespace, "uid": namespace["metadata"]["uid"],
         "controller": true},
        {"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "gone", "uid": "u", "controller": true},
        {"apiVersion": "apps/v1", "kind": kind, "name": NAME, "uid": "u", "controller": true},
        {"apiVersion": "v1", "kind": "ReplicationController", "name": NAME, "uid": "u", "controller": true},
        {"apiVersion": "example.net/v1", "kind": "Fleet", "name": name, "uid": "u", "controller": true}]));
    if owner["kind"] == "Fleet" {
        let replicas = scene.one_of(json!([null, 3]));
        scene.create("Fleet", &name, json!({"spec": {"replicas": replicas}}));
    }
    if !owner.is_null() {
        pod["metadata"]["ownerReferences"] = json!([owner]);
        pod["metadata"]["finalizers"] = json!(["example.com/hold"]);
    }
    add_stray_pod(scene, pod);
}

/// Only for a moment, because upstream follows the changes of a pod for just one of its budgets.
fn add_second_budget(scene: &mut Scene) {
    let Some(pod) = scene.any("Pod", is_active) else { return };
    scene.create(KIND, "second", json!({"spec": {"minAvailable": 1, "selector": {}}}));
    scene.then();
    scene.patch(
        "Pod",
        name_of(&pod),
        json!({"metadata": {"annotations": {"step": scene.number.to_string()}}}),
    );
    scene.then();
    scene.delete(KIND, "second", "Background");
}
