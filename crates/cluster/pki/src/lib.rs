//! The certificates and keys of a control plane, and their rotation.

// Only for the crates of this workspace.
#![doc(hidden)]

mod folder;
mod key_format;

pub use self::folder::*;
pub use self::key_format::as_sec1;
