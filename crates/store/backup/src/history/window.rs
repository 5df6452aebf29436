//! Collects the keys that have changed since a revision, each with the value that it had then.
//!
//! Invariants: a key counts as absent then only if its creation was seen, and a value counts only if its version fits
//! the next change. An answer that grows too large gives up its last keys, and is complete for those before them.
//! Not here: where the changes come from (reader.rs).

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use mvcc::KeyRange;

use super::reader::Collector;
use super::search::SIZE_BYTES_MAX;
use crate::{Change, Error, Moment};

#[doc(hidden)]
#[derive(Clone)]
pub struct WindowQuery {
    pub prefix: Bytes,
    /// Keys before this one are left out.
    pub from: Bytes,
    pub is_wanted: Arc<dyn Fn(&[u8]) -> bool + Send + Sync>,
    /// A time, or without one a revision. Later changes count.
    pub since: Moment,
    /// An earlier `since` is raised to this.
    pub revision_min: i64,
    /// Later changes are ignored.
    pub until_revision: i64,
    /// Only keys that were deleted, and their changes from the last deletion back.
    pub only_deleted: bool,
    /// Most changes of each key.
    pub limit: usize,
}

#[doc(hidden)]
pub struct WindowAnswer {
    pub since_revision: i64,
    pub keys: Vec<Versions>,
    /// Sentences about what the search could not see.
    pub limits: Vec<String>,
    /// The first key that had no room.
    pub rest: Option<Bytes>,
}

#[doc(hidden)]
pub struct Versions {
    pub key: Bytes,
    /// The newest ones, newest first.
    pub changes: Vec<Change>,
    pub former: Former,
}

/// What a key was at the beginning of the window.
#[doc(hidden)]
#[derive(Debug, PartialEq)]
pub enum Former {
    Absent,
    Value(Change),
    Unknown,
}

pub(super) struct Window {
    query: WindowQuery,
    since: i64,
    range: KeyRange,
    /// Whether all changes after `since` have arrived.
    is_past: bool,
    found: BTreeMap<Bytes, Entry>,
    /// Keys whose former value may still arrive.
    open: usize,
    size_bytes: usize,
    size_bytes_max: usize,
    rest: Option<Bytes>,
}

struct Entry {
    changes: Vec<Change>,
    /// Of the oldest change in the window.
    revision: i64,
    version: i64,
    /// `None` while the entry is open.
    former: Option<Former>,
    size_bytes: usize,
}

impl Window {
    pub(super) fn new(query: &WindowQuery, since: i64) -> Window {
        let (start, end) = KeyRange::prefix(query.prefix.clone()).to_wire();
        Window {
            query: query.clone(),
            since,
            range: KeyRange::from_wire(start.max(query.from.clone()), end),
            is_past: false,
            found: BTreeMap::new(),
            open: 0,
            size_bytes: 0,
            size_bytes_max: SIZE_BYTES_MAX,
            rest: None,
        }
    }

    pub(super) fn into_answer(self, limits: Vec<String>) -> WindowAnswer {
        let versions = |(key, entry): (Bytes, Entry)| {
            let unseen = if entry.version == 1 { Former::Absent } else { Former::Unknown };
            Versions { key, changes: entry.changes, former: entry.former.unwrap_or(unseen) }
        };
        let keys = self.found.into_iter().map(versions).collect();
        WindowAnswer { since_revision: self.since, keys, limits, rest: self.rest }
    }

    fn make_room(&mut self) {
        while self.size_bytes > self.size_bytes_max && self.found.len() > 1 {
            let Some((key, entry)) = self.found.pop_last() else { break };
            self.open -= usize::from(entry.former.is_none());
            self.size_bytes -= entry.size_bytes;
            self.range = KeyRange::Span { start: self.range.start().clone(), end: key.clone() };
            self.rest = Some(key);
        }
    }
}

impl Collector for Window {
    fn range(&self) -> &KeyRange {
        &self.range
    }

    fn wants(&self, key: &[u8]) -> bool {
        self.range.contains(key)
            && match self.found.get(key) {
                Some(entry) => entry.former.is_none(),
                None => !self.is_past && (self.query.is_wanted)(key),
            }
    }

    fn add(&mut self, change: &Change) -> Result<(), Error> {
        if change.revision > self.query.until_revision || !self.wants(&change.key) {
            return Ok(());
        }
        let is_within = change.revision > self.since;
        if !self.found.contains_key(&change.key) {
            if !is_within || self.query.only_deleted && !change.is_deletion() {
                return Ok(());
            }
            let entry =
                Entry { changes: Vec::new(), revision: i64::MAX, version: 0, former: None, size_bytes: 0 };
            self.found.insert(Bytes::copy_from_slice(&change.key), entry);
            self.open += 1;
        }
        let Some(entry) = self.found.get_mut(&change.key).filter(|entry| change.revision < entry.revision)
        else {
            return Ok(());
        };

        // Copies, which do not keep a whole file in memory.
        let copy = || Change { key: Bytes::new(), value: Bytes::copy_from_slice(&change.value), ..*change };
        let mut is_kept = true;
        if is_within {
            (entry.revision, entry.version) = (change.revision, change.version);
            is_kept = entry.changes.len() < self.query.limit.max(1) && entry.size_bytes < self.size_bytes_max;
            entry.changes.extend(is_kept.then(copy));
        } else {
            entry.former = Some(match entry.version {
                1 => Former::Absent,
                next if !change.is_deletion() && (next == 0 || next == change.version + 1) => {
                    Former::Value(copy())
                }
                _ => Former::Unknown,
            });
            self.open -= 1;
        }

        if is_kept {
            entry.size_bytes += change.size_bytes();
            self.size_bytes += change.size_bytes();
            self.make_room();
        }
        Ok(())
    }

    fn reached(&mut self, moment: Moment) {
        if self.is_past || moment.revision > self.since {
            return;
        }
        self.is_past = true;
        for entry in self.found.values_mut().filter(|entry| entry.former.is_none() && entry.version == 1) {
            entry.former = Some(Former::Absent);
            self.open -= 1;
        }
    }

    fn is_done(&self) -> bool {
        self.range.is_empty() || self.is_past && self.open == 0
    }

    fn lacks_only_values(&self) -> bool {
        self.is_past
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Key, revision and version. The third version of `e` is lost.
    const NEWEST_FIRST: [(&str, i64, i64); 12] = [
        ("a", 12, 1),
        ("b", 11, 0),
        ("e", 10, 4),
        ("a", 9, 0),
        ("c", 8, 2),
        ("b", 7, 2),
        ("c", 6, 1),
        ("b", 5, 1),
        ("a", 4, 1),
        ("d", 3, 1),
        ("e", 2, 2),
        ("e", 1, 1),
    ];

    /// Each key with the revisions of its changes and of its former value; a `|` between two answers.
    fn found(query: WindowQuery, size_bytes_max: usize) -> String {
        let mut window = Window { size_bytes_max, ..Window::new(&query, query.since.revision) };
        for (key, revision, version) in NEWEST_FIRST {
            window.reached(Moment { revision, time_ms: 0 });
            let change = Change { key: key.into(), revision, version, ..Change::default() };
            window.add(&change).and_then(|()| window.add(&change)).unwrap();
        }

        let text = |Versions { key, changes, former }| {
            let revisions: Vec<i64> = changes.iter().map(|change| change.revision).collect();
            let former = match former {
                Former::Value(value) => value.revision.to_string(),
                other => format!("{other:?}"),
            };
            format!("{}{revisions:?}{former}", key.escape_ascii())
        };
        let WindowAnswer { keys, rest, .. } = window.into_answer(Vec::new());
        let rest = rest.map(|from| format!("| {}", found(WindowQuery { from, ..query }, size_bytes_max)));
        keys.into_iter().map(text).chain(rest).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn each_changed_key_comes_with_what_it_was() {
        let all = || WindowQuery {
            prefix: Bytes::new(),
            from: Bytes::new(),
            is_wanted: Arc::new(|_| true),
            since: Moment { revision: 5, time_ms: 0 },
            revision_min: 0,
            until_revision: i64::MAX,
            only_deleted: false,
            limit: 9,
        };
        let room = SIZE_BYTES_MAX;
        assert_eq!(found(all(), room), "a[12, 9]4 b[11, 7]5 c[8, 6]Absent e[10]Unknown");
        assert_eq!(found(WindowQuery { only_deleted: true, limit: 1, ..all() }, room), "a[9]4 b[11]5");
        assert_eq!(found(WindowQuery { until_revision: 7, ..all() }, room), "b[7]5 c[6]Absent");

        let six_changes = 6 * Change { key: "a".into(), ..Change::default() }.size_bytes();
        assert_eq!(found(all(), six_changes), "a[12, 9]4 b[11, 7]5 | c[8, 6]Absent e[10]Unknown");
    }
}
