//! Fatal errors: reasons for which this member must stop.
//!
//! A failed write to the log or the state file is never retried, because the disk's content is unknown afterwards.
//! A reason that a restart must not forget is recorded in the data directory before the member stops.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use tokio::sync::watch;

use crate::data_dir::{DataDir, Mark};

/// Why the process must end. For printing, not for handling.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FatalReason {
    #[error("write-ahead log: {0}")]
    Log(String),
    #[error("state file: {0}")]
    StateFile(String),
    #[error("raft: {0}")]
    Raft(String),
    /// The log contains a command that this build does not know.
    #[error("{0}")]
    Newer(String),
    #[error("the member has been permanently removed from the cluster")]
    Removed,
}

#[derive(Clone, Default)]
pub(crate) struct Fatal {
    sender: Arc<watch::Sender<Option<FatalReason>>>,
    has_diverged: Arc<AtomicBool>,
    /// Weak, so that a task that outlives the member does not keep the directory locked.
    data_dir: Weak<DataDir>,
}

impl Fatal {
    pub(crate) fn new(data_dir: &Arc<DataDir>) -> Fatal {
        Fatal { data_dir: Arc::downgrade(data_dir), ..Fatal::default() }
    }

    /// Records a fact for later starts. A failure is only logged, because the member stops in any case.
    pub(crate) fn record(&self, mark: Mark) {
        if let Some(Err(error)) = self.data_dir.upgrade().map(|data_dir| data_dir.set(mark, true)) {
            tracing::error!(%error, "failed to record why this member stops; do not start it with this data again");
        }
    }

    /// Stops the member now and at every later start.
    pub(crate) fn set_removed(&self) {
        self.record(Mark::Removed);
        self.set(FatalReason::Removed);
    }

    /// Later reasons are ignored.
    pub(crate) fn set(&self, reason: FatalReason) {
        self.sender.send_if_modified(|current| {
            if current.is_some() {
                return false;
            }
            tracing::error!(%reason, "fatal error, stopping the member");
            *current = Some(reason);
            true
        });
    }

    /// Like `set`, for a member whose data is not that of its cluster.
    pub(crate) fn set_diverged(&self, reason: FatalReason) {
        self.has_diverged.store(true, Ordering::Release);
        self.set(reason);
    }

    pub(crate) fn has_diverged(&self) -> bool {
        self.has_diverged.load(Ordering::Acquire)
    }

    /// Whether the member's state may not be that of its cluster, so that no read of it is linearizable.
    pub(crate) fn is_stale(&self) -> bool {
        self.has_diverged() || *self.sender.borrow() == Some(FatalReason::Removed)
    }

    pub(crate) fn is_set(&self) -> bool {
        self.sender.borrow().is_some()
    }

    /// Resolves when a reason is set.
    pub(crate) async fn wait(&self) -> FatalReason {
        let mut receiver = self.sender.subscribe();
        match receiver.wait_for(Option::is_some).await.map(|reason| reason.clone()) {
            Ok(Some(reason)) => reason,
            // Cannot fail: `self` holds the sender, and the predicate waits for a reason.
            Ok(None) | Err(_) => std::future::pending().await,
        }
    }
}
