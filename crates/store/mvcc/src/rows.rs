//! The interface to the disk: rows that the store writes, and records that it reads.
//!
//! Invariants: records are written in the order of their revisions, once each. The store keeps them until
//! `Store::flushed`, so every revision is always readable.
//! Not here: files.

use crate::keys::Revision;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;

/// One change for the state file, and one row of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Row {
    /// Never changes. The bytes contain their checksum.
    Record(Revision, Bytes),
    /// Removed by a compaction.
    DeleteRecord(Revision),
    /// State other than keys; replaces the row with the same key.
    Meta(Bytes, Bytes),
    DeleteMeta(Bytes),
}

/// The records in the state file. The store reads those that are not in memory.
pub trait Records {
    fn read(&self, revision: Revision) -> Result<Option<Bytes>, RecordsError>;
    /// The records from `from` on, in ascending order, up to the limit.
    fn scan(&self, from: Revision, bound: ScanBound) -> Result<Scanned, RecordsError>;
    /// Notified of damaged or missing records, in addition to the error of the read.
    fn damaged(&self, _error: &RecordsError) {}
}

/// Limit of one scan. The first record is always included.
#[derive(Clone, Copy, Debug)]
pub struct ScanBound {
    pub rows_max: usize,
    pub size_bytes_max: usize,
}

/// Result of a scan.
#[derive(Clone, Debug, Default)]
pub struct Scanned {
    pub rows: Vec<(Revision, Bytes)>,
    /// There are no more records.
    pub is_last: bool,
    /// Total size of the rows without their revisions.
    pub size_bytes: usize,
}

impl Scanned {
    /// Takes rows from `found` up to the limit, and polls no further.
    pub fn take<E>(
        &mut self,
        found: impl Iterator<Item = Result<(Revision, Bytes), E>>,
        bound: ScanBound,
    ) -> Result<(), E> {
        self.is_last = false;
        let mut found = found;
        while self.rows.is_empty()
            || (self.rows.len() < bound.rows_max && self.size_bytes < bound.size_bytes_max)
        {
            let Some(row) = found.next() else {
                self.is_last = true;
                break;
            };
            let (revision, bytes) = row?;
            self.size_bytes += bytes.len();
            self.rows.push((revision, bytes));
        }
        Ok(())
    }
}

/// Returns the result, after notifying the records of an error.
pub(crate) fn noted<T>(records: &dyn Records, result: Result<T, RecordsError>) -> Result<T, RecordsError> {
    result.inspect_err(|error| records.damaged(error))
}

/// Why a record cannot be read. Always fatal for the member, because its state file is incomplete.
#[derive(Clone, Debug, thiserror::Error)]
pub enum RecordsError {
    #[error("record {revision} is missing")]
    Missing { revision: Revision },
    #[error("record {revision} is damaged: {reason}")]
    Damaged { revision: Revision, reason: &'static str },
    #[error("state file cannot be read")]
    Read(#[source] Arc<dyn std::error::Error + Send + Sync>),
}

impl PartialEq for RecordsError {
    /// Two read failures are equal when their texts are.
    fn eq(&self, other: &RecordsError) -> bool {
        self.to_string() == other.to_string()
    }
}

/// Records in memory, for tests and simulations.
#[derive(Clone, Debug, Default)]
pub struct MemoryRecords {
    pub records: BTreeMap<Revision, Bytes>,
    pub meta: BTreeMap<Bytes, Bytes>,
}

impl MemoryRecords {
    /// Applies rows like the state file, and returns the last record's revision, for `Store::flushed`.
    pub fn write(&mut self, rows: Vec<Row>) -> Option<Revision> {
        let mut last = None;
        for row in rows {
            match row {
                Row::Record(revision, bytes) => {
                    self.records.insert(revision, bytes);
                    last = Some(revision);
                }
                Row::DeleteRecord(revision) => {
                    self.records.remove(&revision);
                }
                Row::Meta(key, value) => {
                    self.meta.insert(key, value);
                }
                Row::DeleteMeta(key) => {
                    self.meta.remove(&key);
                }
            }
        }
        last
    }
}

impl Records for MemoryRecords {
    fn read(&self, revision: Revision) -> Result<Option<Bytes>, RecordsError> {
        Ok(self.records.get(&revision).cloned())
    }

    fn scan(&self, from: Revision, bound: ScanBound) -> Result<Scanned, RecordsError> {
        let mut scanned = Scanned::default();
        let found = self.records.range(from..).map(|(revision, bytes)| Ok((*revision, bytes.clone())));
        scanned.take(found, bound)?;
        Ok(scanned)
    }
}
