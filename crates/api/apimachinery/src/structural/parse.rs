//! Converts `openAPIV3Schema` from JSON to a tree of nodes.
//!
//! Members of a wrong type count as absent, because the definition's own type was checked before. Keywords that
//! structural schemas must not have are errors.

use super::{Additional, Checks, Extras, LazyPattern, ListType, Rule, Schema, Type};
use crate::{Object, Value, json};

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SchemaError {
    #[error("OpenAPIV3Schema '{0}' is not supported")]
    Unsupported(&'static str),
    #[error("OpenAPIV3Schema 'items' must be a schema, but is an array")]
    ItemsAreMany,
    #[error("internal error: 'x-kubernetes-preserve-unknown-fields' must be true or undefined")]
    PreserveIsFalse,
    #[error("OpenAPIV3Schema exceeds the depth of {}", json::DEPTH_MAX)]
    TooDeep,
}

impl Schema {
    /// Reads `openAPIV3Schema`, or any schema inside of it.
    pub fn parse(schema: &Value) -> Result<Schema, SchemaError> {
        node(schema, 0)
    }
}

/// Whether a keyword has a meaning: null and empty texts, lists and objects have none.
fn has(schema: &Object, keyword: &str) -> bool {
    schema.get(keyword).is_some_and(|value| match value {
        Value::Null => false,
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Object(members) => !members.is_empty(),
        _ => true,
    })
}

fn node(schema: &Value, depth: usize) -> Result<Schema, SchemaError> {
    if depth > json::DEPTH_MAX {
        return Err(SchemaError::TooDeep);
    }
    let Value::Object(schema) = schema else { return Ok(Schema::default()) };
    for (keyword, name) in [
        ("id", "id"),
        ("$schema", "schema"),
        ("$ref", "$ref"),
        ("patternProperties", "patternProperties"),
        ("dependencies", "dependencies"),
        ("additionalItems", "additionalItems"),
        ("definitions", "definitions"),
    ] {
        if has(schema, keyword) || keyword == "additionalItems" && schema.contains_key(keyword) {
            return Err(SchemaError::Unsupported(name));
        }
    }
    let flag = |keyword: &str| schema.get(keyword) == Some(&Value::Bool(true));
    if schema.get("x-kubernetes-preserve-unknown-fields") == Some(&Value::Bool(false)) {
        return Err(SchemaError::PreserveIsFalse);
    }
    let items = match schema.get("items") {
        Some(Value::Array(many)) if !many.is_empty() => return Err(SchemaError::ItemsAreMany),
        Some(items @ Value::Object(_)) => Some(Box::new(node(items, depth + 1)?)),
        _ => None,
    };
    let mut properties = Vec::new();
    for (name, property) in members(schema, "properties") {
        properties.push((name.as_str().into(), node(property, depth + 1)?));
    }
    properties.sort_by(|a: &(Box<str>, Schema), b| a.0.cmp(&b.0));
    let additional = match schema.get("additionalProperties") {
        Some(Value::Bool(allowed)) => Some(Additional::Any(*allowed)),
        Some(values @ Value::Object(_)) => Some(Additional::Values(Box::new(node(values, depth + 1)?))),
        _ => None,
    };
    Ok(Schema {
        type_: Type::from_name(text(schema, "type")),
        nullable: flag("nullable"),
        preserve_unknown: flag("x-kubernetes-preserve-unknown-fields"),
        embedded: flag("x-kubernetes-embedded-resource"),
        int_or_string: flag("x-kubernetes-int-or-string"),
        atomic_map: text(schema, "x-kubernetes-map-type") == "atomic",
        list_type: match text(schema, "x-kubernetes-list-type") {
            "atomic" => Some(ListType::Atomic),
            "set" => Some(ListType::Set),
            "map" => Some(ListType::Map),
            _ => None,
        },
        properties: properties.into(),
        additional,
        items,
        checks: checks(schema, depth)?.map(Box::new),
        extras: extras(schema).map(Box::new),
    })
}

fn checks(schema: &Object, depth: usize) -> Result<Option<Checks>, SchemaError> {
    const KEYWORDS: &[&str] = &[
        "format",
        "maximum",
        "minimum",
        "multipleOf",
        "maxLength",
        "minLength",
        "maxItems",
        "minItems",
        "maxProperties",
        "minProperties",
        "uniqueItems",
        "pattern",
        "enum",
        "required",
        "allOf",
        "anyOf",
        "oneOf",
        "not",
    ];
    if !KEYWORDS.iter().any(|keyword| schema.contains_key(*keyword)) {
        return Ok(None);
    }
    let flag = |keyword: &str| schema.get(keyword) == Some(&Value::Bool(true));
    let number = |keyword: &str| schema.get(keyword).and_then(Value::as_f64);
    let count = |keyword: &str| schema.get(keyword).and_then(Value::as_i64);
    let many = |keyword: &str| -> Result<Vec<Schema>, SchemaError> {
        list(schema, keyword).iter().map(|schema| node(schema, depth + 1)).collect()
    };
    let pattern = text(schema, "pattern");
    Ok(Some(Checks {
        format: text(schema, "format").to_owned(),
        maximum: number("maximum"),
        exclusive_maximum: flag("exclusiveMaximum"),
        minimum: number("minimum"),
        exclusive_minimum: flag("exclusiveMinimum"),
        multiple_of: number("multipleOf"),
        max_length: count("maxLength"),
        min_length: count("minLength"),
        max_items: count("maxItems"),
        min_items: count("minItems"),
        max_properties: count("maxProperties"),
        min_properties: count("minProperties"),
        unique_items: flag("uniqueItems"),
        pattern: (!pattern.is_empty()).then(|| LazyPattern::new(pattern.to_owned())),
        enumeration: list(schema, "enum").to_vec(),
        required: list(schema, "required").iter().filter_map(Value::as_str).map(Box::from).collect(),
        all_of: many("allOf")?,
        any_of: many("anyOf")?,
        one_of: many("oneOf")?,
        not: match schema.get("not") {
            Some(not @ Value::Object(_)) => Some(Box::new(node(not, depth + 1)?)),
            _ => None,
        },
    }))
}

fn extras(schema: &Object) -> Option<Extras> {
    let keys = list(schema, "x-kubernetes-list-map-keys").iter().filter_map(Value::as_str);
    let extras = Extras {
        default: schema.get("default").filter(|value| !value.is_null()).cloned(),
        list_map_keys: keys.map(Box::from).collect(),
        rules: list(schema, "x-kubernetes-validations")
            .iter()
            .filter_map(Value::as_object)
            .map(rule)
            .collect(),
    };
    let empty = extras.default.is_none() && extras.list_map_keys.is_empty() && extras.rules.is_empty();
    (!empty).then_some(extras)
}

fn rule(rule: &Object) -> Rule {
    let of = |member: &str| text(rule, member).to_owned();
    Rule {
        rule: of("rule"),
        message: of("message"),
        message_expression: of("messageExpression"),
        reason: rule.get("reason").and_then(Value::as_str).map(str::to_owned),
        field_path: of("fieldPath"),
        optional_old_self: rule.get("optionalOldSelf").and_then(Value::as_bool),
    }
}

pub(super) fn text<'v>(members: &'v Object, name: &str) -> &'v str {
    members.get(name).and_then(Value::as_str).unwrap_or_default()
}

pub(super) fn list<'v>(members: &'v Object, name: &str) -> &'v [Value] {
    members.get(name).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

pub(super) fn members<'v>(object: &'v Object, name: &str) -> impl Iterator<Item = (&'v String, &'v Value)> {
    object.get(name).and_then(Value::as_object).into_iter().flatten()
}
