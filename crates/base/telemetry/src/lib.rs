//! Exports the `tracing` spans of requests to an OpenTelemetry collector, by OTLP over gRPC.
//!
//! A program calls [`export`] and then adds [`layer`] to its subscriber. Without them a span costs one comparison.
//! Invariants: a request never waits for the collector; spans that do not fit into the queue are dropped.
//! Not here: the spans (crates/apiserver/apiserver, crates/store/store), the log (crates/binnacle).

mod exporter;
mod propagation;

pub use exporter::{ExportError, Exporter, SAMPLES_PER_MILLION_MAX, Settings, TARGET, export, layer};
pub use propagation::{continue_trace, link_trace, trace_headers};
