//! When a thread should poll instead of sleeping. Part of the crate's interface; the log's own thread always sleeps.

mod compat;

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
}
