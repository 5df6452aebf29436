//! Schemas of built-in types and custom definitions, including all types to which they refer.
//!
//! Not here: which types a document needs (`paths.rs`).

use std::collections::BTreeMap;

use apimachinery::kinds::{Catalog, Resource};
use apimachinery::schema::{Field, Kind, ListType, Schema, Type};
use serde_json::{Map, Value, json};

use crate::descriptions::Descriptions;
use crate::values;

/// The schemas of one document, by OpenAPI name.
pub(crate) struct Schemas<'a> {
    catalog: &'a Catalog,
    descriptions: Descriptions,
    schemas: BTreeMap<String, Value>,
}

const INT_OR_STRING: &str = "io.k8s.apimachinery.pkg.util.intstr.IntOrString";
const QUANTITY: &str = "io.k8s.apimachinery.pkg.api.resource.Quantity";
const TIME: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.Time";
const MICRO_TIME: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.MicroTime";
const RAW: &str = "io.k8s.apimachinery.pkg.runtime.RawExtension";
const FIELDS_V1: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.FieldsV1";
const JSON: &str = "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.JSON";
/// Any type of a complete object: all kinds share the descriptions of `apiVersion`, `kind` and `metadata`.
const OBJECT: &str = "io.k8s.api.core.v1.Pod";

impl<'a> Schemas<'a> {
    pub(crate) fn new(catalog: &'a Catalog) -> Schemas<'a> {
        Schemas { catalog, descriptions: Descriptions::load(), schemas: BTreeMap::new() }
    }

    /// A `$ref` to a built-in type. The type and those that it needs are added to the document. An unknown type is any
    /// object.
    pub(crate) fn reference(&mut self, type_name: &str) -> Value {
        let Some(kind) = Schema::of(self.catalog.release()).type_(type_name) else {
            return json!({"type": "object"});
        };
        let name = kind.openapi_name();
        if !self.schemas.contains_key(&name) {
            // Inserted before the fields are processed, because types may be recursive.
            self.schemas.insert(name.clone(), Value::Null);
            let schema = self.schema(kind);
            self.schemas.insert(name.clone(), schema);
        }
        json!({"$ref": format!("#/components/schemas/{name}")})
    }

    /// A `$ref` to the schema of a resource's objects.
    pub(crate) fn resource(&mut self, resource: &Resource) -> Value {
        let Some(custom) = &resource.custom else { return self.reference(resource.type_name) };
        let name = custom_name(resource, &resource.kind);
        if !self.schemas.contains_key(&name) {
            let mut schema = custom.openapi_schema().filter(Value::is_object).unwrap_or_default();
            schema["type"] = json!("object");
            schema["x-kubernetes-group-version-kind"] = json!([kind_entry(resource, &resource.kind)]);
            let common = self.object_members("meta.v1.ObjectMeta");
            embed(&mut schema, &common);
            add_members(&mut schema, &common);
            name_selectable_fields(&mut schema, resource);
            self.schemas.insert(name.clone(), schema);
        }
        json!({"$ref": format!("#/components/schemas/{name}")})
    }

    /// A `$ref` to the schema of a list of these objects.
    pub(crate) fn list(&mut self, resource: &Resource) -> Value {
        if resource.custom.is_none() {
            return self.reference(&resource.list_type_name());
        }
        let name = custom_name(resource, &resource.list_kind);
        let mut schema = json!({
            "type": "object", "required": ["items"],
            "description": format!("{} is a list of {}", resource.list_kind, resource.kind),
            "properties": {"items": {
                "type": "array", "items": self.resource(resource),
                "description": format!("List of {}", resource.plural),
            }},
            "x-kubernetes-group-version-kind": [kind_entry(resource, &resource.list_kind)],
        });
        add_members(&mut schema, &self.object_members("meta.v1.ListMeta"));
        name_selectable_fields(&mut schema, resource);
        self.schemas.insert(name.clone(), schema);
        json!({"$ref": format!("#/components/schemas/{name}")})
    }

    /// The members of every object: `apiVersion`, `kind`, and metadata of the given type.
    fn object_members(&mut self, metadata: &str) -> Vec<(&'static str, Value)> {
        let metadata = self.reference(metadata);
        let members = [
            ("apiVersion", json!({"type": "string"})),
            ("kind", json!({"type": "string"})),
            ("metadata", json!({"allOf": [metadata]})),
        ];
        members
            .into_iter()
            .map(|(name, schema)| (name, self.with_description(schema, OBJECT, name)))
            .collect()
    }

    /// Adds Kubernetes' description of a type or a field.
    fn with_description(&self, mut schema: Value, type_name: &str, field: &str) -> Value {
        if let Some(description) = self.descriptions.find(type_name, field) {
            schema["description"] = json!(description);
        }
        schema
    }

    pub(crate) fn into_value(self) -> Value {
        Value::Object(self.schemas.into_iter().collect())
    }

    fn schema(&mut self, kind: &'static Type) -> Value {
        let name = kind.openapi_name();
        let mut properties = Map::new();
        let mut required = Vec::new();
        for field in &kind.fields {
            let schema = self.field(kind.name, field);
            // The fields of lists have no descriptions of their own.
            let owner = if matches!(field.name, "apiVersion" | "kind") { OBJECT } else { name.as_str() };
            properties.insert(field.name.to_string(), self.with_description(schema, owner, field.name));
            if field.required {
                required.push(field.name);
            }
        }
        let mut schema = self.with_description(json!({"type": "object"}), &name, "");
        if schema.get("description").is_none()
            && let Some(items) = kind.name.strip_suffix("List")
        {
            let items = items.rsplit('.').next().unwrap_or_default();
            schema["description"] = json!(format!("{items}List is a list of {items}"));
        }
        if !properties.is_empty() {
            schema["properties"] = Value::Object(properties);
        }
        if !required.is_empty() {
            schema["required"] = json!(required);
        }
        if kind.atomic {
            schema["x-kubernetes-map-type"] = json!("atomic");
        }
        let kinds = group_version_kinds(self.catalog, kind.name);
        if !kinds.is_empty() {
            schema["x-kubernetes-group-version-kind"] = json!(kinds);
        }
        schema
    }

    fn field(&mut self, type_name: &str, field: &'static Field) -> Value {
        let mut schema = self.value(&field.kind, true);
        if let Some(default) = values::default(type_name, field) {
            schema["default"] = default;
        }
        if let Some(choices) = values::enum_values(type_name, field.name) {
            let chosen = match field.kind {
                Kind::Array(_) => &mut schema["items"],
                Kind::Map(_) => &mut schema["additionalProperties"],
                _ => &mut schema,
            };
            chosen["enum"] = json!(choices);
        }
        if let Some(list_type) = field.list_type {
            let name = match list_type {
                ListType::Atomic => "atomic",
                ListType::Set => "set",
                ListType::Map => "map",
            };
            schema["x-kubernetes-list-type"] = json!(name);
        }
        if !field.list_map_keys.is_empty() {
            schema["x-kubernetes-list-map-keys"] = json!(field.list_map_keys);
        }
        if let Some(key) = field.merge_key {
            schema["x-kubernetes-patch-merge-key"] = json!(key);
        }
        let parent = Schema::of(self.catalog.release()).type_(type_name);
        let strategy = match (field.patch_merge, field.patch_retain_keys) {
            (true, true) => "merge,retainKeys",
            (true, false) => "merge",
            (false, true) => "retainKeys",
            _ if parent.is_some_and(|parent| parent.replaced.contains(&field.name)) => "replace",
            (false, false) => "",
        };
        if !strategy.is_empty() {
            schema["x-kubernetes-patch-strategy"] = json!(strategy);
        }
        if field.atomic {
            schema["x-kubernetes-map-type"] = json!("atomic");
        } else if parent.is_some_and(|parent| parent.granular.contains(&field.name)) {
            schema["x-kubernetes-map-type"] = json!("granular");
        }
        schema
    }

    /// `as_property`: references are wrapped in `allOf`, so that other keywords can be added.
    fn value(&mut self, kind: &'static Kind, as_property: bool) -> Value {
        let wrap = |reference: Value| if as_property { json!({"allOf": [reference]}) } else { reference };
        match kind {
            Kind::String => json!({"type": "string"}),
            Kind::Bool => json!({"type": "boolean"}),
            Kind::Int32 => json!({"type": "integer", "format": "int32"}),
            Kind::Int64 => json!({"type": "integer", "format": "int64"}),
            Kind::Double => json!({"type": "number", "format": "double"}),
            Kind::Bytes => json!({"type": "string", "format": "byte"}),
            Kind::Quantity => {
                wrap(self.special(QUANTITY, json!({"oneOf": [{"type": "string"}, {"type": "number"}]})))
            }
            Kind::IntOrString => {
                let either =
                    json!({"format": "int-or-string", "oneOf": [{"type": "integer"}, {"type": "string"}]});
                wrap(self.special(INT_OR_STRING, either))
            }
            Kind::Time => wrap(self.special(TIME, json!({"type": "string", "format": "date-time"}))),
            Kind::MicroTime => {
                wrap(self.special(MICRO_TIME, json!({"type": "string", "format": "date-time"})))
            }
            Kind::Raw => wrap(self.special(RAW, json!({"type": "object"}))),
            Kind::FieldsV1 => wrap(self.special(FIELDS_V1, json!({"type": "object"}))),
            Kind::Json | Kind::SchemaOrArray | Kind::SchemaOrBool | Kind::SchemaOrStrings => {
                wrap(self.special(JSON, json!({})))
            }
            Kind::Ref(name) => wrap(self.reference(name)),
            Kind::Array(item) => json!({"type": "array", "items": self.element(item)}),
            Kind::Map(item) => json!({"type": "object", "additionalProperties": self.element(item)}),
        }
    }

    fn element(&mut self, kind: &'static Kind) -> Value {
        let mut schema = self.value(kind, matches!(kind, Kind::Ref(_)));
        if let Some(default) = values::zero(kind) {
            schema["default"] = default;
        }
        schema
    }

    fn special(&mut self, name: &str, schema: Value) -> Value {
        if !self.schemas.contains_key(name) {
            let schema = self.with_description(schema, name, "");
            self.schemas.insert(name.to_string(), schema);
        }
        json!({"$ref": format!("#/components/schemas/{name}")})
    }
}

/// Replaces members of an object's schema, or adds them.
fn add_members(schema: &mut Value, members: &[(&'static str, Value)]) {
    if !schema["properties"].is_object() {
        schema["properties"] = json!({});
    }
    for (name, member) in members {
        schema["properties"][*name] = member.clone();
    }
}

/// Adds the members of every object to objects embedded in a field (`x-kubernetes-embedded-resource`).
fn embed(schema: &mut Value, members: &[(&'static str, Value)]) {
    for (_, property) in schema.get_mut("properties").and_then(Value::as_object_mut).into_iter().flatten() {
        embed(property, members);
    }
    for name in ["items", "additionalProperties"] {
        if let Some(inner) = schema.get_mut(name).filter(|inner| inner.is_object()) {
            embed(inner, members);
        }
    }
    if schema.get("x-kubernetes-embedded-resource") == Some(&Value::Bool(true)) {
        add_members(schema, members);
        let mut required = schema["required"].as_array().cloned().unwrap_or_default();
        for name in ["kind", "apiVersion"] {
            if !required.iter().any(|known| known == name) {
                required.push(name.into());
            }
        }
        schema["required"] = Value::Array(required);
    }
}

fn name_selectable_fields(schema: &mut Value, resource: &Resource) {
    if !resource.selectable_fields.is_empty() {
        let fields = resource.selectable_fields.iter().map(|field| json!({"fieldPath": field}));
        schema["x-kubernetes-selectable-fields"] = fields.collect();
    }
}

/// Upstream's name of a custom type, with the group reversed: `com.example.v1.Widget`.
fn custom_name(resource: &Resource, kind: &str) -> String {
    let group: Vec<&str> = resource.group.rsplit('.').collect();
    format!("{}.{}.{kind}", group.join("."), resource.version)
}

fn kind_entry(resource: &Resource, kind: &str) -> Value {
    json!({"group": resource.group, "version": resource.version, "kind": kind})
}

/// The kinds of objects, or lists of objects, that have this type.
fn group_version_kinds(catalog: &Catalog, type_name: &str) -> Vec<Value> {
    let entry =
        |group: &str, version: &str, kind: &str| json!({"group": group, "version": version, "kind": kind});
    if matches!(type_name, "meta.v1.DeleteOptions" | "meta.v1.Status" | "meta.v1.WatchEvent") {
        return vec![entry("", "v1", type_name.trim_start_matches("meta.v1."))];
    }
    let mut found = Vec::new();
    for resource in catalog.resources() {
        if resource.type_name == type_name {
            found.push(entry(&resource.group, &resource.version, &resource.kind));
        } else if resource.verbs.list && resource.list_type_name() == type_name {
            found.push(entry(&resource.group, &resource.version, &resource.list_kind));
        }
        for row in resource.subresource_rows() {
            let value = entry(row.group, row.version, row.kind);
            if row.type_name == type_name && !found.contains(&value) {
                found.push(value);
            }
        }
    }
    found
}
