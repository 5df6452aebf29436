//! Measures for how long a file has finished no write.
//!
//! Invariant: a disk is stalled if writes wait and none has been finished for a time; a long queue alone is no stall.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The writes that wait for one file.
#[derive(Clone, Default)]
pub(crate) struct WriteProgress(Arc<Mutex<Option<Waiting>>>);

struct Waiting {
    writes: usize,
    /// When the first of them began, or an earlier one ended.
    since: Instant,
}

/// Counts as waiting until it is dropped.
pub(crate) struct Write(WriteProgress);

impl WriteProgress {
    pub(crate) fn begin(&self) -> Write {
        self.0.lock().get_or_insert_with(|| Waiting { writes: 0, since: Instant::now() }).writes += 1;
        Write(self.clone())
    }

    pub(crate) fn stalled_for(&self) -> Duration {
        self.0.lock().as_ref().map_or(Duration::ZERO, |waiting| waiting.since.elapsed())
    }
}

impl Drop for Write {
    fn drop(&mut self) {
        let mut waiting = self.0.0.lock();
        let writes = waiting.as_ref().map_or(0, |waiting| waiting.writes - 1);
        *waiting = (writes > 0).then(|| Waiting { writes, since: Instant::now() });
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stall_counts_from_the_last_finished_write() {
        let (progress, second) = (WriteProgress::default(), Duration::from_secs(1));
        let first = progress.begin();
        sleep(second).await;
        let next = progress.begin();
        assert_eq!(progress.stalled_for(), second);
        drop(first);
        sleep(2 * second).await;
        assert_eq!(progress.stalled_for(), 2 * second);
        drop(next);
        sleep(second).await;
        assert_eq!(progress.stalled_for(), Duration::ZERO);
    }
}
