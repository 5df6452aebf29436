//! Linearizable reads: one confirmation round serves all waiting readers.
//!
//! In a round, the leader confirms that it still leads and returns its commit index, or the last index that followers
//! may have committed without it (follower_commit.rs). Then this member waits until it has applied that index. A round
//! serves only readers that waited before it began. A failed round (leader change, no quorum, no answer in time) is
//! dropped and a new one begins, so a late confirmation never serves a later read.
//!
//! The leader confirms with a round of heartbeats. In a cluster of three it can skip them if a follower asks: the
//! follower sends its last vote, and if that is for this leader, the two of them are a majority that had not elected
//! another leader when the round began (`index_for`). `tests/store/models/tests/protocols/read_index.rs` and
//! `follower_reads.rs` check both rules.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use openraft::LinearizerOption;
use openraft::async_runtime::watch::WatchReceiver;
use supervise::Tasks;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::cluster::Cluster;
use crate::follower_commit::is_majority;
use crate::fork_check::ForkCheck;
use crate::leadership::Leadership;
use crate::metrics::Counters;
use crate::peers::Peers;
use crate::planted::{self, Bug};
use crate::raft::node_of;
use crate::raft_types::{LogId, Vote};
use crate::state::State;
use crate::storage::Storage;
use crate::voting::Voting;

/// A round that takes longer is counted as slow. Source: etcd server/etcdserver/v3_server.go `readIndexRetryTime`.
const SLOW_ROUND: Duration = Duration::from_millis(500);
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
    pub cluster: Arc<Cluster>,
    pub storage: Arc<Storage>,
    pub voting: Arc<Voting>,
    pub fork_check: Arc<ForkCheck>,
    pub counters: Arc<Counters>,
    /// A receiver of its own, which remembers the last change that it has seen.
    pub leadership: watch::Receiver<Leadership>,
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
                    if started.elapsed() > SLOW_ROUND {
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
        let mut applied = self.storage.state.applied_watch();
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
        if planted::is(Bug::ReadWithoutQuorum)
            && self.cluster.raft.metrics().borrow_watched().state.is_leader()
        {
            return Some(self.storage.state.applied_next().saturating_sub(1));
        }
        let leadership = *self.leadership.borrow_and_update();
        let Some(leader) = leadership.leader else {
            let _ = tokio::time::timeout(SLOW_ROUND, self.leadership.changed()).await;
            return None;
        };
        let mut changes = self.leadership.clone();
        // A follower's question and the leader's heartbeats are a round trip each, and may wait for earlier ones.
        let timeout = if planted::is(Bug::FixedReadTimeout) {
            SLOW_ROUND
        } else {
            2 * self.cluster.peers.answer_timeout
        };
        tokio::select! {
            index = self.ask(leader, leadership.term, timeout) => index,
            _ = changes.wait_for(|now| now.leader != Some(leader)) => None,
        }
    }

    /// The leader's index, once a majority has answered heartbeats that were sent after the call. These are not
    /// openraft's, of which only one is under way at a time: a read would wait for that one first.
    async fn confirm(&self, timeout: Duration) -> Option<u64> {
        // Waits only if the lease has run out, and fails once a transfer of the leadership has begun.
        let option = LinearizerOption::new(None, true).with_wait_timeout(timeout);
        let committed = *self.cluster.raft.get_read_linearizer(option).await.ok()?.read_log_id().log_id();
        let vote = Vote::new_committed(committed.leader_id.term, self.cluster.me());
        let membership = self.cluster.raft.with_raft_state(move |state| {
            (*state.vote_ref() == vote).then(|| state.membership_state.effective().clone())
        });
        let membership = membership.await.ok()??;
        let others = membership.voter_ids().filter(|id| *id != self.cluster.me());
        let confirms = async |id: u64| {
            self.cluster.peers.confirms(id, membership.get_node(&id)?, vote, &self.tasks).await.then_some(id)
        };
        let mut answers = FuturesUnordered::new();
        for id in others.collect::<Vec<_>>() {
            answers.push(confirms(id));
        }
        let mut confirmed = vec![self.cluster.me()];
        while !is_majority(membership.membership(), &confirmed) {
            confirmed.extend(answers.next().await?);
        }
        including_advertised(&self.cluster.peers, &self.storage.state, &committed).await
    }

    async fn ask(&self, leader: u64, term: u64, timeout: Duration) -> Option<u64> {
        if leader == self.cluster.me() {
            return tokio::time::timeout(timeout, self.confirm(timeout)).await.ok()?;
        }
        if !self.fork_check.verify(leader).await {
            return None;
        }
        let node = node_of(&self.cluster.raft, leader)?;
        // A vote is in the log before other members learn of it. A quarantined member may have forgotten one.
        let vote = self.storage.log.vote().filter(|_| !self.voting.quarantined.load(Ordering::Relaxed));
        let applied_index = self.storage.state.applied_next().saturating_sub(1);
        let index = self.cluster.peers.read_index(leader, &node, vote.as_ref(), timeout).await.ok()?;

        // The index covers all that was committed before the question, and its entry is of the leader's term.
        let is_applied = index < self.storage.state.applied_next();
        if index < applied_index
            || is_applied && self.storage.state.applied_term.load(Ordering::Acquire) < term
        {
            self.fork_check.compare_again(leader).await;
            return None;
        }
        Some(index)
    }
}

/// The index for reads of a follower whose last vote is `vote`, if this member leads and the two of them are a
/// majority. `None`: the leader must ask other members.
pub(crate) async fn index_for(cluster: &Cluster, state: &State, follower: u64, vote: Vote) -> Option<u64> {
    let me = cluster.me();
    let is_leaders = vote.committed && vote.leader_id.voted_for == me;
    if !is_leaders || follower == me {
        return None;
    }
    let deciding = cluster.raft.with_raft_state(move |state| {
        // After a restart, a former leader has no committed vote until it leads again.
        let leads = *state.vote_ref() == vote;
        let committed = state.local_committed().copied();
        let membership = state.membership_state.effective().membership();
        (leads && is_majority(membership, &[me, follower])).then_some(committed).flatten()
    });
    // The commit index of earlier leaders is known only after an entry of this term is committed.
    let committed = deciding.await.ok()??;
    if committed.leader_id.term != vote.leader_id.term {
        return None;
    }
    including_advertised(&cluster.peers, state, &committed).await
}

/// The index up to which a read must show everything, if the leader knows that `committed` is. Followers may have
/// acknowledged later entries (follower_commit.rs), so this waits until these are committed here too. `None`: they are
/// not, so this member may no longer lead.
async fn including_advertised(peers: &Peers, state: &State, committed: &LogId) -> Option<u64> {
    let Some(index) = peers.advertised.after(committed) else { return Some(committed.index) };
    let mut applied = state.applied_watch();
    let applied = tokio::time::timeout(peers.answer_timeout, applied.wait_for(|next| *next > index));
    applied.await.is_ok_and(|applied| applied.is_ok()).then_some(index)
}
