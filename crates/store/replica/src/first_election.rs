//! The first election after a start.
//!
//! Without it, members that start together, and a single member, would wait for an election timeout. Instead each one
//! campaigns as soon as a quorum answers, in the order of their ids. With pre-vote this does not disturb a leader that
//! others still follow.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::cluster::Cluster;
use crate::codec::{Answer, Question, VotingStatus};
use crate::raft::node_of;
use crate::voting::Voting;

const PROBE_INTERVAL: Duration = Duration::from_millis(15);
const PROBE_TIMEOUT: Duration = Duration::from_millis(200);
/// Delay between the campaigns of members that started at the same time.
const RANK_DELAY: Duration = Duration::from_millis(60);
/// If a campaign does not produce a leader within this and a random time, it is repeated. The time doubles,
/// because a new campaign voids the votes that a slow disk is still syncing.
const RETRY_AFTER: Duration = Duration::from_millis(250);
const RETRY_JITTER_MS_MAX: u64 = 250;

pub(crate) async fn run(cluster: Arc<Cluster>, voting: Arc<Voting>, shutdown: CancellationToken) {
    tokio::select! {
        () = shutdown.cancelled() => {}
        () = elect_early(&cluster, &voting) => {}
    }
}

pub(crate) async fn elect_early(cluster: &Cluster, voting: &Voting) {
    if voting.is_quarantined() {
        return;
    }
    let me = cluster.me();
    let voters: Vec<u64> = cluster.raft.metrics().borrow_watched().membership_config.voter_ids().collect();
    let Some(rank) = voters.iter().position(|id| *id == me) else { return };
    if voters.len() == 1 {
        // Fails only if Raft has stopped.
        let _ = cluster.raft.trigger().elect(false).await;
        return;
    }
    // Once there has been a leader, its successor may be about to take over, and must not be disturbed.
    tokio::select! {
        biased;
        () = wait_for_leader(cluster) => {}
        () = campaign(cluster, &voters, rank) => {}
    }
}

async fn wait_for_leader(cluster: &Cluster) {
    let mut metrics = cluster.raft.server_metrics();
    while metrics.borrow_and_update().current_leader.is_none() && metrics.changed().await.is_ok() {}
}

async fn campaign(cluster: &Cluster, voters: &[u64], rank: usize) {
    let me = cluster.me();
    let deadline = Instant::now() + cluster.election_timeout();
    let mut pause = RANK_DELAY * u32::try_from(rank).unwrap_or(0);
    let mut retry_after = RETRY_AFTER;
    while Instant::now() < deadline {
        let answers = voters.iter().filter(|id| **id != me).map(|id| is_voting(cluster, *id));
        let reachable = join_all(answers).await.into_iter().filter(|answers| *answers).count();
        if reachable < voters.len() / 2 {
            tokio::time::sleep(PROBE_INTERVAL).await;
            continue;
        }
        tokio::time::sleep(pause).await;
        if cluster.raft.trigger().elect(cluster.config.pre_vote).await.is_err() {
            return;
        }
        // With slow disks, every member may have voted for itself; a random pause resolves such a tie.
        pause = Duration::from_millis(rand::random_range(0..RETRY_JITTER_MS_MAX));
        tokio::time::sleep(retry_after).await;
        retry_after *= 2;
    }
}

/// Whether the member runs and votes.
async fn is_voting(cluster: &Cluster, id: u64) -> bool {
    let Some(node) = node_of(&cluster.raft, id) else { return false };
    let answer = cluster.peers.ask(id, &node, &Question::WhoAreYou, PROBE_TIMEOUT).await;
    matches!(answer, Ok(Answer::Description(description)) if description.voting_status == VotingStatus::Votes)
}
