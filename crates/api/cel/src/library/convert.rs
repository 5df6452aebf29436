//! Conversions between types, and optional values.

use apimachinery::duration;

use super::Implementation;
use crate::value::{Evaluated, Failure, List, Timestamp, Value, parse_timestamp, text};

pub(super) fn implementation(function: &str) -> Option<Implementation> {
    Some(match function {
        "size" => |args| match args {
            [value @ (Value::String(_) | Value::Bytes(_) | Value::List(_) | Value::Map(_))] => {
                Ok(Value::Int(i64::try_from(value.size()).unwrap_or(i64::MAX)))
            }
            _ => Err(Failure::NO_OVERLOAD),
        },
        "type" => |args| args.first().map(|value| Value::Type(value.type_name())).ok_or(Failure::NO_OVERLOAD),
        "dyn" => |args| args.first().cloned().ok_or(Failure::NO_OVERLOAD),
        "bool" => to_bool,
        "bytes" => |args| match args {
            [Value::Bytes(_)] => Ok(args[0].clone()),
            [Value::String(text)] => Ok(Value::Bytes(text.as_bytes().into())),
            _ => Err(Failure::NO_OVERLOAD),
        },
        "double" => to_double,
        "int" => to_int,
        "uint" => to_uint,
        "string" => to_text,
        "duration" => |args| match args {
            [Value::Duration(_)] => Ok(args[0].clone()),
            [Value::String(text)] => duration::parse(text)
                .map(Value::Duration)
                .ok_or_else(|| unfit("string", "google.protobuf.Duration")),
            _ => Err(Failure::NO_OVERLOAD),
        },
        "timestamp" => to_timestamp,
        "optional.of" => |args| args.first().cloned().map(Value::some).ok_or(Failure::NO_OVERLOAD),
        "optional.ofNonZeroValue" => |args| match args {
            [value] if value.is_zero() => Ok(Value::NONE),
            [value] => Ok(Value::some(value.clone())),
            _ => Err(Failure::NO_OVERLOAD),
        },
        "optional.none" => |_| Ok(Value::NONE),
        "value" => |args| match args {
            [Value::Optional(Some(value))] => Ok((**value).clone()),
            [Value::Optional(None)] => Err(Failure::new("optional.none() dereference")),
            _ => Err(Failure::NO_OVERLOAD),
        },
        "hasValue" => |args| match args {
            [Value::Optional(value)] => Ok(Value::Bool(value.is_some())),
            _ => Err(Failure::NO_OVERLOAD),
        },
        "first" => |args| end(args, |list| list.get(0)),
        "last" => |args| end(args, |list| list.get(list.len().wrapping_sub(1))),
        "optional.unwrap" | "unwrapOpt" => |args| match args {
            [Value::List(list)] => {
                let mut values = Vec::new();
                for item in list.iter() {
                    match item? {
                        Value::Optional(value) => values.extend(value.map(|value| (*value).clone())),
                        other => {
                            return Err(Failure::new(format!(
                                "value {} is not optional",
                                text::plain(&other)
                            )));
                        }
                    }
                }
                Ok(Value::list(values))
            }
            _ => Err(Failure::NO_OVERLOAD),
        },
        _ => return None,
    })
}

fn end<'a>(args: &[Value<'a>], item: fn(&List<'a>) -> Option<Evaluated<'a>>) -> Evaluated<'a> {
    match args {
        [Value::List(list)] => item(list).map_or(Ok(Value::NONE), |item| item.map(Value::some)),
        _ => Err(Failure::NO_OVERLOAD),
    }
}

fn unfit(from: &str, to: &str) -> Failure {
    Failure::new(format!("type conversion error from '{from}' to '{to}'"))
}

fn to_bool<'a>(args: &[Value<'a>]) -> Evaluated<'a> {
    match args {
        [Value::Bool(_)] => Ok(args[0].clone()),
        [Value::String(text)] => match &**text {
            "1" | "t" | "T" | "TRUE" | "true" | "True" => Ok(Value::Bool(true)),
            "0" | "f" | "F" | "FALSE" | "false" | "False" => Ok(Value::Bool(false)),
            _ => Err(unfit("string", "bool")),
        },
        _ => Err(Failure::NO_OVERLOAD),
    }
}

fn to_double<'a>(args: &[Value<'a>]) -> Evaluated<'a> {
    Ok(Value::Double(match args {
        [Value::Double(number)] => *number,
        [Value::Int(number)] => *number as f64,
        [Value::Uint(number)] => *number as f64,
        [Value::String(text)] => {
            let plain = !text.is_empty() && !text.starts_with(char::is_whitespace);
            text.parse().ok().filter(|_| plain).ok_or_else(|| unfit("string", "double"))?
        }
        _ => return Err(Failure::NO_OVERLOAD),
    }))
}

fn to_int<'a>(args: &[Value<'a>]) -> Evaluated<'a> {
    let overflow = || Failure::new("integer overflow");
    Ok(Value::Int(match args {
        [Value::Int(number)] => *number,
        [Value::Uint(number)] => i64::try_from(*number).map_err(|_| overflow())?,
        [Value::Double(number)] if number.abs() < 9_223_372_036_854_775_807.0 => *number as i64,
        [Value::Double(_)] => return Err(overflow()),
        [Value::String(text)] => text.parse().map_err(|_| unfit("string", "int"))?,
        [Value::Timestamp(timestamp)] => timestamp.seconds(),
        [Value::Duration(nanos)] => *nanos,
        _ => return Err(Failure::NO_OVERLOAD),
    }))
}

fn to_uint<'a>(args: &[Value<'a>]) -> Evaluated<'a> {
    let overflow = || Failure::new("unsigned integer overflow");
    Ok(Value::Uint(match args {
        [Value::Uint(number)] => *number,
        [Value::Int(number)] => u64::try_from(*number).map_err(|_| overflow())?,
        [Value::Double(number)] if (0.0..18_446_744_073_709_551_615.0).contains(number) => *number as u64,
        [Value::Double(_)] => return Err(overflow()),
        [Value::String(text)] => text.parse().map_err(|_| unfit("string", "uint"))?,
        _ => return Err(Failure::NO_OVERLOAD),
    }))
}

fn to_text<'a>(args: &[Value<'a>]) -> Evaluated<'a> {
    match args {
        [Value::String(_)] => Ok(args[0].clone()),
        [Value::Bytes(bytes)] => {
            let text = std::str::from_utf8(bytes)
                .map_err(|_| Failure::new("invalid UTF-8 in bytes, cannot convert to string"))?;
            Ok(Value::text(text))
        }
        [value] => text::converted(value).map(Value::text).ok_or(Failure::NO_OVERLOAD),
        _ => Err(Failure::NO_OVERLOAD),
    }
}

fn to_timestamp<'a>(args: &[Value<'a>]) -> Evaluated<'a> {
    match args {
        [Value::Timestamp(_)] => Ok(args[0].clone()),
        [Value::Int(seconds)] => {
            Timestamp::from_seconds(*seconds).map(Value::Timestamp).ok_or(Failure::new("timestamp overflow"))
        }
        [Value::String(text)] => parse_timestamp(text)
            .map(Value::Timestamp)
            .ok_or_else(|| unfit("string", "google.protobuf.Timestamp")),
        _ => Err(Failure::NO_OVERLOAD),
    }
}
