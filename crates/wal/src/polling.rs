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
/// Most occasions between two attempts that fail.
const SKIPS_MAX: u32 = 255;
/// A poll that fails costs about as much time as so many successes save.
const FAILURE_PENALTY: u32 = 6;

/// Decides when a thread tries to poll instead of sleeping: always while nearly all attempts succeed, otherwise rarely.
#[derive(Debug, Default)]
pub struct PollBackoff {
    /// Occasions to let pass before the next attempt.
    skips: u32,
    /// What `skips` becomes when the next attempt fails.
    penalty: u32,
}

impl PollBackoff {
    /// `None` with one processor, or a quota of one: other threads need that time.
    pub fn if_useful() -> Option<PollBackoff> {
        thread::available_parallelism().is_ok_and(|count| count.get() > 1).then(PollBackoff::default)
    }

    /// Counts an occasion. If this returns `true`, the caller makes an attempt and records its result.
    pub fn is_due(&mut self) -> bool {
        let is_due = self.skips == 0;
        self.skips = self.skips.saturating_sub(1);
        is_due
    }

    pub fn record(&mut self, has_succeeded: bool) {
        if has_succeeded {
            self.penalty -= self.penalty.div_ceil(8);
        } else {
            self.skips = self.penalty;
            self.penalty = (2 * self.penalty + FAILURE_PENALTY).min(SKIPS_MAX);
        }
    }
}

/// Returns when `has_request` is true, or when the thread should sleep instead.
pub(crate) fn after_batch(backoff: &mut PollBackoff, entries: usize, has_request: impl Fn() -> bool) {
    if entries > 0 && backoff.is_due() {
        backoff.record(entries == 1 && !has_request() && poll(&has_request));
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
    fn attempts(backoff: &mut PollBackoff, succeeds: impl Fn(usize) -> bool) -> usize {
        let mut attempts = 0;
        for _ in 0..BATCHES {
            if backoff.is_due() {
                attempts += 1;
                backoff.record(succeeds(attempts));
            }
        }
        attempts
    }

    #[test]
    fn the_thread_polls_as_long_as_nearly_all_polls_succeed() {
        assert_eq!(attempts(&mut PollBackoff::default(), |_| true), BATCHES);
        assert_eq!(attempts(&mut PollBackoff::default(), |number| number % 20 != 0), BATCHES);
    }

    #[test]
    fn polls_become_rare_if_many_fail_and_return_when_they_succeed_again() {
        for one_in in 1..=3 {
            let mut backoff = PollBackoff::default();
            assert!(attempts(&mut backoff, |number| number % one_in != 0) < BATCHES / 50, "one in {one_in}");
            assert!(attempts(&mut backoff, |_| true) >= BATCHES - SKIPS_MAX as usize, "one in {one_in}");
        }
    }

    #[test]
    fn pauses_and_overlapping_writes_count_as_failures() {
        for (what, entries, has_request, penalty) in [
            ("no request comes", 1, false, FAILURE_PENALTY),
            ("a request came during the sync", 1, true, FAILURE_PENALTY),
            ("several entries in one batch", 2, false, FAILURE_PENALTY),
            ("a batch without entries", 0, false, 0),
        ] {
            let mut backoff = PollBackoff::default();
            after_batch(&mut backoff, entries, || has_request);
            assert_eq!(backoff.penalty, penalty, "{what}");
        }
    }
}
