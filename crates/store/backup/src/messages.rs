//! What the files of a backup contain, as protobuf messages. Not here: the bytes around them (file.rs).

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use mvcc::{EventBatch, EventKind, KeyValue, Revision, Row, SavedRecord};
use prost::Message;

/// Texts that are kept with the data, by their names: the keys of a control plane.
pub type Files = BTreeMap<String, String>;

/// A revision, and a time at which the store had it.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Moment {
    #[prost(int64, tag = 1)]
    pub revision: i64,
    /// Since 1970; 0 if it is unknown.
    #[prost(int64, tag = 2)]
    pub time_ms: i64,
}

/// One change of one key.
#[derive(Clone, PartialEq, Message)]
pub struct Change {
    #[prost(int64, tag = 1)]
    pub revision: i64,
    /// The place among the changes of the revision.
    #[prost(int64, tag = 2)]
    pub sub: i64,
    #[prost(bytes = "bytes", tag = 3)]
    pub key: Bytes,
    #[prost(bytes = "bytes", tag = 4)]
    pub value: Bytes,
    #[prost(int64, tag = 5)]
    pub create_revision: i64,
    /// 0 for a deletion, 1 for a creation.
    #[prost(int64, tag = 6)]
    pub version: i64,
    #[prost(int64, tag = 7)]
    pub lease: i64,
    /// Only in answers about the history; 0 if it is unknown.
    #[prost(int64, tag = 8)]
    pub time_ms: i64,
}

/// Describes a file. The tags 12 and 13 are those of `Timing`.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct Head {
    /// A segment has the changes after this revision, up to `revision`.
    #[prost(int64, tag = 1)]
    pub after: i64,
    #[prost(int64, tag = 2)]
    pub revision: i64,
    /// Everything in the file had happened by then, by the writer's clock. It may have been set since the last file.
    #[prost(int64, tag = 3)]
    pub time_ms: i64,
    /// The first segment of the run: the segments since the last gap.
    #[prost(uint64, tag = 4)]
    pub run: u64,
    /// When that gap ended; 0 if there never was one.
    #[prost(int64, tag = 5)]
    pub gap_ms: i64,
    /// Of the changes of `revision`; 0 if they are unknown. By it a writer recognizes its own past.
    #[prost(uint32, tag = 6)]
    pub checksum: u32,
    /// These three say what the newest `State` was, also if it is in an earlier file.
    #[prost(int64, tag = 7)]
    pub compacted: i64,
    #[prost(uint64, tag = 8)]
    pub auth_stamp: u64,
    #[prost(uint32, tag = 9)]
    pub files_checksum: u32,
    /// Of a base: the number of its parts, and their size before compression.
    #[prost(uint64, tag = 10)]
    pub parts: u64,
    #[prost(uint64, tag = 11)]
    pub size_bytes: u64,
}

/// The keys of a file's changes, in order, each without the beginning that it shares with the one before.
#[derive(Message)]
pub(crate) struct Index {
    #[prost(uint32, repeated, tag = 1)]
    shared: Vec<u32>,
    #[prost(uint32, repeated, tag = 2)]
    lengths: Vec<u32>,
    #[prost(bytes = "vec", tag = 3)]
    rests: Vec<u8>,
}

/// All lists but `leases` ascend by revision.
#[derive(Clone, Message)]
pub(crate) struct Body {
    #[prost(message, repeated, tag = 1)]
    pub changes: Vec<Change>,
    #[prost(message, repeated, tag = 2)]
    pub moments: Vec<Moment>,
    /// Seconds to live, by id.
    #[prost(btree_map = "int64, int64", tag = 3)]
    pub leases: BTreeMap<i64, i64>,
    #[prost(message, repeated, tag = 4)]
    pub states: Vec<State>,
    /// Only in a manifest: the backups from which the cluster descends (record.rs).
    #[prost(string, repeated, tag = 5)]
    pub ancestors: Vec<String>,
}

/// What changes without a revision.
#[derive(Clone, Message)]
pub(crate) struct State {
    #[prost(int64, tag = 1)]
    pub revision: i64,
    #[prost(int64, tag = 2)]
    pub time_ms: i64,
    #[prost(int64, tag = 3)]
    pub compacted: i64,
    /// The meta rows of users and roles; empty if they have not changed.
    #[prost(message, repeated, tag = 4)]
    pub auth: Vec<MetaRow>,
    /// Empty if they have not changed.
    #[prost(btree_map = "string, string", tag = 5)]
    pub files: BTreeMap<String, String>,
}

#[derive(Clone, Message)]
pub(crate) struct MetaRow {
    #[prost(bytes = "bytes", tag = 1)]
    pub key: Bytes,
    #[prost(bytes = "bytes", tag = 2)]
    pub value: Bytes,
}

impl Moment {
    /// RFC 3339.
    pub fn time(&self) -> Option<String> {
        let time = jiff::Timestamp::from_millisecond(self.time_ms).ok().filter(|_| self.time_ms != 0)?;
        Some(format!("{time:.3}"))
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "revision {}", self.revision)?;
        self.time().map_or(Ok(()), |time| write!(out, " ({time})"))
    }
}

impl Change {
    pub fn is_deletion(&self) -> bool {
        self.version == 0
    }

    pub fn moment(&self) -> Moment {
        Moment { revision: self.revision, time_ms: self.time_ms }
    }

    pub(crate) fn new(sub: i64, is_deletion: bool, kv: KeyValue) -> Change {
        let KeyValue { key, value, create_revision, mod_revision, version, lease } = kv;
        let version = if is_deletion { 0 } else { version };
        Change { revision: mod_revision, sub, key, value, create_revision, version, lease, time_ms: 0 }
    }

    /// `sub` is right if the batch has all changes of its revision.
    pub(crate) fn of_batch(batch: &EventBatch) -> impl DoubleEndedIterator<Item = Change> {
        let events = batch.events.iter().enumerate();
        events.map(|(sub, event)| Change::new(sub as i64, event.kind == EventKind::Delete, event.kv.clone()))
    }

    pub(crate) fn into_row(self) -> Row {
        let Change { revision, sub, key, value, create_revision, version, lease, .. } = self;
        let kv = KeyValue { key, value, create_revision, mod_revision: revision, version, lease };
        SavedRecord { revision: Revision::new(revision, sub), is_delete: version == 0, kv }.to_row()
    }

    /// About its memory.
    pub(crate) fn size_bytes(&self) -> usize {
        size_of::<Change>() + self.key.len() + self.value.len()
    }
}

impl Head {
    pub(crate) fn moment(&self) -> Moment {
        Moment { revision: self.revision, time_ms: self.time_ms }
    }
}

impl Index {
    pub(crate) fn of(changes: &[Change]) -> Index {
        let mut keys: Vec<&[u8]> = changes.iter().map(|change| &change.key[..]).collect();
        keys.sort_unstable();
        keys.dedup();
        let (mut index, mut previous) = (Index::default(), &[][..]);
        for key in keys {
            let shared = key.iter().zip(previous).take_while(|(one, other)| one == other).count();
            index.shared.push(shared as u32);
            index.lengths.push((key.len() - shared) as u32);
            index.rests.extend_from_slice(&key[shared..]);
            previous = key;
        }
        index
    }

    pub(crate) fn has(&self, is_wanted: impl Fn(&[u8]) -> bool) -> bool {
        let (mut key, mut rests) = (Vec::new(), self.rests.iter());
        self.shared.iter().zip(&self.lengths).any(|(shared, length)| {
            key.truncate(*shared as usize);
            key.extend(rests.by_ref().take(*length as usize));
            is_wanted(&key)
        })
    }
}

/// The time of the first of `moments` that has the revision.
pub(crate) fn time_of(moments: &[Moment], revision: i64) -> Option<i64> {
    moments.get(moments.partition_point(|moment| moment.revision < revision)).map(|moment| moment.time_ms)
}
