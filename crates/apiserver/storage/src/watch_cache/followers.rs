//! Slows the writers of a resource down while a watcher in this process lags.
//!
//! Scheduler and controllers share the processors with the writers. One that fell out of the history would list again,
//! and in a large cluster it would fall out again before the list is read. Invariants: a writer waits at most
//! `WAIT_MAX`, and not at all for a watcher that has stopped reading. No writer waits for a remote watcher.

use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

/// Watchers that are no further apart also share the trees that they decode.
pub(super) const LAG_EVENTS_MAX: u64 = 256;
pub(super) const WAIT_MAX: Duration = Duration::from_secs(1);
/// A watcher that has not read for so long waits for something else than a processor.
pub(super) const STALLED_AFTER: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct Followers {
    places: Mutex<Vec<Weak<Mutex<Place>>>>,
    moved: Notify,
}

/// Counts until it is dropped.
pub(super) struct Follower(Arc<Mutex<Place>>);

#[derive(Clone, Copy)]
struct Place {
    /// Sequence number of the first event that was not read.
    next: u64,
    read_at: Instant,
}

impl Followers {
    pub(super) fn add(&self, next: u64) -> Follower {
        let place = Arc::new(Mutex::new(Place { next, read_at: Instant::now() }));
        let mut places = self.places.lock();
        places.retain(|place| place.strong_count() > 0);
        places.push(Arc::downgrade(&place));
        Follower(place)
    }

    pub(super) fn advance(&self, follower: &Follower, next: u64) {
        *follower.0.lock() = Place { next, read_at: Instant::now() };
        self.moved.notify_waiters();
    }

    fn any(&self, test: impl Fn(Place) -> bool) -> bool {
        self.places.lock().iter().filter_map(Weak::upgrade).any(|place| test(*place.lock()))
    }

    /// Whether a follower reads this event next.
    pub(super) fn need(&self, event: u64) -> bool {
        self.any(|place| place.next == event)
    }

    /// `next` is the sequence number after the newest event.
    pub(super) async fn wait(&self, next: u64, deadline: Instant) {
        let lags =
            |place: Place| place.next + LAG_EVENTS_MAX < next && place.read_at.elapsed() < STALLED_AFTER;
        let deadline = deadline.min(Instant::now() + WAIT_MAX);
        loop {
            let mut moved = pin!(self.moved.notified());
            moved.as_mut().enable();
            if !self.any(lags) || timeout_at(deadline, moved).await.is_err() {
                return;
            }
        }
    }
}
