//! Copies of a cluster.

// Only for the crates of this workspace.
#![doc(hidden)]

mod import;

pub use self::import::*;
