//! Fatal errors: reasons for which this member must stop.
//!
//! A failed write to the log or the state file is never retried, because the disk's content is unknown afterwards.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::watch;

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

#[derive(Clone)]
pub(crate) struct Fatal {
    sender: Arc<watch::Sender<Option<FatalReason>>>,
    has_diverged: Arc<AtomicBool>,
}

impl Fatal {
    pub(crate) fn new() -> Fatal {
        Fatal { sender: Arc::new(watch::Sender::new(None)), has_diverged: Arc::default() }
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
