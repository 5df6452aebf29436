//! Reads entries of the log, from memory or from the file.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};

use futures_util::{Stream, TryStreamExt, stream};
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

impl LogStore {
    /// Returns the existing entries in `start..end`, all in memory.
    pub(crate) async fn read(&self, start: u64, end: u64) -> io::Result<Vec<RaftEntry>> {
        self.read_range(start, end, u64::MAX).await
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
        let first = {
            let memory = self.shared.memory.lock();
            let kept = memory.tail.front().map_or(u64::MAX, |front| front.index);
            next_index(memory.purged.as_ref()).min(kept)
        };
        self.read_range(start.max(first), end, u64::MAX).await
    }

    /// In pieces, because after a long absence the entries to apply may not fit into memory.
    async fn entries_stream<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = Result<RaftEntry, io::Error>> + OptionalSend {
        let (start, end) = bounds(&range);
        let end = end.min(next_index(self.shared.memory.lock().last.as_ref()));
        let pieces =
            stream::try_unfold((self.clone(), start), move |(log, next): (LogStore, u64)| async move {
                if next >= end {
                    return Ok(None);
                }
                let entries = log.read_range(next, end, READ_SIZE_BYTES_MAX).await?;
                let Some(last) = entries.last() else {
                    return Err(io::Error::other(format!("log entry {next} is missing")));
                };
                let next = last.log_id.index + 1;
                Ok(Some((stream::iter(entries.into_iter().map(Ok::<_, io::Error>)), (log, next))))
            });
        pieces.try_flatten()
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
