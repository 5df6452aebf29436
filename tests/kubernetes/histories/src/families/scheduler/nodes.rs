//! Random nodes, and their changes.

use kubeclient::Value;
use serde_json::json;

use super::volumes::DRIVER;
use crate::families::workloads::name_of;
use crate::family::Scene;
use crate::step::Request;

pub(super) const HOSTNAME: &str = "kubernetes.io/hostname";
pub(super) const ZONE: &str = "topology.kubernetes.io/zone";
/// Names and sizes in MiB.
const IMAGES: [(&str, u64); 4] =
    [("small:1", 10), ("large:latest", 900), ("example.com:5000/huge:latest", 2500), ("data:1", 400)];

pub(super) fn name(scene: &Scene, number: usize) -> String {
    format!("{}-n{number}", scene.namespace)
}

/// The name of a node, which sometimes does not exist.
pub(super) fn any_name(scene: &mut Scene) -> String {
    let node = scene.any("Node", |_| true).filter(|_| scene.chance(95));
    node.map_or_else(|| name(scene, 99), |node| name_of(&node).to_owned())
}

pub(super) fn create(scene: &mut Scene, number: usize) {
    let name = name(scene, number);
    let mut labels = labels(scene);
    labels[HOSTNAME] = json!(name);
    labels.as_object_mut().into_iter().for_each(|labels| labels.retain(|_, value| !value.is_null()));
    let images = IMAGES.iter().filter(|_| scene.chance(40));
    let images: Value =
        images.map(|(name, size)| json!({"names": [name], "sizeBytes": size << 20})).collect();
    let features = scene.maybe(50, |_| json!(["RestartAllContainersOnContainerExits"]));
    let node = json!({
        "metadata": {"labels": labels},
        "spec": {"taints": taints(scene), "unschedulable": scene.chance(7)},
        "status": {"allocatable": allocatable(scene), "images": images, "declaredFeatures": features}});
    scene.create("Node", &name, node);
    if scene.chance(60) {
        let driver = json!({"name": DRIVER, "nodeID": name, "allocatable": {"count": scene.below(3)}});
        scene.create("CSINode", &name, json!({"spec": {"drivers": [driver]}}));
    }
}

fn labels(scene: &mut Scene) -> Value {
    json!({ZONE: scene.one_of(json!(["a", "a", "b", "b", "c", null])), "rack": scene.one_of(json!(["1", "1", "2", "3", null])),
        "disk": scene.one_of(json!(["ssd", "hdd", null]))})
}

fn taints(scene: &mut Scene) -> Value {
    let all = [
        ("soft", "PreferNoSchedule", 30),
        ("gpu", "PreferNoSchedule", 20),
        ("gpu", "NoSchedule", 12),
        ("gone", "NoExecute", 6),
    ];
    let chosen = all.iter().filter(|(.., percent)| scene.chance(*percent));
    chosen.map(|(key, effect, _)| json!({"key": key, "value": "yes", "effect": effect})).collect()
}

/// Sizes differ widely, which makes equal scores rare.
fn allocatable(scene: &mut Scene) -> Value {
    json!({"cpu": format!("{}m", 1500 + scene.below(4000)), "memory": format!("{}Mi", 1500 + scene.below(6000)),
        "pods": scene.pick(&["3", "5", "110", "110", "110"]), "ephemeral-storage": scene.pick(&["0", "5Gi", "20Gi"]),
        "example.com/gpu": scene.pick(&["0", "1", "4"]), "hugepages-2Mi": scene.pick(&["0", "64Mi"])})
}

pub(super) fn change(scene: &mut Scene) {
    // kube-scheduler overlooks that a new node or other labels may help a pod that others avoid.
    let is_avoided =
        |pod: &Value| pod["status"]["conditions"].to_string().contains("existing pods anti-affinity");
    let has_avoided = scene.all("Pod").iter().any(is_avoided);
    let count = scene.all("Node").len();
    let Some(node) = scene.any("Node", |_| true).filter(|_| count > 4 || has_avoided || scene.chance(75))
    else {
        create(scene, 10 + scene.number);
        return then_touch_nodes(scene, None);
    };
    let patch = match scene.below(8) {
        0 | 1 if has_avoided => return,
        0 | 1 => json!({"metadata": {"labels": labels(scene)}}),
        2 | 3 => json!({"spec": {"taints": taints(scene), "unschedulable": null}}),
        4 => {
            scene.send([Request::removal("Node", &node)]);
            return then_touch_nodes(scene, Some(&node));
        }
        _ => {
            let status = json!({"allocatable": allocatable(scene)});
            return scene.patch_status("Node", name_of(&node), status);
        }
    };
    scene.patch("Node", name_of(&node), patch);
}

/// For each node, kube-scheduler counts the nodes that share its images only when that node changes.
fn then_touch_nodes(scene: &mut Scene, deleted: Option<&Value>) {
    scene.then();
    for node in scene.all("Node").iter().filter(|node| Some(*node) != deleted) {
        scene.patch(
            "Node",
            name_of(node),
            json!({"metadata": {"annotations": {"touched": scene.number.to_string()}}}),
        );
    }
}
