//! Callers that wait for their proposals.
//!
//! A proposal is completed by *local* apply on the member where it was made; its id is the key. A waiter records
//! whether its proposal was sent to a leader. Only before that may a failure be reported as "was not proposed".
//! Not here: queues and retries (proposer.rs, forward.rs).

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use mvcc::Applied;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::planted::{self, Bug};

/// Result of a proposal for its waiter.
#[derive(Debug)]
pub(crate) enum Outcome {
    Applied(Applied),
    /// No leader accepted it; it is in no log and may be proposed again.
    Refused,
    /// The leader is overloaded; the proposal is in no log.
    TooManyRequests,
    /// It was in a log that was truncated, but another member may still commit it.
    Unknown,
}

pub(crate) struct Waiters {
    table: Mutex<HashMap<u64, Waiter>>,
    next_id: AtomicU64,
    pub failed: AtomicU64,
}

struct Waiter {
    reply: oneshot::Sender<Outcome>,
    is_sent: bool,
}

impl Waiters {
    pub(crate) fn new() -> Arc<Waiters> {
        // Starts at random, so that replayed proposals from before a restart do not have the ids of new ones.
        let first_id = if planted::is(Bug::IdsFromZero) { 0 } else { rand::random::<u64>() >> 1 };
        Arc::new(Waiters {
            table: Mutex::new(HashMap::new()),
            next_id: AtomicU64::new(first_id),
            failed: AtomicU64::new(0),
        })
    }

    pub(crate) fn next_id(&self) -> u64 {
        self.next_id.fetch_add(1, Ordering::Relaxed)
    }

    pub(crate) fn waiting(&self) -> usize {
        self.table.lock().len()
    }

    pub(crate) fn waits(&self, id: u64) -> bool {
        self.table.lock().contains_key(&id)
    }

    pub(crate) fn register(&self, id: u64) -> oneshot::Receiver<Outcome> {
        let (reply, receiver) = oneshot::channel();
        let before = self.table.lock().insert(id, Waiter { reply, is_sent: false });
        assert!(
            before.is_none() || planted::is(Bug::ProposeTwice),
            "proposal {id} is repeated without a refusal"
        );
        receiver
    }

    /// Call this before sending a proposal to a leader. `false`: its caller was cancelled, so it must not be sent.
    pub(crate) fn mark_sent(&self, id: u64) -> bool {
        self.table.lock().get_mut(&id).map(|waiter| waiter.is_sent = true).is_some()
    }

    /// Removes the waiter. Returns `true` if the proposal may have been appended.
    pub(crate) fn abandon(&self, id: u64) -> bool {
        self.table.lock().remove(&id).is_some_and(|waiter| waiter.is_sent)
    }

    pub(crate) fn complete(&self, id: u64, outcome: Outcome) {
        let waiter = self.table.lock().remove(&id);
        if let Some(waiter) = waiter {
            // The caller may have been cancelled meanwhile.
            let _ = waiter.reply.send(outcome);
        }
    }

    /// For a planted bug.
    pub(crate) fn refuse_all(&self) {
        let table = std::mem::take(&mut *self.table.lock());
        for (_, waiter) in table {
            let _ = waiter.reply.send(Outcome::Refused);
        }
    }

    /// Completes every waiter when the member stops: proposals that were sent as unknown, the others as refused.
    pub(crate) fn stop(&self) {
        let table = std::mem::take(&mut *self.table.lock());
        for (_, waiter) in table {
            let outcome = if waiter.is_sent { Outcome::Unknown } else { Outcome::Refused };
            let _ = waiter.reply.send(outcome);
        }
    }
}

/// A refusal that is returned to the follower that forwarded the proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    NotLeader,
    TooManyRequests,
    Unknown,
}
