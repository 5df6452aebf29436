//! While writes come one at a time, the log's thread polls for the next one before it sleeps.
//!
//! A client that writes in sequence sends its next write right after the answer. Waking a thread on an idle processor
//! then takes a large part of that write's time, if the disk is fast.
//!
//! Invariants: the thread yields to other threads between two checks. It hardly polls if writes are far apart, or if
//! they overlap: then other threads need the processors, and the wake-up delays little.
//! Not here: the queue and sleeping (handle.rs).

use std::thread;
use std::time::{Duration, Instant};

/// Enough for the way to a client or a follower on a local network, and back.
const POLL_TIME_MAX: Duration = Duration::from_micros(300);
/// Most batches between two attempts that fail.
const SKIPS_MAX: u32 = 255;

#[derive(Default)]
pub(crate) struct Polling {
    /// Batches to let pass before the next attempt.
    skips: u32,
    /// What `skips` becomes when the next attempt fails.
    penalty: u32,
}

impl Polling {
    /// `None` with one processor, or a quota of one: other threads need that time.
    pub(crate) fn new() -> Option<Polling> {
        thread::available_parallelism().is_ok_and(|count| count.get() > 1).then(Polling::default)
    }

    /// Returns when `has_request` is true, or when the thread should sleep instead.
    pub(crate) fn after_batch(&mut self, entries: usize, has_request: impl Fn() -> bool) {
        if entries > 0 {
            self.attempt(|| entries == 1 && !has_request() && poll(&has_request));
        }
    }

    fn attempt(&mut self, succeeds: impl FnOnce() -> bool) {
        if self.skips > 0 {
            self.skips -= 1;
        } else if succeeds() {
            // A poll that fails costs about as much time as six successes save.
            self.penalty -= self.penalty.div_ceil(8);
        } else {
            self.skips = self.penalty;
            self.penalty = (2 * self.penalty + 1).min(SKIPS_MAX);
        }
    }
}

fn poll(has_request: impl Fn() -> bool) -> bool {
    let deadline = Instant::now() + POLL_TIME_MAX;
    loop {
        thread::yield_now();
        // Checked first: if another thread kept the processor for so long, sleeping would have been faster.
        if Instant::now() >= deadline {
            return false;
        }
        if has_request() {
            return true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BATCHES: usize = 10_000;

    /// How many of `BATCHES` batches are followed by an attempt. `succeeds` gets the number of the attempt.
    fn attempts(polling: &mut Polling, succeeds: impl Fn(usize) -> bool) -> usize {
        let mut attempts = 0;
        for _ in 0..BATCHES {
            polling.attempt(|| {
                attempts += 1;
                succeeds(attempts)
            });
        }
        attempts
    }

    #[test]
    fn the_thread_polls_as_long_as_nearly_all_polls_succeed() {
        assert_eq!(attempts(&mut Polling::default(), |_| true), BATCHES);
        assert_eq!(attempts(&mut Polling::default(), |number| number % 20 != 0), BATCHES);
    }

    #[test]
    fn polls_become_rare_if_many_fail_and_return_when_they_succeed_again() {
        for one_in in 1..=3 {
            let mut polling = Polling::default();
            assert!(attempts(&mut polling, |number| number % one_in != 0) < BATCHES / 50, "one in {one_in}");
            assert!(attempts(&mut polling, |_| true) >= BATCHES - SKIPS_MAX as usize, "one in {one_in}");
        }
    }

    #[test]
    fn pauses_and_overlapping_writes_count_as_failures() {
        for (what, entries, has_request, penalty) in [
            ("no request comes", 1, false, 1),
            ("a request came during the sync", 1, true, 1),
            ("several entries in one batch", 2, false, 1),
            ("a batch without entries", 0, false, 0),
        ] {
            let mut polling = Polling::default();
            polling.after_batch(entries, || has_request);
            assert_eq!(polling.penalty, penalty, "{what}");
        }
    }
}
