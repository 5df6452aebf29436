//! File and offset of each live entry, shared by the writer and readers.
//!
//! Invariants: the live entries of a segment are contiguous, segments are in ascending order, and only entries on disk
//! are included. An entry takes four bytes.
//! Not here: files' contents (segment.rs), the state beside entries (writer.rs).

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::disk::DiskFile;
use crate::record::Seed;

pub(crate) struct Segment {
    pub(crate) path: PathBuf,
    pub(crate) file: Arc<dyn DiskFile>,
    pub(crate) seed: Seed,
    /// From the segment's header.
    pub(crate) first_index: Option<u64>,
    /// Index of the first live entry; only if `offsets` is not empty.
    first_live: u64,
    offsets: VecDeque<u32>,
    /// The size of the file, once another segment follows; 0 before.
    closed_at_bytes: u64,
}

impl Segment {
    pub(crate) fn new(
        path: PathBuf,
        file: Arc<dyn DiskFile>,
        seed: Seed,
        first_index: Option<u64>,
    ) -> Segment {
        Segment { path, file, seed, first_index, first_live: 0, offsets: VecDeque::new(), closed_at_bytes: 0 }
    }

    fn end_bytes(&self) -> u64 {
        self.closed_at_bytes.max(self.offsets.back().copied().map_or(0, u64::from))
    }

    fn live_bytes(&self) -> u64 {
        self.offsets.front().map_or(0, |first| self.end_bytes() - u64::from(*first))
    }

    fn end_live(&self) -> u64 {
        self.first_live + self.offsets.len() as u64
    }
}

/// Consecutive entries in one file.
pub(crate) struct Run {
    pub(crate) path: PathBuf,
    pub(crate) file: Arc<dyn DiskFile>,
    pub(crate) seed: Seed,
    pub(crate) offsets: Vec<u32>,
}

pub(crate) enum Located {
    Run(Run),
    /// Before the start of the log, which is at this index.
    Below(u64),
    PastEnd,
}

#[derive(Default)]
pub(crate) struct Index {
    purged: Option<u64>,
    segments: VecDeque<Segment>,
}

impl Index {
    pub(crate) fn begin_segment(&mut self, segment: Segment) {
        if let Some(last) = self.segments.back_mut() {
            // Only an estimate depends on it.
            last.closed_at_bytes = last.file.size_bytes().unwrap_or(0);
        }
        self.segments.push_back(segment);
    }

    pub(crate) fn files(&self) -> impl Iterator<Item = (&Path, &dyn DiskFile)> {
        self.segments.iter().map(|segment| (segment.path.as_path(), &*segment.file))
    }

    pub(crate) fn segment_count(&self) -> usize {
        self.segments.len()
    }

    /// About the size of the live entries.
    pub(crate) fn size_bytes(&self) -> u64 {
        self.segments.iter().map(Segment::live_bytes).sum()
    }

    /// The first of the newest entries that take about `size_bytes`; `None` if all entries take less.
    pub(crate) fn first_within(&self, mut size_bytes: u64) -> Option<u64> {
        for segment in self.segments.iter().rev() {
            if segment.live_bytes() > size_bytes {
                let from = segment.end_bytes() - size_bytes;
                let older = segment.offsets.partition_point(|offset| u64::from(*offset) < from);
                return Some(segment.first_live + older as u64);
            }
            size_bytes -= segment.live_bytes();
        }
        None
    }

    /// Adds an entry to the last segment. It follows the last entry.
    pub(crate) fn append(&mut self, index: u64, offset: u32) {
        if let Some(segment) = self.segments.back_mut() {
            if segment.offsets.is_empty() {
                segment.first_live = index;
            }
            assert_eq!(segment.end_live(), index, "entries of a segment are contiguous");
            assert!(segment.offsets.back().is_none_or(|last| *last < offset), "offsets ascend");
            segment.offsets.push_back(offset);
        }
    }

    pub(crate) fn truncate(&mut self, from_index: u64) {
        for segment in self.segments.iter_mut().rev().filter(|segment| !segment.offsets.is_empty()) {
            let keep = from_index.saturating_sub(segment.first_live);
            segment.offsets.truncate(usize::try_from(keep).unwrap_or(usize::MAX));
            if keep > 0 {
                return;
            }
        }
    }

    pub(crate) fn purge(&mut self, upto_index: u64) {
        self.purged = Some(upto_index);
        for segment in self.segments.iter_mut().filter(|segment| !segment.offsets.is_empty()) {
            if segment.first_live > upto_index {
                return;
            }
            let drop = (upto_index - segment.first_live).saturating_add(1).min(segment.offsets.len() as u64);
            segment.offsets.drain(..drop as usize);
            segment.first_live += drop;
        }
    }

    /// Removes the oldest segment if none of its entries can be needed again.
    pub(crate) fn take_obsolete(&mut self) -> Option<Segment> {
        let needed_from = self.segments.get(1)?.first_index;
        let obsolete = needed_from.is_none_or(|first| self.purged.is_some_and(|purged| first <= purged + 1));
        if obsolete { self.segments.pop_front() } else { None }
    }

    /// Locates at most `count_max` entries from `index` on.
    pub(crate) fn locate(&self, index: u64, count_max: usize) -> Located {
        let live = || self.segments.iter().filter(|segment| !segment.offsets.is_empty());
        let first = live().next().map(|segment| segment.first_live);
        let first = first.or(self.purged.map(|purged| purged.saturating_add(1)));
        if let Some(first) = first.filter(|first| index < *first) {
            return Located::Below(first);
        }
        let Some(segment) = live().find(|segment| (segment.first_live..segment.end_live()).contains(&index))
        else {
            return Located::PastEnd;
        };
        let skip = (index - segment.first_live) as usize;
        Located::Run(Run {
            path: segment.path.clone(),
            file: Arc::clone(&segment.file),
            seed: segment.seed,
            offsets: segment.offsets.iter().skip(skip).take(count_max).copied().collect(),
        })
    }
}
