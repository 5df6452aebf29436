//! StorageVersionMigrations of a custom resource whose storage version changes, and of built-in resources.

use apimachinery::version::Release;
use kubeclient::Value;
use serde_json::json;

use super::workloads;
use crate::family::{Family, Manager, Scene};

pub(super) const FAMILY: Family = Family { name: "migration", manager: &MANAGER, steps: 5, generate };

const MANAGER: Manager = Manager {
    name: "migration",
    since: Release(37),
    controllers: "storage-version-migrator-controller,garbagecollector",
    kinds: &[DEFINITION, MIGRATION],
    setup: Vec::new,
    restarts: &[],
    ..workloads::MANAGER
};

const DEFINITION: &str = "CustomResourceDefinition";
const MIGRATION: &str = "StorageVersionMigration";
const GROUP: &str = "example.org";
/// Upstream waits a minute for an unknown resource, or for a bookmark of its watch, and retries after growing pauses.
const MIGRATION_S: u64 = 100;

fn versions(stored: &str) -> Value {
    let schema = json!({"openAPIV3Schema": {"type": "object"}});
    let version = |name| json!({"name": name, "served": true, "storage": name == stored, "schema": schema});
    ["v1", "v2", "v3"].map(version).into()
}

fn generate(scene: &mut Scene) {
    let plural = format!("{}-things", scene.namespace);
    let name = format!("{plural}.{GROUP}");
    if scene.number == 0 {
        let names = json!({"plural": plural, "kind": format!("Thing{}", scene.namespace.replace('-', ""))});
        let spec = json!({"group": GROUP, "scope": "Cluster", "names": names, "versions": versions("v1")});
        scene.create(DEFINITION, &name, json!({"spec": spec}));
        // Upstream's garbage collector, whose watch the migration uses, discovers kinds twice a minute.
        return scene.wait_s(35);
    }
    if scene.number % 2 == 1 {
        let stored = scene.pick(&["v1", "v2", "v3"]);
        return scene.patch(DEFINITION, &name, json!({"spec": {"versions": versions(stored)}}));
    }
    let custom = json!({"group": GROUP, "resource": plural});
    let resource = scene.one_of(json!([custom, custom, custom, {"resource": "namespaces"},
        {"group": "authentication.k8s.io", "resource": "tokenreviews"}, {"group": name, "resource": "unknown"}]));
    let name = format!("{}-m{}", scene.namespace, scene.number);
    scene.create(MIGRATION, &name, json!({"spec": {"resource": resource}}));
    scene.wait_s(MIGRATION_S);
}
