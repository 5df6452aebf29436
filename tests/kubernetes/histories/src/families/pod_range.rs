//! Nodes come and go, and get ranges of pod addresses from a cluster range that is short and overlaps that of Services.

use serde_json::json;

use super::workloads::{self, name_of, toggle_hold};
use crate::family::{Family, Manager, Scene};

pub(super) const FAMILY: Family = Family { name: "pod-range", manager: &MANAGER, steps: 24, generate };

const MANAGER: Manager = Manager {
    name: "pod-range",
    controllers: "nodeipam,ttl,garbagecollector",
    flags: &[
        "--allocate-node-cidrs",
        "--cluster-cidr=10.9.0.0/23,fd00:9::/60",
        "--node-cidr-mask-size-ipv4=26",
        "--node-cidr-mask-size-ipv6=63",
        "--service-cluster-ip-range=10.9.0.160/28",
    ],
    kinds: &["Node"],
    setup: Vec::new,
    quiet_ms: 300,
    restarts: &[15],
    histories_max: 1,
    ..workloads::MANAGER
};

/// The parts of the IPv4 range that the Services leave.
const PARTS: usize = 7;
const TTL: &str = "node.alpha.kubernetes.io/ttl";

fn generate(scene: &mut Scene) {
    let nodes = scene.all("Node");
    // Upstream retries a node that has got no range after pauses that grow.
    if nodes.len() < PARTS && scene.chance(60) {
        let (name, part) = (format!("{}-{}", scene.namespace, scene.number), scene.below(8));
        let own =
            [format!("10.9.{}.{}/26", part / 4, part % 4 * 64), format!("fd00:9:0:{:x}::/63", part * 2)];
        // Upstream frees a part when any of the users of it goes.
        let is_taken = part == 2
            || nodes
                .iter()
                .flat_map(|node| node["spec"]["podCIDRs"].as_array())
                .flatten()
                .any(|range| own.iter().any(|own| range == own));
        // Upstream uses up a second part if another controller writes the node while it assigns the first.
        let node = if !is_taken && scene.chance(30) {
            json!({"spec": {"podCIDRs": own}})
        } else {
            json!({"metadata": {"annotations": {TTL: "0"}}})
        };
        return scene.create("Node", &name, node);
    }
    let Some(node) = scene.any("Node", |_| true) else { return };
    match scene.below(6) {
        0 => toggle_hold(scene, "Node", &node),
        1 => {
            let ttl = scene.one_of(json!([null, "", "15", "soon"]));
            scene.patch("Node", name_of(&node), json!({"metadata": {"annotations": {TTL: ttl}}}));
        }
        _ => scene.delete("Node", name_of(&node), "Background"),
    }
}
