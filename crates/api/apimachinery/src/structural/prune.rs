//! Removes fields that the schema does not have, and unnecessary nulls.

use super::Schema;
use crate::Value;
use crate::json::{self, COMPLAINTS_MAX};

/// Fields that every resource has, independently of its schema.
const OF_EVERY_RESOURCE: [&str; 3] = ["apiVersion", "kind", "metadata"];

/// Removes unknown members. Returns their paths, such as `spec.items[0].color`, sorted, at most [`COMPLAINTS_MAX`] of
/// them. `resource` is true for a whole object, whose metadata stays.
pub fn prune(schema: &Schema, value: &mut Value, resource: bool) -> Vec<String> {
    let mut unknown = Vec::new();
    let node =
        Node { schema: Some(schema), resource: resource || schema.embedded, keeps: schema.preserve_unknown };
    node.prune(value, &mut unknown);
    unknown.sort();
    unknown
}

/// The description of a value.
#[derive(Clone, Copy)]
struct Node<'a> {
    schema: Option<&'a Schema>,
    /// A resource: the schema does not apply to `apiVersion`, `kind` and `metadata`.
    resource: bool,
    /// Unknown members are kept.
    keeps: bool,
}

impl<'a> Node<'a> {
    fn of(schema: Option<&'a Schema>) -> Node<'a> {
        Node {
            schema,
            resource: schema.is_some_and(|schema| schema.embedded),
            keeps: schema.is_some_and(|schema| schema.preserve_unknown),
        }
    }

    fn prune(self, value: &mut Value, unknown: &mut Vec<String>) {
        match value {
            Value::Object(members) => members.retain(|name, value| {
                if self.resource && OF_EVERY_RESOURCE.contains(&name.as_str()) {
                    return true;
                }
                let Some(below) = self.member(name) else {
                    if !self.keeps && unknown.len() < COMPLAINTS_MAX {
                        unknown.push(name.clone());
                    }
                    return self.keeps;
                };
                let from = unknown.len();
                below.prune(value, unknown);
                json::prefix(unknown, from, |inner| json::member(name, inner));
                true
            }),
            Value::Array(items) => {
                let schema = self.schema.and_then(|schema| schema.items.as_deref());
                if self.keeps && schema.is_none() {
                    return;
                }
                let below = Node::of(schema);
                let below = Node { keeps: self.keeps || below.keeps, ..below };
                for (index, item) in items.iter_mut().enumerate() {
                    let from = unknown.len();
                    below.prune(item, unknown);
                    json::prefix(unknown, from, |inner| json::item(index, inner));
                }
            }
            _ => {}
        }
    }

    /// `None` for a member that the schema does not know.
    fn member(self, name: &str) -> Option<Node<'a>> {
        let schema = self.schema?;
        if let Some(property) = schema.property(name) {
            return Some(Node::of(Some(property)));
        }
        // `additionalProperties: true` allows the member and describes none of its content.
        schema.additional.as_ref().map(|_| Node::of(schema.additional_values()))
    }
}

/// Removes null members if the schema does not allow null and has no default for them.
pub fn drop_nulls(schema: Option<&Schema>, value: &mut Value) {
    let meaningless = |schema: Option<&Schema>, value: &Value| {
        value.is_null() && schema.is_some_and(|schema| !schema.nullable && schema.default_value().is_none())
    };
    match value {
        Value::Object(members) => {
            members.retain(|name, value| {
                let schema = schema.and_then(|schema| schema.member(name));
                if meaningless(schema, value) {
                    return false;
                }
                drop_nulls(schema, value);
                true
            });
        }
        Value::Array(items) => {
            let schema = schema.and_then(|schema| schema.items.as_deref());
            items.iter_mut().for_each(|item| drop_nulls(schema, item));
        }
        _ => {}
    }
}
