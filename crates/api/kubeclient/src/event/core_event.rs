//! Events in the form of client-go's older recorder, which controllers use: with `source`, `count`, `firstTimestamp`
//! and `lastTimestamp`.
//!
//! Invariant: about one object at most 25 events of a type are written at once, then one in five minutes.
//! Not here: which events belong together (event.rs).

use std::collections::HashMap;
use std::time::Duration;

use apimachinery::time;
use apimachinery::views::{Time, View, corev1, eventsv1};
use serde_json::json;
use tokio::time::Instant;

use crate::Value;

/// Source: client-go `defaultSpamBurst` and `defaultSpamQPS`.
const BURST: f64 = 25.0;
const REFILL: Duration = Duration::from_secs(300);
/// Source: client-go `maxLruCacheEntries`.
const OBJECTS_MAX: usize = 4096;

/// An event of `events.k8s.io` in the form of the core group.
pub(super) fn convert(event: eventsv1::Event<'_>) -> Value {
    let second = |at: Time<'_>| time::format_s(at.unix_us().unwrap_or(0).div_euclid(1_000_000));
    let (meta, series) = (event.metadata(), event.series().option());
    json!({
        "apiVersion": "v1",
        "kind": "Event",
        "metadata": {"name": meta.name(), "namespace": meta.namespace()},
        "involvedObject": event.regarding().json(),
        "reason": event.reason(),
        "message": event.note(),
        "source": {"component": event.reporting_controller()},
        "firstTimestamp": second(event.event_time()),
        "lastTimestamp": second(series.map_or(event.event_time(), |series| series.last_observed_time())),
        "count": series.map_or(1, |series| series.count()),
        "type": event.type_(),
        "reportingComponent": event.reporting_controller(),
        "reportingInstance": "",
    })
}

/// The patch of the first event after a repetition.
pub(super) fn repetition(event: corev1::Event<'_>) -> Option<Value> {
    let (count, last) = (event.count(), event.last_timestamp().text());
    (count > 1).then(|| json!({"count": count, "lastTimestamp": last, "message": event.message()}))
}

/// How many events may still be written about each object.
#[derive(Default)]
pub(super) struct SpamFilter(HashMap<String, (f64, Instant)>);

impl SpamFilter {
    pub(super) fn allow(&mut self, event: eventsv1::Event<'_>) -> bool {
        let regarding = event.regarding();
        let key = [
            event.reporting_controller(),
            regarding.kind(),
            regarding.uid(),
            regarding.name(),
            event.type_(),
        ];
        if self.0.len() >= OBJECTS_MAX {
            self.0.clear();
        }
        let now = Instant::now();
        let (left, at) = self.0.entry(key.join("\n")).or_insert((BURST, now));
        *left = refilled(*left, *at);
        *at = now;
        let may = *left >= 1.0;
        if may {
            *left -= 1.0;
        }
        may
    }

    pub(super) fn forget_full(&mut self) {
        self.0.retain(|_, (left, at)| refilled(*left, *at) < BURST);
    }
}

fn refilled(left: f64, at: Instant) -> f64 {
    (left + at.elapsed().div_duration_f64(REFILL)).min(BURST)
}
