//! Costs of calls at run time.
//!
//! The numbers are upstream's, with two differences: joining long lists costs what it copies, and a pattern that is
//! compiled at run time has the cost of compiling it.

use crate::value::{List, Value};

const TEXT: f64 = 0.1;
const PATTERN: f64 = 0.25;

/// Cost of reading this many characters or items once.
fn scaled(size: u64, factor: f64) -> u64 {
    (size as f64 * factor).ceil() as u64
}

fn number(value: Option<&Value<'_>>) -> u64 {
    match value {
        Some(Value::Int(number)) => u64::try_from(*number).unwrap_or(0),
        _ => 0,
    }
}

/// The cost of a call, before it runs.
pub(super) fn price(function: &str, overload: &str, args: &[Value<'_>]) -> u64 {
    let size = |index: usize| args.get(index).map_or(1, Value::size);
    let pattern = |length: u64| scaled(size(0) + 1, TEXT).saturating_mul(scaled(length, PATTERN));
    match function {
        "check" => crate::cost::CHECK_COST,
        "fieldSelector" | "labelSelector" => {
            10 + scaled(size(1), TEXT) + scaled(size(1), 0.5).saturating_mul(50)
        }
        crate::library::patches::ESCAPE => scaled(size(0), TEXT),
        "isSorted" | "sum" | "max" | "min" | "indexOf" | "lastIndexOf" => args.first().map_or(0, traversal),
        "url" | "lowerAscii" | "upperAscii" | "substring" | "trim" | "isIP" | "isCIDR" | "cidr"
        | "quantity" | "isQuantity" | "semver" | "isSemver" => scaled(size(0), TEXT),
        "ip" if overload != "cidr_ip" => scaled(size(0), TEXT),
        "replace" | "split" | "ip.isCanonical" => scaled(size(0), 2.0 * TEXT),
        "join" => joined(args).map_or(u64::MAX, |length| scaled(length, 2.0 * TEXT)),
        "find" | "findAll" | "matches" => pattern(size(1)),
        "containsIP" | "containsCIDR" => {
            let parsed = if overload.ends_with("_string") { scaled(size(1), TEXT) } else { 0 };
            let masked = if function == "containsCIDR" { scaled(size(0), TEXT) + 1 } else { 0 };
            scaled(size(0) * 2, TEXT) + masked + parsed
        }
        "validate" => match args.first() {
            Some(Value::Format(format)) => {
                scaled(size(1) + 1, TEXT).saturating_mul(scaled(format.pattern_length, PATTERN))
            }
            _ => 1,
        },
        "startsWith" | "endsWith" | "strings.quote" | "format" => scaled(size(0), TEXT),
        "bytes" | "string" if matches!(args.first(), Some(Value::String(_) | Value::Bytes(_))) => {
            if overload == "string_to_string" || overload == "bytes_to_bytes" {
                1
            } else {
                scaled(size(0), TEXT)
            }
        }
        "contains" => scaled(size(0), TEXT).saturating_mul(scaled(size(1), TEXT)),
        // Upstream converts a constant list to a set.
        "@in" if overload == "in_constant" => args.get(1).map_or(0, Value::size) / 16,
        "@in" => match args.get(1) {
            Some(Value::List(list)) => list.len() as u64,
            _ => 1,
        },
        "_==_" | "_<_" | "_<=_" | "_>_" | "_>=_" => match args.first() {
            Some(
                Value::Quantity(_)
                | Value::Ip(_)
                | Value::Cidr(..)
                | Value::Url(_)
                | Value::Semver(_)
                | Value::Format(_)
                | Value::Authority(_)
                | Value::Decision(_),
            ) => 1,
            _ => scaled(size(0).min(size(1)), TEXT),
        },
        "_+_" => match args.first() {
            Some(Value::String(_) | Value::Bytes(_)) => scaled(size(0) + size(1), TEXT),
            Some(Value::List(_)) => 1 + (size(0) + size(1)) / 16,
            _ => 1,
        },
        "sets.contains" | "sets.intersects" => 1 + size(0).saturating_mul(size(1)),
        "sets.equivalent" => 1 + size(0).saturating_mul(size(1)).saturating_mul(2),
        "lists.range" => number(args.first()).saturating_add(11),
        "slice" => number(args.get(2)).saturating_sub(number(args.get(1))).min(size(0)) + 11,
        "reverse" => size(0) + 11,
        "flatten" => {
            let depth = if args.len() == 2 { number(args.get(1)) } else { 1 };
            size(0).saturating_mul(depth).saturating_add(11)
        }
        "distinct" | "sort" => compared(args.first()),
        "@sortByAssociatedKeys" => compared(args.get(1)),
        _ => 1,
    }
}

/// Cost of comparing each item with every other one.
fn compared(list: Option<&Value<'_>>) -> u64 {
    let Some(Value::List(list)) = list else { return 1 };
    let is_text = matches!(list.get(0), Some(Ok(Value::String(_) | Value::Bytes(_))));
    let size = list.len() as u64;
    let factor = if is_text { 2.0 + TEXT } else { 2.0 };
    ((size.saturating_mul(size) as f64 * factor) as u64).saturating_add(11)
}

/// Number of characters of the joined text.
fn joined(args: &[Value<'_>]) -> Option<u64> {
    let Some(Value::List(list)) = args.first() else { return Some(1) };
    let separator = args.get(1).map_or(0, Value::size);
    let mut length = separator.checked_mul((list.len() as u64).saturating_sub(1))?;
    for item in list.iter().flatten() {
        length = length.checked_add(item.size())?;
    }
    Some(length)
}

/// Cost of reading all parts of a value.
fn traversal(value: &Value<'_>) -> u64 {
    match value {
        Value::String(text) => text.len() as u64 / 10,
        Value::Bytes(bytes) => bytes.len() as u64 / 10,
        Value::List(List::Built(items)) => items.iter().map(traversal).sum(),
        Value::List(list) => list.iter().flatten().map(|item| traversal(&item)).sum(),
        Value::Map(map) => {
            let keys = map.keys();
            let inside = |key: &Value<'_>| map_value(map, key);
            keys.iter().map(|key| traversal(key) + inside(key)).sum()
        }
        _ => 1,
    }
}

fn map_value<'a>(map: &crate::value::Map<'a>, key: &Value<'_>) -> u64 {
    let Value::String(key) = key else { return 1 };
    let key = Value::text(&**key);
    map.get(&key).ok().flatten().map_or(0, |value| traversal(&value))
}
