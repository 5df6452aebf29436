//! Estimates the seats and the duration of a request: large lists need more, and so do writes that many watches
//! receive.
//!
//! Source: apiserver util/flowcontrol/request. Not here: counting watches (`watches.rs`).

use std::time::Duration;

use apirequest::RequestInfo;
use apirequest::info::query_value;
use storage::Cacher;

use crate::queues::WorkEstimate;
use crate::watches::Watches;

const LIST_SEATS_MAX: usize = 100;
const WRITE_SEATS_MAX: usize = 10;
const BYTES_PER_SEAT: usize = 100_000;
/// Lists are sent in chunks, so memory use is limited.
const LIST_BYTES_MAX: usize = 1_000_000;
const WATCHES_PER_SEAT: usize = 10;
const EVENT_DURATION: Duration = Duration::from_millis(5);
/// Number of objects from which the average size is estimated.
const SAMPLE: usize = 16;

/// `seats_max`: limit for one request of its level; 0: no limit.
pub(crate) fn estimate(
    cacher: &Cacher,
    watches: &Watches,
    info: &RequestInfo,
    query: &str,
    seats_max: usize,
) -> WorkEstimate {
    let one = WorkEstimate { initial_seats: 1, ..WorkEstimate::default() };
    if !info.is_resource {
        return one;
    }
    let within = |max: usize| if seats_max == 0 { max } else { seats_max.min(max) };
    match info.verb.as_str() {
        "list" if info.name.is_empty() => list(cacher, info, query, within(LIST_SEATS_MAX)),
        "watch" if info.name.is_empty() && sends_state(query) => {
            list(cacher, info, query, within(LIST_SEATS_MAX))
        }
        "create" | "update" | "patch" | "delete" if info.subresource != "token" => {
            write(watches.interested(info), within(WRITE_SEATS_MAX))
        }
        _ => one,
    }
}

/// Whether a watch starts with all objects.
fn sends_state(query: &str) -> bool {
    let revision = query_value(query, "resourceVersion").unwrap_or_default();
    let asked = query_value(query, "sendInitialEvents").is_some_and(|value| value != "false" && value != "0");
    asked || matches!(revision.as_str(), "" | "0")
}

fn list(cacher: &Cacher, info: &RequestInfo, query: &str, seats_max: usize) -> WorkEstimate {
    let catalog = cacher.catalog();
    let resource = catalog.find(&info.api_group, &info.api_version, &info.resource);
    let objects =
        resource.and_then(|resource| cacher.cache().kind(resource.stored())).map(|kind| kind.objects());
    let (count, sampled) = objects.map_or((0, Vec::new()), |objects| {
        (objects.len(), objects.values().take(SAMPLE).map(|object| object.size_bytes()).collect())
    });
    let average = sampled.iter().sum::<usize>() / sampled.len().max(1);
    let limit =
        query_value(query, "limit").and_then(|limit| limit.parse::<usize>().ok()).filter(|limit| *limit > 0);
    let bytes = count.min(limit.unwrap_or(count)).saturating_mul(average).min(LIST_BYTES_MAX);
    let seats = bytes.div_ceil(BYTES_PER_SEAT).min(seats_max).max(1);
    WorkEstimate { initial_seats: seats, ..WorkEstimate::default() }
}

fn write(watches: usize, seats_max: usize) -> WorkEstimate {
    if watches < WATCHES_PER_SEAT {
        return WorkEstimate { initial_seats: 1, ..WorkEstimate::default() };
    }
    let wanted = watches.div_ceil(WATCHES_PER_SEAT);
    let final_seats = wanted.min(seats_max).max(1);
    // With fewer seats, the same work takes longer.
    let final_duration = EVENT_DURATION.mul_f64(wanted as f64 / final_seats as f64);
    WorkEstimate { initial_seats: 1, final_seats, final_duration }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_costs_more_the_more_watches_see_it() {
        for (watches, seats, milliseconds) in [(0, 0, 0), (9, 0, 0), (10, 1, 5), (95, 10, 5), (1000, 10, 50)]
        {
            let estimate = write(watches, WRITE_SEATS_MAX);
            assert_eq!(
                (estimate.initial_seats, estimate.final_seats, estimate.final_duration),
                (1, seats, Duration::from_millis(milliseconds)),
                "{watches}"
            );
        }
    }

    #[test]
    fn a_watch_that_names_a_revision_lists_nothing() {
        for (query, expected) in [
            ("watch=1", true),
            ("watch=1&resourceVersion=0", true),
            ("watch=1&resourceVersion=7", false),
            ("watch=1&resourceVersion=7&sendInitialEvents=true", true),
        ] {
            assert_eq!(sends_state(query), expected, "{query}");
        }
    }
}
