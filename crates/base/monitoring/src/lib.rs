//! The metrics that Kubernetes' programs have in common, under the names that kube-prometheus reads.
//!
//! Source: k8s.io/component-base `metrics/prometheus`. Not here: each program's own metrics, and authorization.

// Only for the crates of this workspace.
#![doc(hidden)]

mod health;
mod page;
mod requests;
mod work_queues;

pub use health::HealthIndicators;
pub use page::{build_info, encode, register};
pub use requests::ClientRequests;
pub use work_queues::{WorkQueue, WorkQueues};
