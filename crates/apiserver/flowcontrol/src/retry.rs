//! Computes the `Retry-After` of refused requests: it increases while many are refused, and decreases afterwards.
//!
//! Source: apiserver util/flowcontrol/dropped_requests_tracker.go.

use std::collections::VecDeque;

const RETRY_AFTER_S_MAX: u64 = 32;

#[derive(Debug)]
pub(crate) struct DroppedRequests {
    /// Seconds, with the number of requests refused in each.
    history: VecDeque<(u64, u64)>,
    current: (u64, u64),
    retry_after_s: u64,
    raised_at_s: u64,
}

impl Default for DroppedRequests {
    fn default() -> DroppedRequests {
        DroppedRequests { history: VecDeque::new(), current: (0, 0), retry_after_s: 1, raised_at_s: 0 }
    }
}

impl DroppedRequests {
    /// Counts a refused request and returns the seconds until it may be repeated.
    pub(crate) fn count(&mut self, now_s: u64) -> u32 {
        if self.current.0 == now_s {
            self.current.1 += 1;
        } else {
            self.history.push_back(self.current);
            let oldest_s = now_s.saturating_sub((2 * self.retry_after_s).min(RETRY_AFTER_S_MAX));
            while self.history.front().is_some_and(|(second, _)| *second < oldest_s) {
                self.history.pop_front();
            }
            self.current = (now_s, 1);
            self.adjust(now_s);
        }
        u32::try_from(self.retry_after_s).unwrap_or(1)
    }

    fn adjust(&mut self, now_s: u64) {
        let since_s = now_s.saturating_sub(self.retry_after_s);
        let lately = self.history.iter().filter(|(second, _)| (since_s..now_s).contains(second));
        let refused: u64 = lately.map(|(_, count)| count).sum();
        if now_s - self.raised_at_s >= self.retry_after_s && refused >= 3 * self.retry_after_s {
            self.retry_after_s = (self.retry_after_s * 2).min(RETRY_AFTER_S_MAX);
            self.raised_at_s = now_s;
        } else if refused < self.retry_after_s && self.retry_after_s > 1 {
            self.retry_after_s -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_grows_while_many_are_refused_and_shrinks_afterwards() {
        let mut refused = DroppedRequests::default();
        assert_eq!(refused.count(1000), 1);
        let mut longest = 0;
        for second in 1001..1200 {
            for _ in 0..100 {
                longest = longest.max(refused.count(second));
            }
        }
        assert_eq!(longest, 32);
        let mut last = 32;
        for second in (2000..4000).step_by(50) {
            last = refused.count(second);
        }
        assert_eq!(last, 1);
    }
}
