//! Waits until the feed has processed everything that the store had committed when the waiting began.
//!
//! Invariants: concurrent waiters share one request to the store. A request that began before a waiter arrived does not
//! count for it. No waiter waits longer than `SETTLE_MS_MAX`.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::Cacher;

/// After this time the caller goes on with the cache as it is, even if the store does not answer.
const SETTLE_MS_MAX: u64 = 1_500;

#[derive(Default)]
pub(super) struct Settle {
    /// Number of the last request.
    begun: AtomicU64,
    /// The last answer: the number of its request, and the revision.
    answered: Mutex<(u64, i64)>,
}

impl Settle {
    /// Returns `true` if the feed has caught up.
    pub(super) async fn wait(&self, cacher: &Cacher) -> bool {
        let deadline = Instant::now() + Duration::from_millis(SETTLE_MS_MAX);
        let settled = async {
            let revision = self.revision(cacher).await?;
            cacher.main_store().feed.wait(revision, deadline).await.then_some(())?;
            cacher.settle_overrides(deadline).await
        };
        matches!(tokio::time::timeout_at(deadline, settled).await, Ok(Some(())))
    }

    /// A revision that the store reached after this call began.
    async fn revision(&self, cacher: &Cacher) -> Option<i64> {
        let needed = self.begun.load(Ordering::SeqCst) + 1;
        // The waiter that gets the lock asks for all others.
        let mut answered = self.answered.lock().await;
        if answered.0 >= needed {
            return Some(answered.1);
        }
        let number = self.begun.fetch_add(1, Ordering::SeqCst) + 1;
        let revision = cacher.main_store().revision().await.ok()?;
        *answered = (number, revision);
        Some(revision)
    }
}
