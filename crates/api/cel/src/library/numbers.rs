//! Arithmetic operators with overflow checks, and comparisons.

use std::cmp::Ordering;

use super::{Implementation, lists, times};
use crate::value::{Evaluated, Failure, Value, compare};

pub(super) fn implementation(function: &str) -> Option<Implementation> {
    Some(match function {
        "_+_" => add,
        "_-_" => subtract,
        "_*_" => multiply,
        "_/_" => divide,
        "_%_" => modulo,
        "-_" => negate,
        "!_" => not,
        "_<_" => |args| ordered(args, |order| order == Ordering::Less),
        "_<=_" => |args| ordered(args, |order| order != Ordering::Greater),
        "_>_" => |args| ordered(args, |order| order == Ordering::Greater),
        "_>=_" => |args| ordered(args, |order| order != Ordering::Less),
        _ => return None,
    })
}

const INT_OVERFLOW: Failure = Failure::Error(std::borrow::Cow::Borrowed("integer overflow"));
const UINT_OVERFLOW: Failure = Failure::Error(std::borrow::Cow::Borrowed("unsigned integer overflow"));

fn int<'a>(result: Option<i64>) -> Evaluated<'a> {
    result.map(Value::Int).ok_or(INT_OVERFLOW)
}

fn uint<'a>(result: Option<u64>) -> Evaluated<'a> {
    result.map(Value::Uint).ok_or(UINT_OVERFLOW)
}

fn ordered<'a>(args: &[Value<'a>], wanted: fn(Ordering) -> bool) -> Evaluated<'a> {
    match args {
        [a, b] => Ok(Value::Bool(wanted(compare(a, b)?))),
        _ => Err(Failure::NO_OVERLOAD),
    }
}

fn add<'a>(args: &[Value<'a>]) -> Evaluated<'a> {
    match args {
        [Value::Int(a), Value::Int(b)] => int(a.checked_add(*b)),
        [Value::Uint(a), Value::Uint(b)] => uint(a.checked_add(*b)),
        [Value::Double(a), Value::Double(b)] => Ok(Value::Double(a + b)),
        [Value::String(a), Value::String(b)] => Ok(Value::text([&**a, &**b].concat())),
        [Value::Bytes(a), Value::Bytes(b)] => Ok(Value::Bytes([&**a, &**b].concat().into())),
        [Value::List(a), Value::List(b)] => lists::join(a, b),
        _ => times::add(args),
    }
}

fn subtract<'a>(args: &[Value<'a>]) -> Evaluated<'a> {
    match args {
        [Value::Int(a), Value::Int(b)] => int(a.checked_sub(*b)),
        [Value::Uint(a), Value::Uint(b)] => uint(a.checked_sub(*b)),
        [Value::Double(a), Value::Double(b)] => Ok(Value::Double(a - b)),
        _ => times::subtract(args),
    }
}

fn multiply<'a>(args: &[Value<'a>]) -> Evaluated<'a> {
    match args {
        [Value::Int(a), Value::Int(b)] => int(a.checked_mul(*b)),
        [Value::Uint(a), Value::Uint(b)] => uint(a.checked_mul(*b)),
        [Value::Double(a), Value::Double(b)] => Ok(Value::Double(a * b)),
        _ => Err(Failure::NO_OVERLOAD),
    }
}

fn divide<'a>(args: &[Value<'a>]) -> Evaluated<'a> {
    match args {
        [Value::Int(_), Value::Int(0)] | [Value::Uint(_), Value::Uint(0)] => {
            Err(Failure::new("division by zero"))
        }
        [Value::Int(a), Value::Int(b)] => int(a.checked_div(*b)),
        [Value::Uint(a), Value::Uint(b)] => uint(a.checked_div(*b)),
        [Value::Double(a), Value::Double(b)] => Ok(Value::Double(a / b)),
        _ => Err(Failure::NO_OVERLOAD),
    }
}

fn modulo<'a>(args: &[Value<'a>]) -> Evaluated<'a> {
    match args {
        [Value::Int(_), Value::Int(0)] | [Value::Uint(_), Value::Uint(0)] => {
            Err(Failure::new("modulus by zero"))
        }
        [Value::Int(a), Value::Int(b)] => int(a.checked_rem(*b)),
        [Value::Uint(a), Value::Uint(b)] => uint(a.checked_rem(*b)),
        _ => Err(Failure::NO_OVERLOAD),
    }
}

fn negate<'a>(args: &[Value<'a>]) -> Evaluated<'a> {
    match args {
        [Value::Int(number)] => int(number.checked_neg()),
        [Value::Double(number)] => Ok(Value::Double(-number)),
        _ => Err(Failure::NO_OVERLOAD),
    }
}

fn not<'a>(args: &[Value<'a>]) -> Evaluated<'a> {
    match args {
        [Value::Bool(value)] => Ok(Value::Bool(!value)),
        _ => Err(Failure::NO_OVERLOAD),
    }
}
