//! The versioned key space: index, newest records and sizes, which change together.
//!
//! Invariants: the revision grows by one with each write that changed a key. Within a write, later operations see
//! earlier ones. Changes have revisions above `revision` until `commit`, so no reader sees them. Live bytes decrease
//! at the moment of a logical compaction and depend only on the log. Allocated bytes decrease with its physical steps.
//! Not here: leases, transactions, permissions.

mod checkpoint;
mod compaction;

pub(crate) use checkpoint::CheckpointHeader;
pub use checkpoint::CheckpointSlice;

use crate::index::{Batch, Index, State, is_unreachable};
use crate::keys::{KeyValue, Revision};
use crate::recent::Recent;
use crate::record::{self, Encoded, PutState, Record};
use crate::rows::{Records, RecordsError, noted};
use crate::unflushed::Unflushed;
use bytes::Bytes;
use std::collections::VecDeque;

pub(crate) struct KeySpace {
    pub(crate) index: Index,
    pub(crate) revision: i64,
    /// The revision at which a backup was restored; revisions up to it may have no records. 0: no backup was restored.
    pub(crate) restored: i64,
    pub(crate) recent: Recent,
    pub(crate) unflushed: Unflushed,
    pub(crate) compaction: compaction::Compaction,
    pub(crate) checkpoints: checkpoint::Checkpoints,
    pub(crate) sizes: Sizes,
    /// Keys that are not deleted.
    pub(crate) live_keys: usize,
    /// Sum over the latest records of live keys. The order does not matter, so it can be updated with each change.
    live_hash: u64,
    /// `live_keys` and `live_hash` at `revision`.
    pub(crate) committed_keys: usize,
    pub(crate) committed_hash: u64,
    /// Number of writes that have ended and are not committed, and of changes in the current write.
    ended: i64,
    open: i64,
}

impl KeySpace {
    pub(crate) fn new(recent: Recent) -> KeySpace {
        KeySpace {
            index: Index::default(),
            revision: 1,
            restored: 0,
            recent,
            unflushed: Unflushed::default(),
            compaction: Default::default(),
            checkpoints: Default::default(),
            sizes: Sizes::default(),
            live_keys: 0,
            live_hash: 0,
            committed_keys: 0,
            committed_hash: 0,
            ended: 0,
            open: 0,
        }
    }

    /// The revision that a read within the current write reports.
    pub(crate) fn working_revision(&self) -> i64 {
        self.revision + self.ended + i64::from(self.open > 0)
    }

    fn next_revision(&self) -> Revision {
        Revision::new(self.revision + self.ended + 1, self.open)
    }

    /// Puts a key in the current write.
    pub(crate) fn put(&mut self, key: &[u8], value: &[u8], lease: i64) {
        let revision = self.next_revision();
        let mut change = None;
        self.index.push(key, |history| {
            let before = history.map(|history| (history.latest(), history.checksum()));
            let put = next_put(revision, before.map(|(state, _)| state), lease);
            let encoded = record::encode_put(revision, key, value, put);
            let added = (state_of(revision, put, &encoded.bytes), encoded.checksum);
            change = Some((before.filter(|(state, _)| state.is_live()), encoded));
            Some(added)
        });
        let (replaced, encoded) = change.expect("the index calls back for every key");
        match replaced {
            Some((before, checksum)) => {
                self.sizes.replaced(before, revision.main);
                self.live_hash = self.live_hash.wrapping_sub(mix(before.revision, checksum));
            }
            None => self.live_keys += 1,
        }
        self.live_hash = self.live_hash.wrapping_add(mix(revision, encoded.checksum));
        self.sizes.added(encoded.bytes.len());
        self.sizes.put_bytes += (key.len() + value.len()) as u64;
        self.record_change(revision, encoded.bytes, replaced.map(|(state, _)| state));
    }

    /// Deletes a key in the current write; returns `false` if there is nothing to delete.
    pub(crate) fn delete(&mut self, key: &[u8]) -> bool {
        let revision = self.next_revision();
        let mut change = None;
        self.index.push(key, |history| {
            let history = history.filter(|history| history.latest().is_live())?;
            let Encoded { bytes, checksum } = record::encode_delete(revision, key);
            let tombstone =
                State { revision, create_revision: 0, version: 0, size_bytes: bytes.len() as u32 };
            change = Some((history.latest(), history.checksum(), tombstone, bytes));
            Some((tombstone, checksum))
        });
        let Some((before, checksum, tombstone, bytes)) = change else { return false };
        self.live_hash = self.live_hash.wrapping_sub(mix(before.revision, checksum));
        self.live_keys -= 1;
        self.sizes.added(bytes.len());
        self.sizes.replaced(before, revision.main);
        self.sizes.deleted(tombstone);
        self.record_change(revision, bytes, Some(before));
        true
    }

    fn record_change(&mut self, revision: Revision, bytes: Bytes, replaced: Option<State>) {
        let replaced = replaced.map(|state| state.revision).filter(|before| before.main < revision.main);
        assert!(revision.main > self.revision, "no reader sees a change before its commit");
        self.recent.push(revision, bytes, replaced);
        self.open += 1;
    }

    /// Ends the current write. If it has changed anything, it gets a revision.
    pub(crate) fn end_revision(&mut self) {
        self.ended += i64::from(std::mem::take(&mut self.open) > 0);
    }

    /// Ends the current write, and shows all writes to readers and to the flusher.
    pub(crate) fn commit(&mut self) {
        self.end_revision();
        self.revision += std::mem::take(&mut self.ended);
        (self.committed_keys, self.committed_hash) = (self.live_keys, self.live_hash);
        self.recent.trim();
        assert!(self.live_keys as u64 <= self.index.keys(), "the index has every live key");
    }

    /// Whether a key's latest state exists on every member. States removed by a logical compaction may still be in this
    /// member's index until its physical steps have run.
    pub(crate) fn is_kept(&self, latest: State) -> bool {
        !is_unreachable(latest, None, self.compaction.scheduled)
    }

    /// The verified record of a revision in the index.
    pub(crate) fn record(&self, records: &dyn Records, revision: Revision) -> Result<Record, RecordsError> {
        match self.recent.read(revision) {
            Some(bytes) => record::decode(revision, &bytes),
            None => match records.read(revision)? {
                Some(bytes) => noted(records, record::decode(revision, &bytes)),
                // The caller knows whether the record should exist.
                None => Err(RecordsError::Missing { revision }),
            },
        }
    }

    /// The key's current value.
    pub(crate) fn latest(&self, records: &dyn Records, key: &[u8]) -> Result<Option<KeyValue>, RecordsError> {
        match self.index.live(key) {
            Some(state) => self.record(records, state.revision).map(|record| Some(record.kv)),
            None => Ok(None),
        }
    }

    /// Adds records from the state file, which are later than all before.
    pub(crate) fn load(&mut self, batch: &Batch) {
        let mut expired = Vec::new();
        for (state, checksum) in batch.states() {
            self.sizes.added(state.size_bytes as usize);
            if state.is_live() {
                self.live_keys += 1;
                self.live_hash = self.live_hash.wrapping_add(mix(state.revision, checksum));
            } else {
                expired.push((state.revision.main + 1, state.size_bytes));
            }
        }
        self.index.load(batch, |before, checksum, next| {
            if before.is_live() {
                self.live_keys -= 1;
                self.live_hash = self.live_hash.wrapping_sub(mix(before.revision, checksum));
                expired.push((next.revision.main, before.size_bytes));
            }
        });
        self.commit();
        self.sizes.expire_all(expired);
    }
}

fn next_put(revision: Revision, before: Option<State>, lease: i64) -> PutState {
    match before {
        Some(before) if before.is_live() => {
            PutState { create_revision: before.create_revision, version: before.version + 1, lease }
        }
        Some(_) | None => PutState { create_revision: revision.main, version: 1, lease },
    }
}

fn state_of(revision: Revision, put: PutState, bytes: &Bytes) -> State {
    State {
        revision,
        create_revision: put.create_revision,
        version: put.version,
        size_bytes: u32::try_from(bytes.len()).expect("a request is far below 4 GiB"),
    }
}

/// One record's part of the live hash. Similar inputs must not give related outputs, because the parts are summed.
fn mix(revision: Revision, checksum: u32) -> u64 {
    let seed = (revision.main as u64).rotate_left(32) ^ (revision.sub as u64).rotate_left(56);
    scramble(seed ^ u64::from(checksum))
}

/// Distributes every input bit over the output (the finalizer of splitmix64).
pub(crate) fn scramble(mut number: u64) -> u64 {
    number = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ (number >> 31)
}

/// Sizes of records.
#[derive(Default)]
pub(crate) struct Sizes {
    /// Records that are reachable at a revision that is not compacted.
    pub(crate) live_bytes: u64,
    /// Records in the state file or waiting for the flusher.
    pub(crate) allocated_bytes: u64,
    /// Keys and values put since this process loaded the state; never decreases.
    pub(crate) put_bytes: u64,
    /// What loading all records that were ever added would cost; never decreases.
    added_cost_bytes: u64,
    compact_revision: i64,
    /// Bytes that become unreachable when the compact revision reaches the first number, in ascending order.
    unreachable_from: VecDeque<(i64, u64)>,
}

impl Sizes {
    fn added(&mut self, size_bytes: usize) {
        self.live_bytes += size_bytes as u64;
        self.allocated_bytes += size_bytes as u64;
        self.added_cost_bytes += size_bytes as u64 + checkpoint::RECORD_COST_BYTES;
    }

    /// A later state at `main` has replaced `before`, which is no deletion: that is counted when it is created.
    fn replaced(&mut self, before: State, main: i64) {
        self.expires(main, before.size_bytes);
    }

    fn deleted(&mut self, tombstone: State) {
        self.expires(tombstone.revision.main + 1, tombstone.size_bytes);
    }

    fn expire_all(&mut self, mut expiries: Vec<(i64, u32)>) {
        expiries.sort_unstable();
        for (main, size_bytes) in expiries {
            self.expires(main, size_bytes);
        }
    }

    fn expires(&mut self, main: i64, size_bytes: u32) {
        if main <= self.compact_revision {
            self.live_bytes -= u64::from(size_bytes);
            return;
        }
        // Numbers are in order, with one exception: a deletion counts from the next revision on.
        let at = self.unreachable_from.partition_point(|(own, _)| *own < main);
        match self.unreachable_from.get_mut(at) {
            Some((own, sum)) if *own == main => *sum += u64::from(size_bytes),
            Some(_) | None => self.unreachable_from.insert(at, (main, u64::from(size_bytes))),
        }
    }

    pub(crate) fn compacted(&mut self, revision: i64) {
        self.compact_revision = revision;
        while let Some((main, size_bytes)) = self.unreachable_from.front().copied() {
            if main > revision {
                break;
            }
            self.unreachable_from.pop_front();
            self.live_bytes -= size_bytes;
        }
    }

    pub(crate) fn dropped(&mut self, state: State) {
        self.allocated_bytes -= u64::from(state.size_bytes);
    }
}
