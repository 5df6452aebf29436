//! Rows for the flusher other than new records: deletions by compaction, and changes of other state.
//!
//! Invariant: each row is returned once, deletions before meta rows.
//! Not here: new records (recent.rs), when to flush.

use crate::keys::Revision;
use crate::rows::Row;
use bytes::Bytes;
use std::collections::BTreeMap;

#[derive(Default)]
pub(crate) struct Unflushed {
    deleted: Vec<Revision>,
    /// `None`: the row is deleted.
    meta: BTreeMap<Bytes, Option<Bytes>>,
}

impl Unflushed {
    pub(crate) fn delete(&mut self, revision: Revision) {
        self.deleted.push(revision);
    }

    pub(crate) fn has_deletions(&self) -> bool {
        !self.deleted.is_empty()
    }

    pub(crate) fn set_meta(&mut self, key: Bytes, value: Bytes) {
        self.meta.insert(key, Some(value));
    }

    pub(crate) fn delete_meta(&mut self, key: Bytes) {
        self.meta.insert(key, None);
    }

    /// Appends the rows that were not returned yet.
    pub(crate) fn take(&mut self, rows: &mut Vec<Row>) {
        rows.extend(self.deleted.drain(..).map(Row::DeleteRecord));
        rows.extend(std::mem::take(&mut self.meta).into_iter().map(|(key, value)| match value {
            Some(value) => Row::Meta(key, value),
            None => Row::DeleteMeta(key),
        }));
    }
}
