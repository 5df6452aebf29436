//! Removes old revisions from the store, a few minutes after they were written.
//!
//! All API servers of a store share the key `compact_rev_key`. In each round, the first server that increments it
//! compacts up to the revision of the previous round. The algorithm is upstream's (pkg/storage/etcd3/compact.go), so
//! kube-apiservers can take part.
//! Not here: the history of the watch cache.

use std::time::Duration;

use tokio_util::sync::CancellationToken;

use crate::etcd::{CompactionRound, Storage};

pub(crate) async fn run(storage: Storage, interval: Duration, shutdown: CancellationToken) {
    if interval.is_zero() {
        return;
    }
    let mut round = CompactionRound::default();
    loop {
        tokio::select! {
            () = shutdown.cancelled() => return,
            () = tokio::time::sleep(interval) => {}
        }
        match storage.compact_round(round).await {
            Ok(next) => round = next,
            // The next round tries again; a later compaction does no harm.
            Err(status) => {
                tracing::warn!(reason = status.message(), "failed to compact the store")
            }
        }
    }
}
