//! The part of the log that is in memory: positions, terms, and the newest entries.
//!
//! Invariant: an entry leaves memory only when it is on this member's disk, or removed from the log.
//! Not here: reading and writing the file (log_store.rs).

use std::collections::{BTreeMap, VecDeque};

use wal::Terms;

use super::{BACKLOG_BYTES_MIN, BACKLOG_ENTRIES_MAX};
use crate::raft_types::*;
use crate::recovered_log::RecoveredLog;

/// Positions in the log, and its newest entries.
pub(super) struct LogMemory {
    /// Of all entries.
    pub(super) terms: Terms,
    /// The newest entries; the others are only on disk.
    pub(super) tail: VecDeque<wal::Entry>,
    tail_size_bytes: usize,
    tail_size_bytes_max: usize,
    pub(super) backlog_bytes_max: usize,
    pub(super) last: Option<LogId>,
    pub(super) purged: Option<LogId>,
    pub(super) vote: Option<Vote>,
    pub(super) committed: Option<LogId>,
    /// All earlier entries are on disk.
    pub(super) flushed_next: u64,
    /// Incremented by each truncation. A flush that began before it does not cover later entries.
    pub(super) epoch: u64,
    /// The last membership that was appended has other members.
    pub(super) has_peers: bool,
    /// The memberships that were appended since the start, by index.
    pub(super) memberships: BTreeMap<u64, Membership>,
}

/// The position further along the log. This is not the greater log id: where entries of a failed leader are replaced, a
/// smaller index may have the later term.
pub(crate) fn further(one: Option<LogId>, other: Option<LogId>) -> Option<LogId> {
    if next_index(other.as_ref()) > next_index(one.as_ref()) { other } else { one }
}

/// Result of looking for entries in memory.
pub(super) enum Found {
    Entries(Vec<wal::Entry>),
    /// Not in memory; entries below `until` are in the file.
    OnDisk {
        until: u64,
    },
    /// After the end of the log.
    PastEnd,
}

impl LogMemory {
    /// Without any entries yet.
    pub(super) fn new(recovered: &RecoveredLog, tail_size_bytes_max: usize) -> LogMemory {
        let last = recovered.last();
        LogMemory {
            terms: recovered.terms.clone(),
            tail: VecDeque::new(),
            tail_size_bytes: 0,
            tail_size_bytes_max,
            backlog_bytes_max: BACKLOG_BYTES_MIN,
            last,
            purged: recovered.purged,
            vote: recovered.vote,
            committed: recovered.committed,
            flushed_next: next_index(last.as_ref()),
            epoch: 0,
            has_peers: false,
            memberships: BTreeMap::new(),
        }
    }

    pub(super) fn push(&mut self, entry: wal::Entry) {
        let expected = next_index(self.last.as_ref());
        // The first entry after an installed snapshot follows the snapshot, not the old tail.
        if self.last.is_some() && entry.index != expected {
            panic!("entry {} appended behind {expected}: openraft breaks the order of the log", entry.index);
        }
        if self.tail.back().is_some_and(|back| back.index + 1 != entry.index) {
            self.tail.clear();
            self.tail_size_bytes = 0;
        }
        self.last = Some(log_id(entry.term, entry.index));
        self.terms.push(entry.term, entry.index);
        self.tail_size_bytes += entry.payload.len();
        self.tail.push_back(entry);
    }

    pub(super) fn flushed(&mut self, next: u64, epoch: u64) {
        if epoch == self.epoch {
            assert!(
                next <= next_index(self.last.as_ref()),
                "entries before {next} are synced, but not in the log"
            );
            self.flushed_next = self.flushed_next.max(next);
        }
    }

    /// Entries that are not applied yet stay longer, but apply can read them from the file, too.
    pub(super) fn evict(&mut self, applied_next: u64) {
        while self.excess_bytes() > 0 {
            let spills = self.excess_bytes() > 2 * self.backlog_bytes_max;
            let keep_from = if spills { self.flushed_next } else { applied_next.min(self.flushed_next) };
            match self.tail.front() {
                Some(front) if front.index < keep_from => self.pop_front(),
                Some(_) | None => break,
            }
        }
        assert!(!self.tail.is_empty() || self.tail_size_bytes == 0, "an empty tail has a size");
    }

    /// Entries that only wait for their commit never count: the leader may have to send more before it can commit them.
    pub(super) fn is_backlogged(&self, applied_next: u64) -> bool {
        let unapplied = next_index(self.committed.as_ref()).saturating_sub(applied_next);
        let is_writing = self.flushed_next < next_index(self.last.as_ref());
        unapplied > BACKLOG_ENTRIES_MAX
            || (self.excess_bytes() > self.backlog_bytes_max && (unapplied > 0 || is_writing))
    }

    fn excess_bytes(&self) -> usize {
        self.tail_size_bytes.saturating_sub(self.tail_size_bytes_max)
    }

    fn pop_front(&mut self) {
        if let Some(entry) = self.tail.pop_front() {
            self.tail_size_bytes -= entry.payload.len();
        }
    }

    pub(super) fn find(&self, start: u64, end: u64, size_bytes_max: u64) -> Found {
        // The disk may still contain later entries that are being removed.
        let end = end.min(next_index(self.last.as_ref()));
        if start >= end {
            return Found::PastEnd;
        }
        let Some(front) = self.tail.front() else { return Found::OnDisk { until: end } };
        let Some(offset) = start.checked_sub(front.index) else {
            return Found::OnDisk { until: front.index.min(end) };
        };
        let count = end - start;
        let mut size = 0;
        let within = |entry: &&wal::Entry| {
            let fits = size < size_bytes_max;
            size += entry.payload.len() as u64;
            fits
        };
        let offset = usize::try_from(offset).unwrap_or(usize::MAX).min(self.tail.len());
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        Found::Entries(self.tail.range(offset..).take(count).take_while(within).cloned().collect())
    }

    pub(super) fn truncate(&mut self, last: Option<LogId>) {
        let next = next_index(last.as_ref());
        while self.tail.back().is_some_and(|back| back.index >= next) {
            if let Some(entry) = self.tail.pop_back() {
                self.tail_size_bytes -= entry.payload.len();
            }
        }
        self.terms.truncate(next);
        self.memberships.retain(|index, _| *index < next);
        self.last = further(self.purged, last);
        self.flushed_next = self.flushed_next.min(next);
        self.epoch += 1;
    }

    pub(super) fn purge(&mut self, upto: LogId) {
        while self.tail.front().is_some_and(|front| front.index <= upto.index) {
            self.pop_front();
        }
        self.terms.purge(upto.index);
        self.memberships.retain(|index, _| *index > upto.index);
        self.purged = further(self.purged, Some(upto));
        if next_index(self.last.as_ref()) < next_index(Some(&upto)) {
            self.last = Some(upto);
            self.flushed_next = self.flushed_next.max(upto.index + 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn entries(places: &[(u64, u64)]) -> Vec<wal::Entry> {
        let entry =
            |(term, index): &(u64, u64)| wal::Entry { term: *term, index: *index, payload: Bytes::new() };
        places.iter().map(entry).collect()
    }

    /// Leader 7 has written index 30 on this member only; the snapshot of a later leader ends with index 40 of term 6.
    #[test]
    fn a_snapshot_replaces_a_shorter_log_of_a_later_term() {
        let mut memory = LogMemory {
            terms: Terms::default(),
            tail: entries(&[(5, 29), (7, 30)]).into(),
            tail_size_bytes: 0,
            tail_size_bytes_max: 1 << 20,
            backlog_bytes_max: BACKLOG_BYTES_MIN,
            last: Some(log_id(7, 30)),
            purged: Some(log_id(5, 28)),
            vote: None,
            committed: None,
            flushed_next: 31,
            epoch: 0,
            has_peers: false,
            memberships: BTreeMap::new(),
        };
        memory.purge(log_id(6, 40));
        assert_eq!((memory.last, memory.purged), (Some(log_id(6, 40)), Some(log_id(6, 40))));
        memory.push(entries(&[(8, 41)]).remove(0));
        assert_eq!(memory.last, Some(log_id(8, 41)));
        assert_eq!(memory.tail.len(), 1);
    }
}
