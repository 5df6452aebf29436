//! Random classes of devices, claims, and requests for extended resources.

use kubeclient::Value;
use serde_json::json;

use super::slices::{GPU, NIC};
use super::{CLAIM, CLASS, EXTENDED};
use crate::family::Scene;

/// Claims may name it before it exists.
pub(super) const LATE_CLASS: &str = "late";

fn class_name(scene: &Scene, class: &str) -> String {
    format!("{}-{class}", scene.namespace)
}

fn selector(expression: &str) -> Value {
    json!({"cel": {"expression": expression}})
}

fn opaque(setting: &str) -> Value {
    json!({"driver": GPU, "parameters": {"setting": setting}})
}

pub(super) fn create_class(scene: &mut Scene, class: &str) {
    let mut spec = json!({"config": scene.maybe(40, |_| json!([{"opaque": opaque(class)}]))});
    if let Some(driver) = [GPU, NIC].into_iter().find(|driver| driver.starts_with(class)) {
        spec["selectors"] = json!([selector(&format!("device.driver == '{driver}'"))]);
    }
    if class == "gpu" {
        spec["extendedResourceName"] = json!(EXTENDED);
    }
    scene.create(CLASS, &class_name(scene, class), json!({"spec": spec}));
}

pub(super) fn create(scene: &mut Scene, name: &str) {
    let (mut requests, mut names) = (Vec::new(), Vec::new());
    while requests.is_empty() || requests.len() < 3 && scene.chance(30) {
        let name = format!("r{}", requests.len());
        if scene.chance(30) {
            let alternative = |scene: &mut Scene, number| {
                let mut alternative = request(scene);
                alternative["name"] = json!(format!("a{number}"));
                alternative
            };
            let alternatives: Value =
                (0..2 + scene.below(2)).map(|number| alternative(scene, number)).collect();
            names.extend([format!("{name}/a0"), format!("{name}/a1")]);
            requests.push(json!({"name": name, "firstAvailable": alternatives}));
        } else {
            let mut exactly = request(scene);
            exactly["adminAccess"] = scene.maybe(10, |_| json!(true));
            requests.push(json!({"name": name, "exactly": exactly}));
        }
        names.push(name);
    }
    let concerned = |scene: &mut Scene| scene.maybe(60, |scene| json!([scene.pick(&names)]));
    let constraints = scene.maybe(30, |scene| {
        let rule = scene.pick(&["matchAttribute", "distinctAttribute"]);
        json!([{rule: scene.pick(&["example.com/numa", "gpu.example.com/model"]), "requests": concerned(scene)}])
    });
    let config = scene.maybe(30, |scene| json!([{"opaque": opaque(name), "requests": concerned(scene)}]));
    let devices = json!({"requests": requests, "constraints": constraints, "config": config});
    scene.create(CLAIM, name, json!({"spec": {"devices": devices}}));
}

fn request(scene: &mut Scene) -> Value {
    let class =
        if scene.chance(3) { LATE_CLASS } else { scene.pick(&["gpu", "gpu", "gpu", "nic", "nic", "any"]) };
    let mut request = match scene.below(40) {
        0..=3 => json!({"allocationMode": "All"}),
        4..=11 => json!({"count": 2}),
        12 => json!({"count": 33}),
        _ => json!({}),
    };
    request["deviceClassName"] = json!(class_name(scene, class));
    request["selectors"] = scene.maybe(35, |scene| {
        json!([selector(scene.pick(&[
            "device.attributes[device.driver].model == 'large'",
            "device.attributes[device.driver].firmware.isGreaterThan(semver('1.1.0'))",
            "device.attributes['example.com'].?numa.orValue(0) != 1",
            "device.attributes['example.com'].numa != 1",
            "'memory' in device.capacity['gpu.example.com'] && \
             device.capacity['gpu.example.com'].memory.isGreaterThan(quantity('5Gi'))",
            "!device.allowMultipleAllocations",
        ]))])
    });
    request["tolerations"] = scene.maybe(30, |scene| {
        json!([scene.one_of(json!([{"operator": "Exists"}, {"key": "worn", "value": "some"},
            {"key": "worn", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 60}]))])
    });
    request["capacity"] = scene.maybe(40, |scene| match class {
        "gpu" => json!({"requests": {"memory": scene.pick(&["2Gi", "6Gi"])}}),
        _ => json!({"requests": {"bandwidth": scene.pick(&["500M", "3G", "7G"])}}),
    });
    request
}

/// Lets containers of a pod ask for devices among their resources.
pub(super) fn add_extended(scene: &mut Scene, spec: &mut Value) {
    let of_class = format!("deviceclass.resource.kubernetes.io/{}", class_name(scene, "nic"));
    let resource = scene.pick(&[EXTENDED, EXTENDED, EXTENDED, &of_class]);
    spec["containers"][0]["resources"]["limits"] = json!({resource: scene.pick(&["1", "1", "2"])});
    spec["initContainers"] = scene.maybe(30, |scene| {
        json!([{"name": "first", "image": "a", "restartPolicy": scene.one_of(json!([null, "Always"])),
                "resources": {"limits": {resource: scene.pick(&["1", "2"])}}}])
    });
}
