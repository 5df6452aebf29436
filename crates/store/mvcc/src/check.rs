//! Checks of requests that need no state, with etcd's error texts. They run before a proposal, so that invalid requests
//! cost no log entry.
//!
//! Not here: checks against the store (txn.rs, leases.rs). `apply` is safe without these checks.

use crate::command::{DeleteRange, Op, Put, RangeQuery, Txn};
use crate::keys::KeyRange;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// Deepest nesting of transactions, in the log and from clients. Protobuf's own limit of 100 messages is reached
/// earlier.
pub const TXN_DEPTH_MAX: usize = 64;

/// Longest lease. etcd counts nanoseconds in an `i64` and refuses times near the maximum.
pub const LEASE_TTL_S_MAX: i64 = 9_000_000_000;

/// Why a request is refused before it is proposed. Texts are etcd's, without the `etcdserver: ` prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CheckError {
    #[error("key is not provided")]
    EmptyKey,
    #[error("value is provided")]
    ValueProvided,
    #[error("lease is provided")]
    LeaseProvided,
    #[error("too many operations in txn request")]
    TooManyOps,
    #[error("duplicate key given in txn request")]
    DuplicateKey,
}

pub fn check_put(put: &Put) -> Result<(), CheckError> {
    if put.key.is_empty() {
        return Err(CheckError::EmptyKey);
    }
    if put.ignore_value && !put.value.is_empty() {
        return Err(CheckError::ValueProvided);
    }
    if put.ignore_lease && put.lease != 0 {
        return Err(CheckError::LeaseProvided);
    }
    Ok(())
}

pub fn check_range(query: &RangeQuery) -> Result<(), CheckError> {
    check_key(&query.range)
}

pub fn check_delete_range(delete: &DeleteRange) -> Result<(), CheckError> {
    check_key(&delete.range)
}

fn check_key(range: &KeyRange) -> Result<(), CheckError> {
    if range.start().is_empty() { Err(CheckError::EmptyKey) } else { Ok(()) }
}

/// `ops_max` is etcd's `--max-txn-ops`, 128 by default. A nested transaction may use the operations that its parent has
/// left.
pub fn check_txn(txn: &Txn, ops_max: usize) -> Result<(), CheckError> {
    check_ops(txn, ops_max, TXN_DEPTH_MAX)?;
    check_branches(txn).map(|_| ())
}

fn check_ops(txn: &Txn, ops_max: usize, depth_left: usize) -> Result<(), CheckError> {
    let own = txn.compare.len().max(txn.success.len()).max(txn.failure.len());
    let left = ops_max.checked_sub(own).ok_or(CheckError::TooManyOps)?;
    let depth_left = depth_left.checked_sub(1).ok_or(CheckError::TooManyOps)?;
    txn.compare.iter().try_for_each(|compare| check_key(&compare.range))?;
    txn.success.iter().chain(&txn.failure).try_for_each(|op| match op {
        Op::Range(query) => check_range(query),
        Op::Put(put) => check_put(put),
        Op::DeleteRange(delete) => check_delete_range(delete),
        Op::Txn(nested) => check_ops(nested, left, depth_left),
    })
}

/// The writes of a list of operations, as far as they are known without running it.
#[derive(Default)]
struct Writes<'a> {
    puts: BTreeSet<&'a [u8]>,
    deletes: Deleted<'a>,
}

impl<'a> Writes<'a> {
    /// Merges the smaller set into the larger one, because a client chooses both sizes.
    fn union(mut self, mut other: Writes<'a>) -> Writes<'a> {
        if self.puts.len() < other.puts.len() {
            std::mem::swap(&mut self.puts, &mut other.puts);
        }
        self.puts.extend(other.puts);
        if self.deletes.spans.len() < other.deletes.spans.len() {
            std::mem::swap(&mut self.deletes, &mut other.deletes);
        }
        for (start, end) in other.deletes.spans {
            self.deletes.insert(start, end);
        }
        self
    }
}

/// Deleted keys, as spans that do not overlap, by their start. Deletions without an upper bound are left out: etcd
/// treats their `\0` as a bound below every key, so it finds no conflict with them. Both operations are then executed,
/// in order.
#[derive(Default)]
struct Deleted<'a> {
    spans: BTreeMap<&'a [u8], End<'a>>,
}

/// End of a span, ordered after the same bytes: first without, then with the key itself.
#[derive(Clone, Copy, PartialEq, Eq)]
enum End<'a> {
    Before(&'a [u8]),
    With(&'a [u8]),
}

impl End<'_> {
    fn rank(&self) -> (&[u8], bool) {
        match self {
            End::Before(key) => (key, false),
            End::With(key) => (key, true),
        }
    }

    /// Whether the key lies before the end.
    fn covers(&self, key: &[u8]) -> bool {
        self.rank() > (key, false)
    }
}

impl<'a> Deleted<'a> {
    fn add(&mut self, range: &'a KeyRange) {
        match range {
            KeyRange::Key(key) => self.insert(key, End::With(key)),
            KeyRange::Span { start, end } if start < end => self.insert(start, End::Before(end)),
            KeyRange::Span { .. } | KeyRange::From(_) => {}
        }
    }

    /// Merges the new span with those that it touches, so each span is removed only once.
    fn insert(&mut self, mut start: &'a [u8], mut end: End<'a>) {
        if let Some((before, its_end)) = self.last_until(start)
            && its_end.covers(start)
        {
            start = before;
        }
        while let Some((next, its_end)) = self.first_from(start)
            && (next == start || end.covers(next))
        {
            self.spans.remove(next);
            if its_end.rank() > end.rank() {
                end = its_end;
            }
        }
        self.spans.insert(start, end);
    }

    fn last_until(&self, key: &[u8]) -> Option<(&'a [u8], End<'a>)> {
        let until = (Bound::Unbounded, Bound::Included(key));
        self.spans.range::<[u8], _>(until).next_back().map(|(start, end)| (*start, *end))
    }

    fn first_from(&self, key: &[u8]) -> Option<(&'a [u8], End<'a>)> {
        let from = (Bound::Included(key), Bound::Unbounded);
        self.spans.range::<[u8], _>(from).next().map(|(start, end)| (*start, *end))
    }

    fn contains(&self, key: &[u8]) -> bool {
        self.last_until(key).is_some_and(|(_, end)| end.covers(key))
    }
}

/// Only one branch is executed, so writes of the same key in both are no conflict.
fn check_branches(txn: &Txn) -> Result<Writes<'_>, CheckError> {
    Ok(check_list(&txn.success)?.union(check_list(&txn.failure)?))
}

/// On any path, a key may be put only once, and not also deleted. Like etcd, this does not detect a nested deletion
/// after a nested put on the same level; both are then executed, in order.
fn check_list(ops: &[Op]) -> Result<Writes<'_>, CheckError> {
    let mut writes = Writes::default();
    for op in ops {
        if let Op::DeleteRange(delete) = op {
            writes.deletes.add(&delete.range);
        }
    }
    for op in ops {
        if let Op::Txn(nested) = op {
            let nested = check_branches(nested)?;
            if nested.puts.iter().any(|key| writes.puts.contains(key) || writes.deletes.contains(key)) {
                return Err(CheckError::DuplicateKey);
            }
            writes = writes.union(nested);
        }
    }
    for op in ops {
        if let Op::Put(put) = op
            && (writes.deletes.contains(&put.key) || !writes.puts.insert(&put.key))
        {
            return Err(CheckError::DuplicateKey);
        }
    }
    Ok(writes)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Compares every list of up to four deletions of a few keys with checking each deletion.
    #[test]
    fn spans_hold_what_their_ranges_hold() {
        let keys: Vec<&[u8]> = vec![b"a", b"a\0", b"ab", b"b", b"c", b"c\0", b"d"];
        let mut ranges: Vec<KeyRange> = Vec::new();
        for start in ["a", "ab", "b", "c"] {
            ranges.push(KeyRange::from_wire(start.into(), "".into()));
            ranges.push(KeyRange::from_wire(start.into(), "\0".into()));
            ranges.extend(["ab", "b", "c", "d"].map(|end| KeyRange::from_wire(start.into(), end.into())));
        }
        let count = ranges.len();
        for number in 0..count.pow(4) {
            let list: Vec<&KeyRange> = (0..4).map(|at| &ranges[number / count.pow(at) % count]).collect();
            let mut deleted = Deleted::default();
            list.iter().for_each(|range| deleted.add(range));
            for key in &keys {
                let expected =
                    list.iter().any(|range| !matches!(range, KeyRange::From(_)) && range.contains(key));
                assert_eq!(deleted.contains(key), expected, "{list:?} {key:?}");
            }
        }
    }
}
