//! Events: changes of keys, grouped by revision.
//!
//! Invariant: a batch contains all changes of its revision.
//! Not here: where they are read from (recent.rs, history.rs), watchers.

use crate::keys::{KeyRange, KeyValue, Revision};

/// All changes of one revision, in their order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventBatch {
    pub revision: i64,
    pub events: Vec<Event>,
}

impl EventBatch {
    /// The changes of keys in `range`.
    pub fn matching<'a>(&'a self, range: &'a KeyRange) -> impl Iterator<Item = &'a Event> + 'a {
        self.events.iter().filter(move |event| range.contains(&event.kv.key))
    }

    /// Approximate size of the batch in a response.
    pub fn size_bytes(&self) -> usize {
        self.events.iter().map(|event| event.kv.size_bytes()).sum()
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    pub kind: EventKind,
    /// The pair after the change; a deletion has only key and `mod_revision`.
    pub kv: KeyValue,
    /// The record of an earlier revision that this change replaced, if the event comes from memory. It makes
    /// `Store::previous` cheap.
    pub(crate) replaced: Option<Revision>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventKind {
    Put,
    Delete,
}

/// Limit of the history that one call returns. One revision is returned even if it exceeds the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EventsBound {
    pub revisions_max: usize,
    pub size_bytes_max: usize,
}
