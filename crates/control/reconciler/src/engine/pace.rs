//! Limits how often large keys are planned.
//!
//! The plan of a ReplicaSet or a Service reads all its pods, so a plan after each change of a pod would take time that
//! grows with the square of their number. Large plans therefore share a budget of reads. While it lasts, nobody waits;
//! beyond it a key pauses after its plan, and the next one sees many changes at once. Pure: it counts reads, not time
//! spent, so a run under virtual time repeats.

/// Plans that read fewer objects are free.
const LARGE_READS: usize = 32;
/// About a tenth of a processor.
const READS_PER_MS: u64 = 2;
/// The budget that accumulates while nothing happens.
const CREDIT_MS: u64 = 2000;
const PAUSE_MS_MAX: u64 = 2000;

#[derive(Debug, Default)]
pub(super) struct Pace {
    /// When the budget will be full again.
    full_ms: u64,
}

impl Pace {
    /// Counts a plan. Returns the time before which its key must not be planned again.
    pub(super) fn next_plan_ms(&mut self, reads: usize, now_ms: u64) -> u64 {
        if reads < LARGE_READS {
            return 0;
        }
        let cost_ms = u64::try_from(reads).unwrap_or(u64::MAX) / READS_PER_MS;
        self.full_ms = (self.full_ms.max(now_ms) + cost_ms).min(now_ms + CREDIT_MS + PAUSE_MS_MAX);
        self.full_ms.saturating_sub(CREDIT_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_plans_wait_only_beyond_the_budget_and_never_long() {
        let (mut pace, now_ms) = (Pace::default(), 10_000);
        let mut pause_ms = |reads, now_ms| pace.next_plan_ms(reads, now_ms).saturating_sub(now_ms);
        assert_eq!([2000, 2000, 400, 31, 400].map(|reads| pause_ms(reads, now_ms)), [0, 0, 200, 0, 400]);
        assert_eq!(pause_ms(1_000_000, now_ms), PAUSE_MS_MAX);
        assert_eq!(pause_ms(2000, now_ms + CREDIT_MS + PAUSE_MS_MAX), 0);
    }
}
