//! A block of the index: some neighbouring keys with all their states.
//!
//! A key is stored as the number of bytes that it shares with the key before it, the number of its other bytes, and
//! these bytes: `pod-a`, `pod-ab`, `pod-c` are `0 5 pod-a`, `5 1 b`, `4 1 c`.
//!
//! Invariants: keys ascend, and each shares as many bytes as possible. Between two changes of the index no block is
//! overfull, so a change moves a few kilobytes at most; a key with more states than that has a block of its own.
//! Not here: which block has a key (index.rs).

use super::states::{States, replace};
use super::{History, State};
use crate::encoding::put_u64;

/// The contents of a block, or a limit for them.
#[derive(Clone, Copy)]
struct Fill {
    keys: usize,
    states: usize,
    /// Without the first key, so that long keys with a common prefix still share a block.
    keys_size_bytes: usize,
}

/// A block with more is split.
const FULL: Fill = Fill { keys: 63, states: 192, keys_size_bytes: 4096 };
/// New blocks are filled up to this, and neighbours are merged if they have no more together.
const PACKED: Fill = Fill { keys: 40, states: 120, keys_size_bytes: 2560 };

pub(super) const KEYS_MAX: usize = FULL.keys + 1;

impl Fill {
    fn is_within(self, limit: Fill) -> bool {
        self.keys <= limit.keys
            && self.states <= limit.states
            && self.keys_size_bytes <= limit.keys_size_bytes
    }

    fn plus(self, keys: usize, states: usize, keys_size_bytes: usize) -> Fill {
        Fill {
            keys: self.keys + keys,
            states: self.states + states,
            keys_size_bytes: self.keys_size_bytes + keys_size_bytes,
        }
    }
}

pub(super) struct Block {
    keys: Vec<u8>,
    /// In the order of keys, those of a key in the order of revisions.
    states: States,
    len: u8,
    /// The keys whose latest state is no deletion.
    live: u8,
    /// No state has a later main revision.
    newest: i64,
    /// The position of each key's first state.
    starts: [u8; KEYS_MAX],
}

/// Where a key is in a block, or would be.
pub(super) struct Place {
    pub(super) position: usize,
    pub(super) is_found: bool,
    /// In the bytes of the keys.
    offset: usize,
    /// Bytes that the key shares with the one before the place, and with the one at the place.
    shared_before: usize,
    shared_at: usize,
}

impl Default for Block {
    fn default() -> Block {
        Block {
            keys: Vec::new(),
            states: States::default(),
            len: 0,
            live: 0,
            newest: 0,
            starts: [0; KEYS_MAX],
        }
    }
}

impl Block {
    #[inline]
    pub(super) fn len(&self) -> usize {
        usize::from(self.len)
    }

    #[inline]
    pub(super) fn history(&self, position: usize) -> History<'_> {
        let is_last = position + 1 == self.len();
        let end = if is_last { self.states.len() } else { usize::from(self.starts[position + 1]) };
        History { states: &self.states, start: usize::from(self.starts[position]), end }
    }

    /// The number of keys that existed at `main`, unless one has changed since.
    #[inline]
    pub(super) fn live_at(&self, main: i64) -> Option<usize> {
        (self.newest <= main).then_some(usize::from(self.live))
    }

    pub(super) fn keys(&self) -> Keys<'_> {
        Keys { rest: &self.keys, position: 0, before: &[], key: Vec::new() }
    }

    /// The keys from the place of `key` on.
    pub(super) fn keys_from<'a>(&'a self, place: &Place, key: &'a [u8]) -> Keys<'a> {
        let before = &key[..place.shared_before];
        Keys { rest: &self.keys[place.offset..], position: place.position, before, key: Vec::new() }
    }

    pub(super) fn find(&self, key: &[u8]) -> Place {
        let (mut rest, mut position, mut shared_before) = (&self.keys[..], 0, 0);
        let (is_found, shared_at) = loop {
            if rest.is_empty() {
                break (false, 0);
            }
            let (shared, suffix, after) = split_key(rest);
            if shared < shared_before {
                break (false, shared);
            }
            // A key that shares more with the one before it is less than `key` for the same reason as that one.
            if shared == shared_before {
                let same = shared_len(suffix, &key[shared..]);
                let (own, sought) = (suffix.get(same), key.get(shared + same));
                if own >= sought {
                    break (own == sought, shared + same);
                }
                shared_before += same;
            }
            (rest, position) = (after, position + 1);
        };
        Place { position, is_found, offset: self.keys.len() - rest.len(), shared_before, shared_at }
    }

    /// Adds the latest state of the key at the place. A new key must not be added if `has_long_history`.
    pub(super) fn push(&mut self, place: &Place, key: &[u8], state: State, checksum: u32) {
        debug_assert!(place.is_found || !self.has_long_history(), "a long history has a block of its own");
        let (position, len) = (place.position, self.len());
        let at = match (place.is_found, position < len) {
            (true, _) => self.history(position).end,
            (false, true) => usize::from(self.starts[position]),
            (false, false) => self.states.len(),
        };
        self.live -= u8::from(place.is_found && self.history(position).latest().is_live());
        self.note_latest(state);
        if !place.is_found {
            self.insert_key(place, key);
            self.starts.copy_within(position..len, position + 1);
            self.starts[position] = start(at);
            self.len += 1;
        }
        self.states.insert(at, state, checksum);
        self.starts[position + 1..usize::from(self.len)].iter_mut().for_each(|start| *start += 1);
    }

    fn note_latest(&mut self, state: State) {
        self.live += u8::from(state.is_live());
        self.newest = self.newest.max(state.revision.main);
    }

    fn insert_key(&mut self, place: &Place, key: &[u8]) {
        let mut new = Vec::with_capacity(key.len() - place.shared_before + 8);
        put_key(&mut new, place.shared_before, &key[place.shared_before..]);
        let mut end = place.offset;
        if place.position < self.len() {
            // The next key may share more with the new one than with the one before.
            let (shared, suffix, after) = split_key(&self.keys[place.offset..]);
            let kept = suffix.len() - (place.shared_at - shared);
            put_u64(&mut new, place.shared_at as u64);
            put_u64(&mut new, kept as u64);
            end = self.keys.len() - after.len() - kept;
        }
        replace(&mut self.keys, place.offset..end, &new);
    }

    /// Removes as many of the oldest states of each key as `counts` says, and keys that have no others.
    pub(super) fn remove_oldest(&mut self, counts: &[usize; KEYS_MAX]) {
        if self.len == 1 && counts[0] < self.states.len() {
            return self.states.remove_first(counts[0]);
        }
        let (mut builder, mut keys) = (Builder::default(), self.keys());
        for (position, count) in counts[..self.len()].iter().enumerate() {
            let history = self.history(position);
            if *count < history.len() {
                builder.push(keys.at(position), history.states_from(*count));
            }
        }
        *self = builder.take();
    }

    fn fill(&self) -> Fill {
        let keys_size_bytes = if self.len == 0 { 0 } else { split_key(&self.keys).2.len() };
        Fill { keys: self.len(), states: self.states.len(), keys_size_bytes }
    }

    pub(super) fn is_overfull(&self) -> bool {
        self.len > 1 && !self.fill().is_within(FULL)
    }

    /// Whether the block's only key has too many states to get a neighbour.
    pub(super) fn has_long_history(&self) -> bool {
        self.states.len() > FULL.states
    }

    pub(super) fn can_merge(&self, next: &Block) -> bool {
        self.fill().plus(next.len(), next.states.len(), next.keys.len()).is_within(PACKED)
    }

    #[cfg(test)]
    pub(super) fn capacity_bytes(&self) -> usize {
        size_of::<Block>() + self.keys.capacity() + self.states.capacity_bytes()
    }
}

fn start(at: usize) -> u8 {
    u8::try_from(at).expect("a block with several keys has few states")
}

/// Decodes the keys of a block in ascending order, as far as they are asked for.
pub(super) struct Keys<'a> {
    rest: &'a [u8],
    /// Of the first key in `rest`.
    position: usize,
    /// What the first key can share, until it is decoded.
    before: &'a [u8],
    key: Vec<u8>,
}

impl<'a> Keys<'a> {
    /// `position` is not less than in the call before.
    pub(super) fn at(&mut self, position: usize) -> &[u8] {
        if !self.before.is_empty() {
            self.key.reserve(self.before.len() + 64);
            self.key.extend_from_slice(std::mem::take(&mut self.before));
        }
        while self.position <= position {
            let (shared, suffix, after) = split_key(self.rest);
            self.key.truncate(shared);
            self.key.extend_from_slice(suffix);
            (self.rest, self.position) = (after, self.position + 1);
        }
        &self.key
    }

    /// Goes on with another block.
    pub(super) fn restart(&mut self, block: &'a Block) {
        (self.rest, self.position, self.before) = (&block.keys, 0, &[]);
    }
}

/// Makes a block of ascending keys.
#[derive(Default)]
struct Builder {
    block: Block,
    last_key: Vec<u8>,
}

impl Builder {
    fn push(&mut self, key: &[u8], states: impl Iterator<Item = (State, u32)>) {
        let block = &mut self.block;
        let shared = shared_len(&self.last_key, key);
        put_key(&mut block.keys, shared, &key[shared..]);
        self.last_key.truncate(shared);
        self.last_key.extend_from_slice(&key[shared..]);
        block.starts[usize::from(block.len)] = start(block.states.len());
        block.len += 1;
        states.for_each(|(state, checksum)| block.states.insert(block.states.len(), state, checksum));
        block.note_latest(block.history(block.len() - 1).latest());
    }

    /// Returns a copy: an allocator may keep the spare capacity of a buffer that is shrunk.
    fn take(&mut self) -> Block {
        let block = Block { keys: self.block.keys.clone(), states: self.block.states.fitted(), ..self.block };
        self.block.keys.clear();
        self.block.states.clear();
        (self.block.len, self.block.live, self.block.newest) = (0, 0, 0);
        self.last_key.clear();
        block
    }
}

/// Makes blocks of ascending keys, each with the least key that belongs into it.
#[derive(Default)]
pub(super) struct Packer {
    blocks: Vec<(Box<[u8]>, Box<Block>)>,
    bound: Box<[u8]>,
    builder: Builder,
}

impl Packer {
    /// `bound` is that of the first block.
    pub(super) fn new(bound: Box<[u8]>) -> Packer {
        Packer { blocks: Vec::new(), bound, builder: Builder::default() }
    }

    pub(super) fn push(&mut self, key: &[u8], states: impl ExactSizeIterator<Item = (State, u32)>) {
        let Builder { block, last_key } = &self.builder;
        let shared = shared_len(last_key, key);
        if block.len > 0 && !block.fill().plus(1, states.len(), key.len() - shared).is_within(PACKED) {
            let bound = std::mem::replace(&mut self.bound, key[..=shared].into());
            self.blocks.push((bound, Box::new(self.builder.take())));
        }
        self.builder.push(key, states);
    }

    pub(super) fn push_block(&mut self, block: &Block) {
        let mut keys = block.keys();
        for position in 0..block.len() {
            self.push(keys.at(position), block.history(position).states_from(0));
        }
    }

    pub(super) fn finish(mut self) -> Vec<(Box<[u8]>, Box<Block>)> {
        self.blocks.push((self.bound, Box::new(self.builder.take())));
        self.blocks
    }
}

pub(crate) fn shared_len(one: &[u8], other: &[u8]) -> usize {
    let words = one.as_chunks::<8>().0.iter().zip(other.as_chunks::<8>().0);
    let same = 8 * words.take_while(|(one, other)| one == other).count();
    same + one[same..].iter().zip(&other[same..]).take_while(|(one, other)| one == other).count()
}

fn put_key(out: &mut Vec<u8>, shared: usize, suffix: &[u8]) {
    put_u64(out, shared as u64);
    put_u64(out, suffix.len() as u64);
    out.extend_from_slice(suffix);
}

/// The first key's number of shared bytes, its other bytes, and the keys after it.
#[inline]
fn split_key(keys: &[u8]) -> (usize, &[u8], &[u8]) {
    let (shared, len, rest) = match keys {
        [shared @ ..0x80, len @ ..0x80, rest @ ..] => (usize::from(*shared), usize::from(*len), rest),
        _ => {
            let (shared, rest) = split_number(keys);
            let (len, rest) = split_number(rest);
            (shared, len, rest)
        }
    };
    let (suffix, after) = rest.split_at(len);
    (shared, suffix, after)
}

fn split_number(bytes: &[u8]) -> (usize, &[u8]) {
    let (number, rest) = bytes.split_at(bytes.iter().take_while(|byte| **byte >= 0x80).count() + 1);
    (number.iter().rfold(0, |number, byte| number << 7 | usize::from(byte & 0x7f)), rest)
}
