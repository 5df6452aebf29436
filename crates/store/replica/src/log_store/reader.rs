//! Reads entries of the log, from memory or from the file.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};

use bytes::Bytes;
use futures_util::{Stream, stream};
use openraft::{OptionalSend, RaftLogReader};

use super::LogStore;
use super::memory::Found;
use crate::codec;
use crate::planted::{self, Bug};
use crate::raft_types::*;

/// Size limit of one read.
const READ_SIZE_BYTES_MAX: u64 = 4 << 20;
/// Size limit of one replication message. A connection that breaks in the middle of one loses all of it.
const MESSAGE_SIZE_BYTES_MAX: u64 = 512 << 10;
/// Size limit of the entries that are loaded for apply at a time.
const APPLY_SIZE_BYTES_MAX: u64 = 1 << 20;
/// A real payload has at least the byte of its kind.
const PLACEHOLDER: EntryPayload = EntryPayload::Normal(Payload(Bytes::new()));

impl LogStore {
    /// Returns the existing entries in `start..end`, all in memory.
    pub(crate) async fn read(&self, start: u64, end: u64) -> io::Result<Vec<RaftEntry>> {
        self.read_range(start, end, u64::MAX).await
    }

    /// Returns the first of these consecutive entries, at least one, with payloads in place of the placeholders of
    /// `entries_stream`.
    pub(crate) async fn load(&self, entries: &[RaftEntry]) -> io::Result<Vec<RaftEntry>> {
        if entries.iter().all(|entry| entry.payload != PLACEHOLDER) {
            return Ok(entries.to_vec());
        }
        let start = entries[0].log_id.index;
        let loaded = self.read_range(start, start + entries.len() as u64, APPLY_SIZE_BYTES_MAX).await?;
        if loaded.is_empty()
            || loaded.iter().zip(entries).any(|(found, wanted)| found.log_id != wanted.log_id)
        {
            return Err(missing(start));
        }
        Ok(loaded)
    }

    async fn read_range(&self, start: u64, end: u64, size_bytes_max: u64) -> io::Result<Vec<RaftEntry>> {
        let mut entries = Vec::new();
        let mut size = 0;
        let mut next = start;
        while next < end && size < size_bytes_max {
            let found = {
                let memory = self.shared.memory.lock();
                memory.find(next, end, size_bytes_max - size)
            };
            let found = match found {
                Found::Entries(found) => found,
                Found::PastEnd => break,
                Found::OnDisk { until } => {
                    self.read_disk(next, end.min(until), size_bytes_max - size).await?
                }
            };
            if found.is_empty() {
                break;
            }
            next += found.len() as u64;
            for entry in found {
                size += entry.payload.len() as u64;
                entries.push(codec::entry(entry.term, entry.index, entry.payload)?);
            }
        }
        Ok(entries)
    }

    async fn read_disk(&self, start: u64, end: u64, size_bytes_max: u64) -> io::Result<Vec<wal::Entry>> {
        let wal = self.shared.wal.clone();
        let read =
            move || wal.read(start..end, size_bytes_max.min(READ_SIZE_BYTES_MAX)).map_err(io::Error::other);
        self.shared.environment.blocking(read).await.map_err(io::Error::other)?
    }
}

fn missing(index: u64) -> io::Error {
    io::Error::other(format!("log entry {index} is missing"))
}

/// `start..end` of any range of indexes.
fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(index) => *index,
        Bound::Excluded(index) => index + 1,
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(index) => index + 1,
        Bound::Excluded(index) => *index,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<RaftEntry>, io::Error> {
        let (start, end) = bounds(&range);
        // openraft tolerates that purged entries are missing at the front.
        let indexes = self.shared.memory.lock().terms.indexes();
        let first = indexes.start.max(next_index(self.purged().as_ref()));
        self.read_range(start.max(first), end.min(indexes.end), u64::MAX).await
    }

    /// Returns placeholders, which the state machine passes to `load`. openraft uses this stream only for apply, and
    /// collects all of it first, however large the committed entries are.
    async fn entries_stream<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = Result<RaftEntry, io::Error>> + OptionalSend {
        let (start, end) = bounds(&range);
        let end = end.min(next_index(self.last().as_ref()));
        let log = self.clone();
        stream::iter((start..end).map(move |index| {
            let memory = log.shared.memory.lock();
            let term = memory.terms.term_of(index).ok_or_else(|| missing(index))?;
            // openraft answers a membership change with the membership that it finds here.
            let payload =
                memory.memberships.get(&index).cloned().map_or(PLACEHOLDER, EntryPayload::Membership);
            Ok(RaftEntry { log_id: log_id(term, index), payload })
        }))
    }

    /// For followers. openraft purges no entries that a stream may still read.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<RaftEntry>, io::Error> {
        let is_large = planted::is(Bug::WholeFrameTimesOut);
        let size_bytes_max = if is_large { READ_SIZE_BYTES_MAX } else { MESSAGE_SIZE_BYTES_MAX };
        self.read_range(start, end, size_bytes_max).await
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.shared.memory.lock().vote)
    }
}
