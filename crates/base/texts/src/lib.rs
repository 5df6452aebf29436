//! Texts in memory, each held as its difference from a similar one.
//!
//! The pods of a ReplicaSet differ in a tenth of their bytes. So one text of a family is its base, and the others are
//! compressed with the base as dictionary.
//!
//! Invariants: a text never changes. A base is whole, and lives as long as a text needs it. A difference is at most
//! half as long as its text.

#![doc(hidden)]

mod families;
mod form;
pub mod go_json;
mod handover;
mod text;

pub use self::handover::Handover;
pub use self::text::Text;
