//! Transfers the leadership to another voter, and chooses that voter.

use std::time::Duration;

use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::Instant;

use crate::cluster::Cluster;
use crate::codec::{Answer, MembershipError, Question, VotingStatus};

/// Pause between two questions to a successor that is in quarantine.
const RETRY_PAUSE: Duration = Duration::from_millis(10);
/// Time for the successor to say whether it is in quarantine.
const QUESTION_TIMEOUT: Duration = Duration::from_millis(300);

/// etcd's `MoveLeader`; only on the leader.
pub(crate) async fn move_leader(cluster: &Cluster, to: u64) -> Result<(), MembershipError> {
    if !cluster.leads() {
        return Err(MembershipError::NotLeader);
    }
    let voter = cluster.raft.metrics().borrow_watched().membership_config.voter_ids().any(|id| id == to);
    if !voter {
        return Err(MembershipError::BadTransferee);
    }
    if to == cluster.me() {
        return Ok(());
    }
    if transfer(cluster, to, cluster.config.request_timeout).await {
        return Ok(());
    }
    Err(MembershipError::LeaderTransferTimeout)
}

/// Returns whether `to` leads. If it does not take over within an election timeout, this member campaigns again
/// (timers.rs). A successor in quarantine is awaited first, because it would not take over, and needs a write to end
/// its quarantine.
pub(crate) async fn transfer(cluster: &Cluster, to: u64, timeout: Duration) -> bool {
    let deadline = Instant::now() + timeout;
    let term = cluster.leadership.borrow().term;
    while is_in_quarantine(cluster, to).await {
        if Instant::now() + QUESTION_TIMEOUT >= deadline {
            return false;
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }

    if cluster.raft.trigger().transfer_leader(to).await.is_err() {
        return false;
    }
    let mut leadership = cluster.leadership.clone();
    let elected = leadership.wait_for(|now| now.term > term && now.leader.is_some());
    matches!(tokio::time::timeout_at(deadline, elected).await, Ok(Ok(now)) if now.leader == Some(to))
}

/// According to the member's own answer.
async fn is_in_quarantine(cluster: &Cluster, id: u64) -> bool {
    let answer = cluster.ask(id, &Question::WhoAreYou, Instant::now() + QUESTION_TIMEOUT).await;
    matches!(answer, Ok(Answer::Description(description)) if description.voting_status != VotingStatus::Votes)
}

/// Prefers members that are not in quarantine, because the transfer would have to wait for those.
pub(crate) async fn best_successor(cluster: &Cluster) -> Option<u64> {
    let successors = successors(cluster);
    for id in &successors {
        if !is_in_quarantine(cluster, *id).await {
            return Some(*id);
        }
    }
    successors.first().copied()
}

/// All voters except unreachable ones, sorted by the length of their logs. A newly elected leader has heard from no
/// member yet.
pub(crate) fn successors(cluster: &Cluster) -> Vec<u64> {
    let receiver = cluster.raft.metrics();
    let metrics = receiver.borrow_watched();
    let timeout = cluster.election_timeout();
    let heard_at = |id: &u64| metrics.heartbeat.as_ref()?.get(id).cloned().flatten();
    let silent = |id: &u64| heard_at(id).is_some_and(|at| at.into_inner().elapsed() > timeout);
    let matched =
        |id: &u64| metrics.replication.as_ref().and_then(|progress| progress.get(id).copied().flatten());
    let voters = metrics.membership_config.voter_ids();
    let mut successors: Vec<u64> = voters.filter(|id| *id != cluster.me() && !silent(id)).collect();
    successors.sort_by_key(|id| std::cmp::Reverse((heard_at(id).is_some(), matched(id))));
    successors
}
