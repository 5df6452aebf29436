//! The step of the handler chain that gives a request a seat, lets it wait for one, or rejects it with 429.
//!
//! The first matching FlowSchema assigns a request to a priority level, which has its own seats, and queues for
//! requests that wait for one.
//! Invariants: requests of `system:masters` and long-running requests never wait. A client that sends too many requests
//! delays only itself. A refused request is told when to retry. With `--enable-priority-and-fairness=false` there are
//! two limits of concurrent requests, and no queues. Source: apiserver util/flowcontrol,
//! server/filters/priority-and-fairness.go.
//! Not here: the queues (`queues.rs`), the distribution of seats (`shares.rs`), the cost of a request (`work.rs`).

use std::sync::Arc;
use std::time::Duration;

use apiconfig::Config;
use apirequest::user::GROUP_MASTERS;
use apirequest::{Body, RequestInfo, User, metrics, response};
use http::header::{HeaderValue, RETRY_AFTER};
use http::request::Parts;
use http::{Response, StatusCode};
use storage::Cacher;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use crate::levels::{Level, Levels};
use crate::queues::{Entry, RejectReason};
use crate::{watches, work};

/// Longest wait for a seat. Source: priority-and-fairness.go `getRequestWaitContext`.
const WAIT_MAX: Duration = Duration::from_secs(60);

pub enum FlowControl {
    PriorityAndFairness {
        levels: Arc<Levels>,
        request_timeout: Duration,
    },
    /// Limits of concurrent reads and writes; `None`: no limit.
    MaxInFlight {
        reading: Option<Arc<Semaphore>>,
        writing: Option<Arc<Semaphore>>,
    },
}

/// Held until the response is ready.
pub enum Seat {
    Free,
    Counted { _permit: OwnedSemaphorePermit },
    OfLevel { level: Arc<Level>, id: u64 },
}

impl Drop for Seat {
    fn drop(&mut self) {
        if let Seat::OfLevel { level, id } = self {
            level.leave(*id);
        }
    }
}

fn is_reading(info: &RequestInfo) -> bool {
    matches!(info.verb.as_str(), "get" | "list" | "watch" | "head" | "options")
}

impl FlowControl {
    pub fn new(config: &Config, metrics: &metrics::Metrics) -> FlowControl {
        let seats = config.max_requests_inflight + config.max_mutating_requests_inflight;
        if config.priority_and_fairness && seats > 0 {
            return FlowControl::PriorityAndFairness {
                levels: Arc::new(Levels::new(seats, metrics)),
                request_timeout: config.request_timeout,
            };
        }
        let limit = |requests: usize| (requests > 0).then(|| Arc::new(Semaphore::new(requests)));
        FlowControl::MaxInFlight {
            reading: limit(config.max_requests_inflight),
            writing: limit(config.max_mutating_requests_inflight),
        }
    }

    /// `None` without priority and fairness.
    pub fn levels(&self) -> Option<Arc<Levels>> {
        match self {
            FlowControl::PriorityAndFairness { levels, .. } => Some(levels.clone()),
            FlowControl::MaxInFlight { .. } => None,
        }
    }

    /// Waits for a seat if necessary. Returns the error response if the request is refused.
    pub async fn admit(
        &self,
        cacher: &Cacher,
        caller: &User,
        info: &RequestInfo,
        parts: &Parts,
        audit: &audit::Context,
        deadline: Option<Instant>,
    ) -> Result<Seat, Response<Body>> {
        let is_long_running = info.is_long_running();
        let (levels, request_timeout) = match self {
            FlowControl::PriorityAndFairness { levels, request_timeout } => (levels, request_timeout),
            FlowControl::MaxInFlight { reading, writing } => {
                let limit = if is_reading(info) { reading } else { writing };
                let limit = limit.as_ref().filter(|_| !is_long_running && !caller.is_in(GROUP_MASTERS));
                return match limit.map(|limit| limit.clone().try_acquire_owned()) {
                    None => Ok(Seat::Free),
                    Some(Ok(permit)) => Ok(Seat::Counted { _permit: permit }),
                    Some(Err(_)) => Err(too_many_requests(1)),
                };
            }
        };
        // A watch holds a seat until it has sent its initial events.
        if is_long_running && info.verb != "watch" {
            return Ok(Seat::Free);
        }
        let now = Instant::now();
        let (schema, level) = levels.classify(caller, info);
        audit.set_flow(schema.flow());
        let query = parts.uri.query().unwrap_or_default();
        let estimate = work::estimate(cacher, levels.watches(), info, query, level.seats_max());
        let refused = |why: RejectReason| {
            schema.count_rejected(why);
            Err(too_many_requests(level.retry_after_s()))
        };
        let (id, served) = match level.enter(|| schema.hash(caller, info), estimate, now) {
            Entry::Refused(why) => return refused(why),
            Entry::Serve(id) => (id, None),
            Entry::Wait(id, served) => (id, Some(served)),
        };
        // From here on, a cancelled request leaves its queue.
        let seat = Seat::OfLevel { level: level.clone(), id };
        if let Some(served) = served {
            let longest = deadline.map_or(*request_timeout, |deadline| deadline - now);
            let until = now + (longest / 4).min(WAIT_MAX);
            if !matches!(tokio::time::timeout_at(until, served).await, Ok(Ok(()))) {
                return refused(RejectReason::TimeOut);
            }
        }
        schema.count_dispatched();
        Ok(seat)
    }

    /// Counts a watch until its response ends, because it increases the cost of writes that it sees.
    pub fn track(&self, info: &RequestInfo, response: Response<Body>) -> Response<Body> {
        match self {
            FlowControl::PriorityAndFairness { levels, .. }
                if info.verb == "watch" && response.status() < StatusCode::MULTIPLE_CHOICES =>
            {
                watches::Watches::track(levels.watches(), info, response)
            }
            _ => response,
        }
    }
}

/// Upstream's text, which is not a `Status` object.
fn too_many_requests(retry_after_s: u32) -> Response<Body> {
    let text = "Too many requests, please try again later.\n";
    let mut response = response::text(StatusCode::TOO_MANY_REQUESTS, text);
    response.headers_mut().insert(RETRY_AFTER, HeaderValue::from(retry_after_s));
    response
}
