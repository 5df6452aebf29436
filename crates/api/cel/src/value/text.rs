//! Converts values to text: for `string()`, `format()` and errors.

use apimachinery::status::quote;
use apimachinery::structural::validate::go_float;

use super::{Failure, Timestamp, Value};

/// The result of `string(value)`. `None` if the type has no conversion.
pub(crate) fn converted(value: &Value<'_>) -> Option<String> {
    Some(match value {
        Value::String(text) => (**text).to_owned(),
        Value::Bool(value) => value.to_string(),
        Value::Int(number) => number.to_string(),
        Value::Uint(number) => number.to_string(),
        Value::Double(number) => go_float(*number),
        Value::Timestamp(timestamp) => timestamp_text(*timestamp),
        Value::Duration(nanos) => duration_text(*nanos),
        Value::Ip(address) => address.to_string(),
        Value::Cidr(address, bits) => format!("{address}/{bits}"),
        Value::Type(name) => (*name).to_owned(),
        Value::Quantity(quantity) => quantity.to_string(),
        _ => return None,
    })
}

/// Seconds with the necessary number of digits: `1.5s`.
pub(crate) fn duration_text(nanos: i64) -> String {
    let (sign, nanos) = if nanos < 0 { ("-", nanos.unsigned_abs()) } else { ("", nanos.unsigned_abs()) };
    let (whole, fraction) = (nanos / 1_000_000_000, nanos % 1_000_000_000);
    if fraction == 0 {
        return format!("{sign}{whole}s");
    }
    let fraction = format!("{fraction:09}");
    format!("{sign}{whole}.{}s", fraction.trim_end_matches('0'))
}

fn timestamp_text(timestamp: Timestamp) -> String {
    let local = timestamp.local(timestamp.offset_s);
    if timestamp.offset_s == 0 {
        return format!("{local}Z");
    }
    let sign = if timestamp.offset_s < 0 { '-' } else { '+' };
    let minutes = timestamp.offset_s.abs() / 60;
    format!("{local}{sign}{:02}:{:02}", minutes / 60, minutes % 60)
}

/// A value in an error.
pub(crate) fn plain(value: &Value<'_>) -> String {
    converted(value).unwrap_or_else(|| value.type_name().to_owned())
}

/// The result of `%s` in `format()`. In lists and maps, strings have quotes and floats have six digits.
pub(crate) fn formatted(value: &Value<'_>) -> Result<String, Failure> {
    match value {
        Value::Null => Ok("null".to_owned()),
        Value::Bytes(bytes) => Ok(String::from_utf8_lossy(bytes).into_owned()),
        Value::List(list) => {
            let items: Result<Vec<String>, Failure> = list.iter().map(|item| nested(&item?)).collect();
            Ok(format!("[{}]", items?.join(", ")))
        }
        Value::Map(map) => {
            let mut members = Vec::with_capacity(map.len());
            for key in map.keys() {
                let value = map.get(&key)?.unwrap_or(Value::Null);
                members.push(format!("{}:{}", nested(&key)?, nested(&value)?));
            }
            members.sort();
            Ok(format!("{{{}}}", members.join(", ")))
        }
        other => converted(other)
            .ok_or_else(|| Failure::new(format!("no formatting function for {}", other.type_name()))),
    }
}

fn nested(value: &Value<'_>) -> Result<String, Failure> {
    Ok(match value {
        Value::String(text) => quote(text),
        Value::Bytes(bytes) => format!("b{}", quote(&String::from_utf8_lossy(bytes))),
        Value::Double(number) if number.is_finite() => format!("{number:.6}"),
        Value::Double(number) => quote(&go_float(*number)),
        Value::Timestamp(_) => format!("timestamp({})", quote(&plain(value))),
        Value::Duration(_) => format!("duration({})", quote(&plain(value))),
        other => formatted(other)?,
    })
}
