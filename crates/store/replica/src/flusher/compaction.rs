//! Physical compaction of the state in slices, and its counters.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use tokio::time::Instant;

use super::Worker;
use crate::histogram::Histogram;
use crate::metrics::CompactionMetrics;

/// Bucket bounds in seconds; etcd has them in milliseconds. Source: etcd server/storage/mvcc/metrics.go.
const PAUSE_BUCKETS_S: [f64; 14] =
    [0.0005, 0.001, 0.002, 0.004, 0.008, 0.016, 0.032, 0.064, 0.128, 0.256, 0.512, 1.024, 2.048, 4.096];
const PASS_BUCKETS_S: [f64; 14] =
    [0.1, 0.2, 0.4, 0.8, 1.6, 3.2, 6.4, 12.8, 25.6, 51.2, 102.4, 204.8, 409.6, 819.2];

/// See `CompactionMetrics`.
pub(crate) struct CompactionCounters {
    rows: AtomicU64,
    last_unix_s: AtomicU64,
    pauses: Histogram,
    passes: Histogram,
}

impl Default for CompactionCounters {
    fn default() -> CompactionCounters {
        CompactionCounters {
            rows: AtomicU64::new(0),
            last_unix_s: AtomicU64::new(0),
            pauses: Histogram::new(&PAUSE_BUCKETS_S),
            passes: Histogram::new(&PASS_BUCKETS_S),
        }
    }
}

impl CompactionCounters {
    pub(crate) fn metrics(&self) -> CompactionMetrics {
        CompactionMetrics {
            rows: self.rows.load(Ordering::Relaxed),
            last_unix_s: self.last_unix_s.load(Ordering::Relaxed),
            pauses: self.pauses.durations(),
            passes: self.passes.durations(),
        }
    }
}

impl Worker {
    /// Runs one slice of the compaction. Returns whether it has deleted records that are still in the file. Afterwards
    /// `compacting` tells whether there is more to do.
    pub(super) fn compact(&mut self) -> bool {
        let keys_max = self.pace.compact_keys_max;
        let slice_began = Instant::now();
        let (more, finished, sizes, rows, deleted) = self.state.change(|core| {
            let before = core.store.rows_compacted();
            let more = core.store.compact_step(keys_max);
            let sizes = (core.store.size_bytes_allocated(), core.store.size_bytes_in_use());
            (
                more,
                core.store.compacted_physically(),
                sizes,
                core.store.rows_compacted() - before,
                core.store.has_deletions(),
            )
        });
        let began = *self.compaction_began.get_or_insert(slice_began);
        let ended = finished > self.compacted;
        self.is_clean &= !more && !ended && rows == 0;
        let counters = &self.handle.counters.compaction;
        if more || ended {
            counters.rows.fetch_add(rows, Ordering::Relaxed);
            counters.pauses.observe(slice_began.elapsed());
        }
        if ended {
            counters.passes.observe(began.elapsed());
            let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
            counters.last_unix_s.store(now, Ordering::Relaxed);
            // etcd's text, which its tools and tests expect.
            tracing::info!(
                "compact-revision" = finished,
                took = ?began.elapsed(),
                "current-db-size-bytes" = sizes.0,
                "current-db-size-in-use-bytes" = sizes.1,
                "finished scheduled compaction"
            );
        }
        self.defragmenter.compacted(sizes.0, ended.then_some(finished));
        self.compacted = finished;
        if !more || ended {
            self.compaction_began = None;
        }
        self.compacting = more;
        deleted
    }
}
