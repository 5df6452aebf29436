//! Converts values to JSON, for patches of policies.

use apimachinery::Object;
use apimachinery::status::quote;
use base64::Engine as _;
use serde_json::Value as Json;

use super::{List, Map, Value, text};

/// Larger integers become strings, as in protobuf's JSON.
const EXACT_MAX: u64 = 1 << 53;

/// The error names the value that cannot be converted.
pub fn to_json(value: &Value<'_>) -> Result<Json, String> {
    Ok(match value {
        Value::Null | Value::Optional(None) => Json::Null,
        Value::Bool(value) => Json::Bool(*value),
        Value::Int(number) if number.unsigned_abs() > EXACT_MAX => Json::String(number.to_string()),
        Value::Int(number) => Json::from(*number),
        Value::Uint(number) if *number > EXACT_MAX => Json::String(number.to_string()),
        Value::Uint(number) => Json::from(*number),
        Value::Double(number) if number.fract() == 0.0 && number.abs() <= EXACT_MAX as f64 => {
            Json::from(*number as i64)
        }
        Value::Double(number) => Json::from(*number),
        Value::String(text) => Json::String((**text).to_owned()),
        Value::Bytes(bytes) => Json::String(base64::engine::general_purpose::STANDARD.encode(bytes)),
        Value::Unseen(json) => (*json).clone(),
        Value::Optional(Some(value)) => return to_json(value),
        Value::List(list) => {
            let items = list.iter().map(|item| to_json(&item.map_err(|failure| failure.to_string())?));
            Json::Array(items.collect::<Result<_, String>>()?)
        }
        Value::Map(map) => {
            let mut members = Object::new();
            for key in map.keys() {
                let Value::String(name) = &key else {
                    let key_text = text::plain(&key);
                    return Err(format!(
                        "map key {} is of type {}, not string",
                        quote(&key_text),
                        key.type_name()
                    ));
                };
                let value = map.get(&key).map_err(|failure| failure.to_string())?.unwrap_or(Value::Null);
                members.insert((**name).to_owned(), to_json(&value)?);
            }
            Json::Object(members)
        }
        Value::Struct(structure) => {
            let members =
                structure.members.iter().map(|(name, value)| Ok(((**name).to_owned(), to_json(value)?)));
            Json::Object(members.collect::<Result<_, String>>()?)
        }
        other => match text::converted(other) {
            Some(text) => Json::String(text),
            None => return Err(format!("a value of type {} has no JSON", other.type_name())),
        },
    })
}

/// Finds parts whose type does not match their position: in `Object{spec: Object.status{}}` it is `Object.status`.
pub(crate) fn misnamed(value: &Value<'_>, place: &str, found: &mut Vec<String>) {
    match value {
        Value::Struct(structure) => {
            if *structure.name != *place {
                found.push(format!(
                    "unexpected type name {}, expected {}, which matches field name path from root Object type",
                    quote(&structure.name),
                    quote(place)
                ));
            }
            for (name, value) in &structure.members {
                misnamed(value, &format!("{place}.{name}"), found);
            }
        }
        Value::List(List::Built(items)) => items.iter().for_each(|item| misnamed(item, place, found)),
        Value::Map(Map::Built(map)) => {
            map.entries().iter().for_each(|(_, value)| misnamed(value, place, found));
        }
        // Data of an object has no such types.
        _ => {}
    }
}
