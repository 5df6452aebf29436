//! Fills an empty key space from a checkpoint.
//!
//! Compactions may have been applied since the checkpoint. What they made unreachable does not enter the index: it is
//! gone from the state file if its pass has finished, and otherwise it is the garbage of the pass that goes on.
//! Not here: whether it fits to the state file, and the newer records (restore.rs).

use super::{FORMAT, Mark, TAG_END, TAG_GARBAGE, TAG_KEY, TAG_LEASED_KEY, TAG_STATE};
use crate::encoding::{DecodeError, Reader};
use crate::index::{IndexBuilder, State, is_unreachable};
use crate::keys::Revision;
use crate::leases::Leases;
use crate::space::{KeySpace, mix};
use bytes::Bytes;

/// The revision and the compactions at the beginning of a checkpoint.
#[derive(Clone, Copy)]
pub(crate) struct CheckpointHeader {
    pub(crate) revision: i64,
    pub(crate) scheduled: i64,
    pub(crate) finished: i64,
}

impl CheckpointHeader {
    /// Also returns the items that follow.
    pub(crate) fn read(bytes: Bytes) -> Result<(CheckpointHeader, Reader), DecodeError> {
        let mut reader = Reader::with_format(bytes, FORMAT)?;
        let header =
            CheckpointHeader { revision: reader.i64()?, scheduled: reader.i64()?, finished: reader.i64()? };
        Ok((header, reader))
    }
}

struct Loader<'a> {
    space: &'a mut KeySpace,
    index: IndexBuilder,
    /// Of a pass that has finished since the checkpoint.
    finished_since: Option<i64>,
    garbage: Vec<Revision>,
    /// When records become unreachable, and their sizes.
    expiries: Vec<(i64, u32)>,
    /// The key that is being read, and its states so far.
    key: Vec<u8>,
    states: Vec<(State, u32)>,
}

impl KeySpace {
    /// The meta rows are loaded already.
    pub(crate) fn load_checkpoint(
        &mut self,
        leases: &mut Leases,
        header: CheckpointHeader,
        mut reader: Reader,
    ) -> Result<(), DecodeError> {
        let CheckpointHeader { revision, scheduled, finished } = header;
        let mut loader = Loader {
            finished_since: Some(self.compaction.finished).filter(|now| *now > finished),
            space: self,
            index: IndexBuilder::default(),
            garbage: Vec::new(),
            expiries: Vec::new(),
            key: Vec::new(),
            states: Vec::new(),
        };
        loader.read(&mut reader, leases, revision)?;
        reader.finish()?;
        let Loader { index, garbage, expiries, .. } = loader;
        self.index = index.finish();
        self.sizes.expire_all(expiries);
        self.resume_compaction(garbage);
        self.checkpoints.complete =
            Some(Mark { revision, scheduled, added_cost_bytes: self.sizes.added_cost_bytes });
        Ok(())
    }

    /// Whether a state file with so many records can be the one that the index describes.
    pub(crate) fn can_have_records(&self, count: u64) -> bool {
        let garbage = self.compaction.garbage_from(Revision::default()).count() as u64;
        (self.index.states()..=self.index.states() + garbage).contains(&count)
    }
}

impl Loader<'_> {
    fn read(&mut self, reader: &mut Reader, leases: &mut Leases, revision: i64) -> Result<(), DecodeError> {
        loop {
            match reader.u8()? {
                TAG_KEY => {
                    self.read_key(reader)?;
                    self.read_state(reader, revision)?;
                }
                TAG_STATE if !self.states.is_empty() => self.read_state(reader, revision)?,
                TAG_LEASED_KEY => leases.attach(&reader.bytes()?, reader.i64()?),
                TAG_GARBAGE => {
                    let revision = Revision::new(reader.i64()?, reader.i64()?);
                    self.garbage.extend(self.finished_since.is_none().then_some(revision));
                }
                TAG_END => break,
                tag => return Err(DecodeError::Tag { what: "item of a checkpoint", tag }),
            }
        }
        self.end_key();
        Ok(())
    }

    fn read_key(&mut self, reader: &mut Reader) -> Result<(), DecodeError> {
        let (shared, suffix) = (reader.u32()? as usize, reader.bytes()?);
        if self.key.get(shared..).is_none_or(|before| *before >= *suffix && !self.states.is_empty()) {
            return Err(DecodeError::Invalid("order of keys"));
        }
        self.end_key();
        self.key.truncate(shared);
        self.key.extend_from_slice(&suffix);
        Ok(())
    }

    fn read_state(&mut self, reader: &mut Reader, main_max: i64) -> Result<(), DecodeError> {
        let revision = Revision::new(reader.i64()?, reader.i64()?);
        if revision.main > main_max || self.states.last().is_some_and(|(last, _)| last.revision >= revision) {
            return Err(DecodeError::Invalid("order of revisions"));
        }
        let state = State {
            revision,
            create_revision: reader.i64()?,
            version: reader.i64()?,
            size_bytes: reader.u32()?,
        };
        self.states.push((state, reader.u32()?));
        Ok(())
    }

    fn end_key(&mut self) {
        let Loader { space, states, .. } = self;
        let mut dropped = 0;
        for (at, (state, checksum)) in states.iter().copied().enumerate() {
            let replaced_at = states.get(at + 1).map(|(next, _)| next.revision.main);
            let is_garbage_at = |revision| is_unreachable(state, replaced_at, revision);
            let is_gone = self.finished_since.is_some_and(is_garbage_at);
            if is_gone || (space.compaction_pending() && is_garbage_at(space.compaction.scheduled)) {
                self.garbage.extend((!is_gone).then_some(state.revision));
                dropped += 1;
                continue;
            }
            space.sizes.added(state.size_bytes as usize);
            match replaced_at {
                _ if !state.is_live() => self.expiries.push((state.revision.main + 1, state.size_bytes)),
                Some(main) => self.expiries.push((main, state.size_bytes)),
                None => {
                    space.live_keys += 1;
                    space.live_hash = space.live_hash.wrapping_add(mix(state.revision, checksum));
                }
            }
        }
        if dropped < states.len() {
            self.index.push(&self.key, &states[dropped..]);
        }
        states.clear();
    }
}
