//! Linearizable reads: one confirmation round serves all waiting readers.
//!
//! In a round, the leader confirms that it still leads and returns its commit index, or the last index that followers
//! may have committed without it (pair.rs). Then this member waits until it has applied that index. A round serves only
//! readers that waited before it began. A failed round (leader change, no quorum, no answer within 500 ms) is dropped
//! and a new one begins, so a late confirmation never serves a later read.
//!
//! The leader confirms with a round of heartbeats. In a cluster of three it can skip them if a follower asks: the
//! follower sends its last vote, and if that is for this leader, the two of them are a majority that had not elected
//! another leader when the round began (`index_for`). `tests/models/tests/read_index.rs` and `follower_reads.rs` check
//! both rules.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft::LinearizerOption;
use openraft::async_runtime::watch::WatchReceiver;
use supervise::Tasks;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::Raft;
use crate::handle::Inner;
use crate::leadership::Leadership;
use crate::log_store::LogStore;
use crate::metrics::Counters;
use crate::pair::{Told, is_majority};
use crate::peers::Peers;
use crate::planted::{self, Bug};
use crate::raft_types::{LogId, Vote};
use crate::state::State;

const ROUND_TIMEOUT: Duration = Duration::from_millis(500);
const RETRY_PAUSE: Duration = Duration::from_millis(10);
const WAITING_MAX: usize = 65_536;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    #[error("no leader")]
    NoLeader,
    #[error("leader changed")]
    LeaderChanged,
    #[error("request timed out")]
    Timeout { waited: Duration },
    #[error("too many requests")]
    TooManyRequests,
    #[error("server stopped")]
    Stopped,
}

#[derive(Clone)]
pub(crate) struct ReadIndex {
    sender: mpsc::Sender<Waiter>,
}

struct Waiter {
    reply: oneshot::Sender<u64>,
    until_applied: bool,
}

pub(crate) struct Rounds {
    pub member_id: u64,
    pub raft: Raft,
    pub state: Arc<State>,
    pub log: LogStore,
    pub peers: Arc<Peers>,
    pub counters: Arc<Counters>,
    pub leadership: watch::Receiver<Leadership>,
    pub quarantined: Arc<AtomicBool>,
    pub tasks: Tasks,
}

impl ReadIndex {
    pub(crate) fn start(rounds: Rounds, shutdown: CancellationToken) -> ReadIndex {
        let (sender, receiver) = mpsc::channel(WAITING_MAX);
        rounds.tasks.clone().spawn("read index", rounds.run(receiver, shutdown));
        ReadIndex { sender }
    }

    /// The commit index of a confirmed leader. With `until_applied`, returns after this member has applied it.
    pub(crate) async fn index(&self, until_applied: bool, timeout: Duration) -> Result<u64, ReadError> {
        let (reply, receiver) = oneshot::channel();
        self.sender.try_send(Waiter { reply, until_applied }).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => ReadError::TooManyRequests,
            mpsc::error::TrySendError::Closed(_) => ReadError::Stopped,
        })?;
        match tokio::time::timeout(timeout, receiver).await {
            Ok(Ok(index)) => Ok(index),
            Ok(Err(_)) => Err(ReadError::Stopped),
            Err(_) => Err(ReadError::Timeout { waited: timeout }),
        }
    }
}

impl Rounds {
    async fn run(mut self, mut receiver: mpsc::Receiver<Waiter>, shutdown: CancellationToken) {
        tokio::select! {
            () = shutdown.cancelled() => {}
            () = self.serve(&mut receiver) => {}
        }
    }

    async fn serve(&mut self, receiver: &mut mpsc::Receiver<Waiter>) {
        let mut waiting = Vec::new();
        loop {
            waiting.retain(|waiter: &Waiter| !waiter.reply.is_closed());
            if waiting.is_empty() && receiver.recv_many(&mut waiting, WAITING_MAX).await == 0 {
                return;
            }
            while let Ok(waiter) = receiver.try_recv() {
                waiting.push(waiter);
            }
            let started = Instant::now();
            match self.round().await {
                Some(index) => {
                    if started.elapsed() > ROUND_TIMEOUT {
                        self.counters.slow_read_indexes.fetch_add(1, Ordering::Relaxed);
                    }
                    while planted::is(Bug::JoinsRunningRound)
                        && let Ok(waiter) = receiver.try_recv()
                    {
                        waiting.push(waiter);
                    }
                    self.answer(std::mem::take(&mut waiting), index);
                }
                None => {
                    self.counters.read_indexes_failed.fetch_add(1, Ordering::Relaxed);
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
            }
        }
    }

    fn answer(&self, waiting: Vec<Waiter>, index: u64) {
        let mut applied = self.state.applied_watch();
        let mut later = Vec::new();
        let ready = *applied.borrow() > index || planted::is(Bug::ReadBeforeApply);
        for waiter in waiting {
            if ready || !waiter.until_applied {
                // The reader may have been cancelled.
                let _ = waiter.reply.send(index);
            } else {
                later.push(waiter);
            }
        }
        if later.is_empty() {
            return;
        }
        self.tasks.spawn_isolated("reads that wait for apply", async move {
            // The waiters' own timeouts end this, because the watch lives as long as the member.
            if tokio::time::timeout(Duration::from_secs(60), applied.wait_for(|next| *next > index))
                .await
                .is_ok()
            {
                for waiter in later {
                    let _ = waiter.reply.send(index);
                }
            }
        });
    }

    /// `None`: no majority confirmed the leader; the caller starts a new round.
    async fn round(&mut self) -> Option<u64> {
        if planted::is(Bug::ReadWithoutQuorum) && self.raft.metrics().borrow_watched().state.is_leader() {
            return Some(self.state.applied_next().saturating_sub(1));
        }
        let leadership = *self.leadership.borrow_and_update();
        let Some(leader) = leadership.leader else {
            let _ = tokio::time::timeout(ROUND_TIMEOUT, self.leadership.changed()).await;
            return None;
        };
        let mut changes = self.leadership.clone();
        let changed = async move {
            // Ends the round only if the leader has changed or is lost.
            while changes.changed().await.is_ok() {
                if changes.borrow().leader != Some(leader) {
                    return;
                }
            }
        };
        tokio::select! {
            index = self.ask(leader) => index,
            () = changed => None,
        }
    }

    async fn ask(&self, leader: u64) -> Option<u64> {
        if leader == self.member_id {
            let option = LinearizerOption::new(Some(Duration::ZERO), true).with_wait_timeout(ROUND_TIMEOUT);
            let linearizer = self.raft.get_read_linearizer(option).await.ok()?;
            return with_told(&self.peers.told, &self.state, linearizer.read_log_id().log_id()).await;
        }
        let node = crate::node_of(&self.raft, leader)?;
        // A vote is in the log before other members learn of it. A quarantined member may have forgotten one.
        let vote = self.log.vote().filter(|_| !self.quarantined.load(Ordering::Relaxed));
        self.peers.read_index(leader, &node, vote.as_ref(), ROUND_TIMEOUT).await.ok()
    }
}

/// The index for reads of a follower whose last vote is `vote`, if this member leads and the two of them are a
/// majority. `None`: the leader must ask other members.
pub(crate) async fn index_for(inner: &Inner, follower: u64, vote: Vote) -> Option<u64> {
    let me = inner.identity.member_id;
    let is_leaders = vote.committed && vote.leader_id.voted_for == me;
    if !is_leaders || follower == me {
        return None;
    }
    let look = inner.raft.with_raft_state(move |state| {
        // After a restart, a former leader has no committed vote until it leads again.
        let leads = *state.vote_ref() == vote;
        let committed = state.local_committed().copied();
        let membership = state.membership_state.effective().membership();
        (leads && is_majority(membership, [me, follower])).then_some(committed).flatten()
    });
    // The commit index of earlier leaders is known only after an entry of this term is committed.
    let committed = look.await.ok()??;
    if committed.leader_id.term != vote.leader_id.term {
        return None;
    }
    with_told(&inner.peers.told, &inner.state, &committed).await
}

/// The index up to which a read must show everything, if the leader knows that `committed` is. Followers may have
/// acknowledged later entries (pair.rs), so this waits until these are committed here too. `None`: they are not, so
/// this member may no longer lead.
async fn with_told(told: &Told, state: &State, committed: &LogId) -> Option<u64> {
    let Some(index) = told.after(committed) else { return Some(committed.index) };
    let mut applied = state.applied_watch();
    let applied = tokio::time::timeout(ROUND_TIMEOUT, applied.wait_for(|next| *next > index));
    applied.await.is_ok_and(|applied| applied.is_ok()).then_some(index)
}
