//! Durations of requests by type, and of the work of watch streams, with etcd's buckets.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use mvcc::Command;
use parking_lot::Mutex;
use replica::{Durations, Histogram};
use tonic::{Code, Status};

use crate::status::Refusal;

/// Source: etcd server/etcdserver/metrics.go and api/v3rpc/metrics.go.
const BUCKETS_S: [f64; 14] =
    [0.001, 0.002, 0.004, 0.008, 0.016, 0.032, 0.064, 0.128, 0.256, 0.512, 1.024, 2.048, 4.096, 8.192];

/// Durations of requests, by etcd's name of the type and by success.
#[derive(Default)]
pub(crate) struct RequestDurations(Mutex<BTreeMap<(&'static str, bool), Histogram>>);

/// Measures one request until it is dropped. A request that is refused early or cancelled counts as failed.
pub(crate) struct RequestTimer<'a> {
    durations: &'a RequestDurations,
    kind: &'static str,
    begin: Instant,
    succeeded: bool,
}

impl RequestDurations {
    pub(crate) fn begin(&self, kind: &'static str) -> RequestTimer<'_> {
        RequestTimer { durations: self, kind, begin: Instant::now(), succeeded: false }
    }

    pub(crate) fn begin_proposal(&self, command: &Command) -> RequestTimer<'_> {
        self.begin(replica::operation_name(command).unwrap_or("Unknown"))
    }

    pub(crate) fn all(&self) -> Vec<(&'static str, bool, Durations)> {
        self.0
            .lock()
            .iter()
            .map(|(&(kind, succeeded), histogram)| (kind, succeeded, histogram.durations()))
            .collect()
    }
}

impl RequestTimer<'_> {
    pub(crate) fn succeed(mut self) {
        self.succeeded = true;
    }

    /// Passes on the result of a proposal. As in etcd, it has succeeded if it was applied, even with an error.
    pub(crate) fn end<T>(mut self, result: Result<T, Status>) -> Result<T, Status> {
        let is_unapplied = |status: &Status| {
            let refusals = [Refusal::TooManyRequests, Refusal::TooLarge].map(Status::from);
            status.code() == Code::Unavailable
                || refusals.iter().any(|refusal| refusal.message() == status.message())
        };
        self.succeeded = !result.as_ref().is_err_and(is_unapplied);
        result
    }
}

impl Drop for RequestTimer<'_> {
    fn drop(&mut self) {
        let mut histograms = self.durations.0.lock();
        let histogram =
            histograms.entry((self.kind, self.succeeded)).or_insert_with(|| Histogram::new(&BUCKETS_S));
        histogram.observe(self.begin.elapsed());
    }
}

/// How long watch streams take to hand their responses to the connection.
pub(crate) struct WatchDurations {
    /// Responses with events or progress.
    pub(crate) events: Histogram,
    pub(crate) per_event: Histogram,
    /// Responses that confirm or refuse the creation of a watch, or its end.
    pub(crate) control: Histogram,
    /// Periodic rounds of progress notifications.
    pub progress: Histogram,
}

impl Default for WatchDurations {
    fn default() -> WatchDurations {
        let [events, per_event, control, progress] = std::array::from_fn(|_| Histogram::new(&BUCKETS_S));
        WatchDurations { events, per_event, control, progress }
    }
}

impl WatchDurations {
    /// Counts responses that were sent together, with this number of events.
    pub(crate) fn observe(&self, took: Duration, is_control: bool, events: u64) {
        let histogram = if is_control { &self.control } else { &self.events };
        histogram.observe(took);
        if let Some(each) = took.checked_div(u32::try_from(events).unwrap_or(u32::MAX)) {
            self.per_event.observe(each);
        }
    }
}
