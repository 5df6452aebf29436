//! The configuration of an API server, and the files that it names.
//!
//! Not here: the names of the flags (crates/apiserver/apiserver), what a setting does.

pub mod config;
pub mod config_file;
mod duration;
mod egress;
mod error;
pub mod feature_gates;
mod releases;
pub mod reloading_file;
mod runtime_config;
pub mod tls_files;
pub mod webhook;

pub use config::{Config, MetricsConfig, NamedKeyPair};
pub use duration::{InvalidDuration, go_duration};
pub use egress::Egress;
pub use error::{ConfigError, aggregate};
pub use feature_gates::FeatureGates;
pub use releases::Releases;
pub use runtime_config::{ForwardCompatibility, RuntimeConfig};
pub use tls_files::TlsError;
