//! JSON data interpreted by its schema. Without a schema, the JSON type determines the type.

use std::sync::Arc;

use apimachinery::structural::{Schema, Type};
use apimachinery::{Object, duration};
use base64::Engine as _;
use jiff::SignedDuration;
use jiff::civil::DateTime;
use serde_json::Value as Json;

use super::{Evaluated, Failure, List, Map, Text, Timestamp, Value};
use crate::declare::{describes_itself, escape, of_every_resource, unescape};

/// Items of an array.
#[derive(Clone, Copy, Debug)]
pub struct DataList<'a> {
    pub(super) items: &'a [Json],
    /// Of the list
    pub(super) schema: Option<&'a Schema>,
}

/// Members of an object.
#[derive(Clone, Copy, Debug)]
pub struct DataMap<'a> {
    pub(super) members: &'a Object,
    pub(super) schema: Option<&'a Schema>,
    /// `apiVersion`, `kind` and names exist even if the schema does not declare them.
    pub(super) resource: bool,
}

/// Converts JSON to a value. `resource` is true for a whole object.
pub fn of_json<'a>(json: &'a Json, schema: Option<&'a Schema>, resource: bool) -> Evaluated<'a> {
    match schema {
        Some(schema) => with_schema(json, schema, resource || schema.embedded),
        None => Ok(as_it_is(json)),
    }
}

fn as_it_is(json: &Json) -> Value<'_> {
    match json {
        Json::Null => Value::Null,
        Json::Bool(value) => Value::Bool(*value),
        Json::Number(number) => match number.as_i64() {
            Some(number) => Value::Int(number),
            None => Value::Double(number.as_f64().unwrap_or_default()),
        },
        Json::String(text) => Value::String(Text::Borrowed(text)),
        Json::Array(items) => Value::List(List::Data(DataList { items, schema: None })),
        Json::Object(members) => Value::Map(Map::Data(DataMap { members, schema: None, resource: false })),
    }
}

/// Go's name for the type of a value.
fn go_type(json: &Json) -> &'static str {
    match json {
        Json::Null => "<nil>",
        Json::Bool(_) => "bool",
        Json::Number(number) if number.is_i64() => "int64",
        Json::Number(_) => "float64",
        Json::String(_) => "string",
        Json::Array(_) => "[]interface {}",
        Json::Object(_) => "map[string]interface {}",
    }
}

fn with_schema<'a>(json: &'a Json, schema: &'a Schema, resource: bool) -> Evaluated<'a> {
    let wrong = |text: &'static str| Err(Failure::new(text));
    let type_error =
        |wanted: &str| Err(Failure::new(format!("invalid data, expected {wanted}, got {}", go_type(json))));
    if json.is_null() {
        return match schema.nullable {
            true => Ok(Value::Null),
            false => wrong("invalid data, got null for schema with nullable=false"),
        };
    }
    if schema.int_or_string {
        return match json {
            Json::String(_) => Ok(as_it_is(json)),
            Json::Number(number) if number.is_i64() => Ok(as_it_is(json)),
            _ => wrong("invalid data, expected XIntOrString value to be either a string or integer"),
        };
    }
    match (schema.type_, json) {
        (Some(Type::Object), Json::Object(members)) => {
            Ok(Value::Map(Map::Data(DataMap { members, schema: Some(schema), resource })))
        }
        (Some(Type::Object), _) => {
            wrong("invalid data, expected a map for the provided schema with type=object")
        }
        (Some(Type::Array), Json::Array(items)) => {
            Ok(Value::List(List::Data(DataList { items, schema: Some(schema) })))
        }
        (Some(Type::Array), _) => {
            wrong("invalid data, expected an array for the provided schema with type=array")
        }
        (Some(Type::String), Json::String(text)) => formatted(text, schema.format()),
        (Some(Type::String), _) => type_error("string"),
        (Some(Type::Number), Json::Number(number)) => Ok(Value::Double(number.as_f64().unwrap_or_default())),
        (Some(Type::Number), _) => type_error("float"),
        (Some(Type::Integer), Json::Number(number)) if number.is_i64() => Ok(as_it_is(json)),
        (Some(Type::Integer), _) => type_error("int"),
        (Some(Type::Boolean), Json::Bool(value)) => Ok(Value::Bool(*value)),
        (Some(Type::Boolean), _) => type_error("bool"),
        (None, json) => Ok(Value::Unseen(json)),
    }
}

fn formatted<'a>(text: &'a str, format: &str) -> Evaluated<'a> {
    let invalid = |what: &str| Err(Failure::new(format!("Invalid {what} {text}")));
    match format {
        "duration" => duration::parse_words(text)
            .map_or_else(|| invalid("duration"), |nanos| Ok(Value::Duration(nanos))),
        "date" => {
            let whole = format!("{text}T00:00:00Z");
            let instant = (text.len() == 10).then(|| parse_timestamp(&whole)).flatten();
            instant.map_or_else(|| invalid("date formatted string"), |instant| Ok(Value::Timestamp(instant)))
        }
        "date-time" => {
            // A time without a time zone is in UTC.
            let instant = parse_timestamp(text).or_else(|| parse_timestamp(&format!("{text}Z")));
            instant.map_or_else(
                || invalid("date-time formatted string"),
                |instant| Ok(Value::Timestamp(instant)),
            )
        }
        "byte" => {
            let bytes = base64::engine::general_purpose::STANDARD
                .decode(text)
                .or_else(|_| base64::engine::general_purpose::URL_SAFE.decode(text));
            bytes.map_or_else(|_| invalid("byte formatted string"), |bytes| Ok(Value::Bytes(bytes.into())))
        }
        _ => Ok(Value::String(Text::Borrowed(text))),
    }
}

/// RFC 3339 with seconds and a time zone, from the year 1 on.
pub(crate) fn parse_timestamp(text: &str) -> Option<Timestamp> {
    let bytes = text.as_bytes();
    let shape = bytes.len() >= 20
        && text.is_ascii()
        && bytes[4] == b'-'
        && bytes[7] == b'-'
        && bytes[10] == b'T'
        && bytes[13] == b':'
        && bytes[16] == b':'
        && bytes[17] < b'6'
        && bytes[..4].iter().all(u8::is_ascii_digit);
    if !shape || &bytes[..4] == b"0000" {
        return None;
    }
    let rest = &text[19..];
    let zone = match rest.strip_prefix('.') {
        Some(fraction) => {
            let digits = fraction.bytes().take_while(u8::is_ascii_digit).count();
            (1..=9).contains(&digits).then(|| &fraction[digits..])?
        }
        None => rest,
    };
    let offset_s = match zone.as_bytes() {
        b"Z" => 0,
        [sign @ (b'+' | b'-'), _, _, b':', _, _] => {
            let (hours, minutes): (u8, u8) = (zone[1..3].parse().ok()?, zone[4..].parse().ok()?);
            if hours > 23 || minutes > 59 {
                return None;
            }
            let seconds = (i32::from(hours) * 60 + i32::from(minutes)) * 60;
            if *sign == b'-' { -seconds } else { seconds }
        }
        _ => return None,
    };
    let local: DateTime = text[..text.len() - zone.len()].parse().ok()?;
    Timestamp { utc: local, offset_s }.plus(SignedDuration::from_secs(-i64::from(offset_s)))
}

impl<'a> DataList<'a> {
    pub(super) fn len(&self) -> usize {
        self.items.len()
    }

    pub(super) fn get(&self, index: usize) -> Option<Evaluated<'a>> {
        let json = self.items.get(index)?;
        let items = self.schema.and_then(|schema| schema.items.as_deref());
        Some(of_json(json, items, false))
    }
}

/// The values of the key fields of an item, for lists with keys.
pub(crate) fn keys_of<'a>(schema: &Schema, item: &Value<'a>) -> Result<Vec<Value<'a>>, Failure> {
    let Value::Map(item) = item else { return Err(Failure::NO_OVERLOAD) };
    let value = |key: &str| {
        let key = escape(key).unwrap_or_else(|| key.to_owned());
        Ok(item.get(&Value::text(key))?.unwrap_or(Value::Null))
    };
    schema.list_map_keys().iter().map(|key| value(key)).collect()
}

impl<'a> DataMap<'a> {
    /// Whether this is an object with named fields, not a map.
    fn is_object(&self) -> bool {
        self.resource || self.schema.is_some_and(|schema| schema.properties().len() > 0)
    }

    pub(super) fn len(&self) -> usize {
        self.members.len()
    }

    fn member(&self, name: &str) -> Option<&'a Schema> {
        let known =
            of_every_resource(name).filter(|_| self.resource && !self.schema.is_some_and(describes_itself));
        known.or_else(|| self.schema.and_then(|schema| schema.member(name)))
    }

    pub(super) fn get(&self, key: &str) -> Result<Option<Value<'a>>, Failure> {
        let Some(schema) = self.schema else {
            return Ok(self.members.get(key).map(as_it_is));
        };
        let is_object = self.is_object();
        let name = if is_object { unescape(key) } else { Some(key.to_owned()) };
        let Some((name, json)) = name.and_then(|name| self.members.get_key_value(&name)) else {
            return Ok(None);
        };
        // A null field counts as absent.
        if is_object && json.is_null() {
            return Ok(None);
        }
        match self.member(name) {
            Some(member) => of_json(json, Some(member), false).map(Some),
            None if schema.type_.is_none() => Ok(Some(as_it_is(json))),
            None => Ok(None),
        }
    }

    pub(super) fn keys(&self) -> Vec<Value<'a>> {
        let visible = self.members.keys().filter(|name| self.schema.is_none() || self.member(name).is_some());
        let shown = |name: &'a String| match self.is_object().then(|| escape(name)).flatten() {
            Some(escaped) if escaped != *name => Value::String(Text::Shared(Arc::from(escaped))),
            _ => Value::String(Text::Borrowed(name)),
        };
        visible.map(shown).collect()
    }
}
