//! A ResourceQuota, and objects that begin to use it, change their usage, and end.

use kubeclient::Value;
use serde_json::json;

use super::workloads::{self, containers, is_active, name_of};
use crate::family::{Family, Manager, Scene};
use crate::kubelet::{self, Fate};

pub(super) const FAMILY: Family = Family { name: "quota", manager: &MANAGER, steps: 30, generate };

const MANAGER: Manager = Manager {
    name: "quota",
    controllers: "garbagecollector,resourcequota,pvc-protection",
    kinds: &["ConfigMap", "PersistentVolumeClaim", "Pod", "ResourceClaim", "ResourceQuota", "Service"],
    setup: Vec::new,
    blur: without_services,
    quiet_ms: 800,
    our_quiet_ms: 800,
    ..workloads::MANAGER
};

const KIND: &str = "ResourceQuota";
const COUNTED: [&str; 5] = ["ConfigMap", "PersistentVolumeClaim", "Pod", "ResourceClaim", "Service"];

/// Services get their addresses and ports by chance, and kube-apiserver may look for an address before it is stored.
pub(super) fn without_services(key: String, value: Value) -> Option<(String, Value)> {
    let is_chance =
        key.starts_with("Service/") && (!key.contains(' ') || key.contains(" ClusterIPNotAllocated: "));
    (!is_chance).then_some((key, value))
}

fn generate(scene: &mut Scene) {
    let name = format!("o{}", scene.number);
    match scene.below(16) {
        _ if scene.number > 2 && scene.all(KIND).is_empty() => create_quotas(scene),
        0..=2 => {
            let mut containers = containers(1);
            containers[0]["resources"] = json!({"requests": {"cpu": scene.pick(&["300m", "1"])}});
            scene.create("Pod", &name, json!({"spec": {"containers": containers}}));
        }
        3 => scene.create("ConfigMap", &name, json!({})),
        4 => scene.create("Service", &name, json!({"spec": {"type": "NodePort", "ports": [{"port": 80}]}})),
        5 => {
            let spec =
                json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
            scene.create("PersistentVolumeClaim", &name, json!({"spec": spec}));
        }
        6 => {
            let request = json!({"name": "r", "exactly": {"deviceClassName": "gpu", "count": 2}});
            scene.create("ResourceClaim", &name, json!({"spec": {"devices": {"requests": [request]}}}));
        }
        7..=9 => {
            let Some(pod) = scene.any("Pod", is_active) else { return };
            match scene.chance(50) {
                true => scene.send(kubelet::set_fate(&pod, Fate::Exited(0))),
                false => scene.patch("Pod", name_of(&pod), json!({"spec": {"activeDeadlineSeconds": 9000}})),
            }
        }
        10 | 11 => {
            let Some(service) = scene.any("Service", |service| service["spec"]["type"] == "NodePort") else {
                return;
            };
            scene.patch(
                "Service",
                name_of(&service),
                json!({"spec": {"type": "ClusterIP", "ports": [{"port": 80}]}}),
            );
        }
        12 if scene.get(KIND, "scoped").is_some() && scene.chance(30) => {
            scene.delete(KIND, "scoped", "Background")
        }
        12 if !scene.all(KIND).is_empty() => {
            let secrets = scene.one_of(json!([null, "1", "5"]));
            scene.patch(KIND, "all", json!({"spec": {"hard": {"secrets": secrets}}}));
        }
        _ => {
            let kind = scene.pick(&COUNTED);
            let Some(object) = scene.any(kind, |_| true) else { return };
            scene.delete(kind, name_of(&object), "Background");
        }
    }
}

fn create_quotas(scene: &mut Scene) {
    let hard = json!({
        "pods": "3", "count/pods": "9", "requests.cpu": "2", "configmaps": "2", "services.nodeports": "2",
        "requests.storage": "2Gi", "gpu.deviceclass.resource.k8s.io/devices": "5", "count/things.example.com": "1"});
    scene.create(KIND, "all", json!({"spec": {"hard": hard}}));
    let scope = scene.pick(&["Terminating", "NotTerminating"]);
    scene.create(KIND, "scoped", json!({"spec": {"hard": {"pods": "9"}, "scopes": [scope]}}));
}
