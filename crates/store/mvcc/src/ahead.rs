//! Predicts which records an operation will read, so that they can be read from a slow disk before the store is locked.
//!
//! Invariants: a prediction is based on the current state. Missing records are read later, superfluous ones were read
//! in vain. Records in memory are left out. The number of examined keys is limited.
//! Not here: reading.

mod compat;

use crate::command::{Command, CompareTarget, Op, Txn};
use crate::events::Event;
use crate::keys::{KeyRange, Revision};
use crate::store::{Applying, Planning, Store};
use bytes::Bytes;

/// Limit of examined keys.
const KEYS_MAX: usize = 4_096;

struct RecordsToRead<'a> {
    store: &'a Store,
    keys_left: usize,
    records: Vec<Revision>,
}

impl Store {
    /// The records needed to apply these commands.
    pub fn records_for<'a>(&self, commands: impl Iterator<Item = &'a Command>) -> Vec<Revision> {
        let mut wanted = RecordsToRead { store: self, keys_left: KEYS_MAX, records: Vec::new() };
        for command in commands {
            match command {
                Command::Put(put) if put.prev_kv || put.ignore_value => wanted.key(&put.key),
                Command::DeleteRange(delete) if delete.prev_kv => wanted.range(&delete.range),
                Command::Txn(txn) => wanted.txn(txn),
                _ => {}
            }
        }
        wanted.records
    }

    /// The records needed for the next slice of an entry that has begun.
    pub fn records_for_slice(&self, applying: &Applying<'_>) -> Vec<Revision> {
        let mut wanted = RecordsToRead { store: self, keys_left: KEYS_MAX, records: Vec::new() };
        let progress = &applying.progress;
        let unanswered = match (&applying.proposal.command, &progress.txn) {
            (Command::DeleteRange(delete), _) if delete.prev_kv => {
                Some((&delete.range, progress.deletion.resume.as_deref()))
            }
            (_, Some(txn)) => {
                wanted.next_compare(txn.planning());
                txn.unanswered()
            }
            _ => None,
        };
        if let Some((range, from)) = unanswered.filter(|_| applying.answers.is_wanted()) {
            wanted.rest(range, from);
        }
        wanted.records
    }

    /// The records needed for the next slice of compares that have begun.
    pub fn records_for_planning(&self, planning: &Planning<'_>) -> Vec<Revision> {
        let mut wanted = RecordsToRead { store: self, keys_left: KEYS_MAX, records: Vec::new() };
        wanted.next_compare(planning);
        wanted.records
    }

    /// The records needed to evaluate a transaction's compares.
    pub fn records_compared(&self, txn: &Txn) -> Vec<Revision> {
        let mut wanted = RecordsToRead { store: self, keys_left: KEYS_MAX, records: Vec::new() };
        let mut open = vec![txn];
        while let Some(txn) = open.pop() {
            wanted.compares(txn);
            let ops = txn.success.iter().chain(&txn.failure);
            open.extend(ops.filter_map(|op| if let Op::Txn(nested) = op { Some(nested) } else { None }));
        }
        wanted.records
    }

    /// The records that `previous` reads for these events.
    pub fn records_replaced_by<'a>(&self, events: impl Iterator<Item = &'a Event>) -> Vec<Revision> {
        let replaced = events.take(KEYS_MAX).filter_map(|event| self.space.replaced_by(event));
        replaced.filter(|revision| self.is_on_disk(*revision)).collect()
    }

    fn is_on_disk(&self, revision: Revision) -> bool {
        self.space.recent.read(revision).is_none()
    }
}

impl RecordsToRead<'_> {
    fn key(&mut self, key: &Bytes) {
        self.range(&KeyRange::Key(key.clone()));
    }

    fn range(&mut self, range: &KeyRange) {
        self.rest(range, None);
    }

    fn next_compare(&mut self, planning: &Planning<'_>) {
        if let Some((compare, from)) = planning.next_compare()
            && matches!(compare.target, CompareTarget::Value(_))
        {
            self.rest(&compare.range, from);
        }
    }

    fn rest(&mut self, range: &KeyRange, from: Option<&[u8]>) {
        for history in self.store.space.index.rest(range, from).take(self.keys_left) {
            self.keys_left -= 1;
            let latest = history.latest();
            if latest.is_live() && self.store.is_on_disk(latest.revision) {
                self.records.push(latest.revision);
            }
        }
    }

    fn compares(&mut self, txn: &Txn) {
        for compare in txn.compare.iter().filter(|compare| matches!(compare.target, CompareTarget::Value(_)))
        {
            self.range(&compare.range);
        }
    }

    fn txn(&mut self, txn: &Txn) {
        self.compares(txn);
        for op in txn.success.iter().chain(&txn.failure) {
            match op {
                Op::Range(query) if !query.count_only => self.range(&query.range),
                Op::Put(put) if put.prev_kv || put.ignore_value => self.key(&put.key),
                Op::DeleteRange(delete) if delete.prev_kv => self.range(&delete.range),
                Op::Txn(nested) => self.txn(nested),
                Op::Range(_) | Op::Put(_) | Op::DeleteRange(_) => {}
            }
        }
    }
}
