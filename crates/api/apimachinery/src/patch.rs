//! Changes to an object: JSON Patch, merge patch, strategic merge patch, server-side apply.
//!
//! Every function either applies the whole patch, or leaves the object unchanged and returns an error that maps to one
//! Status. Work is bounded: operations, copied bytes. Not here: parsing of bodies (json.rs, yaml.rs), defaults, what a
//! caller may change, retries after a conflict (the registry).

pub mod apply;
mod json;
mod strategic;

pub use json::json_patch;
pub use strategic::strategic;

use crate::Value;
use crate::status::Status;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PatchError {
    /// The patch itself is malformed.
    #[error("{0}")]
    BadRequest(String),
    /// The patch cannot be applied to this object.
    #[error("{0}")]
    Unprocessable(String),
    /// The patch is wrong, but upstream returns 500 for such errors.
    #[error("{0}")]
    Unforeseen(String),
    #[error("{0}")]
    TooLarge(String),
}

impl PatchError {
    pub fn to_status(&self) -> Status {
        match self {
            PatchError::BadRequest(message) => Status::bad_request(message.clone()),
            // Like upstream, without a reason.
            PatchError::Unprocessable(_) => Status::refused_early(422, ""),
            PatchError::Unforeseen(message) => Status::unforeseen(message.clone()),
            PatchError::TooLarge(message) => Status::request_entity_too_large(message),
        }
    }
}

/// A tree as Go prints it: `map[a:1 b:[x y]]`.
pub fn go_text(value: &Value) -> String {
    match value {
        Value::Null => "<nil>".to_owned(),
        Value::String(text) => text.clone(),
        Value::Array(items) => format!("[{}]", items.iter().map(go_text).collect::<Vec<_>>().join(" ")),
        Value::Object(members) => {
            let mut texts: Vec<String> =
                members.iter().map(|(name, value)| format!("{name}:{}", go_text(value))).collect();
            texts.sort_unstable();
            format!("map[{}]", texts.join(" "))
        }
        scalar => scalar.to_string(),
    }
}

/// RFC 7386. Refuses a patch that is no object, because it would replace the whole object.
pub fn merge_patch(object: &mut Value, patch: &Value) -> Result<(), PatchError> {
    if !patch.is_object() {
        return Err(PatchError::BadRequest("Invalid JSON Patch".to_owned()));
    }
    json_patch::merge(object, patch);
    Ok(())
}

#[cfg(test)]
mod tests;
