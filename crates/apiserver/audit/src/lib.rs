//! Audit events of requests (`audit.k8s.io/v1`): the policy, the log and the webhook.
//!
//! Not here: when the steps of a request are recorded (crates/apiserver/apiserver).

mod context;
mod event;
mod legacy;
mod log;
mod payload;
mod policy;
mod rotation;
mod sinks;
mod state;
mod warnings;
mod webhook;

pub use context::{Audit, Context};
pub use sinks::OpenError;
pub use state::Flow;
