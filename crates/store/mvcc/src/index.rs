//! The ordered index in memory: the revisions of each key's states.
//!
//! A state is the result of one change: a put or a deletion (version 0). A key's states are kept from the oldest that
//! compaction left to the latest. Worked example, with `put a`, `put a`, `delete a`, `put a` at revisions 2 to 5:
//!
//! ```text
//! a: [2.0 created 2 version 1] [3.0 created 2 version 2] [4.0 deleted] [5.0 created 5 version 1]
//!    at(1) none   at(2) 2.0   at(3) 3.0   at(4) deleted   at(5), at(9) 5.0
//! compact(3) drops 2.0: a later state at or below 3 replaced it
//! compact(4) drops 2.0 and 3.0 and keeps the deletion, because a watch from 4 must still tell it
//! compact(5) drops all but 5.0
//! ```
//!
//! Invariants: a key's states ascend by revision; states vanish from the front only; a key without states is not in the
//! index. Keys lie in small sorted blocks (index/block.rs), where a key of Kubernetes costs 30 to 50 bytes and each
//! older state 20. Not here: values (record.rs), when to compact (compaction.rs).

mod block;
mod load;
mod states;

pub(crate) use block::shared_len;
pub(crate) use load::{Batch, IndexBuilder};

use crate::keys::{KeyRange, Revision};
use block::{Block, KEYS_MAX, Keys, Packer};
use states::States;
use std::collections::btree_map::{self, BTreeMap};
use std::iter::Peekable;
use std::ops::Bound::{Excluded, Included, Unbounded};

/// What the quota counts for a key in addition to its bytes, and for each older state. Both are more than the index
/// needs.
const KEY_MEMORY_BYTES: u64 = 128;
const STATE_MEMORY_BYTES: u64 = 48;
/// A compaction examines so many keys in the time in which it removes one state and its record.
const KEYS_PER_REMOVAL: usize = 32;

/// The result of one change of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct State {
    pub(crate) revision: Revision,
    pub(crate) create_revision: i64,
    /// 0: deleted.
    pub(crate) version: i64,
    /// Size of the record.
    pub(crate) size_bytes: u32,
}

impl State {
    pub(crate) fn is_live(&self) -> bool {
        self.version != 0
    }
}

/// The states of a key that compaction has kept; at least one.
#[derive(Clone, Copy)]
pub(crate) struct History<'a> {
    states: &'a States,
    start: usize,
    end: usize,
}

impl History<'_> {
    #[inline]
    pub(crate) fn latest(self) -> State {
        self.states.get(self.end - 1).0
    }

    /// Checksum of the latest record, needed to remove it from the hash of the live state.
    pub(crate) fn checksum(self) -> u32 {
        self.states.get(self.end - 1).1
    }

    /// The newest state at or before `main`, which may be a deletion.
    #[inline(always)]
    pub(crate) fn at(self, main: i64) -> Option<State> {
        let is_latest = self.states.main(self.end - 1) <= main;
        let end = if is_latest { self.end } else { self.first_that(|own| own > main) };
        if end > self.start { Some(self.states.get(end - 1).0) } else { None }
    }

    /// Revisions of the states from `from` to before `end`, ascending.
    pub(crate) fn revisions(self, from: i64, end: i64) -> impl Iterator<Item = Revision> {
        let states = self.states_from(self.first_that(|own| own >= from) - self.start);
        states.map(|(state, _)| state.revision).take_while(move |revision| revision.main < end)
    }

    pub(crate) fn len(self) -> usize {
        self.end - self.start
    }

    /// The states after the `skipped` oldest, with the checksums of their records.
    pub(crate) fn states_from(self, skipped: usize) -> impl ExactSizeIterator<Item = (State, u32)> {
        (self.start + skipped..self.end).map(move |at| self.states.get(at))
    }

    /// The position of the first state whose main revision is late enough, or the end.
    fn first_that(self, is_late: impl Fn(i64) -> bool) -> usize {
        let (mut low, mut high) = (self.start, self.end);
        while low < high {
            let middle = low.midpoint(high);
            if is_late(self.states.main(middle)) { high = middle } else { low = middle + 1 }
        }
        low
    }

    /// The oldest states, as far as they are unreachable after a compaction at `revision`.
    fn unreachable(self, revision: i64) -> impl Iterator<Item = State> {
        (self.start..self.end).map_while(move |at| {
            let state = self.states.get(at).0;
            let replaced_at = (at + 1 < self.end).then(|| self.states.main(at + 1));
            is_unreachable(state, replaced_at, revision).then_some(state)
        })
    }
}

/// The histories of a range's keys in order, those of deleted keys included.
pub(crate) struct Cursor<'a> {
    block: &'a Block,
    keys: Keys<'a>,
    /// The positions in the block that are left.
    positions: std::ops::Range<usize>,
    later_blocks: Peekable<btree_map::Range<'a, Box<[u8]>, Box<Block>>>,
    end: Option<&'a [u8]>,
}

/// What a cursor has passed in a block: the number of its keys, and of those that existed at the revision of the read.
pub(crate) struct Passed {
    pub(crate) keys: usize,
    pub(crate) live: i64,
}

impl Cursor<'_> {
    /// The key of the history that `next` has returned last. Keys are only decoded for callers that ask.
    pub(crate) fn key(&mut self) -> &[u8] {
        self.keys.at(self.positions.start - 1)
    }

    /// For callers that only count: if the history that `next` has returned last begins a block of the range that has
    /// not changed since `main`, passes the whole block.
    #[inline]
    pub(crate) fn pass_block(&mut self, main: i64) -> Option<Passed> {
        let live = self.block.live_at(main).filter(|_| self.positions == (1..self.block.len()))?;
        self.positions.start = self.positions.end;
        Some(Passed { keys: self.block.len(), live: live as i64 })
    }

    /// Where the range ends in the current block.
    fn end_position(&mut self) -> usize {
        match self.end {
            Some(end) if self.later_blocks.peek().is_none() => self.block.find(end).position,
            Some(_) | None => self.block.len(),
        }
    }

    fn next_block(&mut self) -> Option<()> {
        self.block = self.later_blocks.next()?.1;
        self.keys.restart(self.block);
        self.positions = 0..self.end_position();
        Some(())
    }
}

impl<'a> Iterator for Cursor<'a> {
    type Item = History<'a>;

    #[inline(always)]
    fn next(&mut self) -> Option<History<'a>> {
        loop {
            match self.positions.next() {
                Some(position) => return Some(self.block.history(position)),
                None => self.next_block()?,
            }
        }
    }
}

pub(crate) struct Index {
    /// Each block by its bound: the least key that belongs into it. The first bound is the empty key, and only that
    /// block can be empty.
    blocks: BTreeMap<Box<[u8]>, Box<Block>>,
    counts: Counts,
}

#[derive(Default)]
struct Counts {
    keys: u64,
    keys_size_bytes: u64,
    states: u64,
}

const FIRST_BOUND: &str = "no key is less than the first bound";

impl Default for Index {
    fn default() -> Index {
        Index { blocks: BTreeMap::from([Default::default()]), counts: Counts::default() }
    }
}

impl Index {
    /// What the quota counts if no key is deleted.
    pub(crate) fn memory_bytes(&self) -> u64 {
        let Counts { keys, keys_size_bytes, states } = self.counts;
        keys * KEY_MEMORY_BYTES + keys_size_bytes + (states - keys) * STATE_MEMORY_BYTES
    }

    /// Like `memory_bytes`, but a deleted key counts as an older state and its bytes. A compaction keeps the deletions
    /// at its own revision, and must make room all the same.
    pub(crate) fn memory_bytes_with(&self, live_keys: usize) -> u64 {
        let deleted_keys = self.counts.keys - live_keys as u64;
        self.memory_bytes() - deleted_keys * (KEY_MEMORY_BYTES - STATE_MEMORY_BYTES)
    }

    /// Deleted ones included.
    pub(crate) fn keys(&self) -> u64 {
        self.counts.keys
    }

    pub(crate) fn states(&self) -> u64 {
        self.counts.states
    }

    /// The block to which the key belongs, with its bound.
    fn block(&self, key: &[u8]) -> (&[u8], &Block) {
        let mut before = self.blocks.range::<[u8], _>((Unbounded, Included(key)));
        before.next_back().map(|(bound, block)| (&**bound, &**block)).expect(FIRST_BOUND)
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<History<'_>> {
        let (_, block) = self.block(key);
        let place = block.find(key);
        place.is_found.then(|| block.history(place.position))
    }

    /// The latest state of a key that is not deleted.
    pub(crate) fn live(&self, key: &[u8]) -> Option<State> {
        self.get(key).map(History::latest).filter(State::is_live)
    }

    /// Shows `next` the key's history, and adds the later state that it returns with the checksum of its record.
    pub(crate) fn push(
        &mut self,
        key: &[u8],
        next: impl FnOnce(Option<History<'_>>) -> Option<(State, u32)>,
    ) {
        let mut before = self.blocks.range_mut::<[u8], _>((Unbounded, Included(key)));
        let (bound, block) = before.next_back().expect(FIRST_BOUND);
        let place = block.find(key);
        let history = place.is_found.then(|| block.history(place.position));
        let Some((state, checksum)) = next(history) else { return };
        debug_assert!(history.is_none_or(|history| history.latest().revision < state.revision));
        self.counts.states += 1;
        if !place.is_found {
            self.counts.keys += 1;
            self.counts.keys_size_bytes += key.len() as u64;
        }
        if !place.is_found && block.has_long_history() {
            // The new key gets the whole gap on its side of the long history, for further new keys.
            let mut bound = block.keys().at(0).to_vec();
            let mut other = Box::<Block>::default();
            other.push(&other.find(key), key, state, checksum);
            match place.position {
                0 => std::mem::swap(block, &mut other),
                _ => bound.push(0),
            }
            self.blocks.insert(bound.into(), other);
            return;
        }
        block.push(&place, key, state, checksum);
        if block.is_overfull() {
            let mut packer = Packer::new(bound.clone());
            packer.push_block(block);
            self.blocks.extend(packer.finish());
        }
    }

    pub(crate) fn range<'a>(&'a self, range: &'a KeyRange) -> Cursor<'a> {
        self.rest(range, None)
    }

    /// Like `range`, from a key of the range on.
    pub(crate) fn rest<'a>(&'a self, range: &'a KeyRange, from: Option<&'a [u8]>) -> Cursor<'a> {
        let start = from.unwrap_or(range.start());
        let (_, block) = self.block(start);
        let place = block.find(start);
        let later = |end| self.blocks.range::<[u8], _>((Excluded(start), end));
        let (later_blocks, end) = match range {
            KeyRange::Span { end, .. } if start < &end[..] => (later(Excluded(&end[..])), Some(&end[..])),
            KeyRange::Span { .. } => (Default::default(), Some(start)),
            KeyRange::Key(_) => (Default::default(), None),
            KeyRange::From(_) => (later(Unbounded), None),
        };
        let (keys, later_blocks) = (block.keys_from(&place, start), later_blocks.peekable());
        let mut cursor = Cursor { block, keys, positions: place.position..0, later_blocks, end };
        cursor.positions.end = match range {
            KeyRange::Key(_) => place.position + usize::from(place.is_found),
            KeyRange::Span { .. } | KeyRange::From(_) => cursor.end_position(),
        };
        cursor
    }

    /// Removes states that are unreachable after a compaction at `revision`, from the first key at or after `from`,
    /// until about `work_max` states were removed, or many times as many keys were examined.
    /// Calls `dropped` for each state, oldest first for each key.
    /// Returns the key at which to continue, or `None` at the end.
    pub(crate) fn compact(
        &mut self,
        revision: i64,
        from: &[u8],
        work_max: usize,
        mut dropped: impl FnMut(State),
    ) -> Option<Box<[u8]>> {
        let (first, block) = self.block(from);
        let (first, mut start) = (first.to_vec(), block.find(from).position);
        let (mut examined, mut removed, mut next, mut shrunk) = (0, 0, None, Vec::new());
        for (bound, block) in self.blocks.range_mut::<[u8], _>((Included(&first[..]), Unbounded)) {
            let (mut counts, mut keys) = ([0; KEYS_MAX], block.keys());
            let states_before = self.counts.states;
            for (position, count) in counts[..block.len()].iter_mut().enumerate().skip(start) {
                let history = block.history(position);
                let allowed = work_max.saturating_sub(removed + examined / KEYS_PER_REMOVAL);
                for state in history.unreachable(revision).take(allowed) {
                    dropped(state);
                    *count += 1;
                }
                (examined, removed) = (examined + 1, removed + *count);
                self.counts.states -= *count as u64;
                if *count == history.len() {
                    self.counts.keys -= 1;
                    self.counts.keys_size_bytes -= keys.at(position).len() as u64;
                }
                if *count == allowed {
                    next = Some(keys.at(position).into());
                    break;
                }
            }
            start = 0;
            if self.counts.states < states_before {
                block.remove_oldest(&counts);
                shrunk.push(bound.clone());
            }
            if next.is_some() {
                break;
            }
        }
        shrunk.iter().for_each(|bound| self.merge_around(bound));
        next
    }

    /// Merges the block of this key with its neighbours, as far as they fit together.
    fn merge_around(&mut self, key: &[u8]) {
        let bound = self.block(key).0.to_vec();
        self.merge_with_previous(&bound);
        if let Some((next, _)) = self.blocks.range::<[u8], _>((Excluded(key), Unbounded)).next() {
            self.merge_with_previous(&next.clone());
        }
    }

    fn merge_with_previous(&mut self, bound: &[u8]) {
        let mut blocks = self.blocks.range::<[u8], _>((Unbounded, Included(bound))).rev();
        let (Some((_, block)), Some((previous_bound, previous))) = (blocks.next(), blocks.next()) else {
            return;
        };
        if block.len() == 0 {
            self.blocks.remove(bound);
        } else if previous.can_merge(block) {
            let mut packer = Packer::new(previous_bound.clone());
            packer.push_block(previous);
            packer.push_block(block);
            self.blocks.remove(bound);
            self.blocks.extend(packer.finish());
        }
    }
}

/// A state is unreachable if a later one at or below the revision has replaced it. A deletion is also unreachable if it
/// is below the revision. A deletion exactly at the revision stays, for watches that start there.
pub(crate) fn is_unreachable(state: State, replaced_at: Option<i64>, compact_revision: i64) -> bool {
    replaced_at.is_some_and(|main| main <= compact_revision)
        || (!state.is_live() && state.revision.main < compact_revision)
}

#[cfg(test)]
mod tests;
