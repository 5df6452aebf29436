//! The log of all changes, built from watches, and the state at each revision.
//!
//! Revisions have no gaps. Several changes share a revision only if they were made together (an expired lease deletes
//! all its keys) and affect different keys. Gaps, duplicates, and differences between members are violations.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::history::{Entry, Key, Value, key_name};

/// A change from a watch event. `value` is `None` for a deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    pub revision: i64,
    pub key: Key,
    pub value: Option<Value>,
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = key_name(self.key);
        match self.value {
            Some(value) => write!(f, "revision {}: {key} = {value}", self.revision),
            None => write!(f, "revision {}: {key} deleted", self.revision),
        }
    }
}

/// Describes the changes of one revision.
pub fn describe(changes: &[Change]) -> String {
    match changes {
        [] => "nothing".to_owned(),
        changes => changes.iter().map(Change::to_string).collect::<Vec<_>>().join("; "),
    }
}

/// Revision of the first change in a new cluster.
pub const FIRST_REVISION: i64 = 2;

#[derive(Debug, Default)]
pub struct Log {
    changes: Vec<Change>,
    /// For each key, its entries with their revisions; `None` while it is absent.
    entries: BTreeMap<Key, Vec<(i64, Option<Entry>)>>,
}

impl Log {
    /// Builds the log from each member's watch events, in order of delivery from the first revision on. Fails at the
    /// first place where a stream is unordered, has duplicates or gaps, or differs from another member's.
    pub fn merged(streams: &[Vec<Change>]) -> Result<Log, String> {
        for (member, stream) in streams.iter().enumerate() {
            let mut expected = FIRST_REVISION;
            let mut together: Vec<Key> = Vec::new();
            for change in stream {
                if change.revision == expected {
                    together.clear();
                } else if change.revision + 1 != expected || together.contains(&change.key) {
                    return Err(format!(
                        "the watch through m{} delivered {change} where revision {expected} was due",
                        member + 1
                    ));
                }
                together.push(change.key);
                expected = change.revision + 1;
            }
        }
        let Some((longest, changes)) = streams.iter().enumerate().max_by_key(|(_, stream)| stream.len())
        else {
            return Ok(Log::default());
        };
        for (member, stream) in streams.iter().enumerate() {
            if let Some((one, other)) = stream.iter().zip(changes).find(|(one, other)| one != other) {
                let (one_by, other_by) = (member + 1, longest + 1);
                return Err(format!("members disagree: m{one_by} sent {one}, m{other_by} sent {other}"));
            }
            if stream.len() != changes.len() {
                return Err(format!(
                    "the watch through m{} ended after {} changes, that through m{} after {}",
                    member + 1,
                    stream.len(),
                    longest + 1,
                    changes.len()
                ));
            }
        }
        Log::new(changes.clone())
    }

    /// Like [`Log::merged`], for incomplete streams, which may end at different revisions.
    pub fn merged_as_far_as_known(streams: &[Vec<Change>]) -> Result<Log, String> {
        let last = |stream: &Vec<Change>| stream.last().map_or(FIRST_REVISION - 1, |change| change.revision);
        let until = streams.iter().map(last).min().unwrap_or(FIRST_REVISION - 1);
        let cut = |stream: &Vec<Change>| {
            stream.iter().filter(|change| change.revision <= until).copied().collect::<Vec<_>>()
        };
        Log::merged(&streams.iter().map(cut).collect::<Vec<_>>())
    }

    /// Fails if an absent key is deleted.
    pub fn new(changes: Vec<Change>) -> Result<Log, String> {
        let mut entries: BTreeMap<Key, Vec<(i64, Option<Entry>)>> = BTreeMap::new();
        for change in &changes {
            let versions = entries.entry(change.key).or_default();
            let before = versions.last().and_then(|(_, entry)| *entry);
            let after = match (change.value, before) {
                (Some(value), Some(before)) => Some(Entry {
                    value,
                    create_revision: before.create_revision,
                    mod_revision: change.revision,
                    version: before.version + 1,
                }),
                (Some(value), None) => Some(Entry {
                    value,
                    create_revision: change.revision,
                    mod_revision: change.revision,
                    version: 1,
                }),
                (None, Some(_)) => None,
                (None, None) => return Err(format!("{change} deletes a key that was absent")),
            };
            versions.push((change.revision, after));
        }
        Ok(Log { changes, entries })
    }

    pub fn changes(&self) -> &[Change] {
        &self.changes
    }

    pub fn last_revision(&self) -> i64 {
        self.changes.last().map_or(FIRST_REVISION - 1, |change| change.revision)
    }

    /// The changes at `revision`.
    pub fn at(&self, revision: i64) -> &[Change] {
        let from = self.changes.partition_point(|change| change.revision < revision);
        let until = self.changes.partition_point(|change| change.revision <= revision);
        &self.changes[from..until]
    }

    /// The change at `revision`, if there is exactly one.
    pub fn change(&self, revision: i64) -> Option<&Change> {
        match self.at(revision) {
            [change] => Some(change),
            _ => None,
        }
    }

    /// All entries at `revision`.
    pub fn state(&self, revision: i64) -> BTreeMap<Key, Entry> {
        self.entries.keys().filter_map(|key| Some((*key, self.entry(*key, revision)?))).collect()
    }

    /// The entry of the key at `revision`.
    pub fn entry(&self, key: Key, revision: i64) -> Option<Entry> {
        let versions = self.entries.get(&key)?;
        let after = versions.partition_point(|(since, _)| *since <= revision);
        versions[..after].last().and_then(|(_, entry)| *entry)
    }
}
