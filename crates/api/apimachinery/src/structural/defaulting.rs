//! Defaults of a schema, written into objects.

use super::{Schema, Type, prune};
use crate::Value;

/// Limit of the defaults that one object gets, in bytes: a list of empty objects can ask for gigabytes. An object that
/// reaches it is too large to be stored.
const ADDED_BYTES_MAX: usize = 16 << 20;

/// Adds what is absent and has a default. A null counts as absent unless the schema allows it.
pub fn apply(schema: &Schema, value: &mut Value) {
    Defaults { room_bytes: ADDED_BYTES_MAX }.add(schema, value);
}

struct Defaults {
    room_bytes: usize,
}

impl Defaults {
    fn add(&mut self, schema: &Schema, value: &mut Value) {
        match value {
            Value::Object(members) => {
                for (name, property) in schema.properties() {
                    if let Some(default) = property.default_value()
                        && is_absent(property, members.get(name))
                        && self.has_room(name.len() + size_bytes(default))
                    {
                        members.insert(name.to_owned(), default.clone());
                    }
                }
                for (name, value) in members.iter_mut() {
                    if let Some(property) = schema.property(name) {
                        self.add(property, value);
                    } else if let Some(values) = schema.additional_values() {
                        self.fill(values, value);
                    }
                }
            }
            Value::Array(items) => {
                if let Some(schema) = &schema.items {
                    items.iter_mut().for_each(|item| self.fill(schema, item));
                }
            }
            _ => {}
        }
    }

    fn fill(&mut self, schema: &Schema, value: &mut Value) {
        if value.is_null()
            && !schema.nullable
            && let Some(default) = schema.default_value()
            && self.has_room(size_bytes(default))
        {
            *value = default.clone();
        }
        self.add(schema, value);
    }

    fn has_room(&mut self, bytes: usize) -> bool {
        let rest = self.room_bytes.checked_sub(bytes);
        self.room_bytes = rest.unwrap_or(0);
        rest.is_some()
    }
}

fn is_absent(schema: &Schema, value: Option<&Value>) -> bool {
    value.is_none_or(|value| value.is_null() && !schema.nullable)
}

/// About as long as its text.
pub(crate) fn size_bytes(value: &Value) -> usize {
    const NODE_BYTES: usize = 4;
    NODE_BYTES
        + match value {
            Value::String(text) => text.len(),
            Value::Array(items) => items.iter().map(size_bytes).sum(),
            Value::Object(members) => {
                members.iter().map(|(name, value)| name.len() + NODE_BYTES + size_bytes(value)).sum()
            }
            _ => 0,
        }
}

impl Schema {
    /// Takes out of all defaults what the schema does not know. New definitions cannot have such defaults; those of
    /// older servers can.
    pub fn prune_defaults(&mut self) {
        if let Some(default) = self.extras.as_ref().and_then(|extras| extras.default.clone())
            && matches!(self.type_, Some(Type::Object | Type::Array))
        {
            let mut pruned = default;
            prune::prune(self, &mut pruned, self.embedded);
            if let Some(extras) = &mut self.extras {
                extras.default = Some(pruned);
            }
        }
        self.properties.iter_mut().for_each(|(_, property)| property.prune_defaults());
        if let Some(items) = &mut self.items {
            items.prune_defaults();
        }
        if let Some(super::Additional::Values(values)) = &mut self.additional {
            values.prune_defaults();
        }
    }
}
