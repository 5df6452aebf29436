//! Collects the answer to a query from changes that arrive newest first.
//!
//! Invariant: a change may arrive twice, from the store and from the backup; it counts once.
//! Not here: where the changes come from (history.rs).

use std::collections::BTreeMap;

use bytes::Bytes;
use mvcc::KeyRange;

use super::Query;
use crate::{Change, Error, Moment};

const SIZE_BYTES_MAX: usize = 64 << 20;

pub(super) struct Search {
    pub range: KeyRange,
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
}

struct Versions {
    /// Empty for a key that does not count.
    changes: Vec<Change>,
    is_open: bool,
}

impl Search {
    pub(super) fn new(query: &Query) -> Search {
        let key = query.key.clone();
        Search {
            range: if query.is_prefix { KeyRange::prefix(key) } else { KeyRange::Key(key) },
            limit: query.limit.max(1) as usize,
            only_deleted: query.only_deleted,
            since: query.since,
            takes_new_keys: true,
            found: BTreeMap::new(),
            open: 0,
            size_bytes: 0,
        }
    }

    pub(super) fn wants(&self, key: &[u8]) -> bool {
        self.range.contains(key)
            && self.found.get(key).map_or(self.takes_new_keys, |versions| versions.is_open)
    }

    pub(super) fn is_done(&self) -> bool {
        let is_only_key = matches!(self.range, KeyRange::Key(_)) && !self.found.is_empty();
        self.open == 0 && (!self.takes_new_keys || is_only_key)
    }

    /// Says that all changes after this moment have arrived.
    pub(super) fn reached(&mut self, moment: Moment) {
        let is_before = |since: Moment| {
            moment.revision < since.revision || moment.time_ms != 0 && moment.time_ms < since.time_ms
        };
        self.takes_new_keys &= !self.since.is_some_and(is_before);
    }

    pub(super) fn add(&mut self, change: &Change) -> Result<(), Error> {
        if !self.wants(&change.key) {
            return Ok(());
        }
        if !self.found.contains_key(&change.key) {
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
        if self.size_bytes > SIZE_BYTES_MAX { Err(Error::TooLarge(SIZE_BYTES_MAX >> 20)) } else { Ok(()) }
    }

    pub(super) fn into_changes(self) -> Vec<Change> {
        self.found.into_values().flat_map(|versions| versions.changes).collect()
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
        let mut search = Search::new(&query);
        for (key, revision, version) in NEWEST_FIRST.into_iter().chain(NEWEST_FIRST) {
            let change =
                Change { key: key.into(), revision, version, time_ms: revision * 1000, ..Change::default() };
            search.add(&change).unwrap();
        }
        let text = |change: &Change| format!("{}{}", change.key.escape_ascii(), change.revision);
        search.into_changes().iter().map(text).collect::<Vec<_>>().join(" ")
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
