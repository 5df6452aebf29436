//! Checks a configuration against the schema before it is merged.
//!
//! The texts are those of structured-merge-diff (`typed/validate.go`), which prints Go values. Lists and maps that a
//! manager owns as a whole are checked, too. Not here: validation of the merged object.

use std::collections::BTreeSet;

use super::custom::Custom;
use super::shape::{Scalar, Shape, View};
use super::walk::{Parts, parts};
use crate::Value;
use crate::patch::go_text;
use crate::schema::Kind;
use crate::structural::Type;

/// Finds undeclared fields, values of a wrong type, items without keys, and repeated items.
pub(super) fn validate<'s>(
    view: View<'s>,
    shape: Shape<'s>,
    value: &Value,
    path: &str,
    errors: &mut Vec<String>,
) {
    match parts(shape, Some(value)) {
        Parts::Leaf => {
            let expected = match shape {
                Shape::Leaf | Shape::Free => return,
                Shape::Struct(_) | Shape::Map(_) | Shape::Custom(_) => "map",
                Shape::Set | Shape::Keyed(..) | Shape::CustomKeyed(..) => "list",
            };
            errors.push(format!("{path}: expected {expected}, got &{{{}}}", go_text(value)));
        }
        Parts::Map(fields) => {
            for (name, value) in fields.into_iter().flatten() {
                let path = format!("{path}.{name}");
                match (view.member(shape, name), view.kind_of(shape, name)) {
                    (None, _) => return errors.push(format!("{path}: field not declared in schema")),
                    (Some(Shape::Leaf), Some(kind)) => piece(view, kind, value, &path, errors),
                    (Some(Shape::Leaf), None) => {
                        if let Shape::Custom(parent) = shape
                            && let Some(member) = parent.child(name)
                        {
                            custom_piece(view, member, value, &path, errors);
                        }
                    }
                    (Some(below), _) => validate(view, below, value, &path, errors),
                }
            }
        }
        Parts::List(items) => {
            let mut seen = BTreeSet::new();
            for (index, item) in items.iter().enumerate() {
                match view.step(shape, item) {
                    Ok(step) if seen.contains(&step) => {
                        errors.push(format!("{path}: duplicate entries for key {step}"));
                    }
                    Ok(step) => {
                        validate(view, view.item(shape), item, &format!("{path}{step}"), errors);
                        seen.insert(step);
                    }
                    Err(error) => return errors.push(format!("{path}: element {index}: {error}")),
                }
            }
        }
    }
}

/// Checks a scalar, or a list or map that is owned as a whole.
fn piece(view: View<'_>, kind: &Kind, value: &Value, path: &str, errors: &mut Vec<String>) {
    match (kind, value) {
        (_, Value::Null) => {}
        (Kind::Ref(name), Value::Object(_)) => {
            let Some(type_) = view.schema.type_(name) else { return };
            validate(view, Shape::Struct(type_), value, path, errors);
        }
        (Kind::Map(kind), Value::Object(members)) => {
            members
                .iter()
                .for_each(|(name, value)| piece(view, kind, value, &format!("{path}.{name}"), errors));
        }
        (Kind::Array(kind), Value::Array(items)) => {
            for (index, item) in items.iter().enumerate() {
                piece(view, kind, item, &format!("{path}[{index}]"), errors);
            }
        }
        (Kind::Ref(_) | Kind::Map(_), _) => {
            errors.push(format!("{path}: expected map, got &{{{}}}", go_text(value)));
        }
        (Kind::Array(_), _) => errors.push(format!("{path}: expected list, got &{{{}}}", go_text(value))),
        _ => errors.extend(type_error(Scalar::of(kind), value, path)),
    }
}

/// The same for a value of a custom resource.
fn custom_piece<'s>(view: View<'s>, custom: Custom<'s>, value: &Value, path: &str, errors: &mut Vec<String>) {
    let scalar = match (custom.type_(), value) {
        (None, _) | (_, Value::Null) => return,
        (Some(Type::Object), _) => return validate(view, Shape::Custom(custom), value, path, errors),
        (Some(Type::Array), Value::Array(values)) => {
            let Some(items) = custom.items() else { return };
            for (index, item) in values.iter().enumerate() {
                let path = format!("{path}[{index}]");
                match items.shape() {
                    Shape::Leaf => custom_piece(view, items, item, &path, errors),
                    shape => validate(view, shape, item, &path, errors),
                }
            }
            return;
        }
        (Some(Type::Array), _) => {
            return errors.push(format!("{path}: expected list, got &{{{}}}", go_text(value)));
        }
        (Some(Type::String), _) => Scalar::Text,
        (Some(Type::Integer | Type::Number), _) => Scalar::Number,
        (Some(Type::Boolean), _) => Scalar::Flag,
    };
    errors.extend(type_error(Some(scalar), value, path));
}

fn type_error(expected: Option<Scalar>, value: &Value, path: &str) -> Option<String> {
    match (expected?, value) {
        (_, Value::Null)
        | (Scalar::Number, Value::Number(_))
        | (Scalar::Text, Value::String(_))
        | (Scalar::Flag, Value::Bool(_)) => None,
        (Scalar::Number, _) => {
            Some(format!("{path}: expected numeric (int or float), got {}", go_type(value)))
        }
        (Scalar::Text, _) => {
            let shown = go_syntax(value);
            Some(format!("{path}: expected string, got &value.valueUnstructured{{Value:{shown}}}"))
        }
        (Scalar::Flag, _) => Some(format!("{path}: expected boolean, got &{{{}}}", go_text(value))),
    }
}

/// As Go's `%T` names it.
fn go_type(value: &Value) -> &'static str {
    match value {
        Value::Null => "<nil>",
        Value::Bool(_) => "bool",
        Value::Number(number) if number.is_f64() => "float64",
        Value::Number(_) => "int64",
        Value::String(_) => "string",
        Value::Array(_) => "[]interface {}",
        Value::Object(_) => "map[string]interface {}",
    }
}

/// As Go's `%#v` writes it.
fn go_syntax(value: &Value) -> String {
    let joined = |parts: Vec<String>| format!("{}{{{}}}", go_type(value), parts.join(", "));
    match value {
        Value::Null => "interface {}(nil)".to_owned(),
        Value::Array(items) => joined(items.iter().map(go_syntax).collect()),
        Value::Object(members) => {
            joined(members.iter().map(|(name, value)| format!("{name:?}:{}", go_syntax(value))).collect())
        }
        scalar => scalar.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::schema::Schema;

    #[test]
    fn values_of_another_type_are_named_as_go_prints_them() {
        let view = View { schema: Schema::builtin(), custom: None };
        for (spec, expected) in [
            (json!({"replicas": 3, "paused": true, "strategy": {"rollingUpdate": {"maxSurge": "5%"}}}), ""),
            (json!({"replicas": "x"}), ".spec.replicas: expected numeric (int or float), got string"),
            (json!({"paused": "yes"}), ".spec.paused: expected boolean, got &{yes}"),
            (json!([]), ".spec: expected map, got &{[]}"),
            (
                json!({"selector": {"matchLabels": {"a": 1}}}),
                ".spec.selector.matchLabels.a: expected string, got &value.valueUnstructured{Value:1}",
            ),
            (
                json!({"template": {"spec": {"nodeName": {}, "containers": {}}}}),
                ".spec.template.spec.nodeName: expected string, got &value.valueUnstructured{Value:map[string]interface {}{}}\n\
                 .spec.template.spec.containers: expected list, got &{map[]}",
            ),
            (
                json!({"template": {"metadata": {"nope": 1}}}),
                ".spec.template.metadata.nope: field not declared in schema",
            ),
        ] {
            let mut errors = Vec::new();
            let config = json!({"metadata": {"labels": {"a": "b"}}, "spec": spec});
            validate(view, view.root("apps.v1.Deployment"), &config, "", &mut errors);
            assert_eq!(errors.join("\n"), expected);
        }
    }
}
