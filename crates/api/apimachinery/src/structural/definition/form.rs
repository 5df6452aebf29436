//! Checks that a schema is structural: every field has a type, and `allOf`, `anyOf`, `oneOf` and `not` declare no
//! additional fields.

use super::{list, members, text};
use crate::pattern::Pattern;
use crate::status::{FieldError, Path};
use crate::{Object, Value};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Level {
    Root,
    Item,
    Field,
}

/// Whether pruning and defaults can use the schema.
pub fn is_structural(schema: &Value) -> bool {
    let readable = crate::structural::Schema::parse(schema).is_ok();
    let mut errors = Vec::new();
    if let Value::Object(schema) = schema {
        validate(schema, &Path::new("schema"), &mut errors);
    }
    readable && errors.is_empty()
}

/// Returns errors sorted by their texts.
pub(super) fn validate(schema: &Object, path: &Path<'_>, errors: &mut Vec<FieldError>) {
    let mut found = Vec::new();
    node(schema, Level::Root, path, &mut found);
    combinations(schema, Some(schema), path, path, &mut found);
    found.sort_by_cached_key(FieldError::to_string);
    errors.extend(found);
}

fn flag(schema: &Object, keyword: &str) -> bool {
    schema.get(keyword) == Some(&Value::Bool(true))
}

fn object<'v>(schema: &'v Object, keyword: &str) -> Option<&'v Object> {
    schema.get(keyword).and_then(Value::as_object)
}

fn node(schema: &Object, level: Level, path: &Path<'_>, errors: &mut Vec<FieldError>) {
    let type_ = text(schema, "type");
    if type_ == "array" && object(schema, "items").is_none() {
        errors.push(FieldError::required(&path.child("items"), "must be specified"));
    }
    if let Some(items) = object(schema, "items") {
        node(items, Level::Item, &path.child("items"), errors);
    }
    for (name, property) in members(schema, "properties") {
        if let Value::Object(property) = property {
            node(property, Level::Field, &path.child("properties").key(name), errors);
        }
    }
    let additional = schema.get("additionalProperties").filter(|value| !value.is_null());
    if additional.is_some() {
        let at = path.child("additionalProperties");
        if level == Level::Root {
            errors.push(FieldError::forbidden(&at, "must not be used at the root"));
        }
        if let Some(Value::Object(values)) = additional {
            node(values, Level::Field, &at, errors);
        }
        if flag(schema, "x-kubernetes-embedded-resource") {
            let why = "must not be used if x-kubernetes-embedded-resource is set";
            errors.push(FieldError::forbidden(&at, why));
        }
    }
    extensions(schema, level, path, errors);
    let integer_or_string = |schema: Option<&Object>| {
        schema.is_some_and(|schema| {
            let alternatives = list(schema, "anyOf");
            alternatives
                == [serde_json::json!({ "type": "integer" }), serde_json::json!({ "type": "string" })]
        })
    };
    let skip_any = integer_or_string(Some(schema));
    let skip_all = integer_or_string(list(schema, "allOf").first().and_then(Value::as_object));
    values(schema, skip_any, skip_all, path, errors);
    if level == Level::Root || flag(schema, "x-kubernetes-embedded-resource") {
        for name in ["kind", "apiVersion"] {
            if let Some(property) = object(schema, "properties").and_then(|all| object(all, name))
                && text(property, "type") != "string"
            {
                let at = path.child("properties");
                let at = at.key(name);
                errors.push(FieldError::invalid(&at.child("type"), text(property, "type"), "must be string"));
            }
        }
    }
    if let Some(metadata) = object(schema, "properties").and_then(|all| object(all, "metadata")) {
        metadata_of(schema, metadata, level, &path.child("properties").key("metadata"), errors);
    }
}

fn extensions(schema: &Object, level: Level, path: &Path<'_>, errors: &mut Vec<FieldError>) {
    let type_ = text(schema, "type");
    let embedded = flag(schema, "x-kubernetes-embedded-resource");
    let preserves = flag(schema, "x-kubernetes-preserve-unknown-fields");
    let int_or_string = flag(schema, "x-kubernetes-int-or-string");
    for (keyword, set) in
        [("x-kubernetes-preserve-unknown-fields", preserves), ("x-kubernetes-embedded-resource", embedded)]
    {
        if int_or_string && set {
            let why = "must be false if x-kubernetes-int-or-string is true";
            errors.push(FieldError::invalid(&path.child(keyword), true, why));
        }
    }
    let at = path.child("type");
    if embedded && type_ != "object" {
        let why = "must be object if x-kubernetes-embedded-resource is true";
        errors.push(match type_ {
            "" => FieldError::required(&at, why),
            type_ => FieldError::invalid(&at, type_, why),
        });
    } else if type_.is_empty() && !int_or_string && !preserves {
        let why = match level {
            Level::Root => "must not be empty at the root",
            Level::Item => "must not be empty for specified array items",
            Level::Field => "must not be empty for specified object fields",
        };
        errors.push(FieldError::required(&at, why));
    }
    if level == Level::Root && !type_.is_empty() && type_ != "object" {
        errors.push(FieldError::invalid(&at, type_, "must be object at the root"));
    }
    if embedded && !preserves && members(schema, "properties").next().is_none() {
        let why = "must not be empty if x-kubernetes-embedded-resource is true without x-kubernetes-preserve-unknown-fields";
        errors.push(FieldError::required(&path.child("properties"), why));
    }
}

fn metadata_of(
    schema: &Object,
    metadata: &Object,
    level: Level,
    path: &Path<'_>,
    errors: &mut Vec<FieldError>,
) {
    let is_resource = level == Level::Root || flag(schema, "x-kubernetes-embedded-resource");
    if is_resource && text(metadata, "type") != "object" {
        errors.push(FieldError::invalid(&path.child("type"), text(metadata, "type"), "must be object"));
    }
    let only_names =
        members(metadata, "properties").all(|(name, _)| matches!(name.as_str(), "name" | "generateName"));
    let silent = metadata.keys().all(|keyword| matches!(keyword.as_str(), "type" | "default" | "properties"));
    if level == Level::Root && !(only_names && silent) {
        let why = "must not specify anything other than name and generateName, but metadata is implicitly specified";
        errors.push(FieldError::forbidden(path, why));
    }
}

/// Combinations of a node, and its pattern.
fn values(schema: &Object, skip_any: bool, skip_all: bool, path: &Path<'_>, errors: &mut Vec<FieldError>) {
    for keyword in ["anyOf", "allOf", "oneOf"] {
        if keyword == "anyOf" && skip_any {
            continue;
        }
        for (index, nested_schema) in list(schema, keyword).iter().enumerate() {
            if let Value::Object(nested_schema) = nested_schema {
                let skip_any = keyword == "allOf" && skip_all && index == 0;
                nested(nested_schema, skip_any, &path.child(keyword).index(index), errors);
            }
        }
    }
    if let Some(not) = object(schema, "not") {
        nested(not, false, &path.child("not"), errors);
    }
    let pattern = text(schema, "pattern");
    if let Err(error) = Pattern::new(pattern) {
        let why = format!("must be a valid regular expression, but isn't: {error}");
        errors.push(FieldError::invalid(&path.child("pattern"), pattern, why));
    }
}

/// A schema in a combination may only restrict values.
fn nested(schema: &Object, skip_any: bool, path: &Path<'_>, errors: &mut Vec<FieldError>) {
    const FORBIDDEN: &[(&str, &str)] = &[
        ("type", "must be empty to be structural"),
        ("additionalProperties", "must be undefined to be structural"),
        ("default", "must be undefined to be structural"),
        ("title", "must be empty to be structural"),
        ("description", "must be empty to be structural"),
        ("nullable", "must be false to be structural"),
        ("x-kubernetes-preserve-unknown-fields", "must be false to be structural"),
        ("x-kubernetes-embedded-resource", "must be false to be structural"),
        ("x-kubernetes-int-or-string", "must be false to be structural"),
        ("x-kubernetes-list-map-keys", "must be empty to be structural"),
        ("x-kubernetes-list-type", "must be undefined to be structural"),
        ("x-kubernetes-map-type", "must be undefined to be structural"),
        ("x-kubernetes-validations", "must be empty to be structural"),
    ];
    values(schema, skip_any, false, path, errors);
    if let Some(items) = object(schema, "items") {
        nested(items, false, &path.child("items"), errors);
    }
    for (name, property) in members(schema, "properties") {
        let at = path.child("properties");
        let at = at.key(name);
        if name == "metadata" {
            errors.push(FieldError::forbidden(&at, "must not be specified in a nested context"));
        }
        if let Value::Object(property) = property {
            nested(property, false, &at, errors);
        }
    }
    for (keyword, why) in FORBIDDEN {
        if schema.get(*keyword).is_some_and(|value| *value != false || *keyword == "default") {
            errors.push(FieldError::forbidden(&path.child(keyword), *why));
        }
    }
}

/// A field in a combination must also be declared in the enclosing schema.
fn combinations(
    values: &Object,
    schema: Option<&Object>,
    schema_path: &Path<'_>,
    path: &Path<'_>,
    errors: &mut Vec<FieldError>,
) {
    if let Some(not) = object(values, "not") {
        covered(not, schema, schema_path, &path.child("not"), errors);
    }
    for keyword in ["allOf", "anyOf", "oneOf"] {
        for (index, nested) in list(values, keyword).iter().enumerate() {
            if let Value::Object(nested) = nested {
                covered(nested, schema, schema_path, &path.child(keyword).index(index), errors);
            }
        }
    }
}

fn covered(
    values: &Object,
    schema: Option<&Object>,
    schema_path: &Path<'_>,
    path: &Path<'_>,
    errors: &mut Vec<FieldError>,
) {
    let Some(schema) = schema else {
        errors.push(FieldError::required(schema_path, format!("because it is defined in {path}")));
        return;
    };
    combinations(values, Some(schema), schema_path, path, errors);
    if let Some(items) = object(values, "items") {
        let at = path.child("items");
        covered(items, object(schema, "items"), &schema_path.child("items"), &at, errors);
    }
    for (name, property) in members(values, "properties") {
        let (at, schema_at) = (path.child("properties"), schema_path.child("properties"));
        let declared = object(schema, "properties").and_then(|all| object(all, name));
        if let Value::Object(property) = property {
            covered(property, declared, &schema_at.key(name), &at.key(name), errors);
        }
    }
}
