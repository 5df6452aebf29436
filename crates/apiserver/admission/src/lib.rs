//! Admission: plugins, policies and webhooks that change or refuse a request between authorization and the store.
//!
//! Invariant: a plugin can read objects and ask the authorizer (`Environment`), and cannot write.
//! Not here: validation (crates/apiserver/registry).

mod attributes;
mod chain;
mod configuration;
mod plugins;
pub mod policies;
mod unreadable;
mod webhooks;

pub use attributes::{Attributes, Environment, Operation, changes_only_garbage_collection};
pub use chain::Admission;
pub use plugins::SelectionError;
pub use plugins::resource_quota::Charge;
