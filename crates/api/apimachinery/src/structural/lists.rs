//! Checks that items of `set` lists and keys of `map` lists occur only once.

use std::collections::HashMap;

use super::{ListType, Schema};
use crate::status::{FieldError, Path};
use crate::{Object, Value};

/// Checks all lists in an object.
pub(super) fn validate(schema: &Schema, object: &Value, errors: &mut Vec<FieldError>) {
    members(schema, object, None, errors);
}

fn members(schema: &Schema, value: &Value, path: Option<&Path<'_>>, errors: &mut Vec<FieldError>) {
    let Value::Object(members) = value else { return };
    for (name, value) in members {
        let below = match (path, schema.property(name)) {
            (Some(path), Some(_)) => path.child(name),
            (Some(path), None) => path.key(name),
            (None, _) => Path::new(name),
        };
        if let Some(schema) = schema.member(name) {
            value_(schema, value, &below, errors);
        }
    }
}

fn value_(schema: &Schema, value: &Value, path: &Path<'_>, errors: &mut Vec<FieldError>) {
    let Value::Array(items) = value else { return members(schema, value, Some(path), errors) };
    match schema.list_type {
        Some(ListType::Set) => {
            for index in repeated(items) {
                errors.push(FieldError::duplicate(&path.index(index), items[index].clone()));
            }
        }
        Some(ListType::Map) => keyed(schema, items, path, errors),
        Some(ListType::Atomic) | None => {}
    }
    if let Some(schema) = &schema.items {
        for (index, item) in items.iter().enumerate() {
            value_(schema, item, &path.index(index), errors);
        }
    }
}

fn keyed(schema: &Schema, items: &[Value], path: &Path<'_>, errors: &mut Vec<FieldError>) {
    if let Some(index) = items.iter().position(|item| !item.is_object() && !item.is_null()) {
        let why = "must be an object for an array of list-type map";
        errors.push(FieldError::invalid(&path.index(index), items[index].clone(), why));
        return;
    }
    let keys: Vec<Value> = items.iter().map(|item| keys_of(schema, item)).collect();
    for index in repeated(&keys) {
        errors.push(FieldError::duplicate(&path.index(index), keys[index].clone()));
    }
}

/// The key fields of an item, as an object.
fn keys_of(schema: &Schema, item: &Value) -> Value {
    let found =
        schema.list_map_keys().iter().filter_map(|key| Some(((**key).to_owned(), item.get(&**key)?.clone())));
    Value::Object(found.collect::<Object>())
}

/// Indexes of repeated values.
fn repeated(items: &[Value]) -> Vec<usize> {
    let mut seen: HashMap<String, usize> = HashMap::new();
    let mut found = Vec::new();
    for (index, item) in items.iter().enumerate() {
        let times = seen.entry(canonical(item)).or_default();
        *times += 1;
        if *times == 2 {
            found.push(index);
        }
    }
    found
}

/// JSON with sorted members: equal values have equal texts.
pub(super) fn canonical(value: &Value) -> String {
    fn write(value: &Value, out: &mut String) {
        match value {
            Value::Object(members) => {
                let mut sorted: Vec<(&String, &Value)> = members.iter().collect();
                sorted.sort_by_key(|(name, _)| *name);
                out.push('{');
                for (name, value) in sorted {
                    out.push_str(&Value::from(name.as_str()).to_string());
                    write(value, out);
                }
                out.push('}');
            }
            Value::Array(items) => {
                out.push('[');
                for item in items {
                    write(item, out);
                    out.push(',');
                }
                out.push(']');
            }
            scalar => out.push_str(&scalar.to_string()),
        }
    }
    let mut out = String::new();
    write(value, &mut out);
    out
}
