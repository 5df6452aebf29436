//! Adds the records of a state file or a snapshot to the index, or builds it from a checkpoint.
//!
//! Records come in the order of revisions, the index is in the order of keys. A search for each key would mostly wait
//! for memory. So the records of a batch are sorted by a few bytes of their keys, and added in that order.
//! Not here: reading records (restore.rs).

use super::block::{Packer, shared_len};
use super::{Counts, Index, State};

const BATCH_SIZE_MIN: usize = 1 << 16;
/// Such a batch takes about 150 MB.
const BATCH_SIZE_MAX: usize = 1 << 20;
const USUAL_KEY_SIZE_BYTES: usize = 80;

/// Records that are not in the index yet, in the order of revisions.
#[derive(Default)]
pub(crate) struct Batch {
    /// All keys, one after the other.
    keys: Vec<u8>,
    records: Vec<Record>,
}

struct Record {
    key_start: usize,
    key_len: u32,
    checksum: u32,
    state: State,
}

impl Batch {
    /// How many records to add together after `before` others. Batches grow with the index, so that several records
    /// of a batch go into each block.
    pub(crate) fn size_after(before: usize) -> usize {
        (before / 4).clamp(BATCH_SIZE_MIN, BATCH_SIZE_MAX)
    }

    /// Long keys fill a batch sooner.
    pub(crate) fn is_full_after(&self, before: usize) -> bool {
        self.len().max(self.keys.len() / USUAL_KEY_SIZE_BYTES) >= Batch::size_after(before)
    }

    pub(crate) fn len(&self) -> usize {
        self.records.len()
    }

    pub(crate) fn push(&mut self, key: &[u8], state: State, checksum: u32) {
        let key_len = u32::try_from(key.len()).expect("a record is shorter than 4 GiB");
        self.records.push(Record { key_start: self.keys.len(), key_len, checksum, state });
        self.keys.extend_from_slice(key);
    }

    /// Each record's state and checksum.
    pub(crate) fn states(&self) -> impl Iterator<Item = (State, u32)> {
        self.records.iter().map(|record| (record.state, record.checksum))
    }

    /// The records in the order of keys, those of a key in the order of revisions.
    fn sorted(&self) -> Vec<Sorted<'_>> {
        let key = |record: &Record| &self.keys[record.key_start..][..record.key_len as usize];
        let mut all: Vec<Sorted<'_>> =
            self.records.iter().map(|record| Sorted { part: 0, key: key(record), record }).collect();
        // Groups of records whose keys begin with the same bytes, with the number of these bytes.
        let mut unsorted = vec![(0, &mut all[..])];
        while let Some((same, group)) = unsorted.pop() {
            let same = shared_prefix_len(same, group);
            for record in &mut *group {
                record.part = part(&record.key[same..]);
            }
            group.sort_unstable_by_key(|Sorted { part, record, .. }| (*part, record.state.revision));
            for equal in group.chunk_by_mut(|one, other| one.part == other.part) {
                if equal.len() > 1 && equal[0].part & 0xff == GOES_ON {
                    unsorted.push((same + PART_LEN, equal));
                }
            }
        }
        all
    }
}

struct Sorted<'a> {
    /// The part of the key by which it is compared at the moment.
    part: u64,
    key: &'a [u8],
    record: &'a Record,
}

const PART_LEN: usize = 7;
/// The lowest byte of a part after which the key goes on.
const GOES_ON: u64 = PART_LEN as u64 + 1;

/// The first seven bytes of a key and, in the lowest byte, the length of the key, at most 8. Parts are in the order of
/// their keys.
fn part(key: &[u8]) -> u64 {
    let mut bytes = [0; PART_LEN + 1];
    let len = key.len().min(PART_LEN);
    bytes[..len].copy_from_slice(&key[..len]);
    bytes[PART_LEN] = key.len().min(PART_LEN + 1) as u8;
    u64::from_be_bytes(bytes)
}

/// The number of bytes that all keys of the group begin with; the first `known` are the same.
fn shared_prefix_len(known: usize, group: &[Sorted<'_>]) -> usize {
    let Some(first) = group.first() else { return known };
    let mut shared = &first.key[known..];
    for record in group {
        shared = &shared[..shared_len(shared, &record.key[known..])];
    }
    known + shared.len()
}

impl Index {
    /// Adds states that are later than all known ones. Calls `replaced` with each state that a later one replaces, its
    /// checksum, and the later one.
    pub(crate) fn load(&mut self, batch: &Batch, mut replaced: impl FnMut(State, u32, State)) {
        for Sorted { key, record, .. } in batch.sorted() {
            self.push(key, |history| {
                if let Some(history) = history {
                    replaced(history.latest(), history.checksum(), record.state);
                }
                Some((record.state, record.checksum))
            });
        }
    }
}

/// Builds an index from keys in ascending order.
#[derive(Default)]
pub(crate) struct IndexBuilder {
    packer: Packer,
    counts: Counts,
}

impl IndexBuilder {
    /// `states` ascend, and there is at least one.
    pub(crate) fn push(&mut self, key: &[u8], states: &[(State, u32)]) {
        self.packer.push(key, states.iter().copied());
        self.counts.keys += 1;
        self.counts.keys_size_bytes += key.len() as u64;
        self.counts.states += states.len() as u64;
    }

    pub(crate) fn finish(self) -> Index {
        Index { blocks: self.packer.finish().into_iter().collect(), counts: self.counts }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::{KeyRange, Revision};
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    /// Keys that share long and short prefixes, are prefixes of each other, and contain zeros.
    fn key() -> impl Strategy<Value = Vec<u8>> {
        let end = prop::collection::vec(0..3_u8, 0..20);
        (prop::sample::select(vec!["", "/registry/pods/", "/registry/pods/default/"]), end)
            .prop_map(|(start, end)| [start.as_bytes(), &end].concat())
    }

    /// An unstable sort leaves about twenty equal records in order, so the test needs more.
    #[test]
    fn changes_of_a_key_stay_in_order() {
        for key in ["", "b", "a longer key"] {
            let mut batch = Batch::default();
            for main in 1..=1000 {
                let key = if main % 10 == 0 { "a" } else { key };
                let revision = Revision::new(main, 0);
                batch.push(
                    key.as_bytes(),
                    State { revision, create_revision: 1, version: main, size_bytes: 1 },
                    0,
                );
            }
            let mut index = Index::default();
            index.load(&batch, |_, _, _| ());
            let mains: Vec<i64> =
                index.get(key.as_bytes()).unwrap().revisions(0, i64::MAX).map(|own| own.main).collect();
            assert_eq!(mains, (1..=1000).filter(|main| main % 10 != 0).collect::<Vec<_>>(), "{key:?}");
        }
    }

    proptest! {
        #[test]
        fn batches_make_the_same_index_as_single_changes(
            batches in prop::collection::vec(prop::collection::vec(key(), 0..60), 0..5)
        ) {
            let (mut index, mut expected) = (Index::default(), BTreeMap::<Vec<u8>, Vec<i64>>::new());
            let (mut main, mut replaced, mut expected_replaced) = (0, Vec::new(), Vec::new());
            for keys in batches {
                let mut batch = Batch::default();
                for key in keys {
                    main += 1;
                    let revision = Revision::new(main, 0);
                    let state = State { revision, create_revision: main, version: 1, size_bytes: 1 };
                    batch.push(&key, state, main as u32);
                    let mains = expected.entry(key).or_default();
                    expected_replaced.extend(mains.last().map(|before| (*before, *before as u32, main)));
                    mains.push(main);
                }
                index.load(&batch, |before, checksum, next| {
                    replaced.push((before.revision.main, checksum, next.revision.main));
                });
            }
            let (all, mut loaded) = (KeyRange::From(Default::default()), BTreeMap::new());
            let mut keys = index.range(&all);
            while let Some(history) = keys.next() {
                let mains: Vec<i64> = history.revisions(0, i64::MAX).map(|own| own.main).collect();
                loaded.insert(keys.key().to_vec(), mains);
            }
            prop_assert_eq!(loaded, expected);
            replaced.sort_unstable();
            expected_replaced.sort_unstable();
            prop_assert_eq!(replaced, expected_replaced);
        }
    }
}
