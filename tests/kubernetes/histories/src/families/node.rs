//! Nodes whose conditions and taints change, the pods on them, and at the end the loss of a node.
//!
//! No two nodes that may fail share a zone, so none waits for the eviction of another. All histories take the first
//! steps together: in the second, all ready nodes of the cluster are excluded, which stops all evictions. (If the last
//! ones fail instead, upstream races to taint them.)

use kubeclient::Value;
use serde_json::json;

use super::workloads::{self, HOLD, containers, is_active, name_of};
use crate::family::{Family, Manager, Scene};
use crate::kubelet::{self, Fate};
use crate::step::{Action, EVERYTHING, Request, Verb};

pub(super) const FAMILY: Family = Family { name: "node", manager: &MANAGER, steps: STEPS + 3, generate };

pub(super) const MANAGER: Manager = Manager {
    name: "nodes",
    controllers: "nodelifecycle,taint-eviction-controller,podgc,garbagecollector",
    flags: &["--node-monitor-period=300ms", "--node-eviction-rate=1000"],
    kinds: &["Node", "Pod"],
    setup: Vec::new,
    blur,
    // Some pods tolerate a taint for a second.
    quiet_ms: 1600,
    our_quiet_ms: 1600,
    // When it starts, upstream removes the taints of lost nodes for a moment.
    restarts: &[],
    ..workloads::MANAGER
};

/// Before the three long ones.
const STEPS: usize = 15;
/// Three of these cover the quarantine and two periods of upstream's pod garbage collector; one is within the grace
/// period of a node.
const LONG_WAIT_S: u64 = 27;
/// The first stays ready.
const NODES: [&str; 3] = ["anchor", "a", "b"];

/// Two loops add taints, in any order.
fn blur(key: String, mut value: Value) -> Option<(String, Value)> {
    if let Some(taints) = value.pointer_mut("/spec/taints").and_then(Value::as_array_mut) {
        taints.sort_by_key(|taint| format!("{} {}", taint["key"], taint["effect"]));
    }
    Some((key, value))
}

fn generate(scene: &mut Scene) {
    let [anchor, a, b] = NODES.map(|name| format!("{}-{name}", scene.namespace));
    let node = scene.pick(&[&a, &b]).clone();
    match scene.number {
        0 => {
            create(scene, &anchor, &a, "True");
            create(scene, &a, &a, "False");
            return create(scene, &b, &b, "True");
        }
        // Upstream stops the evictions only if a zone that had a ready node remains.
        1 => [&b, &anchor].into_iter().for_each(|name| exclude(scene, name, true)),
        2 => {
            [&anchor, &b].into_iter().for_each(|name| exclude(scene, name, false));
            let ready = scene.pick(&["True", "False"]);
            set_condition(scene, &b, "Ready", ready);
        }
        3 => {
            [&a, &a, &b, &b].into_iter().enumerate().for_each(|(number, node)| add_pod(scene, node, number));
            add_pod(scene, "", 4);
        }
        4 => {
            let bound = scene.all("Pod").into_iter().filter(|pod| pod["spec"]["nodeName"].is_string());
            bound.for_each(|pod| scene.send(kubelet::set_fate(&pod, Fate::Ready)));
            scene.patch_status("Pod", "p4", json!({"conditions": [{"type": "Ready", "status": "True"}]}));
        }
        STEPS => return lose_nodes(scene, &anchor, &a, &b),
        _ => change(scene, &node),
    }
    [anchor, a, b].iter().for_each(|node| beat(scene, node, 0));
}

fn heartbeat(scene: &Scene, later: usize) -> String {
    format!("<t-{}>", 1000 - scene.number - later)
}

fn beat(scene: &mut Scene, node: &str, later: usize) {
    scene.patch_status(
        "Node",
        node,
        json!({"conditions": [{"type": "Ready", "lastHeartbeatTime": heartbeat(scene, later)}]}),
    );
}

pub(super) fn set_condition(scene: &mut Scene, node: &str, kind: &str, status: &str) {
    let condition = json!({"type": kind, "status": status, "lastHeartbeatTime": heartbeat(scene, 0)});
    scene.patch_status("Node", node, json!({"conditions": [condition]}));
}

pub(super) fn exclude(scene: &mut Scene, node: &str, is_excluded: bool) {
    let labels = json!({"node.kubernetes.io/exclude-disruption": is_excluded.then_some("")});
    scene.patch("Node", node, json!({"metadata": {"labels": labels}}));
}

pub(super) fn create(scene: &mut Scene, name: &str, zone: &str, ready: &str) {
    let label = scene.pick(&["topology.kubernetes.io/zone", "failure-domain.beta.kubernetes.io/zone"]);
    let ready = json!({"type": "Ready", "status": ready, "lastHeartbeatTime": heartbeat(scene, 0), "lastTransitionTime": "<t-5000>"});
    let labels = json!({label: zone, "kubernetes.io/os": "linux"});
    scene.create("Node", name, json!({"metadata": {"labels": labels}, "status": {"conditions": [ready]}}));
}

fn add_pod(scene: &mut Scene, node: &str, number: usize) {
    let seconds = scene.one_of(json!([null, null, 0, 1, 600, 600]));
    let toleration = json!({"key": scene.pick(&["", "k", "k"]), "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": seconds});
    let spec = json!({"nodeName": node, "containers": containers(1), "tolerations": [toleration]});
    let finalizers = scene.chance(60).then_some([HOLD]);
    scene.create("Pod", &format!("p{number}"), json!({"metadata": {"finalizers": finalizers}, "spec": spec}));
}

fn change(scene: &mut Scene, node: &str) {
    let patch = match scene.below(16) {
        0..=3 => {
            let status = scene.pick(&["True", "True", "False", "Unknown"]);
            return set_condition(scene, node, "Ready", status);
        }
        4 | 5 => {
            let kind = scene.pick(&["MemoryPressure", "DiskPressure", "PIDPressure", "NetworkUnavailable"]);
            let status = scene.pick(&["True", "True", "False", "Unknown"]);
            return set_condition(scene, node, kind, status);
        }
        6 => return add_pod(scene, node, scene.number),
        7 => return scene.act(Action::FinishPods),
        8 => {
            let binding = json!({"apiVersion": "v1", "kind": "Binding", "metadata": {"name": "p4"}, "target": {"name": node}});
            return scene.send([Request::new(Verb::Create, "Pod", "p4", binding).to("binding")]);
        }
        9 => {
            let Some(pod) = scene.any("Pod", is_active) else { return };
            let condition = json!({"type": "DisruptionTarget", "status": scene.pick(&["True", "False"]), "reason": "Other"});
            return scene.patch_status("Pod", name_of(&pod), json!({"conditions": [condition]}));
        }
        10 => json!({"spec": {"unschedulable": scene.chance(70)}}),
        11 => json!({"metadata": {"labels": {"kubernetes.io/os": "windows", "kubernetes.io/arch": "arm64"}}}),
        _ => return toggle_taint(scene, node),
    };
    scene.patch("Node", node, patch);
}

fn toggle_taint(scene: &mut Scene, node: &str) {
    let known = scene.get("Node", node).unwrap_or_default();
    let mut taints = known["spec"]["taints"].as_array().cloned().unwrap_or_default();
    let (key, count) = (scene.pick(&["k", "k", "other"]), taints.len());
    taints.retain(|taint| taint["key"] != key);
    if taints.len() == count {
        taints.push(json!({"key": key, "effect": "NoExecute"}));
    }
    // The times at which the controller has added its taints have no alias of their own.
    taints.iter_mut().for_each(|taint| taint["timeAdded"] = json!("<t-5000>"));
    scene.patch("Node", node, json!({"spec": {"taints": taints}}));
}

/// The kubelet of `a` stops, and `b` is deleted or goes out of service.
fn lose_nodes(scene: &mut Scene, anchor: &str, a: &str, b: &str) {
    let is_deleted = scene.chance(50);
    if is_deleted {
        scene.delete("Node", b, "Background");
    } else {
        // Whether the garbage collector of pods is faster than a short toleration depends on its period.
        let is_brief =
            |pod: &&Value| pod["spec"]["tolerations"].to_string().contains("\"tolerationSeconds\":1}");
        let pods = scene.all("Pod");
        let on_b = pods.iter().filter(|pod| pod["spec"]["nodeName"] == b);
        scene.send(on_b.filter(is_brief).map(|pod| Request::removal("Pod", pod)));
        let taint = json!({"key": "node.kubernetes.io/out-of-service", "effect": "NoSchedule"});
        scene.patch("Node", b, json!({"spec": {"taints": [taint]}}));
        set_condition(scene, b, "Ready", "False");
        scene.delete("Pod", "p2", "Background");
    }
    scene.delete("Pod", "p4", "Background");
    for later in 1..=3 {
        beat(scene, anchor, later);
        if !is_deleted {
            beat(scene, b, later);
        }
        scene.patch("Node", a, json!({"metadata": {"annotations": {"seen": later.to_string()}}}));
        scene.wait_s(LONG_WAIT_S);
        if later < 3 {
            scene.undetermined(EVERYTHING);
            scene.then();
        }
    }
}
