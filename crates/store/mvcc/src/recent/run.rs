//! A record in memory, and the deletions of the same revision that are packed behind it.
//!
//! One small request can delete every key. Its records stay in memory until the state file has them all, and would take
//! several times as much as the index. Packed, a deletion takes 24 bytes and the end of its key.
//! Invariant: an unpacked record has the checksum of the original, so its reader notices damage in memory.

use crate::events::{Event, EventKind};
use crate::index::shared_len;
use crate::keys::Revision;
use crate::record;
use crate::rows::{RecordsError, Row};
use bytes::Bytes;
use std::ops::Range;
use std::sync::Arc;

/// Memory per run in addition to its bytes: its entry and the allocator's overhead.
pub(super) const RUN_OVERHEAD_BYTES: usize = 112;
const DELETIONS_MAX: usize = 128;

#[derive(Clone, Debug)]
pub(crate) struct Run {
    pub(super) main: i64,
    /// 0: the first record replaced none, or one of the same revision.
    replaced_main: i64,
    sub: u32,
    replaced_sub: u32,
    bytes: Bytes,
    packed: Option<Arc<Packed>>,
}

#[derive(Clone, Debug, Default)]
struct Packed {
    deletions: Vec<Deletion>,
    /// Of each key, the bytes that it does not share with the key of the run's first record.
    suffixes: Vec<u8>,
}

#[derive(Clone, Debug)]
struct Deletion {
    replaced_main: i64,
    replaced_sub: u32,
    checksum: u32,
    shared_len: u32,
    suffix_end: u32,
}

/// Consecutive records for the state file, which take little memory until they are read.
#[derive(Debug)]
pub struct PackedRows {
    pub(super) run: Run,
    pub(super) positions: Range<usize>,
}

impl PackedRows {
    /// At least one `Row::Record`.
    pub fn rows(&self) -> impl ExactSizeIterator<Item = Row> {
        self.positions.clone().map(|at| Row::Record(self.run.revision(at), self.run.record(at)))
    }

    pub fn last(&self) -> Revision {
        self.run.revision(self.positions.end - 1)
    }
}

impl Run {
    /// `replaced` is the default if the record replaced none.
    pub(super) fn new(revision: Revision, bytes: Bytes, replaced: Revision) -> Run {
        Run {
            main: revision.main,
            replaced_main: replaced.main,
            sub: sub(revision),
            replaced_sub: sub(replaced),
            bytes,
            packed: None,
        }
    }

    /// Adds the next record of the revision, if it and the first one are deletions and the run has room.
    pub(super) fn pack(&mut self, bytes: &[u8], replaced: Revision) -> bool {
        let Some((first_key, _)) = record::deletion(&self.bytes) else { return false };
        let Some((key, checksum)) = record::deletion(bytes) else { return false };
        if self.len() > DELETIONS_MAX {
            return false;
        }

        let shared = shared_len(first_key, key);
        let packed = Arc::make_mut(self.packed.get_or_insert_default());
        let Ok(suffix_end) = u32::try_from(packed.suffixes.len() + key.len() - shared) else { return false };
        packed.suffixes.extend_from_slice(&key[shared..]);
        packed.deletions.push(Deletion {
            replaced_main: replaced.main,
            replaced_sub: sub(replaced),
            checksum,
            shared_len: shared as u32,
            suffix_end,
        });

        if packed.deletions.len() == DELETIONS_MAX {
            // A copy, because an allocator may keep the spare capacity of a buffer that is shrunk.
            packed.suffixes = packed.suffixes.as_slice().to_vec();
        }
        true
    }

    pub(super) fn len(&self) -> usize {
        1 + self.packed.as_ref().map_or(0, |packed| packed.deletions.len())
    }

    pub(super) fn first(&self) -> Revision {
        self.revision(0)
    }

    pub(super) fn last(&self) -> Revision {
        self.revision(self.len() - 1)
    }

    pub(super) fn revision(&self, position: usize) -> Revision {
        Revision::new(self.main, i64::from(self.sub) + position as i64)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let packed =
            self.packed.as_ref().map(|packed| size_of_val(&packed.deletions[..]) + packed.suffixes.len());
        self.bytes.len() + RUN_OVERHEAD_BYTES + packed.unwrap_or(0)
    }

    /// The size of the unpacked records.
    pub(super) fn size_bytes(&self) -> usize {
        let Some(packed) = &self.packed else { return self.bytes.len() };
        let heads = packed.deletions.iter().map(|own| record::HEADER_SIZE_BYTES + own.shared_len as usize);
        self.bytes.len() + heads.sum::<usize>() + packed.suffixes.len()
    }

    pub(super) fn record(&self, position: usize) -> Bytes {
        let Some(packed) = self.packed.as_ref().filter(|_| position > 0) else { return self.bytes.clone() };
        let deletion = &packed.deletions[position - 1];
        let suffix_start = packed.deletions[..position - 1].last().map_or(0, |before| before.suffix_end);

        let shared = &self.bytes[record::HEADER_SIZE_BYTES..][..deletion.shared_len as usize];
        let suffix = &packed.suffixes[suffix_start as usize..deletion.suffix_end as usize];
        record::restore_deletion(self.revision(position), &[shared, suffix].concat(), deletion.checksum)
    }

    /// The positions of the records from this revision on.
    pub(super) fn positions_from(&self, from: Revision) -> impl Iterator<Item = usize> {
        (0..self.len()).skip_while(move |position| self.revision(*position) < from)
    }

    pub(crate) fn events(&self) -> impl Iterator<Item = Result<Event, RecordsError>> {
        (0..self.len()).map(|position| self.event(position))
    }

    pub(super) fn event(&self, position: usize) -> Result<Event, RecordsError> {
        let record = record::decode(self.revision(position), &self.record(position))?;
        let kind = if record.is_delete { EventKind::Delete } else { EventKind::Put };

        let deletion = self.packed.as_ref().and_then(|packed| packed.deletions[..position].last());
        let replaced = match deletion {
            Some(deletion) => Revision::new(deletion.replaced_main, deletion.replaced_sub.into()),
            None => Revision::new(self.replaced_main, self.replaced_sub.into()),
        };
        Ok(Event { kind, kv: record.kv, replaced: Some(replaced).filter(|replaced| replaced.main != 0) })
    }
}

fn sub(revision: Revision) -> u32 {
    u32::try_from(revision.sub).expect("one write changes fewer keys than memory has bytes")
}
