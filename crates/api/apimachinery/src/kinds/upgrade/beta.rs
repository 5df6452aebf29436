//! Converts fields of beta versions to their current places. Source: upstream's conversions of these groups.

use serde_json::{Value, json};

use crate::Object;

fn list<'a>(value: &'a mut Value, pointer: &str) -> impl Iterator<Item = &'a mut Object> {
    let items = value.pointer_mut(pointer).and_then(Value::as_array_mut);
    items.into_iter().flatten().filter_map(Value::as_object_mut)
}

/// Keys in the map that contained both zone and node.
const ZONE: &str = "topology.kubernetes.io/zone";
const NODE: &str = "kubernetes.io/hostname";

pub(super) fn endpoint_slice(slice: &mut Value) {
    for endpoint in list(slice, "/endpoints") {
        let Some(Value::Object(mut topology)) = endpoint.shift_remove("topology") else { continue };
        for (key, field) in [(ZONE, "zone"), (NODE, "nodeName")] {
            if let Some(value) = topology.shift_remove(key) {
                endpoint.entry(field).or_insert(value);
            }
        }
        if !topology.is_empty() {
            endpoint.insert("deprecatedTopology".to_owned(), Value::Object(topology));
        }
    }
}

pub(super) fn ingress(ingress: &mut Value) {
    if let Some(spec) = ingress.get_mut("spec").and_then(Value::as_object_mut)
        && let Some(mut backend) = spec.shift_remove("backend")
    {
        ingress_backend(&mut backend);
        spec.insert("defaultBackend".to_owned(), backend);
    }
    for rule in list(ingress, "/spec/rules") {
        let Some(http) = rule.get_mut("http") else { continue };
        for path in list(http, "/paths") {
            path.entry("pathType").or_insert_with(|| json!("ImplementationSpecific"));
            path.get_mut("backend").into_iter().for_each(ingress_backend);
        }
    }
}

fn ingress_backend(backend: &mut Value) {
    let Some(fields) = backend.as_object_mut() else { return };
    let (name, port) = (fields.shift_remove("serviceName"), fields.shift_remove("servicePort"));
    let Some(name) = name.filter(|name| name != "") else { return };
    let port = match port {
        Some(Value::String(name)) => json!({"name": name}),
        Some(Value::Number(number)) => json!({"number": number}),
        _ => json!({}),
    };
    fields.insert("service".to_owned(), json!({"name": name, "port": port}));
}

pub(super) fn claim(claim: &mut Value) {
    device_requests(claim, "/spec/devices/requests");
}

pub(super) fn claim_template(template: &mut Value) {
    device_requests(template, "/spec/spec/devices/requests");
}

/// Fields that a request for a single device class had at its top level.
const EXACTLY: &[&str] =
    &["deviceClassName", "selectors", "allocationMode", "count", "adminAccess", "tolerations", "capacity"];

fn device_requests(value: &mut Value, pointer: &str) {
    for request in list(value, pointer) {
        let moved =
            EXACTLY.iter().filter_map(|field| Some(((*field).to_owned(), request.shift_remove(*field)?)));
        let moved: Object = moved.collect();
        if moved.get("deviceClassName").is_some_and(|class| class != "") {
            request.insert("exactly".to_owned(), Value::Object(moved));
        }
    }
}

pub(super) fn slice(slice: &mut Value) {
    for device in list(slice, "/spec/devices") {
        if let Some(Value::Object(basic)) = device.shift_remove("basic") {
            device.extend(basic);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::upgrade;
    use super::*;
    use crate::protobuf;

    #[test]
    fn beta_objects_are_read_as_those_of_today_in_json_and_protobuf() {
        let rule =
            |backend: Value| json!({"host": "a", "http": {"paths": [{"path": "/", "backend": backend}]}});
        for (api_version, kind, type_name, old, pointer, expected) in [
            (
                "networking.k8s.io/v1beta1",
                "Ingress",
                "networking.v1beta1.Ingress",
                json!({"spec": {"backend": {"serviceName": "s", "servicePort": 80}}}),
                "/spec/defaultBackend",
                json!({"service": {"name": "s", "port": {"number": 80}}}),
            ),
            (
                "extensions/v1beta1",
                "Ingress",
                "networking.v1beta1.Ingress",
                json!({"spec": {"rules": [rule(json!({"serviceName": "s", "servicePort": "http"}))]}}),
                "/spec/rules/0/http/paths/0",
                json!({"path": "/", "pathType": "ImplementationSpecific",
                    "backend": {"service": {"name": "s", "port": {"name": "http"}}}}),
            ),
            (
                "discovery.k8s.io/v1beta1",
                "EndpointSlice",
                "discovery.v1beta1.EndpointSlice",
                json!({"addressType": "IPv4", "endpoints": [{"addresses": ["10.0.0.1"], "topology": {ZONE: "z", NODE: "n", "rack": "7"}}]}),
                "/endpoints/0",
                json!({"addresses": ["10.0.0.1"], "conditions": {}, "zone": "z", "nodeName": "n",
                    "deprecatedTopology": {"rack": "7"}}),
            ),
            (
                "resource.k8s.io/v1beta1",
                "ResourceClaim",
                "resource.v1beta1.ResourceClaim",
                json!({"spec": {"devices": {"requests": [{"name": "r", "deviceClassName": "gpu", "count": 2, "allocationMode": "ExactCount"}]}}}),
                "/spec/devices/requests/0",
                json!({"name": "r", "exactly": {"deviceClassName": "gpu", "count": 2, "allocationMode": "ExactCount"}}),
            ),
            (
                "resource.k8s.io/v1beta1",
                "ResourceSlice",
                "resource.v1beta1.ResourceSlice",
                json!({"spec": {"driver": "d", "pool": {"name": "p", "generation": 1, "resourceSliceCount": 1},
                    "devices": [{"name": "a", "basic": {"attributes": {"model": {"string": "x"}}}}]}}),
                "/spec/devices/0",
                json!({"name": "a", "attributes": {"model": {"string": "x"}}}),
            ),
        ] {
            let mut old = old;
            old["metadata"] = json!({"name": "a"});
            let raw = protobuf::encode(type_name, &old).unwrap();
            let stored = protobuf::encode_envelope(api_version, kind, &raw);
            old["apiVersion"] = json!(api_version);
            old["kind"] = json!(kind);
            let mut found = upgrade(old);
            let decoded = upgrade(protobuf::decode_stored(&stored).unwrap());
            for value in [&mut found, &mut decoded.clone()] {
                let mut found = value.pointer(pointer).cloned().unwrap_or_default();
                if let Some(fields) = found.as_object_mut() {
                    // The protobuf form contains structs even if they are empty.
                    fields.retain(|_, field| *field != json!({}));
                }
                let mut expected = expected.clone();
                expected.as_object_mut().unwrap().retain(|_, field| *field != json!({}));
                assert_eq!(found, expected, "{api_version} {kind}");
            }
        }
    }
}
