//! Keeps a follower from taking entries faster than it writes and applies them.
//!
//! While a request waits here, its stream is not read, and flow control holds the leader back. Heartbeats have another
//! connection.
//! Invariant: a request waits only for this member's own work, never for a later request.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::raft_types::AppendRequest;
use crate::state_machine::backlog_bytes;
use crate::storage::Storage;

/// The limit of one stream of append requests.
pub(super) struct Backpressure {
    storage: Arc<Storage>,
    /// The sizes of the requests that openraft has not answered, oldest first. It would queue 64 of any size.
    unanswered: Mutex<VecDeque<usize>>,
    answered: Notify,
}

impl Backpressure {
    pub(super) fn new(storage: Arc<Storage>) -> Arc<Backpressure> {
        Arc::new(Backpressure { storage, unanswered: Mutex::default(), answered: Notify::new() })
    }

    /// Returns the request when there is room for it.
    pub(super) async fn admit(self: Arc<Self>, request: AppendRequest) -> AppendRequest {
        if !request.entries.is_empty() && !self.has_room() {
            let (mut applied, mut stored) =
                (self.storage.state.applied_watch(), self.storage.log.stored_next());
            while !self.has_room() {
                tokio::select! {
                    biased;
                    () = self.answered.notified() => {}
                    Ok(()) = applied.changed() => {}
                    Ok(()) = stored.changed() => {}
                }
            }
        }
        self.unanswered.lock().push_back(backlog_bytes(&request.entries));
        request
    }

    /// Call this for each answer.
    pub(super) fn release_oldest(&self) {
        self.unanswered.lock().pop_front();
        self.answered.notify_one();
    }

    fn has_room(&self) -> bool {
        let Storage { log, state, .. } = &*self.storage;
        let unanswered_bytes: usize = self.unanswered.lock().iter().sum();
        unanswered_bytes < log.backlog_bytes_max() && !log.is_backlogged(state.applied_next())
    }
}
