//! Conversion between the served forms of kinds that have more than one: built-in kinds whose strategy names a
//! conversion, and custom kinds whose versions differ in nothing but their name.

use super::Resource;
use crate::{Value, json};

/// From the form that `resource` serves to the stored form.
pub fn to_storage(resource: &Resource, value: Value) -> Value {
    if resource.custom.is_some() {
        return relabelled(resource.stored.as_deref().unwrap_or(resource), value);
    }
    match resource.options().conversion.filter(|_| value.is_object()) {
        Some(conversion) => (conversion.to_storage)(value),
        None => value,
    }
}

/// From the stored form to the form that `resource` serves.
pub fn from_storage(resource: &Resource, value: Value) -> Value {
    if resource.custom.is_some() {
        return relabelled(resource, value);
    }
    let Some(conversion) = resource.options().conversion.filter(|_| value.is_object()) else { return value };
    let mut converted = (conversion.from_storage)(value);
    // The forms omit different empty fields. A stored object matches its type, so this cannot fail.
    let _ = json::prune(resource.schema(), resource.type_name, &mut converted);
    converted
}

fn relabelled(resource: &Resource, mut value: Value) -> Value {
    if let Value::Object(members) = &mut value {
        members.insert("apiVersion".to_owned(), resource.api_version().into());
    }
    value
}
