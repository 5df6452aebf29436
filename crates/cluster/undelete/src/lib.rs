//! The history of objects and keys, and their return to an earlier moment.

// Only for the crates of this workspace.
#![doc(hidden)]

mod history;

pub use self::history::*;
