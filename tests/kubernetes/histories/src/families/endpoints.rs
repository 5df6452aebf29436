//! Services, their pods, and Endpoints that users write.
//!
//! Of the Services with a selector, `web` is changed in many ways, `named` has a port that differs between pods, and
//! `zoned` has the topology mode `Auto`. Upstream chooses by chance which slice it reuses, so no step replaces two.

use apimachinery::meta;
use kubeclient::Value;
use serde_json::json;

use super::quota::without_services;
use super::workloads::{self, NAME, is_active, name_of, relabel, toggle_refusal};
use crate::family::{Family, Manager, Scene};
use crate::step::{Action, EVERYTHING, Request, Verb};

pub(super) const FAMILY: Family = Family { name: "endpoints", manager: &MANAGER, steps: 32, generate };

const MANAGER: Manager = Manager {
    name: "endpoints",
    controllers: "endpoint,endpointslice,endpointslicemirroring,garbagecollector",
    kinds: &["Endpoints", SLICE, "Namespace", "Pod", "Service"],
    setup,
    blur,
    // A changed slice is looked at after a second, and so is a Service while the cache of slices is behind.
    quiet_ms: 1800,
    our_quiet_ms: 1800,
    // Each has three addresses of the range for Services.
    histories_max: 60,
    restarts: &[RESTART],
    ..workloads::MANAGER
};

const RESTART: usize = 9;
const SLICE: &str = "EndpointSlice";
const MANUAL: &str = "manual";
const REFUSED: &str = "refused";
const SERVICE_NAME: &str = "kubernetes.io/service-name";
const MODE: &str = "service.kubernetes.io/topology-mode";
const CONTROL_PLANE: &str = "node-role.kubernetes.io/control-plane";
const TRIGGERED: &str = "endpoints.kubernetes.io/last-change-trigger-time";

fn setup() -> Vec<Request> {
    let node = |(name, labels): (&str, Value)| {
        let status =
            json!({"allocatable": {"cpu": "2"}, "conditions": [{"type": "Ready", "status": "True"}]});
        Request::with_object(
            Verb::Create,
            "Node",
            name,
            json!({"metadata": {"labels": labels}, "status": status}),
        )
    };
    let nodes = [
        ("east", json!({"topology.kubernetes.io/zone": "east"})),
        ("west", json!({"topology.kubernetes.io/zone": "west"})),
        ("master", json!({CONTROL_PLANE: ""})),
    ];
    (workloads::MANAGER.setup)().into_iter().chain(nodes.map(node)).collect()
}

/// Upstream orders ports and subsets by a hash, and endpoints by chance; so it is chance which endpoint a zone gives
/// away. Which changes it has seen at once decides the trigger time, whether its writes conflict, and whether it
/// rewrites a mirrored slice, which then loses its `generateName`.
fn blur(key: String, mut value: Value) -> Option<(String, Value)> {
    if key.contains("FailedTo")
        && ["has been modified", "already exists", "not found", "Precondition"]
            .iter()
            .any(|text| key.contains(text))
    {
        return None;
    }
    // Upstream sees that only for a moment, while it lists the nodes after a start.
    if key.contains("Nodes only ready in one zone") {
        return None;
    }
    // The API server deletes the Endpoints with their Service. Upstream creates them again if it sees that first.
    for name in [NAME, REFUSED] {
        if key == format!("Endpoints/{name} removed") {
            value = json!(true);
        }
    }
    for path in ["/metadata/uid", "/metadata/ownerReferences/0/uid"] {
        let is_counted = |uid: &str| uid.starts_with("<uid:Endpoints/") && !uid.contains(MANUAL);
        value.pointer_mut(path).filter(|uid| uid.as_str().is_some_and(is_counted)).map(Value::take);
    }
    if let Some(metadata) = value.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.get_mut("annotations").and_then(Value::as_object_mut).and_then(|all| all.remove(TRIGGERED));
        let is_mirrored =
            metadata.get("ownerReferences").is_some_and(|owners| owners[0]["kind"] == "Endpoints");
        metadata.retain(|name, field| *field != json!({}) && !(is_mirrored && name == "generateName"));
    }
    value.sort_all_objects();
    if key.starts_with("EndpointSlice/<zoned") && value.is_object() {
        value["hints"] =
            items(&mut value, "endpoints").iter_mut().map(|endpoint| endpoint["hints"].take()).collect();
        items(&mut value, "endpoints").iter_mut().for_each(Value::sort_all_objects);
    }
    for subset in items(&mut value, "subsets") {
        items(subset, "ports").sort_by_key(Value::to_string);
    }
    for field in ["subsets", "ports", "endpoints", "hints"] {
        items(&mut value, field).sort_by_key(Value::to_string);
    }
    without_services(key, value)
}

fn items<'a>(object: &'a mut Value, field: &str) -> &'a mut [Value] {
    object.get_mut(field).and_then(Value::as_array_mut).map_or(&mut [], Vec::as_mut_slice)
}

fn generate(scene: &mut Scene) {
    if scene.number == 0 {
        let ports = json!([{"name": "a", "port": 80, "targetPort": "http"}, {"name": "b", "port": 81, "targetPort": "side"}]);
        scene.create("Service", "named", json!({"spec": {"selector": {"app": NAME}, "ports": ports}}));
        let spec = json!({"selector": {"app": NAME}, "ports": [{"port": 80}]});
        return scene.create(
            "Service",
            "zoned",
            json!({"metadata": {"annotations": {MODE: "Auto"}}, "spec": spec}),
        );
    }
    match scene.below(30) {
        _ if scene.get("Service", NAME).is_none() => create_service(scene),
        0..=6 => {
            let node = scene.pick(&["east", "east", "east", "west", "west", "west", "west", "master"]);
            add_pod(scene, node);
        }
        7..=11 => change_pod(scene),
        12..=16 => change_service(scene),
        // When it starts, upstream deletes the Endpoints of users that have no Service.
        17..=22 if scene.number <= RESTART => {}
        17..=22 => change_manual(scene),
        23 | 24 => disturb_slice(scene),
        25 => scene.delete("Endpoints", "zoned", "Background"),
        26 => {
            let name = add_pod(scene, "missing");
            scene.then();
            scene.send([Request::new(Verb::Delete, "Pod", &name, json!({"gracePeriodSeconds": 0}))]);
        }
        27 => visit_node(scene),
        28 => refuse_creation(scene),
        _ => refuse_update(scene),
    }
}

fn create_service(scene: &mut Scene) {
    let mut spec = scene.one_of(json!([{"ports": [{"port": 80}]}, {"clusterIP": "None"}]));
    spec["selector"] = json!({"app": NAME});
    scene.create("Service", NAME, json!({"spec": spec}));
}

fn add_pod(scene: &mut Scene, node: &str) -> String {
    let (number, name) = (scene.number, format!("p{}", scene.number));
    let ports = scene.one_of(
        json!([null, [{"name": "http", "containerPort": 8080}], [{"name": "http", "containerPort": 8090}]]),
    );
    let sidecar = json!({"name": "s", "image": "s", "restartPolicy": scene.chance(70).then_some("Always"),
        "ports": [{"name": "side", "containerPort": 9000}]});
    let spec = json!({"nodeName": node, "hostname": name, "subdomain": scene.pick(&[NAME, "other"]),
        "containers": [{"name": "c", "image": "c", "ports": ports}], "initContainers": [sidecar]});
    scene.create("Pod", &name, json!({"metadata": {"labels": {"app": NAME}}, "spec": spec}));
    let (four, six) = (json!({"ip": format!("10.1.0.{number}")}), json!({"ip": format!("fd00::{number}")}));
    let addresses = scene.one_of(json!([[four], [four], [four], [four, six], [six, four], [six]]));
    let ready = json!({"type": "Ready", "status": scene.pick(&["True", "True", "True", "False"])});
    let status =
        json!({"phase": "Running", "podIP": addresses[0]["ip"], "podIPs": addresses, "conditions": [ready]});
    scene.patch_status("Pod", &name, status);
    name
}

/// A node comes with a pod, gets ready, and goes. As one of the control plane it changes no history's hints.
fn visit_node(scene: &mut Scene) {
    let node = format!("{}-n{}", scene.namespace, scene.number);
    scene.create("Node", &node, json!({"metadata": {"labels": {CONTROL_PLANE: ""}}}));
    scene.then();
    let pod = add_pod(scene, &node);
    scene.then();
    scene.send([Request::new(Verb::Delete, "Pod", &pod, json!({"gracePeriodSeconds": 0}))]);
    scene.then();
    scene.patch_status("Node", &node, json!({"conditions": [{"type": "Ready", "status": "True"}]}));
    scene.delete("Node", &node, "Background");
}

fn change_pod(scene: &mut Scene) {
    let Some(pod) = scene.any("Pod", is_active) else { return };
    let is_ready = pod["status"]["conditions"][0]["status"] == "True";
    let toggled = json!([{"type": "Ready", "status": if is_ready { "False" } else { "True" }}]);
    match scene.below(6) {
        0 => relabel(scene, "Pod", &pod),
        // Upstream does not watch the phase.
        1 if is_ready => {
            scene.patch_status("Pod", name_of(&pod), json!({"phase": "Failed", "conditions": toggled}))
        }
        2 | 3 => {
            scene.delete("Pod", name_of(&pod), "Background");
            scene.then();
            scene.act(Action::FinishPods);
        }
        _ => scene.patch_status("Pod", name_of(&pod), json!({"conditions": toggled})),
    }
}

fn change_service(scene: &mut Scene) {
    let two_ports = json!([{"name": "a", "port": 80, "appProtocol": "http"}, {"name": "b", "port": 53, "protocol": "UDP"}]);
    let is_external =
        scene.get("Service", NAME).is_some_and(|service| service["spec"]["type"] == "ExternalName");
    let patch = match scene.below(12) {
        _ if is_external => return scene.delete("Service", NAME, "Background"),
        11 => {
            json!({"spec": {"type": "ExternalName", "externalName": "web.invalid", "trafficDistribution": null}})
        }
        0 => return scene.delete("Service", NAME, "Background"),
        1 => {
            let mode = scene.pick(&["Auto", "auto", "Disabled"]);
            return scene.patch("Service", "zoned", json!({"metadata": {"annotations": {MODE: mode}}}));
        }
        2 => {
            json!({"metadata": {"labels": {"tier": scene.one_of(json!([null, "a", "b"])), SERVICE_NAME: "other"}}})
        }
        3 | 4 => {
            json!({"spec": {"ports": scene.one_of(json!([two_ports, [{"port": 80, "targetPort": 81}]]))}})
        }
        5 => json!({"spec": {"publishNotReadyAddresses": scene.chance(70)}}),
        6 | 7 => json!({"spec": {"selector": scene.one_of(json!([null, {"app": NAME}, {"app": "other"}]))}}),
        _ => {
            json!({"spec": {"trafficDistribution": scene.one_of(json!([null, "PreferSameZone", "PreferSameNode"]))}})
        }
    };
    scene.patch("Service", NAME, patch);
}

fn change_manual(scene: &mut Scene) {
    if scene.get("Endpoints", MANUAL).is_none() {
        let subsets = subsets(scene);
        return scene.create("Endpoints", MANUAL, json!({"subsets": subsets}));
    }
    let patch = match scene.below(10) {
        _ if scene.get("Service", MANUAL).is_none() => {
            return scene.create("Service", MANUAL, json!({"spec": {"clusterIP": "None"}}));
        }
        0 => return scene.delete("Service", MANUAL, "Background"),
        1 => return scene.delete("Endpoints", MANUAL, "Background"),
        2 => {
            json!({"metadata": {"labels": {"endpointslice.kubernetes.io/skip-mirror": scene.pick(&["true", "false"])}}})
        }
        3 => json!({"metadata": {"labels": {"service.kubernetes.io/headless": ""}}}),
        4 => {
            json!({"metadata": {"annotations": {"note": scene.number.to_string(), TRIGGERED: "2020-01-01T00:00:00Z"}}})
        }
        5 => {
            json!({"metadata": {"annotations": {"control-plane.alpha.kubernetes.io/leader": scene.one_of(json!([null, "{}"]))}}})
        }
        _ => json!({"subsets": subsets(scene)}),
    };
    scene.patch("Endpoints", MANUAL, patch);
}

/// With one set of ports.
fn subsets(scene: &mut Scene) -> Value {
    let ports =
        scene.one_of(json!([null, [{"port": 80}], [{"name": "a", "port": 80}, {"name": "b", "port": 81}]]));
    let named = json!({"ip": "192.0.2.10", "hostname": "h", "nodeName": "east", "targetRef": {"kind": "Pod", "name": "p"}});
    let (plain, six) = (json!({"ip": "192.0.2.9"}), json!({"ip": "2001:db8::1"}));
    scene.one_of(json!([
        null,
        [{"addresses": [plain], "ports": ports}],
        [{"addresses": [named], "ports": ports}],
        [{"addresses": [plain, six], "notReadyAddresses": [named], "ports": ports}],
        [{"notReadyAddresses": [plain], "ports": ports}, {"addresses": [named, plain], "ports": ports}],
    ]))
}

fn disturb_slice(scene: &mut Scene) {
    let is_simple = |slice: &Value| meta::of(slice).label(SERVICE_NAME) != Some("named");
    let Some(slice) = scene.any(SLICE, is_simple) else { return };
    let patch = match scene.below(3) {
        0 => return delete_slice(scene, &slice),
        1 => json!({"metadata": {"labels": {"extra": "x"}}}),
        _ => json!({"endpoints": null}),
    };
    scene.patch(SLICE, name_of(&slice), patch);
}

/// Upstream overlooks the deletion of a slice that it has not written since it started.
fn delete_slice(scene: &mut Scene, slice: &Value) {
    scene.delete(SLICE, name_of(slice), "Background");
    if let Some(service) = meta::of(slice).label(SERVICE_NAME).filter(|_| scene.number > RESTART) {
        scene.undetermined(SLICE);
        scene.then();
        scene.patch(
            "Service",
            service,
            json!({"metadata": {"annotations": {"poked": scene.number.to_string()}}}),
        );
    }
}

/// Of `zoned`, whose labels are to reach its Endpoints and its slice.
fn refuse_update(scene: &mut Scene) {
    let label = |scene: &mut Scene, value: String| {
        scene.patch("Service", "zoned", json!({"metadata": {"labels": {"round": value}}}))
    };
    toggle_refusal(scene, &["UPDATE.endpoints", "UPDATE.endpointslices"]);
    scene.then();
    label(scene, format!("a{}", scene.number));
    scene.then();
    scene.patch("Namespace", &scene.namespace.clone(), json!({"metadata": {"labels": null}}));
    scene.undetermined(EVERYTHING);
    scene.then();
    label(scene, format!("b{}", scene.number));
}

/// Of the slices of a new Service.
fn refuse_creation(scene: &mut Scene) {
    workloads::set_refusal(scene, Some("CREATE.endpointslices"));
    scene.then();
    scene.create("Service", REFUSED, json!({"spec": {"selector": {"app": "none"}, "clusterIP": "None"}}));
    scene.then();
    scene.delete("Service", REFUSED, "Background");
    scene.then();
    workloads::set_refusal(scene, None);
}
