//! Checkpoints of the index, so that a start reads only the records that are newer.
//!
//! A checkpoint has the states up to its revision, the keys of leases, and the garbage that a compaction has collected
//! and not deleted yet. It is written in slices while writes go on. Format: docs/internals/formats.md, "Index
//! checkpoint".
//!
//! Invariants:
//! - Physical compaction waits while a checkpoint is written. So once the rows up to its last slice are in the state
//!   file, the checkpoint names every record of that file up to its revision.
//! - A key's lease may be that of a later revision, which is committed before the last slice. Its record is read again.
//! - A compaction above its revision ends its use: that can delete the only record that says that a key is gone.
//!
//! Not here: reading one (checkpoint/load.rs), files, and that a checkpoint belongs to a state file (replica).

mod load;

pub(crate) use load::CheckpointHeader;

use super::KeySpace;
use crate::encoding::{put_bytes, put_i64, put_u64};
use crate::index::{State, shared_len};
use crate::keys::{KeyRange, Revision};
use crate::leases::Leases;
use bytes::Bytes;

const FORMAT: u8 = 1;
const TAG_END: u8 = 0;
const TAG_KEY: u8 = 1;
const TAG_STATE: u8 = 2;
const TAG_LEASED_KEY: u8 = 3;
const TAG_GARBAGE: u8 = 4;

/// Loading a record takes about as long as reading this many bytes more.
pub(super) const RECORD_COST_BYTES: u64 = 1024;
/// The next checkpoint is due when the newer records cost this much for each state. So writing checkpoints takes the
/// same small share of each put, however large the store is.
const STATE_COST_BYTES: u64 = 128;
/// Bytes of keys that are as much work in a slice as one state.
const STEP_SIZE_BYTES: usize = 256;

/// The next bytes of a checkpoint.
#[derive(Debug)]
pub struct CheckpointSlice {
    pub bytes: Vec<u8>,
    /// The checkpoint can be used with the state file once that has the rows of the next `take_rows`.
    pub is_last: bool,
}

#[derive(Default)]
pub(crate) struct Checkpoints {
    complete: Option<Mark>,
    writing: Option<(Mark, Phase)>,
}

/// The key space at the beginning of a checkpoint.
#[derive(Clone, Copy)]
struct Mark {
    revision: i64,
    scheduled: i64,
    added_cost_bytes: u64,
}

enum Phase {
    Header,
    /// From this key on, of which so many states are written.
    States(Bytes, usize),
    LeasedKeys(Bytes),
    Garbage(Revision),
    /// Waits until this revision is committed.
    End(i64),
}

impl Checkpoints {
    pub(super) fn is_writing(&self) -> bool {
        self.writing.is_some()
    }
}

impl KeySpace {
    pub(crate) fn has_checkpoint(&self) -> bool {
        self.checkpoints.is_writing() || self.usable_checkpoint().is_some()
    }

    pub(crate) fn is_checkpoint_due(&self, cost_bytes_min: u64) -> bool {
        let KeySpace { sizes, index, compaction, .. } = self;
        let is_large = sizes.allocated_bytes + index.states() * RECORD_COST_BYTES >= cost_bytes_min;
        is_large
            && self.usable_checkpoint().is_none_or(|mark| {
                let newer_cost_bytes = sizes.added_cost_bytes - mark.added_cost_bytes;
                // Kubernetes compacts up to the revision of its previous compaction, which this checkpoint outlasts.
                mark.scheduled < compaction.scheduled
                    || newer_cost_bytes > cost_bytes_min.max(index.states() * STATE_COST_BYTES)
            })
    }

    pub(crate) fn begin_checkpoint(&mut self) {
        let KeySpace { revision, compaction, sizes, checkpoints, .. } = self;
        let (scheduled, added_cost_bytes) = (compaction.scheduled, sizes.added_cost_bytes);
        checkpoints.writing =
            Some((Mark { revision: *revision, scheduled, added_cost_bytes }, Phase::Header));
    }

    pub(crate) fn checkpoint_slice(&mut self, leases: &Leases, work_max: usize) -> Option<CheckpointSlice> {
        let (mark, phase) = self.checkpoints.writing.take()?;
        if mark.revision < self.compaction.scheduled {
            return None;
        }
        let mut writer = Writer { bytes: Vec::new(), work_left: work_max.max(1), mark };
        let mut phase = Some(phase);
        while let Some(current) = phase.take_if(|_| writer.work_left > 0) {
            phase = writer.write(self, leases, current);
        }
        let is_last = phase.is_none();
        match phase {
            Some(phase) => self.checkpoints.writing = Some((mark, phase)),
            None => self.checkpoints.complete = Some(mark),
        }
        Some(CheckpointSlice { bytes: writer.bytes, is_last })
    }

    fn usable_checkpoint(&self) -> Option<Mark> {
        self.checkpoints.complete.filter(|mark| mark.revision >= self.compaction.scheduled)
    }
}

/// Writes one slice.
struct Writer {
    bytes: Vec<u8>,
    work_left: usize,
    mark: Mark,
}

impl Writer {
    /// Returns where to go on; `None` after the end.
    fn write(&mut self, space: &KeySpace, leases: &Leases, phase: Phase) -> Option<Phase> {
        Some(match phase {
            Phase::Header => {
                self.bytes.push(FORMAT);
                for number in [self.mark.revision, self.mark.scheduled, space.compaction.finished] {
                    put_i64(&mut self.bytes, number);
                }
                Phase::States(Bytes::new(), 0)
            }
            Phase::States(from, written) => self.states(space, from, written),
            Phase::LeasedKeys(from) => self.leased_keys(leases, &from),
            Phase::Garbage(from) => self.garbage(space, from),
            Phase::End(revision) if space.revision < revision => {
                self.work_left = 0;
                phase
            }
            Phase::End(_) => {
                self.bytes.push(TAG_END);
                return None;
            }
        })
    }

    fn states(&mut self, space: &KeySpace, from: Bytes, mut written: usize) -> Phase {
        let range = KeyRange::From(from);
        let (mut keys, mut previous) = (space.index.range(&range), Vec::new());
        while let Some(history) = keys.next() {
            let key = keys.key();
            for (state, checksum) in history.states_from(written) {
                if !self.spend(if written == 0 { key.len() } else { 0 }) {
                    return Phase::States(Bytes::copy_from_slice(key), written);
                }
                if state.revision.main > self.mark.revision {
                    break;
                }
                if written == 0 {
                    let shared = shared_len(&previous, key);
                    self.bytes.push(TAG_KEY);
                    put_u64(&mut self.bytes, shared as u64);
                    put_bytes(&mut self.bytes, &key[shared..]);
                    previous.truncate(shared);
                    previous.extend_from_slice(&key[shared..]);
                } else {
                    self.bytes.push(TAG_STATE);
                }
                self.state(state, checksum);
                written += 1;
            }
            written = 0;
        }
        Phase::LeasedKeys(Bytes::new())
    }

    fn state(&mut self, state: State, checksum: u32) {
        for number in [state.revision.main, state.revision.sub, state.create_revision, state.version] {
            put_i64(&mut self.bytes, number);
        }
        put_u64(&mut self.bytes, u64::from(state.size_bytes));
        put_u64(&mut self.bytes, u64::from(checksum));
    }

    fn leased_keys(&mut self, leases: &Leases, from: &Bytes) -> Phase {
        for (key, id) in leases.keys_from(from) {
            if !self.spend(key.len()) {
                return Phase::LeasedKeys(key.clone());
            }
            self.bytes.push(TAG_LEASED_KEY);
            put_bytes(&mut self.bytes, key);
            put_i64(&mut self.bytes, id);
        }
        Phase::Garbage(Revision::default())
    }

    fn garbage(&mut self, space: &KeySpace, from: Revision) -> Phase {
        for revision in space.compaction.garbage_from(from) {
            if !self.spend(0) {
                return Phase::Garbage(revision);
            }
            self.bytes.push(TAG_GARBAGE);
            put_i64(&mut self.bytes, revision.main);
            put_i64(&mut self.bytes, revision.sub);
        }
        Phase::End(space.working_revision())
    }

    /// Counts an item. `false`: it must wait for the next slice.
    fn spend(&mut self, key_len: usize) -> bool {
        let fits = self.work_left > 0;
        self.work_left = self.work_left.saturating_sub(1 + key_len / STEP_SIZE_BYTES);
        fits
    }
}
