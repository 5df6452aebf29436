//! The certificates and keys of a control plane, and their rotation.

// Only for the crates of this workspace.
#![doc(hidden)]

mod folder;

pub use self::folder::*;
