//! The size of the answer that a request will have, from the index, before memory is taken for it.
//!
//! Invariants: other tasks run between the slices of a measurement. Nothing is measured for a caller without
//! permission. The result is an estimate, because the state may change until the request is executed.

use mvcc::{
    Caller, Command, KeyRange, Measuring, Op, Operation, PlannedRead, RangeQuery, ReadPlan, ReadSize, Txn,
};
use replica::Handle;
use tokio::task::yield_now;

use super::{Authorized, Gate, ReadTxn};

/// Other tasks run after this many reads of a transaction, however short they are.
pub(crate) const READS_AT_ONCE_MAX: usize = 8;

impl Authorized<RangeQuery> {
    pub(crate) async fn size(&self) -> ReadSize {
        measure(&self.handle, std::slice::from_ref(&self.request)).await
    }
}

impl Authorized<ReadTxn> {
    pub(crate) async fn size(&self, plan: &ReadPlan) -> ReadSize {
        let mut queries = Vec::new();
        planned_reads(plan, &mut queries);
        measure(&self.handle, &queries).await
    }
}

impl Gate {
    /// The reads and previous values of a write. Both branches of a transaction count.
    pub(crate) async fn answer_size(&self, caller: &Caller, command: &Command) -> ReadSize {
        let mut queries = Vec::new();
        match command {
            Command::Put(put) if put.prev_kv => {
                queries.push(RangeQuery::latest(KeyRange::Key(put.key.clone())))
            }
            Command::DeleteRange(delete) if delete.prev_kv => {
                queries.push(RangeQuery::latest(delete.range.clone()));
            }
            Command::Txn(txn) => possible_reads(txn, &mut queries),
            _ => {}
        }
        let operation = Operation::Command(command);
        if queries.is_empty() || self.handle.read(|store, _| store.authorize(caller, operation)).is_err() {
            return ReadSize::default();
        }
        measure(&self.handle, &queries).await
    }
}

fn planned_reads(plan: &ReadPlan, queries: &mut Vec<RangeQuery>) {
    for read in &plan.reads {
        match read {
            PlannedRead::Range(query) => queries.push(query.clone()),
            PlannedRead::Txn(nested) => planned_reads(nested, queries),
        }
    }
}

fn possible_reads(txn: &Txn, queries: &mut Vec<RangeQuery>) {
    for op in txn.success.iter().chain(&txn.failure) {
        match op {
            Op::Range(query) => queries.push(query.clone()),
            Op::Put(put) if put.prev_kv => queries.push(RangeQuery::latest(KeyRange::Key(put.key.clone()))),
            Op::DeleteRange(delete) if delete.prev_kv => {
                queries.push(RangeQuery::latest(delete.range.clone()))
            }
            Op::Txn(nested) => possible_reads(nested, queries),
            Op::Put(_) | Op::DeleteRange(_) => {}
        }
    }
}

/// The size of reads that run one after the other and are answered together.
async fn measure(handle: &Handle, queries: &[RangeQuery]) -> ReadSize {
    let mut all = ReadSize::default();
    for (number, query) in (1..).zip(queries) {
        let mut measuring = Measuring::default();
        let size = loop {
            match handle.read(|store, _| store.measure(query, &mut measuring)) {
                Some(size) => break size,
                None => yield_now().await,
            }
        };
        all.rows += size.rows;
        all.size_bytes += size.size_bytes;
        all.sorting_bytes = all.sorting_bytes.max(size.sorting_bytes);
        if number % READS_AT_ONCE_MAX == 0 {
            yield_now().await;
        }
    }
    all
}
