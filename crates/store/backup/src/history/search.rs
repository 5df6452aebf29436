//! Collects the answer to a query from changes that arrive newest first.
//!
//! Invariants: a change may arrive twice, from the store and from the backup; it counts once. An answer that grows too
//! large gives up its last keys, and is complete for those before them.
//! Not here: where the changes come from (reader.rs).

use std::collections::BTreeMap;

use bytes::Bytes;
use mvcc::KeyRange;

use super::reader::Collector;
use super::{Answer, Query};
use crate::{Change, Error, Moment};

pub(super) const SIZE_BYTES_MAX: usize = 64 << 20;

pub(super) struct Search {
    range: KeyRange,
    limit: usize,
    only_deleted: bool,
    /// Deletions before it do not count. Without one, the newest deletion sets it.
    since: Option<Moment>,
    /// Whether a key that has not been seen yet can still count.
    takes_new_keys: bool,
    found: BTreeMap<Bytes, Versions>,
    /// Keys that need more changes.
    open: usize,
    size_bytes: usize,
    size_bytes_max: usize,
    /// The first key that was given up.
    rest: Option<Bytes>,
    /// Whether the changes of one key alone were too large.
    is_cut: bool,
}

struct Versions {
    /// Empty for a key that does not count.
    changes: Vec<Change>,
    is_open: bool,
}

impl Search {
    pub(super) fn new(query: &Query) -> Search {
        let key = query.key.clone();
        let range = if query.is_prefix {
            let (start, end) = KeyRange::prefix(key).to_wire();
            KeyRange::from_wire(start.max(query.from.clone()), end)
        } else {
            KeyRange::Key(key)
        };
        Search {
            range,
            limit: query.limit.max(1) as usize,
            only_deleted: query.only_deleted,
            since: query.since,
            takes_new_keys: true,
            found: BTreeMap::new(),
            open: 0,
            size_bytes: 0,
            size_bytes_max: SIZE_BYTES_MAX,
            rest: None,
            is_cut: false,
        }
    }

    fn make_room(&mut self) -> Result<(), Error> {
        while self.size_bytes > self.size_bytes_max && self.found.len() > 1 {
            // Another part of the range might have a newer deletion.
            self.since.ok_or(Error::TooLarge(SIZE_BYTES_MAX >> 20))?;
            let Some((key, Versions { changes, is_open })) = self.found.pop_last() else { break };
            self.open -= usize::from(is_open);
            self.size_bytes -=
                size_of::<Versions>() + key.len() + changes.iter().map(Change::size_bytes).sum::<usize>();
            self.range = KeyRange::Span { start: self.range.start().clone(), end: key.clone() };
            self.rest = Some(key);
        }
        if self.size_bytes > self.size_bytes_max {
            self.found.values_mut().for_each(|only| only.is_open = false);
            self.is_cut |= std::mem::take(&mut self.open) > 0;
        }
        Ok(())
    }

    pub(super) fn into_answer(self, query: &Query, mut limits: Vec<String>) -> Answer {
        limits.extend(
            self.is_cut.then(|| format!("Only the newest {} MiB of changes are read.", SIZE_BYTES_MAX >> 20)),
        );
        Answer {
            changes: self.found.into_values().flat_map(|versions| versions.changes).collect(),
            limits,
            rest: self.rest.map(|from| Query { from, since: self.since, ..query.clone() }),
        }
    }
}

impl Collector for Search {
    fn range(&self) -> &KeyRange {
        &self.range
    }

    fn wants(&self, key: &[u8]) -> bool {
        self.range.contains(key)
            && self.found.get(key).map_or(self.takes_new_keys, |versions| versions.is_open)
    }

    fn is_done(&self) -> bool {
        let is_only_key = matches!(self.range, KeyRange::Key(_)) && !self.found.is_empty();
        self.range.is_empty() || self.open == 0 && (!self.takes_new_keys || is_only_key)
    }

    fn reached(&mut self, moment: Moment) {
        let is_before = |since: Moment| {
            moment.revision < since.revision || moment.time_ms != 0 && moment.time_ms < since.time_ms
        };
        self.takes_new_keys &= !self.since.is_some_and(is_before);
    }

    fn add(&mut self, change: &Change) -> Result<(), Error> {
        if !self.wants(&change.key) {
            return Ok(());
        }
        if !self.found.contains_key(&change.key) {
            // Such a key must not become `rest`: the caller may have no right to know its name.
            if self.only_deleted && self.since.is_some_and(|since| change.revision < since.revision) {
                return Ok(());
            }
            if self.only_deleted && change.is_deletion() {
                self.since.get_or_insert(Moment { revision: change.revision, time_ms: 0 });
            }
            let is_late =
                |since: Moment| change.revision >= since.revision && change.time_ms >= since.time_ms;
            let is_open = !self.only_deleted || change.is_deletion() && self.since.is_some_and(is_late);
            self.found.insert(Bytes::copy_from_slice(&change.key), Versions { changes: Vec::new(), is_open });
            self.open += usize::from(is_open);
            self.size_bytes += size_of::<Versions>() + change.key.len();
        }
        if let Some(Versions { changes, is_open: is_open @ true }) = self.found.get_mut(&change.key)
            && changes.last().is_none_or(|last| change.revision < last.revision)
        {
            // Copies, which do not keep a whole file in memory.
            let (key, value) = (Bytes::copy_from_slice(&change.key), Bytes::copy_from_slice(&change.value));
            changes.push(Change { key, value, ..*change });
            *is_open = changes.len() < self.limit && !(self.only_deleted && change.version == 1);
            self.open -= usize::from(!*is_open);
            self.size_bytes += change.size_bytes();
        }
        self.make_room()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Key, revision and version; a revision's time is a thousand times its number.
    const NEWEST_FIRST: [(&str, i64, i64); 9] = [
        ("a", 9, 1),
        ("b", 8, 0),
        ("c", 8, 0),
        ("a", 7, 0),
        ("d", 6, 0),
        ("b", 5, 2),
        ("b", 4, 1),
        ("d", 3, 1),
        ("b", 2, 0),
    ];

    fn found(query: Query) -> String {
        found_within(query, SIZE_BYTES_MAX)
    }

    /// With a `|` between two answers.
    fn found_within(query: Query, size_bytes_max: usize) -> String {
        let mut search = Search { size_bytes_max, ..Search::new(&query) };
        for (key, revision, version) in NEWEST_FIRST.into_iter().chain(NEWEST_FIRST) {
            let change =
                Change { key: key.into(), revision, version, time_ms: revision * 1000, ..Change::default() };
            search.add(&change).unwrap();
        }
        let text = |change: &Change| format!("{}{}", change.key.escape_ascii(), change.revision);
        let Answer { changes, rest, .. } = search.into_answer(&query, Vec::new());
        let rest = rest.map(|rest| format!("| {}", found_within(rest, size_bytes_max)));
        changes.iter().map(text).chain(rest).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn what_has_no_room_is_in_the_next_answer_and_one_key_keeps_its_newest_changes() {
        let change_bytes = Change { key: "b".into(), ..Change::default() }.size_bytes();
        let room = |keys, changes| keys * (size_of::<Versions>() + 1) + changes * change_bytes;
        let deleted =
            |since| Query { is_prefix: true, only_deleted: true, limit: 9, since, ..Query::default() };
        let since = Some(Moment { revision: 6, time_ms: 0 });
        assert_eq!(found_within(deleted(since), room(2, 3)), "b8 b5 b4 | c8 d6 d3");
        assert_eq!(found_within(deleted(None), room(2, 3)), "b8 b5 b4 | c8");
        assert_eq!(
            found_within(Query { key: "b".into(), limit: 9, ..Query::default() }, room(1, 1)),
            "b8 b5"
        );
    }

    #[test]
    fn a_history_has_the_newest_changes_once() {
        assert_eq!(found(Query { key: "b".into(), limit: 9, ..Query::default() }), "b8 b5 b4 b2");
        assert_eq!(found(Query { key: "b".into(), limit: 2, ..Query::default() }), "b8 b5");
    }

    #[test]
    fn deleted_keys_are_those_of_the_last_deletion_or_since_a_moment() {
        let deleted =
            |since| found(Query { is_prefix: true, only_deleted: true, limit: 9, since, ..Query::default() });
        assert_eq!(deleted(None), "b8 b5 b4 c8");
        assert_eq!(deleted(Some(Moment { revision: 6, time_ms: 0 })), "b8 b5 b4 c8 d6 d3");
        assert_eq!(deleted(Some(Moment { revision: 0, time_ms: 6001 })), "b8 b5 b4 c8");
        assert_eq!(deleted(Some(Moment { revision: 9, time_ms: 0 })), "");
    }
}
