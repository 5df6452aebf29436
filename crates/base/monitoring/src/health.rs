//! The page `/metrics/slis`: the results of health checks.

use prometheus::{Gauge, IntCounterVec, IntGaugeVec, Opts, Registry};

use crate::page::{encode, register};

const START_TIME: &str = "process_start_time_seconds";

pub struct HealthIndicators {
    registry: Registry,
    latest: IntGaugeVec,
    totals: IntCounterVec,
}

impl Default for HealthIndicators {
    fn default() -> HealthIndicators {
        let registry = Registry::new();
        if let Some(start) = platform::metrics().into_iter().find(|metric| metric.name == START_TIME) {
            register(&registry, Gauge::new(start.name, start.help)).set(start.value);
        }

        let latest = Opts::new("kubernetes_healthcheck", "Whether a health check passed the last time.");
        let totals = Opts::new("kubernetes_healthchecks_total", "Runs of a health check by result.");
        HealthIndicators {
            latest: register(&registry, IntGaugeVec::new(latest, &["name", "type"])),
            totals: register(&registry, IntCounterVec::new(totals, &["name", "type", "status"])),
            registry,
        }
    }
}

impl HealthIndicators {
    /// The endpoints that have checks.
    pub const ENDPOINTS: [&str; 3] = ["healthz", "livez", "readyz"];

    pub fn observe(&self, endpoint: &str, check: &str, has_passed: bool) {
        self.latest.with_label_values(&[check, endpoint]).set(has_passed.into());
        let status = if has_passed { "success" } else { "error" };
        self.totals.with_label_values(&[check, endpoint, status]).inc();
    }

    pub fn page(&self) -> Vec<u8> {
        encode(&self.registry.gather())
    }
}
