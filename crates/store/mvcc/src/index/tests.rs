//! The index against its worked example, and against a plain map under random operations.

use super::*;
use crate::space::scramble;
use bytes::Bytes;

fn state(main: i64, create_revision: i64, version: i64) -> State {
    State { revision: Revision::new(main, 0), create_revision, version, size_bytes: 1 }
}

fn index_of(states: &[State]) -> Index {
    let mut index = Index::default();
    states.iter().for_each(|state| index.push(b"a", |_| Some((*state, 0))));
    index
}

/// The key of the module's worked example.
fn example() -> Index {
    index_of(&[state(2, 2, 1), state(3, 2, 2), state(4, 0, 0), state(5, 5, 1)])
}

fn compact(index: &mut Index, revision: i64, work_max: usize) -> Vec<i64> {
    let mut dropped = Vec::new();
    let mut from: Box<[u8]> = Box::default();
    while let Some(next) = index.compact(revision, &from, work_max, |state| dropped.push(state.revision.main))
    {
        from = next;
    }
    dropped
}

#[test]
fn old_states_are_found_as_in_the_worked_example() {
    let index = example();
    let history = index.get(b"a").unwrap();
    let mains = [1, 2, 3, 4, 5, 9].map(|main| history.at(main).map(|state| state.revision.main));
    assert_eq!(mains, [None, Some(2), Some(3), Some(4), Some(5), Some(5)]);
    assert!(!history.at(4).unwrap().is_live());
}

#[test]
fn compaction_drops_states_as_in_the_worked_example() {
    for (revision, dropped) in
        [(2, vec![]), (3, vec![2]), (4, vec![2, 3]), (5, vec![2, 3, 4]), (9, vec![2, 3, 4])]
    {
        for work_max in [1, 2, 100] {
            assert_eq!(compact(&mut example(), revision, work_max), dropped, "at {revision} by {work_max}");
        }
    }
}

#[test]
fn a_deleted_key_leaves_the_index_after_its_deletion_was_compacted() {
    let mut index = index_of(&[state(2, 2, 1), state(3, 0, 0)]);
    assert_eq!(compact(&mut index, 3, 10), vec![2]);
    assert_eq!(index.counts.keys, 1);
    assert_eq!(compact(&mut index, 4, 10), vec![3]);
    assert_eq!(index.counts.keys, 0);
}

#[test]
fn a_slice_of_a_compaction_passes_many_keys_without_garbage() {
    let mut index = Index::default();
    (0..5000_u32).for_each(|number| index.push(&number.to_be_bytes(), |_| Some((state(2, 2, 1), 0))));
    let next = index.compact(9, &[], 100, |_| panic!("there is no garbage"));
    assert_eq!(next.as_deref(), Some(&3200_u32.to_be_bytes()[..]));
}

#[test]
fn a_range_with_its_end_before_its_start_is_empty() {
    let index = example();
    let range = KeyRange::from_wire("z".into(), "a".into());
    assert_eq!(index.range(&range).count(), 0);
}

struct Random(u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 += 1;
        scramble(self.0)
    }

    fn below(&mut self, end: usize) -> usize {
        (self.next() % end as u64) as usize
    }

    /// Of any width, and negative ones.
    fn number(&mut self) -> i64 {
        (self.next() >> self.below(64)).cast_signed()
    }

    /// Keys that are empty, prefixes of each other, made of the least and the greatest byte, or longer than a block.
    fn key(&mut self) -> Vec<u8> {
        let mut key = match self.below(40) {
            0 => vec![b'l'; 5000],
            1 => vec![b'l'; 120 + self.below(16)],
            2..10 => Vec::new(),
            10..14 => vec![0xff; 3],
            _ => b"/registry/pods/".to_vec(),
        };
        key.extend((0..self.below(7)).map(|_| [0, 1, b'a', 0xff][self.below(4)]));
        if self.below(30) == 0 {
            key.resize(key.len() + [127, 128, 900, 17_000][self.below(4)], b'x');
        }
        key
    }
}

/// An index and a plain map that get the same operations.
#[derive(Default)]
struct Pair {
    index: Index,
    model: BTreeMap<Vec<u8>, Vec<(State, u32)>>,
}

impl Pair {
    fn push(&mut self, key: &[u8], state: State, checksum: u32) {
        let states = self.model.entry(key.to_vec()).or_default();
        self.index.push(key, |history| {
            assert_eq!(history.map(|history| (history.latest(), history.checksum())), states.last().copied());
            Some((state, checksum))
        });
        states.push((state, checksum));
    }

    /// One slice. The index decides how far it gets, the model what may and must be dropped up to there.
    fn compact(&mut self, revision: i64, from: &[u8], work_max: usize) -> Option<Box<[u8]>> {
        let mut dropped = Vec::new();
        let next = self.index.compact(revision, from, work_max, |state| dropped.push(state));
        assert!(dropped.len() <= work_max);
        let end = next.as_deref().map_or(Unbounded, Included);
        let (mut dropped, mut gone) = (dropped.into_iter(), Vec::new());
        for (key, states) in self.model.range_mut::<[u8], _>((Included(from), end)) {
            let is_garbage = |at: &usize| {
                is_unreachable(states[*at].0, states.get(at + 1).map(|next| next.0.revision.main), revision)
            };
            let is_unfinished = next.as_deref() == Some(key);
            let count = (0..states.len()).take_while(is_garbage).count();
            let count = if is_unfinished { count.min(dropped.len()) } else { count };
            states.drain(..count).for_each(|(state, _)| assert_eq!(dropped.next(), Some(state)));
            gone.extend(states.is_empty().then(|| key.clone()));
        }
        assert_eq!(dropped.next(), None);
        gone.iter().for_each(|key| drop(self.model.remove(key)));
        next
    }

    fn check_read(&self, range: &KeyRange, main: i64, random: &mut Random) {
        let mut cursor = self.index.range(range);
        let asks_every = 1 + random.below(50);
        let expected = self.model.range(range.start().to_vec()..).take_while(|(key, _)| range.contains(key));
        for (key, states) in expected {
            let history = cursor.next().unwrap();
            if random.below(asks_every) == 0 {
                assert_eq!(cursor.key(), key);
            }
            let mut states = states.iter().map(|(state, _)| *state);
            let later = states.clone().map(|state| state.revision).filter(|own| own.main >= main);
            let end = main.saturating_add(500);
            assert!(history.revisions(main, end).eq(later.filter(|own| own.main < end)));
            assert_eq!(history.at(main), states.rfind(|state| state.revision.main <= main));
        }
        assert!(cursor.next().is_none());
        self.check_count(range, main);
        self.check_count(range, i64::MAX);
    }

    fn check_count(&self, range: &KeyRange, main: i64) {
        let is_live = |history: &History<'_>| history.at(main).is_some_and(|state| state.is_live());
        let (mut cursor, mut keys, mut live) = (self.index.range(range), 0, 0);
        while let Some(history) = cursor.next() {
            let passed =
                cursor.pass_block(main).unwrap_or(Passed { keys: 1, live: is_live(&history).into() });
            (keys, live) = (keys + passed.keys, live + passed.live as usize);
        }
        let all = || self.index.range(range);
        assert_eq!((keys, live), (all().count(), all().filter(is_live).count()));
    }

    fn check_all(&self) {
        let all = KeyRange::From(Bytes::new());
        let (mut cursor, mut memory_bytes) = (self.index.range(&all), 0);
        for (key, states) in &self.model {
            assert_eq!(cursor.next().unwrap().states_from(0).collect::<Vec<_>>(), *states);
            assert_eq!(cursor.key(), key);
            assert_eq!(self.index.get(key).map(History::len), Some(states.len()));
            memory_bytes += 128 + key.len() + 48 * (states.len() - 1);
        }
        assert!(cursor.next().is_none());
        assert_eq!(self.index.memory_bytes(), memory_bytes as u64);
        for (bound, block) in &self.index.blocks {
            assert!(!block.is_overfull() && (block.len() > 0 || bound.is_empty()));
        }
    }
}

#[test]
fn random_operations_give_the_same_answers_as_a_plain_map() {
    const STEPS: i64 = 12_000;
    for (seed, first) in [1, 60_000, (1 << 32) - 3000, i64::MAX - STEPS - 1].repeat(2).into_iter().enumerate()
    {
        let (mut random, mut pair) = (Random((seed as u64) << 32), Pair::default());
        let hot = [Vec::new(), random.key(), random.key()];
        let (mut revision, mut pass) = (Revision::new(first, 0), None);
        for step in 0..STEPS {
            // The index grows and shrinks in turns.
            let deletes = random.below(10) < if step / 3000 % 2 == 0 { 1 } else { 9 };
            let mut key = random.key();
            if random.below(3) == 0 {
                key.clone_from(&hot[random.below(1 + seed % 3)]);
            } else if deletes {
                let mut live =
                    pair.model.range(key.clone()..).filter(|(_, own)| own.last().unwrap().0.is_live());
                key = live.next().map_or(key, |(key, _)| key.clone());
            }
            revision = match random.below(5) {
                0 => Revision::new(revision.main, revision.sub + 1 + (random.number() & 0xff_ffff)),
                _ => Revision::new(revision.main + 1, 0),
            };
            let version = if deletes { 0 } else { random.number() };
            let (create_revision, size_bytes) = (random.number(), random.number() as u32);
            pair.push(&key, State { revision, create_revision, version, size_bytes }, random.number() as u32);

            if step % [700, 5000][seed / 4] == 699 {
                pass = Some((revision.main - random.below(300) as i64, Box::default()));
            }
            if let Some((at, from)) = pass.take() {
                pass = pair.compact(at, &from, [1, 2, 30, 300][random.below(4)]).map(|next| (at, next));
            }
            if step % 20 == 0 {
                let (start, end) = (Bytes::from(random.key()), Bytes::from(random.key()));
                let range = match random.below(8) {
                    0 => KeyRange::From(start),
                    1..4 => KeyRange::Key(start),
                    _ => KeyRange::Span { start, end },
                };
                pair.check_read(&range, revision.main - random.below(2000) as i64, &mut random);
                pair.index.push(&random.key(), |_| None);
            }
            if step % 500 == 499 {
                pair.check_all();
            }
        }
    }
}

/// Without what the allocator adds, and with the nodes of the tree half empty.
fn allocated_bytes(index: &Index) -> usize {
    let entry_bytes = 2 * size_of::<(Box<[u8]>, Box<Block>)>();
    index.blocks.iter().map(|(bound, block)| entry_bytes + bound.len() + block.capacity_bytes()).sum()
}

#[test]
fn a_key_of_kubernetes_takes_less_than_60_bytes_and_gives_them_back() {
    const KEYS: usize = 30_000;
    let key = |number: usize| {
        let (set, pod) = (scramble(number as u64 / 10), scramble(!(number as u64)));
        format!("/registry/pods/ns-{}/web-{:09x}-{:05x}", set % 100, set >> 28, pod >> 44).into_bytes()
    };
    let (mut index, mut random, mut main) = (Index::default(), Random(0), 1 << 30);
    let mut push = |index: &mut Index, key: &[u8], version| {
        main += 1;
        let state = State { size_bytes: 3000, ..state(main, main, version) };
        index.push(key, |_| Some((state, scramble(main as u64) as u32)));
    };
    (0..KEYS).for_each(|number| push(&mut index, &key(number * 7919 % KEYS), 1));
    for _ in 0..4 {
        (0..KEYS / 2).for_each(|_| push(&mut index, &key(random.below(KEYS)), 300));
        assert!(allocated_bytes(&index) < 60 * KEYS, "{}", allocated_bytes(&index) / KEYS);
        compact(&mut index, i64::MAX, 1000);
    }
    (0..50_000).for_each(|_| push(&mut index, &key(0), 2));
    (0..KEYS).filter(|number| number % 50 != 0).for_each(|number| push(&mut index, &key(number), 0));
    compact(&mut index, i64::MAX, 1000);
    assert_eq!(index.counts.keys, KEYS as u64 / 50);
    assert!(allocated_bytes(&index) < 60 * KEYS / 50, "{}", allocated_bytes(&index) * 50 / KEYS);
    (0..KEYS).step_by(50).for_each(|number| push(&mut index, &key(number), 0));
    compact(&mut index, i64::MAX, 1000);
    assert_eq!(allocated_bytes(&index), allocated_bytes(&Index::default()));
}
