//! Finds the watches that match a key.
//!
//! Most watches are on single keys or prefixes. These are found by lookups: one for the key, and one for each distinct
//! length of the watched prefixes. Other distinct ranges are searched one by one.

use std::collections::BTreeMap;

use bytes::Bytes;
use mvcc::KeyRange;

/// A watch: the ids of its stream and of the watch.
pub(super) type Id = (u64, i64);

pub(super) struct Register<T> {
    keys: BTreeMap<Bytes, Group<T>>,
    prefixes: BTreeMap<Bytes, Group<T>>,
    /// Number of watched prefixes by length.
    prefix_lengths: BTreeMap<usize, usize>,
    ranges: BTreeMap<Bounds, Group<T>>,
}

/// The first key of a range, and its end if it has one.
type Bounds = (Bytes, Option<Bytes>);

/// The watches of one range.
struct Group<T> {
    /// The last revision that changed a key of the range.
    matched: i64,
    watches: BTreeMap<Id, T>,
}

/// How a range is indexed.
enum Shape<'a> {
    Key(&'a Bytes),
    Prefix(&'a Bytes),
    Other(Bounds),
}

impl<T> Default for Register<T> {
    fn default() -> Register<T> {
        Register {
            keys: BTreeMap::new(),
            prefixes: BTreeMap::new(),
            prefix_lengths: BTreeMap::new(),
            ranges: BTreeMap::new(),
        }
    }
}

impl<T> Register<T> {
    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.prefixes.is_empty() && self.ranges.is_empty()
    }

    /// The id must be unused.
    pub(super) fn add(&mut self, id: Id, range: &KeyRange, value: T) {
        match shape(range) {
            Shape::Key(key) => add_watch(&mut self.keys, key.clone(), id, value),
            Shape::Prefix(prefix) => {
                *self.prefix_lengths.entry(prefix.len()).or_default() += 1;
                add_watch(&mut self.prefixes, prefix.clone(), id, value);
            }
            Shape::Other(bounds) => add_watch(&mut self.ranges, bounds, id, value),
        }
    }

    /// `range` must be the same as in `add`.
    pub(super) fn remove(&mut self, id: Id, range: &KeyRange) {
        match shape(range) {
            Shape::Key(key) => {
                remove_watch(&mut self.keys, key, id);
            }
            Shape::Prefix(prefix) => {
                if !remove_watch(&mut self.prefixes, prefix, id) {
                    return;
                }
                if let Some(count) = self.prefix_lengths.get_mut(&prefix.len()) {
                    *count -= 1;
                    if *count == 0 {
                        self.prefix_lengths.remove(&prefix.len());
                    }
                }
            }
            Shape::Other(bounds) => {
                remove_watch(&mut self.ranges, &bounds, id);
            }
        }
    }

    /// Calls `found` for each watch that matches a key of this revision, unless an earlier key of the revision has
    /// matched its range. Revisions must ascend. Returns the number of lookups and calls.
    pub(super) fn matching(&mut self, key: &[u8], revision: i64, mut found: impl FnMut(Id, &T)) -> usize {
        let mut work = 1 + self.prefix_lengths.len() + self.ranges.len();
        let mut visit = |group: Option<&mut Group<T>>| {
            let Some(group) = group.filter(|group| group.matched < revision) else { return };
            group.matched = revision;
            work += group.watches.len();
            group.watches.iter().for_each(|(id, value)| found(*id, value));
        };
        visit(self.keys.get_mut(key));
        for (length, _) in self.prefix_lengths.range(..=key.len()) {
            visit(self.prefixes.get_mut(&key[..*length]));
        }
        for ((start, end), group) in &mut self.ranges {
            if start.as_ref() <= key && end.as_ref().is_none_or(|end| key < end.as_ref()) {
                visit(Some(group));
            }
        }
        work
    }
}

fn shape(range: &KeyRange) -> Shape<'_> {
    match range {
        KeyRange::Key(key) => Shape::Key(key),
        KeyRange::Span { start, end } if wire::prefix_end(start) == end => Shape::Prefix(start),
        KeyRange::Span { start, end } => Shape::Other((start.clone(), Some(end.clone()))),
        KeyRange::From(start) => Shape::Other((start.clone(), None)),
    }
}

fn add_watch<K: Ord, T>(groups: &mut BTreeMap<K, Group<T>>, key: K, id: Id, value: T) {
    groups
        .entry(key)
        .or_insert_with(|| Group { matched: 0, watches: BTreeMap::new() })
        .watches
        .insert(id, value);
}

fn remove_watch<K: Ord, T>(groups: &mut BTreeMap<K, Group<T>>, key: &K, id: Id) -> bool {
    let Some(group) = groups.get_mut(key) else { return false };
    let taken = group.watches.remove(&id).is_some();
    if group.watches.is_empty() {
        groups.remove(key);
    }
    taken
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(key: &str, end: &str) -> KeyRange {
        KeyRange::from_wire(key.to_owned().into(), end.to_owned().into())
    }

    /// For every key of a small alphabet, the lookups find exactly the watches whose range contains it.
    #[test]
    fn lookups_find_the_same_watches_as_a_full_search() {
        let ranges = [
            range("a", ""),
            range("ab", ""),
            range("a", "b"),
            range("ab", "ac"),
            range("a", "c"),
            range("a", "ab"),
            range("b", "\0"),
            range("\0", "\0"),
            range("abc", "abd"),
            range("a", "b"),
            range("b", "a"),
        ];
        let mut register = Register::default();
        for (number, range) in ranges.iter().enumerate() {
            register.add((number as u64, 0), range, number);
        }
        let keys: Vec<String> =
            ["", "a", "b", "c", "ab", "abc", "abcd", "ac", "ba", "aa"].map(str::to_owned).into();
        let mut revision = 0;
        for left in 0..=ranges.len() {
            for key in &keys {
                let mut found = Vec::new();
                revision += 1;
                // The second change in the same revision finds no watch again.
                for _ in 0..2 {
                    register.matching(key.as_bytes(), revision, |_, number| found.push(*number));
                }
                found.sort_unstable();
                let wanted: Vec<usize> =
                    (left..ranges.len()).filter(|number| ranges[*number].contains(key.as_bytes())).collect();
                assert_eq!(found, wanted, "key {key:?}, {left} left");
            }
            if left < ranges.len() {
                register.remove((left as u64, 0), &ranges[left]);
            }
        }
        assert!(register.is_empty() && register.prefix_lengths.is_empty());
    }
}
