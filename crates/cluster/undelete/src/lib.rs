//! What `binnacle history` and `binnacle undelete` do.

// Only for the crates of this workspace.
#![doc(hidden)]

mod history;

pub use self::history::*;
