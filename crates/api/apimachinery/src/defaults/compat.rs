//! Exported by earlier releases, and no longer used here.

use crate::views::View;
use crate::{Value, groups};

/// The version in which a CustomResourceDefinition stores its objects.
#[deprecated(note = "read the definition's versions")]
pub fn stored_version(definition: &Value) -> Value {
    groups::apiextensions::storage_version(View::of(definition)).into()
}
