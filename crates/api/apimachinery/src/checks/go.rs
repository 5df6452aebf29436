//! Prints structs as upstream does in errors: the fields of its internal types in their order, with zero values.

use crate::{Object, Value};

/// Name in Go, name in JSON, and the text for a missing value.
pub(crate) type Fields = &'static [(&'static str, &'static str, Zero)];

#[derive(Clone, Copy)]
pub(crate) enum Zero {
    Null,
    Text,
    Number,
    /// A struct or a list of structs; null if it is missing
    Of(Fields),
}

use Zero::{Null, Number, Of, Text};

pub(crate) const DISRUPTION_BUDGET: Fields = &[
    ("MinAvailable", "minAvailable", Null),
    ("Selector", "selector", Null),
    ("MaxUnavailable", "maxUnavailable", Null),
    ("UnhealthyPodEvictionPolicy", "unhealthyPodEvictionPolicy", Null),
];

/// Of deployments, daemon sets and stateful sets alike.
pub(crate) const UPDATE_STRATEGY: Fields =
    &[("Type", "type", Text), ("RollingUpdate", "rollingUpdate", Null)];

pub(crate) const SERVICE_PORT: Fields = &[
    ("Name", "", Text),
    ("Protocol", "protocol", Text),
    ("AppProtocol", "", Null),
    ("Port", "port", Number),
    ("TargetPort", "", Number),
    ("NodePort", "", Number),
];

/// `value` is a struct, a list of structs, or null.
pub(crate) fn shown(value: &Value, fields: Fields) -> Value {
    let member = |(go, name, zero): &(&str, &str, Zero)| {
        let member = match (&value[name], zero) {
            (inner, Of(fields)) => shown(inner, fields),
            (Value::Null, Text) => Value::from(""),
            (Value::Null, Number) => Value::from(0),
            (member, _) => member.clone(),
        };
        ((*go).to_owned(), member)
    };
    match value {
        Value::Null => Value::Null,
        Value::Array(items) => items.iter().map(|item| shown(item, fields)).collect(),
        _ => Value::Object(fields.iter().map(member).collect::<Object>()),
    }
}
