//! The queues of controllers.

use prometheus::{
    Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry,
};

use crate::page::register;

/// Upstream's, from the millisecond that the queues' clock resolves.
const BUCKETS_S: &[f64] = &[0.001, 0.01, 0.1, 1.0, 10.0];

#[derive(Clone, Debug)]
pub struct WorkQueues {
    depth: IntGaugeVec,
    adds: IntCounterVec,
    retries: IntCounterVec,
    waited_s: HistogramVec,
    worked_s: HistogramVec,
}

/// The series of one queue. Its depth returns to 0 when it is dropped.
#[derive(Debug)]
pub struct WorkQueue {
    depth: IntGauge,
    adds: IntCounter,
    retries: IntCounter,
    waited_s: Histogram,
    worked_s: Histogram,
}

impl WorkQueues {
    pub fn new(registry: &Registry) -> WorkQueues {
        let labels = &["name"];
        let depth = Opts::new("workqueue_depth", "Keys that wait for a controller.");
        let adds = Opts::new("workqueue_adds_total", "Keys that were queued.");
        let retries = Opts::new("workqueue_retries_total", "Keys that were queued again after a failure.");
        let waited = HistogramOpts::new("workqueue_queue_duration_seconds", "Time of a key in the queue.");
        let worked = HistogramOpts::new("workqueue_work_duration_seconds", "Time of the work on a key.");

        WorkQueues {
            depth: register(registry, IntGaugeVec::new(depth, labels)),
            adds: register(registry, IntCounterVec::new(adds, labels)),
            retries: register(registry, IntCounterVec::new(retries, labels)),
            waited_s: register(registry, HistogramVec::new(waited.buckets(BUCKETS_S.to_vec()), labels)),
            worked_s: register(registry, HistogramVec::new(worked.buckets(BUCKETS_S.to_vec()), labels)),
        }
    }

    pub fn named(&self, name: &str) -> WorkQueue {
        WorkQueue {
            depth: self.depth.with_label_values(&[name]),
            adds: self.adds.with_label_values(&[name]),
            retries: self.retries.with_label_values(&[name]),
            waited_s: self.waited_s.with_label_values(&[name]),
            worked_s: self.worked_s.with_label_values(&[name]),
        }
    }
}

impl WorkQueue {
    pub fn added(&self) {
        self.adds.inc();
        self.depth.inc();
    }

    pub fn taken(&self, waited_ms: u64) {
        self.depth.dec();
        self.waited_s.observe(waited_ms as f64 / 1e3);
    }

    pub fn finished(&self, worked_ms: u64) {
        self.worked_s.observe(worked_ms as f64 / 1e3);
    }

    pub fn failed(&self) {
        self.retries.inc();
    }
}

impl Drop for WorkQueue {
    fn drop(&mut self) {
        self.depth.set(0);
    }
}
