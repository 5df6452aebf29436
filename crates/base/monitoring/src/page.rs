//! Puts metrics on a page.

use prometheus::core::Collector;
use prometheus::proto::MetricFamily;
use prometheus::{Encoder as _, IntGaugeVec, Opts, Registry, TextEncoder};

/// # Panics
/// If the name or a label is invalid, or the name is taken.
pub fn register<C: Collector + Clone + 'static>(registry: &Registry, made: prometheus::Result<C>) -> C {
    let collector = made.expect("the name and labels are valid");
    registry.register(Box::new(collector.clone())).expect("every name is used once");
    collector
}

/// In Prometheus' text format.
pub fn encode(families: &[MetricFamily]) -> Vec<u8> {
    let mut page = Vec::new();
    if let Err(error) = TextEncoder::new().encode(families, &mut page) {
        tracing::warn!(%error, "failed to encode the metrics");
    }
    page
}

/// `git_version` is that of Kubernetes, such as `v1.36.0`. An alert compares it with that of the kubelets.
pub fn build_info(git_version: &str) -> prometheus::Result<IntGaugeVec> {
    let options = Opts::new("kubernetes_build_info", "The version of Kubernetes, with the constant value 1.");
    let info = IntGaugeVec::new(options, &["git_version", "major", "minor"])?;

    let mut numbers = git_version.trim_start_matches('v').split('.');
    let major = numbers.next().unwrap_or_default();
    let minor = numbers.next().unwrap_or_default();
    info.with_label_values(&[git_version, major, minor]).set(1);
    Ok(info)
}
