//! Exported by earlier releases, and no longer used here.

use super::{FieldError, Part, Resource, Value, update_part};

/// Validates a write to `pods/resize`.
#[deprecated(note = "use `update_part`")]
pub fn update_resources(resource: &Resource, new: &Value, old: &Value) -> Vec<FieldError> {
    update_part(resource, Part::Resize, new, old)
}

/// Validates a write to `namespaces/finalize`.
#[deprecated(note = "use `update_part`")]
pub fn update_finalizers(resource: &Resource, new: &Value, old: &Value) -> Vec<FieldError> {
    update_part(resource, Part::Finalize, new, old)
}
