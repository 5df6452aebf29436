//! Finds the old value for each new value, so that unchanged invalid values stay acceptable.
//!
//! Members are matched by name, items of a `map` list by their keys. Items of other lists have no old value.

use std::collections::HashMap;

use super::{ListType, Schema};
use crate::Value;

/// A new value with its old one.
#[derive(Clone, Copy, Debug)]
pub struct Correlated<'a> {
    pub schema: &'a Schema,
    pub new: &'a Value,
    pub old: &'a Value,
}

impl<'a> Correlated<'a> {
    pub fn member(self, name: &str) -> Option<Correlated<'a>> {
        let (Value::Object(new), Value::Object(old)) = (self.new, self.old) else { return None };
        Some(Correlated { schema: self.schema.member(name)?, new: new.get(name)?, old: old.get(name)? })
    }

    /// The items of the new list that have an old one, by index.
    pub fn items(self) -> Vec<Option<Correlated<'a>>> {
        let (Value::Array(new), Some(schema)) = (self.new, self.schema.items.as_deref()) else {
            return Vec::new();
        };
        let old = OldItems::new(self.schema, Some(self.old));
        new.iter().map(|new| Some(Correlated { schema, new, old: old.of(new)? })).collect()
    }

    /// Whether the value is unchanged. Members without a schema count as changed, as they do upstream.
    pub fn unchanged(self) -> bool {
        match (self.new, self.old) {
            (Value::Array(new), Value::Array(old)) => {
                if new.len() != old.len() {
                    return false;
                }
                if self.schema.list_type != Some(ListType::Map) || self.schema.list_map_keys().is_empty() {
                    return new == old;
                }
                self.items().into_iter().all(|item| item.is_some_and(Correlated::unchanged))
            }
            (Value::Object(new), Value::Object(old)) => {
                new.len() == old.len()
                    && new.keys().all(|name| self.member(name).is_some_and(Correlated::unchanged))
            }
            (new, old) => new == old,
        }
    }
}

/// Old items of a `map` list by their keys.
pub struct OldItems<'a> {
    schema: &'a Schema,
    by_key: HashMap<String, &'a Value>,
}

impl<'a> OldItems<'a> {
    /// Empty for lists of other types.
    pub fn new(schema: &'a Schema, old: Option<&'a Value>) -> OldItems<'a> {
        let mut by_key = HashMap::new();
        if schema.list_type == Some(ListType::Map)
            && let Some(Value::Array(old)) = old
        {
            for item in old {
                if let Some(key) = key(schema, item) {
                    by_key.entry(key).or_insert(item);
                }
            }
        }
        OldItems { schema, by_key }
    }

    pub fn of(&self, new: &Value) -> Option<&'a Value> {
        if self.by_key.is_empty() {
            return None;
        }
        self.by_key.get(&key(self.schema, new)?).copied()
    }
}

/// The values of an item's key fields as one text. `None` if one is missing or no scalar.
fn key(schema: &Schema, item: &Value) -> Option<String> {
    let Value::Object(members) = item else { return None };
    let keys = schema.list_map_keys();
    let mut text = String::new();
    for key in keys {
        let value = members.get(&**key)?;
        if matches!(value, Value::Null | Value::Array(_) | Value::Object(_)) {
            return None;
        }
        text.push_str(&value.to_string());
        text.push('\0');
    }
    (!keys.is_empty()).then_some(text)
}
