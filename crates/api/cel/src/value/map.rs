//! Maps created by expressions. Numeric keys of different types are equal if their numbers are equal.

use std::collections::BTreeMap;

use super::{Failure, Value};

#[derive(Clone, Debug, Default)]
pub struct BuiltMap<'a> {
    index: BTreeMap<Key, usize>,
    entries: Vec<(Value<'a>, Value<'a>)>,
    /// The value of keys that the map does not have.
    absent: Option<Box<Value<'a>>>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    Bool(bool),
    Number(i128),
    Text(Box<str>),
}

impl Key {
    fn of(value: &Value<'_>) -> Option<Key> {
        Some(match value {
            Value::Bool(value) => Key::Bool(*value),
            Value::Int(number) => Key::Number(i128::from(*number)),
            Value::Uint(number) => Key::Number(i128::from(*number)),
            Value::Double(number) if number.fract() == 0.0 && number.abs() < 2e19 => {
                Key::Number(*number as i128)
            }
            Value::String(text) => Key::Text((**text).into()),
            _ => return None,
        })
    }
}

impl<'a> BuiltMap<'a> {
    pub(crate) fn entries(&self) -> &[(Value<'a>, Value<'a>)] {
        &self.entries
    }

    pub(crate) fn get(&self, key: &Value<'_>) -> Option<&Value<'a>> {
        let known = self.index.get(&Key::of(key)?).map(|at| &self.entries[*at].1);
        known.or(self.absent.as_deref())
    }

    pub(crate) fn has(&self, key: &Value<'_>) -> bool {
        Key::of(key).is_some_and(|key| self.index.contains_key(&key))
    }

    /// Sets the value of all other keys.
    pub(crate) fn set_absent(&mut self, value: Value<'a>) {
        self.absent = Some(Box::new(value));
    }

    /// Adds an entry or replaces the one with the same key.
    pub(crate) fn set(&mut self, key: Value<'a>, value: Value<'a>) -> Result<(), Failure> {
        let name = Key::of(&key)
            .ok_or_else(|| Failure::new(format!("unsupported key type: {}", key.type_name())))?;
        match self.index.get(&name) {
            Some(at) => self.entries[*at].1 = value,
            None => {
                self.index.insert(name, self.entries.len());
                self.entries.push((key, value));
            }
        }
        Ok(())
    }

    /// Adds an entry whose key must be new.
    pub(crate) fn insert(&mut self, key: Value<'a>, value: Value<'a>) -> Result<(), Failure> {
        if self.has(&key) {
            let key = super::text::plain(&key);
            return Err(Failure::new(format!("insert failed: key {key} already exists")));
        }
        self.set(key, value)
    }
}
