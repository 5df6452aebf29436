//! ClusterRoles get rules and labels, and others aggregate them, also through one another.

use kubeclient::Value;
use serde_json::json;

use super::workloads::{self, name_of, toggle_hold};
use crate::family::{Family, Manager, Scene};

pub(super) const FAMILY: Family = Family { name: "role", manager: &MANAGER, steps: 16, generate };

const MANAGER: Manager = Manager {
    name: "role",
    controllers: "clusterrole-aggregation,garbagecollector",
    kinds: &["ClusterRole"],
    setup: Vec::new,
    quiet_ms: 700,
    // Each plan reads all roles, so ours pause for up to two seconds in a cluster with many histories.
    our_quiet_ms: 2300,
    restarts: &[8],
    ..workloads::MANAGER
};

fn generate(scene: &mut Scene) {
    let level = scene.pick(&[0, 0, 0, 1, 1, 2]);
    let name = format!("{}-{level}{}", scene.namespace.clone(), scene.pick(&["a", "b", "c"]));
    let Some(role) = scene.get("ClusterRole", &name) else {
        let role = match level {
            0 => json!({"metadata": metadata(scene, level), "rules": rules(scene)}),
            _ => json!({"metadata": metadata(scene, level), "aggregationRule": aggregation(scene, level)}),
        };
        return scene.create("ClusterRole", &name, role);
    };
    let patch = match scene.below(8) {
        0 => return scene.delete("ClusterRole", name_of(&role), "Background"),
        1 => return toggle_hold(scene, "ClusterRole", &role),
        2 | 3 => json!({"metadata": metadata(scene, level)}),
        4 | 5 if level > 0 => json!({"aggregationRule": aggregation(scene, level)}),
        // Upstream leaves a user's rules in an aggregated role that selects none.
        _ if level > 0 && role["rules"].is_null() => return,
        _ => json!({"rules": rules(scene)}),
    };
    scene.patch("ClusterRole", &name, patch);
}

fn metadata(scene: &mut Scene, level: usize) -> Value {
    let team = scene.one_of(json!(["a", "a", "b", null]));
    json!({"labels": {"history": scene.namespace, "level": level.to_string(), "team": team}})
}

fn rules(scene: &mut Scene) -> Value {
    scene.some(3, |scene| {
        scene.one_of(json!([
            {"apiGroups": [""], "resources": ["pods"], "verbs": ["get"]},
            {"apiGroups": [""], "resources": ["pods"], "verbs": ["get"], "resourceNames": []},
            {"apiGroups": [""], "resources": ["pods"], "verbs": ["get", "list"]},
            {"apiGroups": [""], "resources": ["pods"], "verbs": ["list", "get"]},
            {"apiGroups": ["apps"], "resources": ["*"], "verbs": ["*"], "resourceNames": ["web"]},
            {"nonResourceURLs": ["/metrics"], "verbs": ["get"]},
        ]))
    })
}

/// Selects only roles of lower levels. In a cycle, timing decides the order of the rules.
fn aggregation(scene: &mut Scene, level: usize) -> Value {
    let lower: Vec<String> = (0..level).map(|level| level.to_string()).collect();
    let selector = |scene: &mut Scene| {
        let team = scene.one_of(json!([
            {"key": "team", "operator": "In", "values": ["a"]},
            {"key": "team", "operator": "NotIn", "values": ["a"]},
            {"key": "team", "operator": "Exists"},
            {"key": "team", "operator": "DoesNotExist"},
        ]));
        json!({"matchLabels": {"history": scene.namespace},
            "matchExpressions": [{"key": "level", "operator": "In", "values": lower}, team]})
    };
    let selectors: Vec<Value> = (0..=scene.below(2)).map(|_| selector(scene)).collect();
    json!({"clusterRoleSelectors": selectors})
}
