//! ServiceCIDRs that overlap are created and deleted, while Services have addresses in them.

use serde_json::json;

use super::workloads::{self, is_terminating, name_of};
use crate::family::{Family, Manager, Scene};

pub(super) const FAMILY: Family = Family { name: "service-cidr", manager: &MANAGER, steps: 10, generate };

const MANAGER: Manager = Manager {
    name: "service-cidr",
    controllers: "service-cidr-controller,garbagecollector",
    kinds: &["Service", "ServiceCIDR"],
    setup: Vec::new,
    quiet_ms: 700,
    restarts: &[6],
    ..workloads::MANAGER
};

/// Longer than the time for which a deleted range stays at least.
const GRACE_S: u64 = 11;

fn generate(scene: &mut Scene) {
    let seed: usize = scene.namespace.rsplit('-').next().and_then(|seed| seed.parse().ok()).unwrap_or(0);
    let network = format!("172.20.{}", seed % 256);
    match scene.below(if scene.number < 4 { 5 } else { 9 }) {
        0..3 => {
            let (name, part) =
                scene.pick(&[("all", "0/24"), ("low", "0/25"), ("high", "128/25"), ("few", "0/28")]);
            let name = format!("{}-{name}", scene.namespace);
            scene.create("ServiceCIDR", &name, json!({"spec": {"cidrs": [format!("{network}.{part}")]}}));
        }
        3..6 => {
            let host = scene.pick(&[5, 15, 127, 128, 200]);
            let name = format!("at-{host}");
            if scene.get("Service", &name).is_none() {
                let spec = json!({"clusterIP": format!("{network}.{host}"), "ports": [{"port": 80}]});
                return scene.create("Service", &name, json!({"spec": spec}));
            }
            scene.delete("Service", &name, "Background");
        }
        _ => {
            let Some(range) = scene.any("ServiceCIDR", |range| !is_terminating(range)) else { return };
            scene.delete("ServiceCIDR", name_of(&range), "Background");
            scene.wait_s(GRACE_S);
        }
    }
}
