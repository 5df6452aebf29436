//! Deliberate bugs that the simulation must find (`cargo xtask zoo`).
//!
//! Not here: activating them (planted/switch.rs in wal).

#[path = "../../wal/src/planted/switch.rs"]
mod switch;

pub use switch::*;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// Z11: a transaction is refused only while a read in it is executed. Only the member with the waiting caller
    /// executes reads, so that member applies a part of the effect and the others all of it.
    RefusedByReadInPart,
}
