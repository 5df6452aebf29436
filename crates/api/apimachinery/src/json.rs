//! Reading JSON as the API server must: bounded depth, repeated members noticed, and then as Go's typed decoder would.
//!
//! `decode` turns bytes into a tree. `prune` makes the tree what a Go server would hold after reading it into the typed
//! struct and writing it again: unknown members and nulls are gone, empty values are gone where Go omits them and there
//! where Go always writes them, quantities and times are canonical. Texts of errors are upstream's.
//! Not here: defaults, validation.

mod compat;
mod empty;
mod mismatch;
mod syntax;
pub mod text;
mod typed;

use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::map::Entry;

pub use empty::RemovedFields;
pub use typed::{Decoder, TypeError, prune, prune_changed, read_sent};
pub(crate) use typed::{absent, is_omitted, is_zero, zero};

#[expect(deprecated)]
pub use self::compat::cannot_be_handled;
use crate::{Object, Value};

/// Deepest nesting of objects and lists that is read.
pub const DEPTH_MAX: usize = 100;

/// Most strict-decoding errors that are kept for one document.
pub const COMPLAINTS_MAX: usize = 100;

#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    #[error("{0}")]
    Syntax(String),
    #[error("exceeded max depth of {DEPTH_MAX}")]
    TooDeep,
}

/// Reads one JSON document. Of a repeated member the last value counts, but objects are joined, as in Go; each
/// repetition gives one error such as `duplicate field "spec.nodeName"`.
pub fn decode(bytes: &[u8]) -> Result<(Value, Vec<String>), DecodeError> {
    let mut reading = Reading::default();
    let mut deserializer = serde_json::Deserializer::from_slice(bytes);
    let value = Tree { reading: &mut reading, depth: 0 }.deserialize(&mut deserializer);
    if reading.too_deep {
        return Err(DecodeError::TooDeep);
    }
    let read = value.and_then(|value| deserializer.end().map(|()| value));
    let value = read.map_err(|_| DecodeError::Syntax(syntax::reason(bytes)))?;
    Ok((value, reading.strict_errors()))
}

/// `Value::get`, but faster for the small objects of which kinds consist: hashing the name costs more than a search.
pub(crate) fn get<'a>(owner: &'a Value, name: &str) -> Option<&'a Value> {
    const SEARCHED_MAX: usize = 24;
    let members = owner.as_object()?;
    match members.len() <= SEARCHED_MAX {
        true => members.iter().find(|(known, _)| *known == name).map(|(_, value)| value),
        false => members.get(name),
    }
}

/// Equality that looks members up by name only where their order differs. Most objects that are compared are two
/// versions of one, and a look-up costs more than the comparison of a value.
pub fn is_same(a: &Value, b: &Value) -> bool {
    match (a, b) {
        (Value::Object(a), Value::Object(b)) => {
            if a.len() != b.len() {
                return false;
            }
            for ((name, value), (other_name, other)) in a.iter().zip(b) {
                if name != other_name {
                    return a
                        .iter()
                        .all(|(name, value)| b.get(name).is_some_and(|other| is_same(value, other)));
                }
                if !is_same(value, other) {
                    return false;
                }
            }
            true
        }
        (Value::Array(a), Value::Array(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| is_same(a, b))
        }
        _ => a == b,
    }
}

/// What Go says of a document that is not of the type that it reads.
pub fn cannot_unmarshal(document: &Value, into: &str) -> String {
    format!("json: cannot unmarshal {} into Go value of type {into}", mismatch::name_of(document))
}

/// `strict decoding error: unknown field "spec.foo", duplicate field "spec.bar"`
pub fn strict(errors: &[String]) -> String {
    format!("strict decoding error: {}", errors.join(", "))
}

#[derive(Default)]
struct Reading {
    /// Paths of repeated members, completed from the inside out as parents end
    repeated: Vec<String>,
    /// Content of the objects and lists that are still being read, so that each is allocated in its final size
    members: Vec<Member>,
    items: Vec<Value>,
    too_deep: bool,
}

struct Member {
    name: String,
    value: Value,
    /// Length of `repeated` after this member was read
    repeated: usize,
}

impl Reading {
    /// Creates an object from the members after `begin`.
    fn object(&mut self, begin: usize) -> Object {
        let mut object = Object::with_capacity(self.members.len() - begin);
        let mut more = 0;
        for Member { name, value, repeated } in self.members.drain(begin..) {
            match object.entry(name) {
                Entry::Vacant(place) => {
                    place.insert(value);
                }
                Entry::Occupied(mut known) => {
                    if self.repeated.len() < COMPLAINTS_MAX {
                        self.repeated.insert(repeated + more, known.key().clone());
                        more += 1;
                    }
                    join(known.get_mut(), value);
                }
            }
        }
        object
    }

    fn strict_errors(self) -> Vec<String> {
        self.repeated.into_iter().map(|path| format!("duplicate field \"{path}\"")).collect()
    }
}

/// Puts `name` in front of the paths that were recorded since there were `from` of them.
pub(crate) fn prefix(paths: &mut [String], from: usize, name: impl Fn(&str) -> String) {
    for path in paths.iter_mut().skip(from) {
        *path = name(path);
    }
}

pub(crate) fn member(name: &str, inner: &str) -> String {
    if inner.starts_with('[') { format!("{name}{inner}") } else { format!("{name}.{inner}") }
}

pub(crate) fn item(index: usize, inner: &str) -> String {
    if inner.starts_with('[') { format!("[{index}]{inner}") } else { format!("[{index}].{inner}") }
}

/// A member's second value meets the first one.
fn join(known: &mut Value, again: Value) {
    match (known, again) {
        (Value::Object(known), Value::Object(again)) => {
            for (name, value) in again {
                match known.get_mut(&name) {
                    Some(known) => join(known, value),
                    None => {
                        known.insert(name, value);
                    }
                }
            }
        }
        (known, again) => *known = again,
    }
}

struct Tree<'a> {
    reading: &'a mut Reading,
    depth: usize,
}

impl Tree<'_> {
    fn deeper<E: serde::de::Error>(&mut self) -> Result<usize, E> {
        if self.depth >= DEPTH_MAX {
            self.reading.too_deep = true;
            return Err(E::custom("exceeded max depth"));
        }
        Ok(self.depth + 1)
    }
}

impl<'de> DeserializeSeed<'de> for Tree<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Tree<'_> {
    type Value = Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("any JSON value")
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(Value::from(value))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(Value::from(value))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(Value::from(value))
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(Value::String(value.to_owned()))
    }

    fn visit_string<E>(self, value: String) -> Result<Value, E> {
        Ok(Value::String(value))
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_none<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(self)
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut items: A) -> Result<Value, A::Error> {
        let depth = self.deeper()?;
        let begin = self.reading.items.len();
        loop {
            let from = self.reading.repeated.len();
            let Some(value) = items.next_element_seed(Tree { reading: self.reading, depth })? else { break };
            let index = self.reading.items.len() - begin;
            prefix(&mut self.reading.repeated, from, |inner| item(index, inner));
            self.reading.items.push(value);
        }
        Ok(Value::Array(self.reading.items.split_off(begin)))
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut members: A) -> Result<Value, A::Error> {
        let depth = self.deeper()?;
        let begin = self.reading.members.len();
        while let Some(name) = members.next_key::<String>()? {
            let from = self.reading.repeated.len();
            let value = members.next_value_seed(Tree { reading: self.reading, depth })?;
            prefix(&mut self.reading.repeated, from, |inner| member(&name, inner));
            let repeated = self.reading.repeated.len();
            self.reading.members.push(Member { name, value, repeated });
        }
        Ok(Value::Object(self.reading.object(begin)))
    }
}

#[cfg(test)]
mod tests;
