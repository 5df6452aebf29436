//! Moves the leadership away from a member whose disk has stopped, or is almost full.
//!
//! A leader does not need its own disk while two followers have theirs, but what waits for that disk fills its memory,
//! and then it refuses all writes.

use std::sync::Arc;

use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::cluster::Cluster;
use crate::leader_transfer::{best_successor, successors, transfer};
use crate::planted::{self, Bug};
use crate::raft::{node_of, wait_until};
use crate::raft_types::next_index;
use crate::storage::Storage;

/// Election timeouts between two transfers, in case the disks of all members are stalled.
const TRANSFER_PAUSE: u32 = 10;

/// While this member leads other voters, transfers the leadership if its disk is stalled and the successor's is not.
pub(crate) async fn run(cluster: Arc<Cluster>, storage: Arc<Storage>, shutdown: CancellationToken) {
    if !planted::is(Bug::StalledLeaderStays) {
        shutdown.run_until_cancelled(watch(&cluster, &storage)).await;
    }
}

async fn watch(cluster: &Cluster, storage: &Storage) -> Option<()> {
    let timeout = cluster.election_timeout();
    loop {
        wait_until(&cluster.raft, |raft| {
            raft.state.is_leader() && raft.membership_config.voter_ids().count() > 1
        })
        .await?;
        sleep(timeout / 4).await;
        if storage.space.last().is_critical()
            && cluster.leads()
            && let Some(to) = successor_with_room(cluster).await
        {
            tracing::warn!(
                to = format!("{to:x}"),
                "the leader's disk is almost full, transferring leadership"
            );
            transfer(cluster, to, timeout).await;
            sleep(timeout).await;
            continue;
        }
        if storage.log.stalled_for() <= timeout && !storage.is_state_file_stalled() {
            continue;
        }
        let Some(to) = best_successor(cluster).await else { continue };
        if cluster.leads() && (is_ahead_of_own_disk(cluster, storage, to) || storage.is_state_file_stalled())
        {
            tracing::warn!(to = format!("{to:x}"), "the leader's disk is stalled, transferring leadership");
            transfer(cluster, to, cluster.config.request_timeout).await;
            sleep(TRANSFER_PAUSE * timeout).await;
        }
    }
}

/// `None` unless a majority has room: a new leader that cannot commit would not even serve reads.
async fn successor_with_room(cluster: &Cluster) -> Option<u64> {
    let mut with_room = Vec::new();
    for id in successors(cluster) {
        if cluster.peers.takes_entries(id, &node_of(&cluster.raft, id)?).await {
            with_room.push(id);
        }
    }

    let voters = cluster.raft.metrics().borrow_watched().membership_config.voter_ids().count();
    with_room.first().copied().filter(|_| with_room.len() > voters / 2)
}

/// Whether the member `id` has entries on its disk that this one could not write.
fn is_ahead_of_own_disk(cluster: &Cluster, storage: &Storage, id: u64) -> bool {
    let metrics = cluster.raft.metrics();
    let matched = metrics.borrow_watched().replication.as_ref().and_then(|all| *all.get(&id)?);
    next_index(matched.as_ref()) > *storage.log.stored_next().borrow()
}
