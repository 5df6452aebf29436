//! Exported by earlier releases, and no longer used here.

use std::fmt;

/// The error text of a request body whose objects do not fit the kind, for a 400.
/// `reason` is a [`TypeError`] or strict-decoding errors joined by [`strict`].
#[deprecated(note = "format the text yourself")]
pub fn cannot_be_handled(kind: &str, version: &str, reason: impl fmt::Display) -> String {
    format!("{kind} in version \"{version}\" cannot be handled as a {kind}: {reason}")
}
