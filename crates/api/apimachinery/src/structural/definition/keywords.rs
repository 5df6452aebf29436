//! Finds keywords and combinations of keywords that a definition must not have. Visits the nodes in upstream's order.

use std::cell::LazyCell;
use std::collections::HashSet;

use super::{Leniency, any_schema, list, members, text};
use crate::status::{FieldError, Path};
use crate::structural::{Schema, Type};
use crate::{Object, Value};

/// Properties of the enclosing nodes.
#[derive(Clone, Copy, Default)]
struct Surroundings<'a> {
    /// The reason why defaults are not allowed here
    no_defaults: Option<&'a str>,
    in_metadata: bool,
}

pub(super) fn validate(
    schema: &Object,
    path: &Path<'_>,
    leniency: Leniency<'_>,
    errors: &mut Vec<FieldError>,
) {
    Walk { leniency, errors }.node(schema, path, Surroundings::default(), true);
}

struct Walk<'a> {
    leniency: Leniency<'a>,
    errors: &'a mut Vec<FieldError>,
}

const MAP: &str = "x-kubernetes-map-type";
const LIST: &str = "x-kubernetes-list-type";
const KEYS: &str = "x-kubernetes-list-map-keys";

impl Walk<'_> {
    fn node(&mut self, schema: &Object, path: &Path<'_>, around: Surroundings<'_>, root: bool) {
        self.forbidden(schema, path, around);
        let embedded = schema.get("x-kubernetes-embedded-resource") == Some(&Value::Bool(true));
        if let Some(additional) = schema.get("additionalProperties").filter(|value| !value.is_null()) {
            let at = path.child("additionalProperties");
            if members(schema, "properties").next().is_some() && *additional != Value::Bool(true) {
                let why = "additionalProperties and properties are mutual exclusive";
                self.errors.push(FieldError::forbidden(&at, why));
            }
            let reason = "inside additionalProperties applying to object metadata";
            let around = match around.in_metadata {
                true => Surroundings { no_defaults: Some(reason), ..around },
                false => around,
            };
            self.below(additional, &at, around);
        }
        for (name, property) in members(schema, "properties") {
            let reason = format!("in top-level {name}");
            let mut around = around;
            if (root || embedded) && matches!(name.as_str(), "metadata" | "kind" | "apiVersion") {
                around.in_metadata = true;
                if root {
                    around.no_defaults = Some(&reason);
                }
            }
            self.below(property, &path.child("properties").key(name), around);
        }
        if let Some(not) = schema.get("not") {
            self.below(not, &path.child("not"), around);
        }
        for keyword in ["allOf", "oneOf", "anyOf"] {
            for (index, nested) in list(schema, keyword).iter().enumerate() {
                self.below(nested, &path.child(keyword).index(index), around);
            }
        }
        if let Some(items) = schema.get("items") {
            self.below(items, &path.child("items"), around);
        }
        for (index, items) in list(schema, "items").iter().enumerate() {
            self.below(items, &path.child("items").index(index), around);
        }
        for keyword in ["definitions", "dependencies"] {
            for (name, nested) in members(schema, keyword) {
                self.below(nested, &path.child(keyword).key(name), around);
            }
        }
        if schema.get("x-kubernetes-preserve-unknown-fields") == Some(&Value::Bool(false)) {
            let at = path.child("x-kubernetes-preserve-unknown-fields");
            self.errors.push(FieldError::invalid(&at, false, "must be true or undefined"));
        }
        self.topology(schema, path);
        self.map_lists(schema, path);
        self.rules(schema, path);
    }

    fn below(&mut self, schema: &Value, path: &Path<'_>, around: Surroundings<'_>) {
        if let Value::Object(schema) = schema {
            self.node(schema, path, around, false);
        }
    }

    fn forbidden(&mut self, schema: &Object, path: &Path<'_>, around: Surroundings<'_>) {
        let type_ = text(schema, "type");
        if !self.leniency.old_types && !type_.is_empty() && Type::from_name(type_).is_none() {
            let known = ["array", "boolean", "integer", "number", "object", "string"];
            self.errors.push(FieldError::not_supported(&path.child("type"), type_, &known));
        }
        let mut forbid =
            |name: &str, why: &str| self.errors.push(FieldError::forbidden(&path.child(name), why));
        let has = |name: &str| schema.get(name).is_some_and(|value| !crate::json::is_zero(value));
        if schema.get("default").is_some_and(|value| !value.is_null())
            && let Some(reason) = around.no_defaults
        {
            forbid("default", &format!("must not be set {reason}"));
        }
        for name in ["id", "additionalItems", "patternProperties", "definitions", "dependencies", "$ref"] {
            let may_be_empty = matches!(name, "patternProperties" | "definitions");
            if schema.get(name).is_some_and(|value| !(may_be_empty && crate::json::is_zero(value))) {
                forbid(name, &format!("{name} is not supported"));
            }
        }
        if type_ == "null" {
            forbid("type", "type cannot be set to null, use nullable as an alternative");
        }
        if !list(schema, "items").is_empty() {
            forbid("items", "items must be a schema object and not an array");
        }
        if around.in_metadata && has("x-kubernetes-embedded-resource") {
            forbid("x-kubernetes-embedded-resource", "must not be used inside of resource meta");
        }
        if has("uniqueItems") {
            let why = "uniqueItems cannot be set to true since the runtime complexity becomes quadratic";
            forbid("uniqueItems", why);
        }
    }

    /// Map and list types must match the type of the value, and items of sets must be atomic.
    fn topology(&mut self, schema: &Object, path: &Path<'_>) {
        let type_ = text(schema, "type");
        for (keyword, wanted, known) in
            [(MAP, "object", &["atomic", "granular"][..]), (LIST, "array", &["atomic", "set", "map"][..])]
        {
            let Some(given) = schema.get(keyword).and_then(Value::as_str) else { continue };
            if type_ != wanted {
                let why = format!("must be {wanted} if {keyword} is specified");
                let at = path.child("type");
                self.errors.push(match type_ {
                    "" => FieldError::required(&at, why),
                    type_ => FieldError::invalid(&at, type_, why),
                });
            } else if keyword == LIST && !self.leniency.old_sets {
                self.errors.extend(loose_set(schema, path));
            }
            if !known.contains(&given) {
                self.errors.push(FieldError::not_supported(&path.child(keyword), given, known));
            }
        }
    }

    fn map_lists(&mut self, schema: &Object, path: &Path<'_>) {
        let keys = list(schema, KEYS);
        let type_ = text(schema, LIST);
        if !keys.is_empty() && type_ != "map" {
            let (at, why) = (path.child(LIST), "must be map if x-kubernetes-list-map-keys is non-empty");
            self.errors.push(match schema.contains_key(LIST) {
                false => FieldError::required(&at, why),
                true => FieldError::invalid(&at, type_, why),
            });
        }
        if type_ == "map" {
            if keys.is_empty() {
                let why = "must not be empty if x-kubernetes-list-type is map";
                self.errors.push(FieldError::required(&path.child(KEYS), why));
            }
            match schema.get("items") {
                Some(Value::Object(items)) => self.keys(keys, items, path),
                Some(many @ Value::Array(_)) => {
                    let why = "must only have a single schema if x-kubernetes-list-type is map";
                    let shown = serde_json::json!({ "Schema": null, "JSONSchemas": many });
                    self.errors.push(FieldError::invalid(&path.child("items"), shown, why));
                }
                _ => {
                    let why = "must have a schema if x-kubernetes-list-type is map";
                    self.errors.push(FieldError::required(&path.child("items"), why));
                }
            }
        }
        if !self.leniency.old_keys {
            self.errors.extend(loose_keys(schema, path));
        }
    }

    fn keys(&mut self, keys: &[Value], items: &Object, path: &Path<'_>) {
        let at = path.child("items");
        let type_ = text(items, "type");
        if type_ != "object" {
            let why = "must be object if parent array's x-kubernetes-list-type is map";
            return self.errors.push(FieldError::invalid(&at.child("type"), type_, why));
        }
        let keys_path = path.child(KEYS);
        let mut seen = HashSet::new();
        for key in keys.iter().filter_map(Value::as_str) {
            let property = items.get("properties").and_then(|all| all.get(key)).and_then(Value::as_object);
            match property.map(|property| text(property, "type")) {
                Some("array" | "object") => {
                    let properties = at.child("properties");
                    let property = properties.key(key);
                    let why = "must be a scalar type if parent array's x-kubernetes-list-type is map";
                    self.errors.push(FieldError::invalid(&property.child("type"), type_, why));
                }
                Some(_) => {}
                None => {
                    let why = "entries must all be names of item properties";
                    self.errors.push(FieldError::invalid(&keys_path, Value::Array(keys.to_vec()), why));
                }
            }
            if !seen.insert(key) {
                let why = "must not contain duplicate entries";
                self.errors.push(FieldError::invalid(&keys_path, Value::Array(keys.to_vec()), why));
            }
        }
    }

    /// Checks the fields of rules, but not whether expressions compile.
    fn rules(&mut self, schema: &Object, path: &Path<'_>) {
        const REASONS: &[&str] =
            &["FieldValueDuplicate", "FieldValueForbidden", "FieldValueInvalid", "FieldValueRequired"];
        let rules = list(schema, "x-kubernetes-validations");
        let parsed = LazyCell::new(|| Schema::parse(&Value::Object(schema.clone())).ok());
        let breaks = |text: &str| text.contains(['\n', '\r']);
        for (index, rule) in rules.iter().enumerate() {
            let Value::Object(rule) = rule else { continue };
            let rules_path = path.child("x-kubernetes-validations");
            let at = rules_path.index(index);
            let of = |name: &str| text(rule, name);
            let (expression, message) = (of("rule").trim(), of("message"));
            let blank = |text: &str| !text.is_empty() && text.trim().is_empty();
            if expression.is_empty() {
                self.errors.push(FieldError::required(&at.child("rule"), "rule is not specified"));
            } else if blank(message) {
                let why = "must be non-empty if specified";
                self.errors.push(FieldError::invalid(&at.child("message"), message, why));
            } else if breaks(message.trim()) {
                self.errors.push(FieldError::invalid(
                    &at.child("message"),
                    message,
                    "must not contain line breaks",
                ));
            } else if breaks(expression) && message.is_empty() {
                let why = "message must be specified if rule contains line breaks";
                self.errors.push(FieldError::required(&at.child("message"), why));
            }
            if blank(of("messageExpression")) {
                let why = "messageExpression must be non-empty if specified";
                self.errors.push(FieldError::required(&at.child("messageExpression"), why));
            }
            if let Some(reason) = rule.get("reason").and_then(Value::as_str)
                && !REASONS.contains(&reason)
            {
                self.errors.push(FieldError::not_supported(&at.child("reason"), reason, REASONS));
            }
            if !of("fieldPath").is_empty() {
                self.field_path(parsed.as_ref(), of("fieldPath"), &at.child("fieldPath"));
            }
        }
    }

    fn field_path(&mut self, schema: Option<&Schema>, given: &str, path: &Path<'_>) {
        let mut invalid = |why: &str| self.errors.push(FieldError::invalid(path, given, why));
        if given.trim().is_empty() {
            invalid("must be non-empty if specified");
        }
        if given.contains(['\n', '\r']) {
            invalid("must not contain line breaks");
        }
        if schema.is_some_and(|schema| schema.field_path(given, true).is_err()) {
            invalid("must be a valid path");
        }
    }
}

/// A set's items must be scalars or atomic.
fn loose_set(schema: &Object, path: &Path<'_>) -> Option<FieldError> {
    let items = schema.get("items").and_then(Value::as_object).filter(|_| text(schema, LIST) == "set")?;
    let given = |keyword: &str| items.get(keyword).cloned().unwrap_or_default();
    let (keyword, loose) = match text(items, "type") {
        "array" => (LIST, items.get(LIST).is_some_and(|type_| type_ != "atomic")),
        "object" => (MAP, text(items, MAP) != "atomic"),
        _ => return None,
    };
    let why = "must be atomic as item of a list with x-kubernetes-list-type=set";
    loose.then(|| FieldError::invalid(&path.child("items").child(keyword), given(LIST), why))
}

/// Key fields of `map` lists must be required or have a default. Items of sets and maps must not be null.
fn loose_keys(schema: &Object, path: &Path<'_>) -> Vec<FieldError> {
    let type_ = text(schema, LIST);
    let Some(items) =
        schema.get("items").and_then(Value::as_object).filter(|_| matches!(type_, "set" | "map"))
    else {
        return Vec::new();
    };
    let mut errors = Vec::new();
    let nullable = |schema: &Object| schema.get("nullable") == Some(&Value::Bool(true));
    let at = path.child("items");
    if nullable(items) {
        let why = format!("cannot be nullable when x-kubernetes-list-type is {type_}");
        errors.push(FieldError::forbidden(&at.child("nullable"), why));
    }
    if type_ == "set" {
        return errors;
    }
    for key in list(schema, KEYS).iter().filter_map(Value::as_str) {
        let property = items.get("properties").and_then(|all| all.get(key)).and_then(Value::as_object);
        let Some(property) = property else { continue };
        let properties = at.child("properties");
        let at = properties.key(key);
        let required = list(items, "required").iter().any(|name| name == key);
        if !required && property.get("default").is_none_or(Value::is_null) {
            let why = "this property is in x-kubernetes-list-map-keys, so it must have a default or be a required property";
            errors.push(FieldError::required(&at.child("default"), why));
        }
        if nullable(property) {
            let why = "this property is in x-kubernetes-list-map-keys, so it cannot be nullable";
            errors.push(FieldError::forbidden(&at.child("nullable"), why));
        }
    }
    errors
}

pub(super) fn has_loose_sets(schema: &Value) -> bool {
    any_schema(schema, &|schema| loose_set(schema, &Path::new("schema")).is_some())
}

pub(super) fn has_loose_keys(schema: &Value) -> bool {
    any_schema(schema, &|schema| !loose_keys(schema, &Path::new("schema")).is_empty())
}

pub(super) fn has_unknown_types(schema: &Value) -> bool {
    any_schema(schema, &|schema| {
        let type_ = text(schema, "type");
        !type_.is_empty() && Type::from_name(type_).is_none()
    })
}

/// Whether a stored schema has defaults with members that it does not know.
pub(super) fn has_unpruned_defaults(schema: &Value) -> bool {
    fn any(schema: &Schema) -> bool {
        let unpruned = schema.default_value().is_some_and(|default| {
            let mut pruned = default.clone();
            crate::structural::prune::prune(schema, &mut pruned, schema.embedded);
            pruned != *default
        });
        unpruned || schema.children().any(any)
    }
    Schema::parse(schema).is_ok_and(|schema| any(&schema))
}
