//! Converts objects that older servers stored in versions that are no longer served.
//!
//! Most versions differ only in their name. `CHANGED` lists the others.

mod beta;

use serde_json::{Value, json};

use super::{Catalog, Resource, to_storage};
use crate::{Object, groups, meta};

/// Old versions with other fields: the type that decodes them, and the function that converts them.
const CHANGED: &[(&str, &str, &str, &str, fn(&mut Value))] = &[
    (
        "apiextensions.k8s.io",
        "v1beta1",
        "CustomResourceDefinition",
        "apiextensions.v1beta1.CustomResourceDefinition",
        |definition| {
            if let Some(Value::Object(spec)) = definition.get_mut("spec") {
                self::definition(spec);
            }
        },
    ),
    ("discovery.k8s.io", "v1beta1", "EndpointSlice", "discovery.v1beta1.EndpointSlice", beta::endpoint_slice),
    ("extensions", "v1beta1", "Ingress", "networking.v1beta1.Ingress", beta::ingress),
    ("networking.k8s.io", "v1beta1", "Ingress", "networking.v1beta1.Ingress", beta::ingress),
    ("resource.k8s.io", "v1beta1", "ResourceClaim", "resource.v1beta1.ResourceClaim", beta::claim),
    (
        "resource.k8s.io",
        "v1beta1",
        "ResourceClaimTemplate",
        "resource.v1beta1.ResourceClaimTemplate",
        beta::claim_template,
    ),
    ("resource.k8s.io", "v1beta1", "ResourceSlice", "resource.v1beta1.ResourceSlice", beta::slice),
];

fn split(api_version: &str) -> (&str, &str) {
    api_version.split_once('/').unwrap_or(("", api_version))
}

/// The stored form of a built-in kind, whatever version of it an object is in.
fn stored_row(group: &str, kind: &str) -> Option<&'static Resource> {
    // Ingresses began in this group.
    let group = if (group, kind) == ("extensions", "Ingress") { "networking.k8s.io" } else { group };
    let mut rows = Catalog::newest().resources().iter();
    rows.find(|row| row.group == group && row.kind == kind && row.is_stored_form()).map(|row| &**row)
}

fn changed(group: &str, version: &str, kind: &str) -> Option<(&'static str, fn(&mut Value))> {
    let found = CHANGED.iter().find(|row| (row.0, row.1, row.2) == (group, version, kind));
    found.map(|row| (row.3, row.4))
}

/// The type that reads the protobuf form of an object in a version that is not served.
pub(crate) fn old_type_name(api_version: &str, kind: &str) -> Option<&'static str> {
    let (group, version) = split(api_version);
    match changed(group, version, kind) {
        Some((type_name, _)) => Some(type_name),
        None => stored_row(group, kind).map(|row| row.type_name),
    }
}

/// Whether `upgrade` leaves objects with this type as they are.
pub fn is_current(api_version: &str, kind: &str) -> bool {
    let (group, version) = split(api_version);
    match Catalog::newest().find_kind(group, version, kind) {
        Some(resource) => resource.is_stored_form(),
        None => stored_row(group, kind).is_none(),
    }
}

/// Converts a stored object to the version in which this server stores its kind. Objects of custom kinds stay
/// unchanged.
pub fn upgrade(value: Value) -> Value {
    let view = meta::of(&value);
    let (group, version) = split(view.api_version());
    let catalog = Catalog::newest();
    if let Some(resource) = catalog.find_kind(group, version, view.kind()) {
        return if resource.is_stored_form() { value } else { to_storage(resource, value) };
    }
    let Some(row) = stored_row(group, view.kind()) else { return value };
    let changed = changed(group, version, view.kind());
    let mut value = value;
    if let Value::Object(members) = &mut value {
        members.insert("apiVersion".to_owned(), row.api_version().into());
    }
    if let Some((_, convert)) = changed {
        convert(&mut value);
    }
    groups::defaulters(crate::version::Release::DEFAULT).apply(row.type_name, &mut value);
    value
}

/// Moves the fields that all versions shared into each version.
fn definition(spec: &mut Object) {
    let mut versions = match spec.shift_remove("versions") {
        Some(Value::Array(versions)) if !versions.is_empty() => versions,
        _ => vec![json!({"name": spec.get("version"), "served": true, "storage": true})],
    };
    spec.shift_remove("version");
    for (old, new) in [
        ("validation", "schema"),
        ("subresources", "subresources"),
        ("additionalPrinterColumns", "additionalPrinterColumns"),
        ("selectableFields", "selectableFields"),
    ] {
        let Some(common) = spec.shift_remove(old) else { continue };
        for version in versions.iter_mut().filter(|version| version.get(new).is_none()) {
            version[new] = common.clone();
        }
    }
    for version in &mut versions {
        let columns = version.get_mut("additionalPrinterColumns").and_then(Value::as_array_mut);
        for column in columns.into_iter().flatten().filter_map(Value::as_object_mut) {
            if let Some(path) = column.shift_remove("JSONPath") {
                column.insert("jsonPath".to_owned(), path);
            }
        }
    }
    spec.insert("versions".to_owned(), Value::Array(versions));
    spec.entry("scope").or_insert_with(|| json!("Namespaced"));
    // The default is true in v1beta1 and false in v1.
    let preserves = spec.shift_remove("preserveUnknownFields").unwrap_or(Value::Bool(true));
    if preserves == Value::Bool(true) {
        spec.insert("preserveUnknownFields".to_owned(), preserves);
    }
    if let Some(Value::Object(conversion)) = spec.get_mut("conversion") {
        let client = conversion.shift_remove("webhookClientConfig");
        let versions = conversion.shift_remove("conversionReviewVersions");
        if let Some(client) = client {
            let webhook = json!({"clientConfig": client, "conversionReviewVersions": versions});
            conversion.insert("webhook".to_owned(), webhook);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protobuf;

    #[test]
    fn old_versions_are_read_as_the_one_that_is_stored_now() {
        for (api_version, kind, expected) in [
            ("autoscaling/v1", "HorizontalPodAutoscaler", "autoscaling/v2"),
            ("flowcontrol.apiserver.k8s.io/v1beta3", "FlowSchema", "flowcontrol.apiserver.k8s.io/v1"),
            ("resource.k8s.io/v1beta1", "DeviceClass", "resource.k8s.io/v1"),
            ("batch/v1beta1", "CronJob", "batch/v1"),
            ("extensions/v1beta1", "Ingress", "networking.k8s.io/v1"),
            ("v1", "Pod", "v1"),
            ("example.com/v1", "Widget", "example.com/v1"),
        ] {
            let stored = json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": "a"}});
            assert_eq!(upgrade(stored)["apiVersion"], expected, "{api_version} {kind}");
        }
    }

    #[test]
    fn old_protobuf_forms_are_read_with_the_type_of_today() {
        let raw = protobuf::encode("resource.v1.DeviceClass", &json!({"metadata": {"name": "a"}})).unwrap();
        let stored = protobuf::encode_envelope("resource.k8s.io/v1beta1", "DeviceClass", &raw);
        let value = upgrade(protobuf::decode_stored(&stored).unwrap());
        assert_eq!(
            (&value["apiVersion"], &value["metadata"]["name"]),
            (&json!("resource.k8s.io/v1"), &json!("a"))
        );
        assert!(protobuf::decode_object(&stored).is_err(), "a request cannot use it");
    }

    #[test]
    fn a_definition_of_version_v1beta1_keeps_all_it_says() {
        let old = json!({
            "metadata": {"name": "widgets.example.com"},
            "spec": {
                "group": "example.com", "version": "v1", "scope": "Namespaced", "names": {"plural": "widgets", "kind": "Widget"},
                "validation": {"openAPIV3Schema": {"type": "object"}}, "subresources": {"status": {}},
                "additionalPrinterColumns": [{"name": "Size", "type": "integer", "JSONPath": ".spec.size"}],
                "versions": [{"name": "v1", "served": true, "storage": true}, {"name": "v2", "served": true, "storage": false}],
                "conversion": {"strategy": "Webhook", "conversionReviewVersions": ["v1"],
                               "webhookClientConfig": {"url": "https://localhost"}},
                "preserveUnknownFields": false,
            },
        });
        let raw = protobuf::encode("apiextensions.v1beta1.CustomResourceDefinition", &old).unwrap();
        let stored =
            protobuf::encode_envelope("apiextensions.k8s.io/v1beta1", "CustomResourceDefinition", &raw);
        let value = upgrade(protobuf::decode_stored(&stored).unwrap());
        assert_eq!(value["apiVersion"], "apiextensions.k8s.io/v1");
        for version in value["spec"]["versions"].as_array().unwrap() {
            assert_eq!(version["schema"], json!({"openAPIV3Schema": {"type": "object"}}));
            assert_eq!(version["subresources"], json!({"status": {}}));
            assert_eq!(version["additionalPrinterColumns"][0]["jsonPath"], ".spec.size");
        }
        assert_eq!(value["spec"]["conversion"]["webhook"]["clientConfig"]["url"], "https://localhost");
        assert!(
            value["spec"].get("preserveUnknownFields").is_none() && value["spec"].get("validation").is_none()
        );
    }
}
