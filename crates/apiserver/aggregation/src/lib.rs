//! API aggregation: forwards requests to the servers that APIServices register, and follows what these serve.
//!
//! Not here: the discovery and OpenAPI endpoints that show it (crates/apiserver/apiserver).

pub mod availability;
mod forward;
mod metrics;
pub mod openapi;
pub mod remote_apis;
mod simulated_metrics;

pub use forward::Aggregation;
pub use metrics::AvailabilityMetrics;
