//! The OpenAPI version 2 document with all APIs, for kubectl up to 1.30 and for clients that compute patches.
//!
//! It is converted from the version 3 paths and schemas. Anything that version 2 cannot express is omitted and never
//! made stricter, because old clients refuse what the document does not allow. So a nullable schema has no type, and
//! one that keeps unknown members lists none. Facts: upstream's `apiextensions-apiserver/pkg/controller/openapi/v2`.

use apimachinery::kinds::Catalog;
use serde_json::{Map, Value, json};

use crate::paths;
use crate::schemas::Schemas;
use crate::version_3::info;

pub fn document(catalog: &Catalog, release: &str) -> Value {
    let mut schemas = Schemas::new(catalog);
    let mut paths = Map::new();
    for group in catalog.groups() {
        for version in &group.versions {
            if let Value::Object(found) = paths::all(catalog, &group.name, version, &mut schemas) {
                paths.extend(found.into_iter().map(|(name, path)| (name, path_item(path))));
            }
        }
    }
    let mut definitions = schemas.into_value();
    if let Some(definitions) = definitions.as_object_mut() {
        definitions.values_mut().for_each(definition);
    }
    json!({"swagger": "2.0", "info": info(release), "paths": paths, "definitions": definitions})
}

/// Operations by method, and their common parameters.
fn path_item(mut path: Value) -> Value {
    for (name, value) in path.as_object_mut().into_iter().flatten() {
        if name == "parameters" {
            value.as_array_mut().into_iter().flatten().for_each(parameter);
        } else if let Some(members) = value.as_object_mut() {
            operation(members);
        }
    }
    path
}

fn operation(operation: &mut Map<String, Value>) {
    let mut parameters = match operation.remove("parameters") {
        Some(Value::Array(parameters)) => parameters,
        _ => Vec::new(),
    };
    parameters.iter_mut().for_each(parameter);
    if let Some(mut body) = operation.remove("requestBody") {
        let (types, schema) = content(&mut body);
        parameters.push(json!({
            "name": "body", "in": "body", "required": body["required"] == true, "schema": schema,
        }));
        operation.insert("consumes".to_owned(), json!(types));
    }
    if !parameters.is_empty() {
        operation.insert("parameters".to_owned(), json!(parameters));
    }
    let mut produced = Vec::new();
    let responses = operation.get_mut("responses").and_then(Value::as_object_mut);
    for response in responses.into_iter().flatten().map(|(_, response)| response) {
        let (types, schema) = content(response);
        if !types.is_empty() {
            response["schema"] = schema;
            produced = types;
        }
    }
    operation.insert("produces".to_owned(), json!(produced));
    operation.insert("schemes".to_owned(), json!(["https"]));
}

/// Removes the media types of a body and its schema, which is the same for all of them.
fn content(body: &mut Value) -> (Vec<String>, Value) {
    let Some(Value::Object(mut content)) = body.as_object_mut().and_then(|body| body.remove("content"))
    else {
        return (Vec::new(), Value::Null);
    };
    let types = content.keys().cloned().collect();
    let mut found = content.values_mut().next().map(|content| content["schema"].take()).unwrap_or_default();
    schema(&mut found);
    (types, found)
}

/// In version 2 the type is a direct member of the parameter.
fn parameter(parameter: &mut Value) {
    let Some(members) = parameter.as_object_mut() else { return };
    if let Some(Value::Object(schema)) = members.remove("schema") {
        members.extend(schema);
    }
}

/// A kind that keeps unknown members is any object.
fn definition(value: &mut Value) {
    const OF_KINDS: [&str; 2] = ["x-kubernetes-group-version-kind", "x-kubernetes-selectable-fields"];
    let is_open = value["x-kubernetes-preserve-unknown-fields"] == true;
    match value.as_object_mut() {
        Some(members) if is_open && members.contains_key(OF_KINDS[0]) => {
            members.retain(|name, _| OF_KINDS.contains(&name.as_str()));
            members.insert("type".to_owned(), json!("object"));
        }
        _ => schema(value),
    }
}

fn schema(value: &mut Value) {
    let Some(members) = value.as_object_mut() else { return };
    if let Some(target) = reference(members) {
        // Old clients accept nothing else beside a reference; extensions define how a patch merges the field.
        members.retain(|name, _| name == "description" || name.starts_with("x-"));
        let name = target.rsplit('/').next().unwrap_or_default();
        members.insert("$ref".to_owned(), json!(format!("#/definitions/{name}")));
        return;
    }
    let is_text = members.get("oneOf").and_then(Value::as_array).is_some_and(|choices| {
        !members.contains_key("type") && choices.iter().any(|choice| choice["type"] == "string")
    });
    if is_text {
        // Quantities and `IntOrString`: for clients, `string` includes numbers here.
        members.insert("type".to_owned(), json!("string"));
    }
    let is_true = |name: &str| members.get(name) == Some(&Value::Bool(true));
    let nullable = is_true("nullable");
    let open = nullable || is_true("x-kubernetes-preserve-unknown-fields");
    members.retain(|name, value| match name.as_str() {
        "allOf" | "anyOf" | "oneOf" | "not" | "nullable" | "default" => false,
        "type" => !open,
        // An empty list of members would forbid them all.
        "properties" => !open && value.as_object().is_some_and(|properties| !properties.is_empty()),
        "items" | "required" => !open,
        _ => true,
    });
    for (name, value) in members.iter_mut() {
        match name.as_str() {
            "properties" => value.as_object_mut().into_iter().flatten().for_each(|(_, value)| schema(value)),
            "items" | "additionalProperties" => schema(value),
            _ => {}
        }
    }
}

/// The type to which a schema refers, directly or wrapped in `allOf`.
fn reference(schema: &Map<String, Value>) -> Option<String> {
    let wrapped = || schema.get("allOf")?.as_array()?.first()?.get("$ref");
    schema.get("$ref").or_else(wrapped)?.as_str().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks for errors that kubectl's parser refuses: missing or typed references, arrays without items.
    fn check(value: &Value, definitions: &Value, path: &str) {
        if let Some(target) = value.get("$ref") {
            let name = target.as_str().unwrap().strip_prefix("#/definitions/").unwrap();
            assert!(definitions.get(name).is_some(), "{path}: {target}");
            assert!(value.get("type").is_none() && value.get("properties").is_none(), "{path}");
        }
        assert!(value["type"] != "array" || value["items"].is_object(), "{path}");
        for (name, value) in value["properties"].as_object().into_iter().flatten() {
            check(value, definitions, &format!("{path}.{name}"));
        }
        for name in ["items", "additionalProperties"] {
            if value[name].is_object() {
                check(&value[name], definitions, &format!("{path}.{name}"));
            }
        }
    }

    #[test]
    fn built_in_kinds_read_as_old_clients_expect() {
        let document = document(Catalog::builtin(), "1.36");
        let definitions = &document["definitions"];
        for (name, definition) in definitions.as_object().unwrap() {
            check(definition, definitions, name);
        }
        let pod = &definitions["io.k8s.api.core.v1.Pod"];
        assert_eq!(pod["x-kubernetes-group-version-kind"][0]["kind"], "Pod");
        assert_eq!(pod["properties"]["spec"]["$ref"], "#/definitions/io.k8s.api.core.v1.PodSpec");
        let containers = &definitions["io.k8s.api.core.v1.PodSpec"]["properties"]["containers"];
        assert_eq!(containers["x-kubernetes-patch-merge-key"], "name");
        assert_eq!(definitions["io.k8s.apimachinery.pkg.api.resource.Quantity"]["type"], "string");
        let port = &definitions["io.k8s.apimachinery.pkg.util.intstr.IntOrString"];
        assert_eq!((&port["type"], &port["format"]), (&json!("string"), &json!("int-or-string")));

        let patch = &document["paths"]["/api/v1/namespaces/{namespace}/pods/{name}"]["patch"];
        let names: Vec<&str> =
            patch["parameters"].as_array().unwrap().iter().filter_map(|one| one["name"].as_str()).collect();
        assert!(names.contains(&"dryRun") && names.contains(&"body"), "{names:?}");
        assert_eq!(patch["responses"]["200"]["schema"]["$ref"], "#/definitions/io.k8s.api.core.v1.Pod");
        assert!(patch["consumes"].as_array().unwrap().len() == 4);
    }

    #[test]
    fn a_kind_that_keeps_unknown_members_is_any_object() {
        let kind = json!([{"group": "example.com", "version": "v1", "kind": "Bag"}]);
        let mut value = json!({"type": "object", "description": "a", "properties": {"b": {"type": "string"}},
            "x-kubernetes-preserve-unknown-fields": true, "x-kubernetes-group-version-kind": kind});
        definition(&mut value);
        assert_eq!(value, json!({"type": "object", "x-kubernetes-group-version-kind": kind}));
    }

    #[test]
    fn a_schema_is_never_tightened() {
        for (from, expected) in [
            (json!({"type": "object", "nullable": true, "properties": {"a": {"type": "string"}}}), json!({})),
            (
                json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true, "required": ["a"],
                    "properties": {"a": {"type": "string"}}}),
                json!({"x-kubernetes-preserve-unknown-fields": true}),
            ),
            (json!({"type": "object", "properties": {}}), json!({"type": "object"})),
            (
                json!({"x-kubernetes-int-or-string": true, "anyOf": [{"type": "integer"}, {"type": "string"}]}),
                json!({"x-kubernetes-int-or-string": true}),
            ),
            (
                json!({"type": "array", "items": {"type": "string", "nullable": true, "pattern": "a"}}),
                json!({"type": "array", "items": {"pattern": "a"}}),
            ),
            (
                json!({"allOf": [{"$ref": "#/components/schemas/a.B"}], "default": {}, "description": "c"}),
                json!({"$ref": "#/definitions/a.B", "description": "c"}),
            ),
        ] {
            let mut value = from;
            schema(&mut value);
            assert_eq!(value, expected);
        }
    }
}
