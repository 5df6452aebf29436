//! Cuts the log behind the durable position of the state file.
//!
//! openraft's own schedule is off: it only counts entries, and knows neither that position nor the log's size.
//!
//! A follower that gets a snapshot needs the entries behind it. They stay until it has caught up or is given up;
//! otherwise it would get one snapshot after another on a slow link.
//!
//! Limits in bytes come before both rules. They follow the quota and the free space.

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
const LOG_SIZE_BYTES_MAX: u64 = 4 << 30;
/// With less, a follower that lags for a moment would need a snapshot.
const LOG_SIZE_BYTES_MIN: u64 = 4 << 20;
/// A smaller quota does not make the log smaller.
const QUOTA_BYTES_MIN: u64 = 64 << 20;

/// How much of the log is kept.
struct SizeLimits {
    usual_bytes: u64,
    /// For `Config::log_entries_min` entries.
    catch_up_bytes: u64,
    /// For the receiver of a snapshot, and for a follower that is connected but slow.
    retained_bytes: u64,
}

impl SizeLimits {
    fn of(cluster: &Cluster, storage: &Storage) -> SizeLimits {
        let space = storage.space.last();
        let without_log_bytes =
            space.free_bytes.unwrap_or(u64::MAX).saturating_add(storage.log.wal().size_bytes());
        let room_bytes = without_log_bytes.saturating_sub(space.needed_bytes);

        // A follower that lags by more than the quota is served faster by a snapshot.
        let quota_bytes = match cluster.config.limits.quota_bytes {
            0 => u64::MAX,
            bytes => bytes.max(QUOTA_BYTES_MIN),
        };
        SizeLimits {
            usual_bytes: quota_bytes.min(room_bytes / 4).clamp(LOG_SIZE_BYTES_MIN, LOG_SIZE_BYTES_MAX),
            catch_up_bytes: room_bytes / 4,
            retained_bytes: (room_bytes / 2).clamp(LOG_SIZE_BYTES_MIN, LOG_SIZE_BYTES_MAX),
        }
    }
}

pub(crate) async fn run(
    cluster: Arc<Cluster>,
    storage: Arc<Storage>,
    counters: Arc<Counters>,
    shutdown: CancellationToken,
) {
    let mut measurements = storage.space.watch();
    loop {
        tokio::select! {
            biased;
            () = shutdown.cancelled() => return,
            () = tokio::time::sleep(INTERVAL) => {}
            // Large values fill a small disk within the interval.
            _ = measurements.changed() => {}
        }

        let needed = first_needed(&cluster, &storage).unwrap_or(u64::MAX);
        let by_size = first_kept_by_size(&cluster, &storage, needed).await;
        let Some(wanted) = by_size.max(first_kept_by_count(&cluster, &storage, needed)) else { continue };

        if !advance_snapshot(&cluster.raft, wanted - 1).await {
            continue;
        }
        if cluster.raft.trigger().purge_log(wanted - 1).await.is_err() {
            return;
        }
        // openraft postpones the purge while a stream needs those entries, so a slow follower could fill this disk.
        if by_size.is_some()
            && storage.log.wal().size_bytes() > SizeLimits::of(&cluster, &storage).retained_bytes
        {
            cluster.peers.first_streamed.send_replace(wanted);
        }
        counters.log_purges.fetch_add(1, Ordering::Relaxed);
        // etcd's text, here and below; its tools and tests expect it.
        tracing::info!("compact-index" = wanted - 1, "compacted Raft logs");
        tokio::time::sleep(if by_size.is_some() { INTERVAL / 10 } else { INTERVAL }).await;
    }
}

/// `None`: too few entries can go.
fn first_kept_by_count(cluster: &Cluster, storage: &Storage, needed: u64) -> Option<u64> {
    let all = cluster.config.snapshot_count.max(1);
    let keep = if is_alone(&cluster.raft) { all.min(cluster.config.log_entries_min.max(1)) } else { all };

    let mut first = storage.state.durable_next().saturating_sub(keep).min(needed);
    if planted::is(Bug::PurgeAheadOfState) {
        first = storage.state.applied_next().saturating_sub(1);
    }
    (first > next_index(storage.log.purged().as_ref()) + all / 10).then_some(first)
}

/// `None`: less than an eighth of the log can go.
async fn first_kept_by_size(cluster: &Cluster, storage: &Storage, needed: u64) -> Option<u64> {
    let limits = SizeLimits::of(cluster, storage);
    let wal = storage.log.wal();
    if wal.size_bytes() <= limits.usual_bytes {
        return None;
    }

    let applied = storage.state.applied_next().saturating_sub(1);
    let within = |size_bytes| wal.first_within(size_bytes).unwrap_or(0);
    let catch_up = applied.saturating_sub(cluster.config.log_entries_min).max(within(limits.catch_up_bytes));
    let retained = needed.max(within(limits.retained_bytes));
    let first = within(limits.usual_bytes).min(catch_up).min(retained);
    if first <= within(wal.size_bytes() / 8 * 7) {
        return None;
    }

    if first >= storage.state.durable_next() {
        // If this fails, less is purged.
        let _flushed = tokio::time::timeout(INTERVAL, storage.flusher.flush()).await;
    }

    let first = first.min(storage.state.durable_next().saturating_sub(1));
    (first > next_index(storage.log.purged().as_ref())).then_some(first)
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
