//! The append requests of a leader on their way to openraft.
//!
//! If the leader says what it has on disk, this member may find that an entry is committed before the leader says so
//! (follower_commit.rs). openraft then gets the same request without entries that the leader would send.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use tokio::sync::watch;

use super::Service;
use crate::cluster::Cluster;
use crate::codec;
use crate::follower_commit::is_majority;
use crate::fork_check::ForkCheck;
use crate::leadership::LeaderContact;
use crate::planted::{self, Bug};
use crate::raft_types::*;
use crate::voting::Voting;

struct Requests<S> {
    cluster: Arc<Cluster>,
    voting: Arc<Voting>,
    fork_check: Arc<ForkCheck>,
    contact: Arc<LeaderContact>,
    from: u64,
    payloads: S,
    /// The last entry that this member has on disk in common with the leader.
    reached: watch::Receiver<Option<LogId>>,
    /// The last entry that the leader has on disk, as far as it has said.
    stored: Option<LogId>,
    committed: Option<LogId>,
    /// The leader's vote, and the last entry that it has sent.
    place: Option<(Vote, Option<LogId>)>,
}

/// Ends when the leader's stream does, or with a request that this member must not follow.
pub(super) fn requests<S>(
    service: &Service,
    from: u64,
    payloads: S,
    reached: watch::Receiver<Option<LogId>>,
) -> impl Stream<Item = AppendRequest> + Send + use<S>
where
    S: Stream<Item = Bytes> + Send + Unpin,
{
    let requests = Requests {
        cluster: service.cluster.clone(),
        voting: service.voting.clone(),
        fork_check: service.fork_check.clone(),
        contact: service.contact.clone(),
        from,
        payloads,
        reached,
        stored: None,
        committed: None,
        place: None,
    };
    stream::unfold(requests, |mut requests| async move { Some((requests.next().await?, requests)) })
}

impl<S: Stream<Item = Bytes> + Unpin> Requests<S> {
    async fn next(&mut self) -> Option<AppendRequest> {
        loop {
            tokio::select! {
                biased;
                payload = self.payloads.next() => {
                    let mut request = self.received(payload?)?;
                    if let Some(committed) = self.found_committed().await {
                        request.leader_commit = Some(committed);
                    }
                    return Some(request);
                }
                Ok(()) = self.reached.changed() => {
                    if let Some(committed) = self.found_committed().await {
                        let (vote, prev_log_id) = self.place?;
                        let leader_commit = Some(committed);
                        return Some(AppendRequest { vote, prev_log_id, leader_commit, entries: Vec::new() });
                    }
                }
            }
        }
    }

    fn received(&mut self, payload: Bytes) -> Option<AppendRequest> {
        let (request, stored) = match codec::append_request(payload) {
            Ok(decoded) => decoded,
            Err(error) => {
                let counters = self.cluster.peers.meters.of(self.from);
                counters.received_failures.fetch_add(1, Ordering::Relaxed);
                tracing::warn!(%error, from = format!("{:x}", self.from), "failed to decode an append request");
                return None;
            }
        };
        // Each term of a leader has its own stream.
        let is_same = self.place.is_none_or(|(vote, _)| vote == request.vote);
        if !is_same
            || !self.voting.min_term.admits(request.vote.leader_id.term)
            || !self.fork_check.admits_request(&request)
        {
            return None;
        }
        self.contact.touch();
        let last = request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id);
        self.place = Some((request.vote, last));
        self.stored = stored.or(self.stored);
        self.committed = self.committed.max(request.leader_commit);
        Some(request)
    }

    /// The last entry that is committed, if the leader has not said so.
    async fn found_committed(&mut self) -> Option<LogId> {
        let (vote, last) = self.place?;
        let on_both = self.on_both_disks();
        let found = if planted::is(Bug::CommitsWhatArrives) { last? } else { on_both? };
        // Entries of earlier terms are committed only together with one of this term.
        if found.leader_id.term != vote.leader_id.term || Some(found) <= self.committed {
            return None;
        }
        let members = [self.cluster.me(), self.from];
        let decide = self.cluster.raft.with_raft_state(move |state| {
            let membership = state.membership_state.effective().membership();
            *state.vote_ref() == vote && is_majority(membership, &members)
        });
        if !decide.await.ok()? {
            return None;
        }
        self.committed = Some(found);
        Some(found)
    }

    fn on_both_disks(&mut self) -> Option<LogId> {
        let reached = (*self.reached.borrow_and_update())?;
        let stored = self.stored?;
        Some(if stored.index < reached.index { stored } else { reached })
    }
}
