//! The nodes of a zone fail, recover, come and go, so that it is in turn healthy, unhealthy and lost, small and large.
//!
//! Evictions either follow at once or not at all. One node of another zone stays ready.

use kubeclient::Value;

use super::node::{self, create, exclude, set_condition};
use super::workloads::name_of;
use crate::family::{Family, Manager, Scene};

pub(super) const FAMILY: Family = Family { name: "zone", manager: &MANAGER, steps: 30, generate };

const MANAGER: Manager = Manager {
    name: "zones",
    controllers: "nodelifecycle,garbagecollector",
    flags: &[
        "--node-monitor-period=300ms",
        "--node-monitor-grace-period=1h",
        "--node-eviction-rate=1000",
        "--secondary-node-eviction-rate=500",
        "--unhealthy-zone-threshold=0.6",
        "--large-cluster-size-threshold=5",
    ],
    kinds: &["Node"],
    ..node::MANAGER
};

fn generate(scene: &mut Scene) {
    let zone = scene.namespace.clone();
    let (anchor, step) = (format!("{zone}-anchor"), scene.number);
    if step == 0 {
        create(scene, &anchor, &anchor, "True");
        for number in 0..4 + scene.below(3) {
            create(scene, &format!("{zone}-first-{number}"), &zone, "True");
        }
        return;
    }
    let mut nodes = scene.all("Node");
    nodes.retain(|node| name_of(node) != anchor);
    let before: Vec<Member> = nodes.iter().map(Member::of).collect();
    let (mut after, index) = (before.clone(), scene.below(nodes.len()));
    let node = name_of(&nodes[index]);
    match scene.below(12) {
        0 | 1 => {
            after.push(Member { is_counted: true, is_ready: true });
            if is_determined(&before, &after) {
                create(scene, &format!("{zone}-{step}"), &zone, "True");
            }
        }
        2 => {
            after.remove(index);
            if is_determined(&before, &after) {
                scene.delete("Node", node, "Background");
            }
        }
        3 => {
            after[index].is_counted = !before[index].is_counted;
            if is_determined(&before, &after) {
                exclude(scene, node, before[index].is_counted);
            }
        }
        _ => {
            let status = scene.pick(&["True", "False", "False", "False", "Unknown"]);
            after[index].is_ready = status == "True";
            let stops_evictions = before[index].is_ready
                && health(&before) != health(&after)
                && health(&after) == Health::SmallAndUnhealthy;
            if !stops_evictions {
                if is_determined(&before, &after) {
                    set_condition(scene, node, "Ready", status);
                }
                return;
            }
            // Upstream may evict the node whose loss stops the evictions, or not. So it is lost while it is excluded.
            let mut between = before.clone();
            between[index].is_counted = false;
            if is_determined(&before, &between) && is_determined(&between, &after) {
                exclude(scene, node, true);
                scene.then();
                set_condition(scene, node, "Ready", status);
                scene.then();
                exclude(scene, node, false);
            }
        }
    }
}

#[derive(Clone, Copy)]
struct Member {
    is_counted: bool,
    is_ready: bool,
}

impl Member {
    fn of(node: &Value) -> Member {
        Member {
            is_counted: node["metadata"]["labels"]["node.kubernetes.io/exclude-disruption"].is_null(),
            is_ready: node["status"]["conditions"][0]["status"] == "True",
        }
    }
}

#[derive(PartialEq)]
enum Health {
    Empty,
    HealthyOrLost,
    SmallAndUnhealthy,
    LargeAndUnhealthy,
}

/// By the flags of `MANAGER`.
fn health(members: &[Member]) -> Health {
    let size = members.iter().filter(|member| member.is_counted).count();
    let unready = members.iter().filter(|member| member.is_counted && !member.is_ready).count();
    match size {
        0 => Health::Empty,
        _ if unready < 3 || unready == size || unready * 10 < size * 6 => Health::HealthyOrLost,
        1..=5 => Health::SmallAndUnhealthy,
        _ => Health::LargeAndUnhealthy,
    }
}

/// Upstream looks at the size of a zone only when that becomes unhealthy, and keeps the rate of one that became empty.
fn is_determined(before: &[Member], after: &[Member]) -> bool {
    !matches!(
        (health(before), health(after)),
        (_, Health::Empty)
            | (Health::SmallAndUnhealthy, Health::LargeAndUnhealthy)
            | (Health::LargeAndUnhealthy, Health::SmallAndUnhealthy)
    )
}
