//! Users change and delete service accounts, the Secrets with their tokens, and the ConfigMap with the CA certificate.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kubeclient::Value;
use serde_json::json;

use super::workloads::{self, name_of, toggle_hold};
use crate::family::{Family, Manager, Scene};

pub(super) const FAMILY: Family = Family { name: "account", manager: &MANAGER, steps: 20, generate };

const MANAGER: Manager = Manager {
    name: "account",
    controllers: "serviceaccount,serviceaccount-token,root-ca-cert-publisher,garbagecollector",
    flags: &["--root-ca-file=ca.crt", "--service-account-private-key-file=ca.key"],
    kinds: &["ConfigMap", "Secret", "ServiceAccount"],
    setup: Vec::new,
    blur,
    quiet_ms: 700,
    restarts: &[10],
    ..workloads::MANAGER
};

const ROOT_CA: &str = "kube-root-ca.crt";
const ACCOUNT: &str = "kubernetes.io/service-account.name";

/// Each side has keys of its own.
fn blur(key: String, mut object: Value) -> Option<(String, Value)> {
    for value in
        object.get_mut("data").and_then(Value::as_object_mut).into_iter().flat_map(|data| data.values_mut())
    {
        let text = value.as_str()?;
        let text = STANDARD.decode(text).unwrap_or_else(|_| text.into());
        if let Some(start) = ["-----BEGIN", "eyJ"].iter().find(|start| text.starts_with(start.as_bytes())) {
            *value = json!(start);
        }
    }
    Some((key, object))
}

fn generate(scene: &mut Scene) {
    match scene.below(5) {
        0 => change_root_ca(scene),
        1 | 2 => change_account(scene),
        _ => change_secret(scene),
    }
}

fn change_root_ca(scene: &mut Scene) {
    if scene.chance(25) {
        return scene.delete("ConfigMap", ROOT_CA, "Background");
    }
    let patch = scene.one_of(json!([
        {"data": null},
        {"data": {"ca.crt": "another"}},
        {"data": {"more": "text"}},
        {"binaryData": {"more": "YQ=="}},
        {"metadata": {"annotations": null}},
        {"metadata": {"annotations": {"kubernetes.io/description": "another"}}},
        {"metadata": {"annotations": {"kubernetes.io/description": ""}, "labels": {"a": "b"}}},
    ]));
    scene.patch("ConfigMap", ROOT_CA, patch);
}

fn change_account(scene: &mut Scene) {
    let name = scene.pick(&["default", "robot"]);
    let Some(account) = scene.get("ServiceAccount", name) else {
        return scene.create("ServiceAccount", name, json!({}));
    };
    match scene.below(6) {
        0 => scene.delete("ServiceAccount", name, "Background"),
        1 => toggle_hold(scene, "ServiceAccount", &account),
        _ => {
            let secrets = scene.pick(&[&["a"][..], &["a", "b"], &["b", "other"]]);
            let secrets: Vec<Value> = secrets.iter().map(|name| json!({"name": name})).collect();
            scene.patch("ServiceAccount", name, json!({"secrets": secrets}));
        }
    }
}

fn change_secret(scene: &mut Scene) {
    let name = scene.pick(&["a", "b"]);
    let data = |scene: &mut Scene| {
        let field = |scene: &mut Scene| scene.one_of(json!([null, null, "", STANDARD.encode("own")]));
        json!({"token": field(scene), "ca.crt": field(scene), "namespace": field(scene)})
    };
    match scene.get("Secret", name) {
        Some(_) if scene.chance(35) => scene.delete("Secret", name, "Background"),
        Some(_) => {
            let data = data(scene);
            scene.patch("Secret", name, json!({"data": data}));
        }
        // Upstream deletes the Secret of an account that does not exist yet.
        None => {
            let Some(account) = scene.any("ServiceAccount", |_| true) else { return };
            let data = scene.maybe(40, data);
            let mut annotations = json!({ACCOUNT: name_of(&account)});
            if scene.chance(25) {
                annotations["kubernetes.io/service-account.uid"] =
                    scene.one_of(json!(["other", "", account["metadata"]["uid"]]));
            }
            let secret = json!({"metadata": {"annotations": annotations}, "type": "kubernetes.io/service-account-token", "data": data});
            scene.create("Secret", name, secret);
        }
    }
}
