//! Authentication, impersonation and authorization.
//!
//! Invariant: service accounts, roles and bindings are read from the feed; nothing here writes an object.
//! Not here: the order of the steps (crates/apiserver/apiserver), the check against privilege escalation
//! (crates/apiserver/registry).

pub mod authn;
pub mod authz;
pub mod impersonation;
pub mod pod_references;
