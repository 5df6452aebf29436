//! The errors of Go's decoders for a value of a wrong type.

use super::TypeError;
use crate::Value;
use crate::schema::Kind;

/// What Go calls a JSON value.
pub(super) fn name_of(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "bool",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

pub(super) fn text_mismatch(value: &Value, wanted: &Kind) -> TypeError {
    let numeric = matches!(wanted, Kind::Int32 | Kind::Int64 | Kind::Double | Kind::IntOrString);
    let found = match value {
        Value::Number(number) if numeric => format!("number {number}"),
        value => name_of(value).to_owned(),
    };
    TypeError::Mismatch { found, owner: "", path: String::new(), wanted: go_type(wanted) }
}

pub(super) fn tree_mismatch(value: &Value, wanted: &Kind) -> TypeError {
    let found = match value {
        Value::Number(number) if number.is_i64() => "int64",
        Value::Number(_) => "float64",
        Value::Array(_) => "slice",
        Value::Object(_) => "map",
        other => name_of(other),
    };
    TypeError::Malformed(match (wanted, found) {
        (Kind::Ref(_), _) => format!("cannot restore struct from: {found}"),
        (Kind::Array(_) | Kind::Bytes, _) => format!("cannot restore slice from {found}"),
        (Kind::Map(_), _) => format!("cannot restore map from {found}"),
        (Kind::String, "int64") | (Kind::Int32 | Kind::Int64, "int64" | "float64") => {
            format!("cannot convert {found} to {}", go_type(wanted))
        }
        (Kind::String | Kind::Bool | Kind::Int32 | Kind::Int64 | Kind::Double, _) => {
            format!("unrecognized type: {}", go_type(wanted))
        }
        // The other types decode themselves, from text.
        _ => text_mismatch(value, wanted).to_string(),
    })
}

fn go_type(kind: &Kind) -> String {
    match kind {
        Kind::String | Kind::Quantity | Kind::Time | Kind::MicroTime => "string".to_owned(),
        Kind::Bool => "bool".to_owned(),
        Kind::Int32 | Kind::IntOrString => "int32".to_owned(),
        Kind::Int64 => "int64".to_owned(),
        Kind::Double => "float64".to_owned(),
        Kind::Bytes => "[]uint8".to_owned(),
        Kind::Raw => "runtime.RawExtension".to_owned(),
        Kind::Json => "v1.JSON".to_owned(),
        Kind::FieldsV1 => "v1.FieldsV1".to_owned(),
        Kind::SchemaOrArray => "v1.JSONSchemaPropsOrArray".to_owned(),
        Kind::SchemaOrBool => "v1.JSONSchemaPropsOrBool".to_owned(),
        Kind::SchemaOrStrings => "v1.JSONSchemaPropsOrStringArray".to_owned(),
        // `core.v1.Pod` is v1.Pod in Go
        Kind::Ref(name) => name.split_once('.').map_or(*name, |(_, rest)| rest).to_owned(),
        Kind::Array(item) => format!("[]{}", go_type(item)),
        Kind::Map(item) => format!("map[string]{}", go_type(item)),
    }
}
