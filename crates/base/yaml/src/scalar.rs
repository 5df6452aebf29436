//! The type of a scalar: string, number, boolean or null.
//!
//! Follows `sigs.k8s.io/yaml/goyaml.v2` (resolve.go) and Go's `encoding/json`: a number without a fraction becomes an
//! integer, so `420.0` and `4.2e2` are accepted as integers. Underscores between digits are ignored. Dates stay
//! strings.

use base64::Engine;
use serde_json::{Number, Value};

const TAGS: &str = "tag:yaml.org,2002:";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Scalar {
    Null,
    Bool(bool),
    /// From `i64::MIN` to `u64::MAX`.
    Integer(i128),
    Float(f64),
    Text,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ScalarError {
    #[error("cannot decode `{text}` as a !!{tag}")]
    WrongTag { text: String, tag: String },
    #[error("!!binary value contains invalid base64 data")]
    Base64,
    #[error("{text} is a number that JSON cannot hold")]
    NotFinite { text: String },
    #[error("a member needs a name, not null; put it in quotes")]
    NullKey,
    #[error("a list or an object cannot be the name of a member")]
    CollectionKey,
}

/// The value of a plain scalar without a tag.
pub(crate) fn plain(text: &str) -> Result<Value, ScalarError> {
    value(resolve(text), text)
}

/// The value of a scalar with a tag. Tags outside of YAML's namespace mean a string.
pub(crate) fn tagged(tag: &granit_parser::Tag, text: &str) -> Result<Value, ScalarError> {
    let tag = tag.suffix_in_namespace(TAGS);
    let wanted = tag.as_deref().unwrap_or_default();
    let found = resolve(text);
    match (wanted, found) {
        ("float", Scalar::Integer(number)) => value(Scalar::Float(number as f64), text),
        ("null", Scalar::Null)
        | ("bool", Scalar::Bool(_))
        | ("int", Scalar::Integer(_))
        | ("float", Scalar::Float(_)) => value(found, text),
        ("null" | "bool" | "int" | "float", _) => {
            Err(ScalarError::WrongTag { text: text.to_owned(), tag: wanted.to_owned() })
        }
        ("binary", _) => {
            let compact: String = text.split_ascii_whitespace().collect();
            let bytes = base64::engine::general_purpose::STANDARD.decode(compact);
            let bytes = bytes.map_err(|_| ScalarError::Base64)?;
            Ok(Value::String(String::from_utf8_lossy(&bytes).into_owned()))
        }
        _ => Ok(Value::String(text.to_owned())),
    }
}

/// The name of a member. Keys that are not strings are converted: `1: a` has the member `"1"`.
pub(crate) fn name(key: Value) -> Result<String, ScalarError> {
    match key {
        Value::String(text) => Ok(text),
        Value::Bool(value) => Ok(value.to_string()),
        Value::Number(number) if number.is_f64() => Ok(shortest(number.as_f64().unwrap_or_default())),
        Value::Number(number) => Ok(number.to_string()),
        Value::Null => Err(ScalarError::NullKey),
        Value::Array(_) | Value::Object(_) => Err(ScalarError::CollectionKey),
    }
}

fn value(scalar: Scalar, text: &str) -> Result<Value, ScalarError> {
    Ok(match scalar {
        Scalar::Null => Value::Null,
        Scalar::Bool(value) => Value::Bool(value),
        Scalar::Integer(number) => number_of(number),
        Scalar::Float(number) if number.fract() == 0.0 && number.abs() < 2f64.powi(63) => {
            number_of(number as i128)
        }
        Scalar::Float(number) => {
            let number = Number::from_f64(number);
            Value::Number(number.ok_or_else(|| ScalarError::NotFinite { text: text.to_owned() })?)
        }
        Scalar::Text => Value::String(text.to_owned()),
    })
}

fn number_of(number: i128) -> Value {
    match (i64::try_from(number), u64::try_from(number)) {
        (Ok(number), _) => Value::from(number),
        (_, Ok(number)) => Value::from(number),
        _ => Value::from(number as f64),
    }
}

/// Whether a plain scalar is a string.
pub(crate) fn is_text(text: &str) -> bool {
    resolve(text) == Scalar::Text
}

fn resolve(text: &str) -> Scalar {
    match text {
        "" | "~" | "null" | "Null" | "NULL" => return Scalar::Null,
        "y" | "Y" | "yes" | "Yes" | "YES" | "true" | "True" | "TRUE" | "on" | "On" | "ON" => {
            return Scalar::Bool(true);
        }
        "n" | "N" | "no" | "No" | "NO" | "false" | "False" | "FALSE" | "off" | "Off" | "OFF" => {
            return Scalar::Bool(false);
        }
        ".nan" | ".NaN" | ".NAN" => return Scalar::Float(f64::NAN),
        ".inf" | ".Inf" | ".INF" | "+.inf" | "+.Inf" | "+.INF" => return Scalar::Float(f64::INFINITY),
        "-.inf" | "-.Inf" | "-.INF" => return Scalar::Float(f64::NEG_INFINITY),
        _ => {}
    }
    match text.as_bytes().first() {
        Some(b'.') => decimal(text).map_or(Scalar::Text, Scalar::Float),
        Some(b'0'..=b'9' | b'+' | b'-') => number(&text.replace('_', "")),
        _ => Scalar::Text,
    }
}

/// A number that begins with a digit or a sign, without underscores.
fn number(text: &str) -> Scalar {
    let (negative, unsigned) = match text.as_bytes().first() {
        Some(b'-') => (true, &text[1..]),
        Some(b'+') => (false, &text[1..]),
        _ => (false, text),
    };
    let (radix, digits) = match unsigned.as_bytes() {
        [b'0', b'b' | b'B', ..] => (2, &unsigned[2..]),
        [b'0', b'o' | b'O', ..] => (8, &unsigned[2..]),
        [b'0', b'x' | b'X', ..] => (16, &unsigned[2..]),
        [b'0', _, ..] => (8, &unsigned[1..]),
        _ => (10, unsigned),
    };
    let whole = !digits.is_empty() && digits.chars().all(|digit| digit.is_digit(radix));
    if whole && let Ok(magnitude) = i128::from_str_radix(digits, radix) {
        let number = if negative { -magnitude } else { magnitude };
        if (i128::from(i64::MIN)..=i128::from(u64::MAX)).contains(&number) {
            return Scalar::Integer(number);
        }
    }
    // Also for `08` and for integers above 64 bits.
    decimal(text).map_or(Scalar::Text, Scalar::Float)
}

/// `[-+]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]+)?`
fn decimal(text: &str) -> Option<f64> {
    let digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
    let exponent = exponent.strip_prefix(['+', '-']).unwrap_or(exponent);
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let fits = digits(whole) && digits(fraction) && digits(exponent);
    if !fits || exponent.is_empty() || (whole.is_empty() && fraction.is_empty()) {
        return None;
    }
    text.parse().ok().filter(|number: &f64| number.is_finite())
}

/// Formats like Go's `strconv.FormatFloat(number, 'g', -1, 32)`, which Go uses for such names.
fn shortest(number: f64) -> String {
    let number = number as f32;
    let text = format!("{number:e}");
    match text
        .split_once('e')
        .and_then(|(mantissa, exponent)| Some((mantissa, exponent.parse::<i32>().ok()?)))
    {
        Some((mantissa, exponent)) if !(-4..6).contains(&exponent) => {
            let sign = if exponent < 0 { '-' } else { '+' };
            format!("{mantissa}e{sign}{:02}", exponent.abs())
        }
        _ => number.to_string(),
    }
}
