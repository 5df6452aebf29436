//! Reads of a whole range at one revision, in one step.
//!
//! Invariants: the index decides which keys exist; records are read only for returned rows. `count` covers the whole
//! range, regardless of limit and filters. The examined keys are counted (work.rs), because such a read cannot be
//! interrupted.
//! Not here: reads in pieces (pieces.rs), authorization (authorize.rs).

use crate::command::{RangeQuery, SortOrder, SortTarget};
use crate::index::State;
use crate::keys::{KeyValue, Revision};
use crate::leases::Leases;
use crate::record::{self, Record};
use crate::reply::{RangeError, RangeReply};
use crate::rows::{Records, RecordsError, noted};
use crate::space::KeySpace;
use crate::work::Work;
use bytes::Bytes;

impl RangeQuery {
    /// The limit; `usize::MAX` for none.
    pub(crate) fn rows_max(&self) -> usize {
        usize::try_from(self.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX)
    }
}

impl KeySpace {
    /// Whether a read at `revision` (0 or less: the latest) can be answered.
    pub(crate) fn check_revision(&self, revision: i64) -> Result<(), RangeError> {
        if revision > self.revision {
            return Err(RangeError::FutureRevision);
        }
        if revision > 0 && revision < self.compaction.scheduled {
            return Err(RangeError::Compacted);
        }
        Ok(())
    }

    /// Like `check_revision`, within a transaction, where a negative revision counts as one before the first. Source:
    /// etcd server/etcdserver/txn/txn.go `checkRange`; before the first compaction the first revision is -1 there.
    pub(crate) fn check_txn_revision(&self, revision: i64) -> Result<(), RangeError> {
        let first = if self.compaction.scheduled > 0 { self.compaction.scheduled } else { -1 };
        if revision != 0 && revision < first {
            return Err(RangeError::Compacted);
        }
        self.check_revision(revision)
    }

    pub(crate) fn range(
        &self,
        records: &dyn Records,
        leases: &Leases,
        query: &RangeQuery,
        work: &mut Work,
    ) -> Result<RangeReply, RangeError> {
        self.check_revision(query.revision)?;
        let at = if query.revision > 0 { query.revision } else { self.revision };
        let limit = query.rows_max();
        // Without sorting and filters, the first keys are the answer, and the others are only counted.
        let in_key_order = matches!(query.sort, None | Some((SortTarget::Key, SortOrder::Ascend)));
        let collect_max = match (query.count_only, in_key_order && !query.is_filtered()) {
            (true, _) => 0,
            (false, true) => limit,
            (false, false) => usize::MAX,
        };
        // Otherwise the records have them.
        let needs_keys = query.keys_only || query.sort.is_some();
        let mut count = 0;
        let mut found: Vec<(Vec<u8>, State)> = Vec::new();
        let mut keys = self.index.range(&query.range);
        while let Some(history) = keys.next() {
            if found.len() >= collect_max
                && let Some(passed) = keys.pass_block(at)
            {
                work.keys(passed.keys)?;
                count += passed.live;
                continue;
            }
            work.keys(1)?;
            let Some(state) = history.at(at).filter(State::is_live) else { continue };
            count += 1;
            if found.len() < collect_max && passes(query, &state) {
                found.push((if needs_keys { keys.key().to_vec() } else { Vec::new() }, state));
            }
        }
        let revision = self.revision;
        if query.count_only {
            return Ok(RangeReply { kvs: Vec::new(), more: false, count, revision });
        }
        let cut = found.len() > limit || (collect_max == limit && count as u64 > limit as u64);
        let kvs = match query.sort {
            Some((SortTarget::Value, order)) => {
                let mut kvs = self.read_all(records, leases, false, &found, work)?;
                sort(&mut kvs, order, |left, right| left.value.cmp(&right.value));
                kvs.truncate(limit);
                if query.keys_only {
                    kvs.iter_mut().for_each(|kv| kv.value = Bytes::new());
                }
                kvs
            }
            sorting => {
                if let Some((target, order)) = sorting {
                    sort(&mut found, order, |left, right| compare_states(target, left, right));
                }
                found.truncate(limit);
                self.read_all(records, leases, query.keys_only, &found, work)?
            }
        };
        Ok(RangeReply { kvs, more: cut, count, revision })
    }

    fn read_all(
        &self,
        records: &dyn Records,
        leases: &Leases,
        keys_only: bool,
        found: &[(Vec<u8>, State)],
        work: &mut Work,
    ) -> Result<Vec<KeyValue>, RangeError> {
        let mut kvs = Vec::new();
        for (key, state) in found {
            let kv = self.read_one(records, leases, keys_only, key, *state)?;
            work.record(kv.size_bytes())?;
            kvs.push(kv);
        }
        Ok(kvs)
    }

    pub(crate) fn read_one(
        &self,
        records: &dyn Records,
        leases: &Leases,
        keys_only: bool,
        key: &[u8],
        state: State,
    ) -> Result<KeyValue, RecordsError> {
        match self.find(leases, keys_only, key, state)? {
            AnswerRow::Known(kv) => Ok(kv),
            AnswerRow::Stored(revision) => stored(records, revision, keys_only),
        }
    }

    /// The part of a key's state that is in memory.
    pub(crate) fn find(
        &self,
        leases: &Leases,
        keys_only: bool,
        key: &[u8],
        state: State,
    ) -> Result<AnswerRow, RecordsError> {
        // The index knows everything except the lease, which `leases` knows for latest states.
        let is_latest =
            || self.index.get(key).is_some_and(|history| history.latest().revision == state.revision);
        if keys_only && is_latest() {
            return Ok(AnswerRow::Known(KeyValue {
                key: Bytes::copy_from_slice(key),
                value: Bytes::new(),
                create_revision: state.create_revision,
                mod_revision: state.revision.main,
                version: state.version,
                lease: leases.of_key(key),
            }));
        }
        let Some(bytes) = self.recent.read(state.revision) else {
            return Ok(AnswerRow::Stored(state.revision));
        };
        Ok(AnswerRow::Known(shown(record::decode(state.revision, &bytes)?, keys_only)))
    }
}

/// One row of an answer.
#[derive(Clone, Debug)]
pub(crate) enum AnswerRow {
    Known(KeyValue),
    /// The row is in this record of the state file.
    Stored(Revision),
}

/// Reads a row that must be in the state file.
pub(crate) fn stored(
    records: &dyn Records,
    revision: Revision,
    keys_only: bool,
) -> Result<KeyValue, RecordsError> {
    let found = records.read(revision)?.ok_or(RecordsError::Missing { revision });
    let record = found.and_then(|bytes| record::decode(revision, &bytes));
    Ok(shown(noted(records, record)?, keys_only))
}

fn shown(record: Record, keys_only: bool) -> KeyValue {
    if !keys_only {
        return record.kv;
    }
    // A part of the record would keep its value in memory.
    KeyValue { key: Bytes::copy_from_slice(&record.kv.key), value: Bytes::new(), ..record.kv }
}

pub(crate) fn passes(query: &RangeQuery, state: &State) -> bool {
    let within = |number: i64, min: i64, max: i64| (min == 0 || number >= min) && (max == 0 || number <= max);
    within(state.revision.main, query.min_mod_revision, query.max_mod_revision)
        && within(state.create_revision, query.min_create_revision, query.max_create_revision)
}

/// Stable: equal entries stay in key order in both directions.
pub(crate) fn sort<T>(
    items: &mut [T],
    order: SortOrder,
    mut compare: impl FnMut(&T, &T) -> std::cmp::Ordering,
) {
    match order {
        SortOrder::Ascend => items.sort_by(|left, right| compare(left, right)),
        SortOrder::Descend => items.sort_by(|left, right| compare(right, left)),
    }
}

pub(crate) fn compare_states<K: Ord>(
    target: SortTarget,
    left: &(K, State),
    right: &(K, State),
) -> std::cmp::Ordering {
    match target {
        SortTarget::Key => left.0.cmp(&right.0),
        SortTarget::Version => left.1.version.cmp(&right.1.version),
        SortTarget::Create => left.1.create_revision.cmp(&right.1.create_revision),
        SortTarget::Mod => left.1.revision.main.cmp(&right.1.revision.main),
        SortTarget::Value => std::cmp::Ordering::Equal,
    }
}
