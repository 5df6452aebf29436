//! Equality and order of values. Numbers of different types are compared by their numeric values.

use std::cmp::Ordering;

use apimachinery::structural::ListType;

use super::{Failure, List, Map, Structure, Value, keys_of};

/// Values of different types are not equal; `NaN` equals nothing.
pub(crate) fn equal<'a>(a: &Value<'a>, b: &Value<'a>) -> Result<bool, Failure> {
    Ok(match (a, b) {
        (Value::Null, Value::Null) => true,
        (Value::Bool(a), Value::Bool(b)) => a == b,
        (
            Value::Int(_) | Value::Uint(_) | Value::Double(_),
            Value::Int(_) | Value::Uint(_) | Value::Double(_),
        ) => numbers(a, b) == Some(Ordering::Equal),
        (Value::String(a), Value::String(b)) => **a == **b,
        (Value::Bytes(a), Value::Bytes(b)) => a == b,
        (Value::Timestamp(a), Value::Timestamp(b)) => a.utc == b.utc,
        (Value::Duration(a), Value::Duration(b)) => a == b,
        (Value::List(a), Value::List(b)) => return lists(a, b),
        (Value::Map(a), Value::Map(b)) => return maps(a, b),
        (Value::Optional(a), Value::Optional(b)) => match (a, b) {
            (Some(a), Some(b)) => return equal(a, b),
            (None, None) => true,
            _ => false,
        },
        (Value::Type(a), Value::Type(b)) => a == b,
        (Value::Url(a), Value::Url(b)) => a == b,
        (Value::Quantity(a), Value::Quantity(b)) => a.cmp(b) == Ordering::Equal,
        (Value::Ip(a), Value::Ip(b)) => a == b,
        (Value::Cidr(a, bits), Value::Cidr(b, other_bits)) => a == b && bits == other_bits,
        (Value::Semver(a), Value::Semver(b)) => a.cmp_precedence(b) == Ordering::Equal,
        (Value::Format(a), Value::Format(b)) => a.name == b.name,
        (Value::Authority(a), Value::Authority(b)) => a.question == b.question,
        (Value::Decision(a), Value::Decision(b)) => a == b,
        (Value::Struct(a), Value::Struct(b)) => return structures(a, b),
        (Value::Unseen(a), Value::Unseen(b)) => a == b,
        _ => false,
    })
}

/// Values of Kubernetes' own types, and lists and maps with a schema, can only be compared with their like and null.
pub(crate) fn is_comparable([a, b]: &[Value<'_>; 2]) -> bool {
    let is_strict = match a {
        Value::List(List::Data(data)) => data.schema.is_some(),
        Value::Map(Map::Data(data)) => data.schema.is_some(),
        Value::Url(_)
        | Value::Quantity(_)
        | Value::Ip(_)
        | Value::Cidr(..)
        | Value::Semver(_)
        | Value::Format(_) => true,
        _ => false,
    };
    !is_strict || matches!(b, Value::Null) || a.type_name() == b.type_name()
}

fn structures<'a>(a: &Structure<'a>, b: &Structure<'a>) -> Result<bool, Failure> {
    if a.name != b.name || a.members.len() != b.members.len() {
        return Ok(false);
    }
    for (name, value) in &a.members {
        match b.member(name) {
            Some(other) if equal(value, other)? => {}
            _ => return Ok(false),
        }
    }
    Ok(true)
}

fn lists<'a>(a: &List<'a>, b: &List<'a>) -> Result<bool, Failure> {
    if a.len() != b.len() {
        return Ok(false);
    }
    match a.unordered() {
        Some((_, ListType::Set)) => {
            for item in b.iter() {
                if !a.contains(&item?)? {
                    return Ok(false);
                }
            }
            Ok(true)
        }
        Some((schema, _)) => {
            let mine = a.to_vec()?;
            let keys: Vec<Vec<Value<'a>>> =
                mine.iter().map(|item| keys_of(schema, item)).collect::<Result<_, _>>()?;
            for item in b.iter() {
                let item = item?;
                let wanted = keys_of(schema, &item)?;
                let mut found = false;
                for (keys, mine) in keys.iter().zip(&mine) {
                    if same_keys(keys, &wanted)? {
                        found = equal(mine, &item)?;
                        break;
                    }
                }
                if !found {
                    return Ok(false);
                }
            }
            Ok(true)
        }
        None => {
            for (a, b) in a.iter().zip(b.iter()) {
                if !equal(&a?, &b?)? {
                    return Ok(false);
                }
            }
            Ok(true)
        }
    }
}

pub(crate) fn same_keys<'a>(a: &[Value<'a>], b: &[Value<'a>]) -> Result<bool, Failure> {
    for (a, b) in a.iter().zip(b) {
        if !equal(a, b)? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn maps<'a>(a: &Map<'a>, b: &Map<'a>) -> Result<bool, Failure> {
    if a.len() != b.len() {
        return Ok(false);
    }
    if let (Map::Data(a), Map::Data(b)) = (a, b)
        && a.members == b.members
    {
        return Ok(true);
    }
    for key in a.keys() {
        let same = match (a.get(&key)?, b.get(&key)?) {
            (Some(a), Some(b)) => equal(&a, &b)?,
            (None, None) => true,
            _ => false,
        };
        if !same {
            return Ok(false);
        }
    }
    // Data without a schema is compared as JSON.
    if let (Map::Data(a), Map::Data(b)) = (a, b) {
        let seen: Vec<Value<'a>> = a.keys();
        let seen = |name: &str| seen.iter().any(|key| matches!(key, Value::String(key) if **key == *name));
        let unseen = a.members.iter().filter(|(name, _)| !seen(name));
        return Ok(unseen
            .into_iter()
            .all(|(name, value)| b.members.get(name).is_none_or(|other| other == value)));
    }
    Ok(true)
}

/// `None` if one of them is `NaN`.
fn numbers(a: &Value<'_>, b: &Value<'_>) -> Option<Ordering> {
    match (a, b) {
        (Value::Double(a), Value::Double(b)) => a.partial_cmp(b),
        (Value::Double(a), b) => with_whole(*a, whole(b)?),
        (a, Value::Double(b)) => with_whole(*b, whole(a)?).map(Ordering::reverse),
        (a, b) => Some(whole(a)?.cmp(&whole(b)?)),
    }
}

fn whole(value: &Value<'_>) -> Option<i128> {
    match value {
        Value::Int(number) => Some(i128::from(*number)),
        Value::Uint(number) => Some(i128::from(*number)),
        _ => None,
    }
}

/// Rounds the integer to a double.
fn with_whole(double: f64, whole: i128) -> Option<Ordering> {
    double.partial_cmp(&(whole as f64))
}

/// The order of two values of the same type.
pub(crate) fn compare(a: &Value<'_>, b: &Value<'_>) -> Result<Ordering, Failure> {
    Ok(match (a, b) {
        (Value::Bool(a), Value::Bool(b)) => a.cmp(b),
        (
            Value::Int(_) | Value::Uint(_) | Value::Double(_),
            Value::Int(_) | Value::Uint(_) | Value::Double(_),
        ) => {
            return numbers(a, b).ok_or(Failure::new("NaN values cannot be ordered"));
        }
        (Value::String(a), Value::String(b)) => (**a).cmp(&**b),
        (Value::Bytes(a), Value::Bytes(b)) => a.cmp(b),
        (Value::Timestamp(a), Value::Timestamp(b)) => a.utc.cmp(&b.utc),
        (Value::Duration(a), Value::Duration(b)) => a.cmp(b),
        _ => return Err(Failure::NO_OVERLOAD),
    })
}
