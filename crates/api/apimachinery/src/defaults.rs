//! What upstream fills in when a client leaves a field out.
//!
//! Applying twice is applying once, and a value that a client set is never changed. The defaults of each kind are with
//! its strategy (groups/). Not here: what depends on other objects (allocated addresses, admission), times, and names.

mod compat;

use serde_json::json;

#[expect(deprecated)]
pub use self::compat::stored_version;
use crate::groups::core::pod;
use crate::kinds::Resource;
use crate::schema::Kind;
use crate::version::Release;
use crate::views::View;
use crate::{Value, groups, json, structural};

/// Fills in what is missing in an object of the resource.
pub fn apply(resource: &Resource, value: &mut Value) {
    match &resource.custom {
        Some(custom) => structural::object::complete(custom.schema(), value),
        None => groups::defaulters(resource.release).apply(resource.type_name, value),
    }
}

/// The same for the status alone.
pub fn apply_to_status(resource: &Resource, value: &mut Value) {
    let field = resource.schema().type_(resource.type_name).and_then(|type_| type_.field("status"));
    if let (Some(Kind::Ref(type_name)), Some(status)) =
        (field.map(|field| &field.kind), value.get_mut("status"))
    {
        apply_type(type_name, status);
    }
}

/// The same for any type, such as the body of a subresource.
pub fn apply_type(type_name: &str, value: &mut Value) {
    groups::defaulters(Release::DEFAULT).apply(type_name, value);
}

/// The status of an object that was just created: the zeros that Go writes, and what upstream's strategies put there
/// whatever the client sent.
pub fn fresh_status(resource: &Resource, object: &Value) -> Value {
    let schema = resource.schema();
    let field = schema.type_(resource.type_name).and_then(|type_| type_.field("status"));
    let zero = field.and_then(|field| json::zero(schema, &field.kind));
    let mut status = zero.filter(Value::is_object).unwrap_or_else(|| json!({}));
    resource.rules().initial_status(object, &mut status);
    status
}

/// `Guaranteed`, `Burstable` or `BestEffort`, from the CPU and memory of the pod itself or else of its containers.
pub fn qos_class(spec: &Value) -> &'static str {
    pod::qos::class(View::of(spec))
}

#[cfg(test)]
mod tests;
