//! The requests that a program sends.

use std::time::Duration;

use prometheus::core::{Collector, Desc};
use prometheus::proto::MetricFamily;
use prometheus::{HistogramOpts, HistogramVec, IntCounterVec, Opts};

const BUCKETS_S: &[f64] = &[0.005, 0.025, 0.1, 0.25, 0.5, 1.0, 2.0, 4.0, 8.0, 15.0, 30.0, 60.0];

/// Clones share their series.
#[derive(Clone, Debug)]
pub struct ClientRequests {
    totals: IntCounterVec,
    durations: HistogramVec,
}

impl Default for ClientRequests {
    fn default() -> ClientRequests {
        let totals =
            Opts::new("rest_client_requests_total", "Sent requests by status code, host and method.");
        let durations =
            HistogramOpts::new("rest_client_request_duration_seconds", "Time until an answer begins.")
                .buckets(BUCKETS_S.to_vec());

        ClientRequests {
            totals: IntCounterVec::new(totals, &["code", "host", "method"]).expect("the names are valid"),
            durations: HistogramVec::new(durations, &["host", "verb"]).expect("the names are valid"),
        }
    }
}

impl ClientRequests {
    /// `code` is `None` if no answer came.
    pub fn observe(&self, host: &str, method: &str, code: Option<&str>, took: Duration) {
        self.totals.with_label_values(&[code.unwrap_or("<error>"), host, method]).inc();
        self.durations.with_label_values(&[host, method]).observe(took.as_secs_f64());
    }
}

impl Collector for ClientRequests {
    fn desc(&self) -> Vec<&Desc> {
        [self.totals.desc(), self.durations.desc()].concat()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        [self.totals.collect(), self.durations.collect()].concat()
    }
}
