//! Semantic equality: compares parts of objects as upstream compares its Go structs, with the table of kinds.
//!
//! A field that Go holds by pointer is different from an absent one even if it is `false`, `0`, `""` or `{}`. Any other
//! field with its zero value equals an absent one, and so does an empty list or map. An entry of a map always counts.
//! Not here: exact equality, which is `json::is_same`.

use crate::quantity::Quantity;
use crate::schema::{Kind, Schema};
use crate::{Value, json};

/// How quantities are compared: whether `1Gi` is `1073741824`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Quantities {
    ByAmount,
    ByText,
}

/// Whether two values of this kind mean the same.
pub fn same(kind: &Kind, a: &Value, b: &Value, quantities: Quantities) -> bool {
    if json::is_same(a, b) {
        return true;
    }
    match kind {
        Kind::Ref(type_name) => differences(type_name, a, b, quantities).next().is_none(),
        Kind::Array(item) => {
            let [a, b] = [a, b].map(|list| list.as_array().map(Vec::as_slice).unwrap_or_default());
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| same(item, a, b, quantities))
        }
        Kind::Map(item) => {
            let is_in_b = |key: &str| b.get(key).is_some_and(|other| same(item, &a[key], other, quantities));
            keys(a).count() == keys(b).count() && keys(a).all(is_in_b)
        }
        Kind::Quantity if quantities == Quantities::ByAmount => {
            Quantity::from_value(a).unwrap_or_default() == Quantity::from_value(b).unwrap_or_default()
        }
        Kind::Quantity => [a, b].into_iter().all(|value| is_zero(value) || value == "0"),
        _ => is_zero(a) && is_zero(b),
    }
}

/// First the fields that `a` has, in its order.
pub(crate) fn differences<'a>(
    type_name: &'static str,
    a: &'a Value,
    b: &'a Value,
    quantities: Quantities,
) -> impl Iterator<Item = &'a str> {
    let type_ = Schema::union().type_(type_name);
    keys(a).chain(keys(b).filter(|name| a.get(name).is_none())).filter(move |name| {
        let (a, b) = (&a[name], &b[name]);
        match type_.and_then(|type_| type_.field(name)) {
            // The deprecated copy of `serviceAccountName`, which templates of older servers lack.
            _ if *name == "serviceAccount" && type_name == "core.v1.PodSpec" => false,
            Some(field) if field.pointer && a.is_null() != b.is_null() => true,
            Some(field) => !same(&field.kind, a, b, quantities),
            None => a != b, // a field of a newer API server
        }
    })
}

fn keys(value: &Value) -> impl Iterator<Item = &str> {
    value.as_object().into_iter().flatten().map(|(key, _)| key.as_str())
}

fn is_zero(value: &Value) -> bool {
    value.is_null() || value == false || value == "" || value.as_f64() == Some(0.0)
}
