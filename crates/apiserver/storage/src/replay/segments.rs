//! The parts of a store's history that were read recently, within one memory limit for all resources.
//!
//! Invariants: segments of a resource do not overlap, and neither a segment nor a batch splits a revision.

use std::collections::BTreeMap;
use std::sync::Arc;

use apimachinery::kinds::Text;

use crate::watch_cache::CacheEvent;

const KEPT_BYTES_MAX: usize = 64 << 20;
/// Each segment counts at least this much, which limits their number.
const SEGMENT_BYTES_MIN: usize = 16 << 10;
const BATCH_EVENTS: usize = 128;
const BATCH_BYTES: usize = 256 << 10;

/// All events of a resource with `after < revision <= through`.
pub(super) struct Segment {
    pub(super) after: i64,
    pub(super) through: i64,
    /// `None` if they are compacted or unreadable. Keeping that spares the store the same question from other watches.
    pub(super) events: Option<Vec<Arc<CacheEvent>>>,
}

/// The next events for one watch, which are complete up to the revision `through`.
pub(crate) struct Batch {
    pub(crate) events: Vec<Arc<CacheEvent>>,
    pub(crate) through: i64,
}

impl Segment {
    /// Whether a watch that has everything up to `revision` continues in this segment.
    pub(super) fn covers(&self, revision: i64) -> bool {
        (self.after..self.through).contains(&revision)
    }

    pub(super) fn batch_after(&self, revision: i64) -> Option<Batch> {
        let all = self.events.as_ref()?;
        let rest = &all[all.partition_point(|event| event.revision <= revision)..];
        let (mut events, mut size_bytes) = (Vec::new(), 0);
        for together in rest.chunk_by(|a, b| a.revision == b.revision) {
            if events.len() >= BATCH_EVENTS || size_bytes >= BATCH_BYTES {
                return Some(Batch { events, through: together[0].revision - 1 });
            }
            size_bytes += together.iter().map(|event| event.size_bytes()).sum::<usize>();
            events.extend_from_slice(together);
        }
        Some(Batch { events, through: self.through })
    }
}

#[derive(Default)]
pub(super) struct Segments {
    /// By storage prefix and `Segment::after`.
    kept: BTreeMap<(Text, i64), Kept>,
    /// Counts uses, to find the least recently used segment.
    clock: u64,
    last_expiry: u64,
}

struct Kept {
    segment: Segment,
    size_bytes: usize,
    used_at: u64,
}

impl Segments {
    pub(super) fn find(&mut self, prefix: &Text, revision: i64) -> Option<&Segment> {
        let ((found, _), kept) = self.kept.range_mut(..=(prefix.clone(), revision)).next_back()?;
        if found != prefix || !kept.segment.covers(revision) {
            return None;
        }
        // A failure expires even if it is used, because a KMS plugin may have recovered.
        if kept.segment.events.is_some() {
            self.clock += 1;
            kept.used_at = self.clock;
        }
        Some(&kept.segment)
    }

    /// Returns where the first segment after `revision` starts.
    pub(super) fn next_start(&self, prefix: &Text, revision: i64) -> Option<i64> {
        let ((found, after), _) = self.kept.range((prefix.clone(), revision + 1)..).next()?;
        (found == prefix).then_some(*after)
    }

    pub(super) fn insert(&mut self, prefix: &Text, segment: Segment) {
        self.kept.retain(|(other, after), _| other != prefix || !segment.covers(*after));
        let size_bytes: usize = segment.events.iter().flatten().map(|event| event.size_bytes()).sum();
        let size_bytes = size_bytes.max(SEGMENT_BYTES_MIN);

        let mut total = size_bytes + self.kept.values().map(|kept| kept.size_bytes).sum::<usize>();
        while total > KEPT_BYTES_MAX {
            let oldest = self.kept.iter().min_by_key(|(_, kept)| kept.used_at).map(|(key, _)| key.clone());
            let Some(evicted) = oldest.and_then(|key| self.kept.remove(&key)) else { break };
            total -= evicted.size_bytes;
        }

        self.clock += 1;
        self.kept.insert((prefix.clone(), segment.after), Kept { segment, size_bytes, used_at: self.clock });
    }

    /// Drops the segments that were not used since the last call.
    pub(super) fn expire(&mut self) {
        let since = std::mem::replace(&mut self.last_expiry, self.clock);
        self.kept.retain(|_, kept| kept.used_at > since);
    }
}
