//! A namespace is deleted while pods, finalizers or a policy keep some of its content. At the end another one is
//! deleted while an API group is unavailable.

use serde_json::json;

use super::quota::without_services;
use super::workloads::{self, HOLD, containers, is_refusing, toggle_hold, toggle_refusal};
use crate::family::{Family, Manager, Scene};
use crate::step::{Action, Request, Verb};

pub(super) const FAMILY: Family = Family { name: "namespace", manager: &MANAGER, steps: 7, generate };

const MANAGER: Manager = Manager {
    name: "namespace",
    controllers: "namespace,serviceaccount,garbagecollector",
    kinds: &["ConfigMap", "Namespace", "Pod", "Secret", "Service", "ServiceAccount"],
    blur: without_services,
    // Upstream looks at a namespace five seconds after each change.
    quiet_ms: 6000,
    our_quiet_ms: 2500,
    restarts: &[],
    ..workloads::MANAGER
};

fn generate(scene: &mut Scene) {
    let (namespace, late) = (scene.namespace.clone(), format!("{}-late", scene.namespace));
    match scene.number {
        0 => return fill(scene),
        1 => return scene.delete("Namespace", &namespace, "Background"),
        2 => {
            scene.all("Pod").iter().for_each(|pod| toggle_hold(scene, "Pod", pod));
            scene.act(Action::FinishPods);
        }
        3 => scene.all("Secret").iter().for_each(|secret| toggle_hold(scene, "Secret", secret)),
        5 => {
            let spec = json!({"group": "example.org", "version": "v1", "service": {"namespace": "default", "name": "absent"},
                "groupPriorityMinimum": 100, "versionPriority": 1, "insecureSkipTLSVerify": true});
            scene.send([Request::with_object(
                Verb::Apply,
                "APIService",
                "v1.example.org",
                json!({"spec": spec}),
            )]);
            // A namespace that still waits for its content is looked at again at no fixed time.
            scene.undetermined("Namespace");
            return scene.create("Namespace", &late, json!({}));
        }
        6 => scene.delete("Namespace", &late, "Background"),
        _ if is_refusing(scene) => {
            return scene.patch("Namespace", &namespace, json!({"metadata": {"labels": null}}));
        }
        _ => return scene.patch("Namespace", &namespace, json!({"metadata": {"finalizers": null}})),
    }
    // Otherwise upstream waits for half of the longest grace period.
    scene.patch(
        "Namespace",
        &namespace,
        json!({"metadata": {"labels": {"poked": scene.number.to_string()}}}),
    );
}

fn fill(scene: &mut Scene) {
    let metadata = |scene: &mut Scene| json!({"finalizers": scene.chance(40).then_some([HOLD])});
    scene.delete("ServiceAccount", "default", "Background");
    scene.create("ConfigMap", "a", json!({}));
    scene.create("Service", "a", json!({"spec": {"ports": [{"port": 80}]}}));
    for name in ["a", "b"] {
        let secret = json!({"metadata": metadata(scene)});
        scene.create("Secret", name, secret);
        let spec = json!({"containers": containers(1), "nodeName": scene.pick(&["", "node"]),
            "terminationGracePeriodSeconds": scene.pick(&[1, 1, 5000])});
        let pod = json!({"metadata": metadata(scene), "spec": spec});
        scene.create("Pod", name, pod);
    }
    if scene.chance(30) {
        scene.patch_status("Pod", "b", json!({"phase": "Succeeded"}));
    }
    let patch = json!({"metadata": metadata(scene)});
    scene.patch("Namespace", &scene.namespace.clone(), patch);
    if scene.chance(35) {
        toggle_refusal(scene, &["DELETE.configmaps", "DELETE.pods"]);
    }
}
