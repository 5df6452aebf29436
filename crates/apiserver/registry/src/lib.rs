//! Creates, updates and deletes objects: defaults, admission, validation, then one transaction on the store.
//!
//! Invariants: all kinds use the same steps; differences are in the table of kinds and in the strategies
//! (apimachinery's groups/, and strategy.rs for those that need I/O). Every write is conditional on the revision on
//! which it is based.
//! Not here: HTTP (crates/apiserver/apiserver), reads (crates/apiserver/storage).

mod binding;
mod cluster_policy;
pub mod conditions;
mod create;
mod delete;
mod disabled_fields;
mod escalation;
mod generic;
mod operations;
mod rules;
pub mod strategy;
mod unreadable;
mod update;
mod write;

pub use apimachinery::rest::Part;
pub use delete::{Deleted, check_preconditions};
pub use generic::Registry;
pub use update::Updated;
pub use write::{Source, Write};
