//! Reads JSON objects by dotted paths (`spec.template.spec`). An absent field reads as empty.
//!
//! Not here: metadata (apimachinery's `meta`), conditions (conditions.rs), comparing (equality.rs).

use apimachinery::{Value, time};
use serde_json::json;

static NULL: Value = Value::Null;

pub(crate) fn at<'a>(value: &'a Value, path: &str) -> &'a Value {
    path.split('.').try_fold(value, |value, field| value.get(field)).unwrap_or(&NULL)
}

pub(crate) fn text<'a>(value: &'a Value, path: &str) -> &'a str {
    at(value, path).as_str().unwrap_or_default()
}

pub(crate) fn number(value: &Value, path: &str) -> Option<i64> {
    at(value, path).as_i64()
}

/// 0 when the field is absent.
pub(crate) fn count(value: &Value, path: &str) -> i64 {
    number(value, path).unwrap_or(0)
}

pub(crate) fn flag(value: &Value, path: &str) -> bool {
    at(value, path).as_bool().unwrap_or(false)
}

pub(crate) fn list<'a>(value: &'a Value, path: &str) -> &'a [Value] {
    at(value, path).as_array().map(Vec::as_slice).unwrap_or_default()
}

/// Seconds since the Unix epoch.
pub(crate) fn time_s(value: &Value, path: &str) -> Option<i64> {
    time::parse_s(text(value, path))
}

/// An object of counts without zeros, as Go writes it.
pub(crate) fn counts(fields: &[(&str, i64)]) -> Value {
    let fields = fields.iter().filter(|(_, count)| *count != 0);
    Value::Object(fields.map(|(name, count)| ((*name).to_owned(), json!(count))).collect())
}

/// A number, or a percentage of `total`.
pub(crate) fn share(value: &Value, total: i64, round_up: bool) -> i64 {
    let Some(text) = value.as_str() else { return value.as_i64().unwrap_or(0) };
    let product = text.trim_end_matches('%').parse::<i64>().unwrap_or(0).saturating_mul(total);
    if round_up { product.saturating_add(99) / 100 } else { product / 100 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_are_rounded_as_asked() {
        for (value, total, up, down) in [
            (json!("25%"), 10, 3, 2),
            (json!("25%"), 0, 0, 0),
            (json!("100%"), 7, 7, 7),
            (json!(3), 10, 3, 3),
            (json!(null), 10, 0, 0),
        ] {
            assert_eq!((share(&value, total, true), share(&value, total, false)), (up, down), "{value}");
        }
    }
}
