//! Objects of a built-in and of a custom kind that own each other in several shapes, and are deleted with any policy.

use apimachinery::meta;
use kubeclient::Value;
use serde_json::json;

use super::workloads::{self, HOLD, is_terminating, name_of};
use crate::family::{Family, Manager, Scene};
use crate::resources::Resource;
use crate::step::{Request, Verb};

pub(super) const FAMILY: Family = Family { name: "garbage", manager: &MANAGER, steps: 30, generate };

const MANAGER: Manager = Manager {
    name: "garbage",
    controllers: "garbagecollector",
    kinds: &["ClusterRole", "ConfigMap", "Widget"],
    setup,
    quiet_ms: 800,
    our_quiet_ms: 800,
    restarts: &[9, 18],
    ..workloads::MANAGER
};

const KINDS: [&str; 2] = ["ConfigMap", "Widget"];

fn setup() -> Vec<Request> {
    let version = json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}});
    let spec = json!({"group": "example.com", "scope": "Namespaced", "names": {"kind": "Widget", "plural": "widgets"}, "versions": [version]});
    vec![Request::with_object(
        Verb::Create,
        "CustomResourceDefinition",
        "widgets.example.com",
        json!({"spec": spec}),
    )]
}

fn generate(scene: &mut Scene) {
    let kind = scene.pick(&KINDS);
    if KINDS.iter().any(|kind| scene.all(kind).iter().any(is_terminating)) {
        return scene.any(kind, is_terminating).into_iter().for_each(|held| release(scene, kind, &held));
    }
    let [a, b, c, d] = ["a", "b", "c", "d"].map(|letter| format!("{letter}{}", scene.number));
    // Only an object without dependents may not block its owner: upstream deletes it with a policy that timing decides.
    let (shape, blocks) = (scene.below(9), scene.chance(60));
    // An owner that does not wait for a dependent races with it, and one that a finalizer keeps would show who has won.
    let unheld: &[&String] = match shape {
        2 if !blocks => &[&a, &b],
        3 => &[&a, &b],
        _ => &[],
    };
    for name in [&a, &b, &c, &d] {
        let hold = (!unheld.contains(&name)).then_some([HOLD]);
        let finalizers =
            scene.one_of(json!([null, null, null, hold, hold, ["orphan"], ["foregroundDeletion"]]));
        scene.create(kind, name, json!({"metadata": {"finalizers": finalizers}}));
    }
    let role = format!("{}-{a}", scene.namespace);
    scene.create("ClusterRole", &role, json!({}));
    scene.then();
    let mut deleted = [&a, &b];
    match shape {
        0 | 1 => own(scene, kind, &[(&b, &[&a]), (&c, &[&b])], true),
        2 => own(scene, kind, &[(&c, &[&a, &b]), (&d, &[&a])], blocks),
        3 => own(scene, kind, &[(&b, &[&a]), (&c, &[&b]), (&a, &[&c])], true),
        4 => {
            own(scene, kind, &[(&b, &[&a]), (&c, &[&b]), (&d, &[&c])], true);
            deleted = [&c, &a];
        }
        5..=7 => misname_owner(scene, kind, &a, &[&b, &c, &d]),
        _ => {
            set_owners(scene, kind, &b, json!([reference("ClusterRole", &role, true)]));
            set_owners(scene, "ClusterRole", &role, json!([reference(kind, &a, false)]));
        }
    }
    let mut policies = vec!["Background", "Foreground", "Foreground", "Orphan"];
    for name in deleted {
        scene.then();
        let policy = scene.pick(&policies);
        scene.delete(kind, name, policy);
        // Between two foreground deletions an object stops to block its owner, and races with it.
        policies.retain(|other| (shape, policy, *other) != (4, "Foreground", "Foreground"));
    }
    scene.then();
    scene.delete("ClusterRole", &role, "Background");
}

fn reference(kind: &str, name: &str, blocks: bool) -> Value {
    json!({"apiVersion": Resource::of(kind).api_version, "kind": kind, "name": name,
        "uid": format!("<uid:{kind}/{name}:1>"), "blockOwnerDeletion": blocks})
}

fn set_owners(scene: &mut Scene, kind: &str, name: &str, references: Value) {
    scene.patch(kind, name, json!({"metadata": {"ownerReferences": references}}));
}

fn own(scene: &mut Scene, kind: &str, dependents: &[(&String, &[&String])], blocks: bool) {
    for (dependent, owners) in dependents {
        set_owners(
            scene,
            kind,
            dependent,
            owners.iter().map(|owner| reference(kind, owner, blocks)).collect(),
        );
    }
}

/// Gives each dependent a reference with a wrong field. All may have the same uid, which no object has.
fn misname_owner(scene: &mut Scene, kind: &str, owner: &str, dependents: &[&String]) {
    let absent = scene.chance(50).then(|| format!("{}-absent{}", scene.namespace, scene.number));
    for (number, dependent) in dependents.iter().enumerate() {
        // Upstream can overlook a dependent that arrives while it looks for an owner with the same uid.
        if number > 0 && absent.is_some() {
            scene.then();
        }
        let faults = [
            ("name", "other"),
            ("name", "third"),
            ("kind", "Secret"),
            ("kind", "Unknown"),
            ("apiVersion", "v9"),
        ];
        let (field, value) = scene.pick(&faults);
        let mut wrong = reference(kind, owner, false);
        wrong[field] = json!(value);
        if let Some(uid) = &absent {
            wrong["uid"] = json!(uid);
        }
        set_owners(scene, kind, dependent, json!([wrong]));
    }
}

/// Lets a deletion go on: the finalizer of an object is removed, or its owners stop to wait for it.
fn release(scene: &mut Scene, kind: &str, object: &Value) {
    let mut references = object["metadata"]["ownerReferences"].clone();
    if let Some(first) = references.get_mut(0).filter(|first| first["blockOwnerDeletion"] == true)
        && scene.chance(30)
    {
        first["blockOwnerDeletion"] = json!(false);
        let references = scene.pick(&[references, Value::Null]);
        set_owners(scene, kind, name_of(object), references);
    } else if meta::of(object).has_finalizer(HOLD) {
        let others: Vec<&str> =
            meta::of(object).finalizers().filter(|finalizer| *finalizer != HOLD).collect();
        scene.patch(kind, name_of(object), json!({"metadata": {"finalizers": others}}));
    }
}
