//! Cuts the log behind the durable position of the state file.
//!
//! openraft's own schedule is off: it only counts entries, and knows neither that position nor the log's size.
//!
//! A follower that gets a snapshot needs the entries behind it. They stay until it has caught up or is given up;
//! otherwise it would get one snapshot after another on a slow link.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use tokio_util::sync::CancellationToken;

use crate::cluster::Cluster;
use crate::metrics::Counters;
use crate::planted::{self, Bug};
use crate::raft::Raft;
use crate::raft_types::next_index;
use crate::storage::Storage;

const INTERVAL: Duration = Duration::from_millis(500);
/// If the log is larger, only `Config::log_entries_min` entries are kept, whatever followers need.
const LOG_SIZE_BYTES_MAX: u64 = 4 << 30;

pub(crate) async fn run(
    cluster: Arc<Cluster>,
    storage: Arc<Storage>,
    counters: Arc<Counters>,
    shutdown: CancellationToken,
) {
    loop {
        tokio::select! {
            () = shutdown.cancelled() => return,
            () = tokio::time::sleep(INTERVAL) => {}
        }
        let segments = storage.log.wal().metrics().segments;
        let log_size_bytes = segments.saturating_mul(cluster.config.wal_segment_size_bytes);
        let all = cluster.config.snapshot_count.max(1);
        let few = all.min(cluster.config.log_entries_min.max(1));
        // Purges when `step` entries can go, not for every entry.
        let (keep, step) = match log_size_bytes > LOG_SIZE_BYTES_MAX {
            true => (few, few / 10),
            false if is_alone(&cluster.raft) => (few, all / 10),
            false => (all, all / 10),
        };
        let purged_next = next_index(storage.log.purged().as_ref());
        let mut wanted = storage.state.durable_next().saturating_sub(keep);
        if let Some(needed) =
            first_needed(&cluster, &storage).filter(|_| log_size_bytes <= LOG_SIZE_BYTES_MAX)
        {
            wanted = wanted.min(needed);
        }
        if planted::is(Bug::PurgeAheadOfState) {
            wanted = storage.state.applied_next().saturating_sub(1);
        }
        if wanted <= purged_next + step {
            continue;
        }
        if !advance_snapshot(&cluster.raft, wanted - 1).await {
            continue;
        }
        if cluster.raft.trigger().purge_log(wanted - 1).await.is_err() {
            return;
        }
        counters.log_purges.fetch_add(1, Ordering::Relaxed);
        // etcd's text, here and below; its tools and tests expect it.
        tracing::info!("compact-index" = wanted - 1, "compacted Raft logs");
    }
}

/// Then no follower can need old entries.
fn is_alone(raft: &Raft) -> bool {
    raft.metrics().borrow_watched().membership_config.membership().nodes().count() == 1
}

/// The first entry that a receiver of a snapshot still needs.
fn first_needed(cluster: &Cluster, storage: &Storage) -> Option<u64> {
    let matched_next = |member: u64| {
        let metrics = cluster.raft.metrics();
        let matched = *metrics.borrow_watched().replication.as_ref()?.get(&member)?;
        Some(next_index(matched.as_ref()))
    };
    let (durable_next, timeout) = (storage.state.durable_next(), cluster.config.answer_timeout());
    let first = cluster.peers.retained.first_needed(matched_next, durable_next, timeout);
    first.filter(|_| !planted::is(Bug::LogNotRetained))
}

/// openraft purges only entries that it believes to be in a snapshot, so the state file is announced as one.
async fn advance_snapshot(raft: &Raft, index: u64) -> bool {
    let covers = |snapshot: Option<u64>| snapshot.is_some_and(|snapshot| snapshot >= index);
    let receiver = raft.metrics();
    if covers(receiver.borrow_watched().snapshot.map(|id| id.index)) {
        return true;
    }
    if raft.trigger().snapshot().await.is_err() {
        return false;
    }
    let wait = raft.wait(Some(Duration::from_secs(5)));
    let waited =
        wait.metrics(|metrics| covers(metrics.snapshot.map(|id| id.index)), "a snapshot covers the log");
    let Ok(metrics) = waited.await else { return false };
    tracing::info!("snapshot-index" = metrics.snapshot.map_or(0, |id| id.index), "saved snapshot");
    true
}
