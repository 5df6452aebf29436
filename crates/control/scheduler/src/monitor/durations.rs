//! Histograms of how long extension points and plugins take, under kube-scheduler's names.
//!
//! Every extension point is measured. Plugins are measured for one pod in ten, each on one node
//! that can run the pod and on one that cannot. Source: Kubernetes 1.36 `pkg/scheduler/metrics/metrics.go`.

use std::time::Instant;

use prometheus::{HistogramOpts, HistogramVec, Registry, exponential_buckets};

use crate::cycle::Attempt;
use crate::plugins::ExtensionPoint;
use monitoring::register;

/// One pod in so many has its plugins measured.
const SAMPLE: u32 = 10;

pub(crate) struct Durations {
    all_plugins_s: HistogramVec,
    one_plugin_s: HistogramVec,
}

impl Durations {
    /// # Panics
    /// Only if another metric of the registry had the same name.
    pub(crate) fn new(registry: &Registry) -> Durations {
        let histograms = |name: &str, help: &str, buckets: prometheus::Result<Vec<f64>>, labels: &[&str]| {
            let options = HistogramOpts::new(name, help).buckets(buckets.expect("the bounds rise"));
            register(registry, HistogramVec::new(options, labels))
        };
        Durations {
            all_plugins_s: histograms(
                "scheduler_framework_extension_point_duration_seconds",
                "Duration of all plugins of an extension point.",
                exponential_buckets(0.0001, 2.0, 12),
                &["extension_point", "status", "profile"],
            ),
            one_plugin_s: histograms(
                "scheduler_plugin_execution_duration_seconds",
                "Duration of a plugin at an extension point.",
                exponential_buckets(0.00001, 1.5, 20),
                &["plugin", "extension_point", "status"],
            ),
        }
    }

    /// Observes an extension point that began at `began`. Returns when the next one begins.
    pub(crate) fn took(&self, point: ExtensionPoint, status: &str, profile: &str, began: Instant) -> Instant {
        let now = Instant::now();
        let took_s = now.duration_since(began).as_secs_f64();
        self.all_plugins_s.with_label_values(&[point.name(), status, profile]).observe(took_s);
        now
    }

    /// Measures the plugins of some attempts. Call it once the nodes are scored.
    pub(crate) fn sample(&self, attempt: &Attempt<'_>) {
        if rand::random_range(0..SAMPLE) > 0 {
            return;
        }
        attempt.rerun_plugins(&mut |plugin, point, run| {
            let began = Instant::now();
            let status = run();
            let took_s = began.elapsed().as_secs_f64();
            self.one_plugin_s.with_label_values(&[plugin, point.name(), status]).observe(took_s);
        });
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::profile::Profile;
    use crate::testing::{cluster, node, parsed, pod};

    #[test]
    fn plugins_are_run_where_they_have_something_to_do() {
        let (cluster, profile) =
            (cluster(&[node("n1", "4", "8Gi"), node("n2", "1", "8Gi")]), Profile::new("default-scheduler"));
        let app = parsed(&pod("app", "2", "1Gi"));
        let mut attempt = Attempt::start(&profile, &app, &cluster, 0);
        attempt.score();
        let mut runs = BTreeSet::new();
        attempt.rerun_plugins(&mut |plugin, point, run| {
            runs.insert((plugin, point.name(), run()));
        });
        for expected in [
            ("NodeResourcesFit", "PreFilter", "Success"),
            ("NodeResourcesFit", "Filter", "Success"),
            ("NodeResourcesFit", "Filter", "UnschedulableAndUnresolvable"),
            ("NodeResourcesFit", "Score", "Success"),
            ("TaintToleration", "Filter", "Success"),
        ] {
            assert!(runs.contains(&expected), "{expected:?} {runs:?}");
        }
        assert!(!runs.iter().any(|(plugin, ..)| *plugin == "NodePorts"), "the pod wants none: {runs:?}");
    }
}
