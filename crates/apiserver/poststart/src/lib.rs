//! The API server's own controllers, which upstream starts in post-start hooks. Every server runs them, without a
//! Lease.
//!
//! Not here: the controllers of kube-controller-manager (crates/control/controllers).

pub mod crd;
pub mod flow_schemas;
pub mod ip_addresses;
pub mod kubernetes_service;
pub mod secret_tokens;
pub mod system_objects;
pub mod token_tracking;
pub mod type_checking;
