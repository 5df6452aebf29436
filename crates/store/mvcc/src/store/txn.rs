//! Executes puts, deletions and transactions with writes, in slices.
//!
//! Invariants:
//! - Everything that can refuse a transaction is checked before the first change, so it has its full effect or none.
//! - Operations run in order and see earlier ones.
//! - The number of examined keys is limited (work.rs). Compares and deletions are counted before the first change;
//!   reads are executed only for a waiting caller.
//!
//! A function that returns `None` has used up its slice, and continues when it is called again.
//! Not here: compares (plan.rs), static checks (check.rs), permissions (authorize.rs).

use super::Store;
use super::plan::{Planning, Step};
use crate::command::{DeleteRange, Op, Put, RangeQuery, Txn};
use crate::keys::{KeyRange, KeyValue};
use crate::pieces::RangeCursor;
use crate::planted::{self, Bug};
use crate::reply::{ApplyError, DeleteRangeReply, OpReply, PutReply, RangeError, RangeReply, TxnReply};
use crate::rows::{Records, RecordsError};
use crate::work::{Answers, Slice, TooMuchWork, Work};
use bytes::Bytes;

/// A transaction between two slices.
pub(crate) struct TxnProgress<'a> {
    planning: Planning<'a>,
    /// Number of steps that were checked, and the key at which the check of the next one continues.
    checked: usize,
    check_resume: Option<Bytes>,
    /// Number of steps that were executed, and the part of the next one that is done.
    executed: usize,
    deletion: Deletion,
    read: Option<Box<(RangeCursor, Vec<KeyValue>)>>,
    /// The transactions that have begun, the innermost last.
    replies: Vec<TxnReply>,
}

/// A deletion between two slices.
#[derive(Default)]
pub(crate) struct Deletion {
    pub(crate) resume: Option<Bytes>,
    deleted: i64,
    prev_kvs: Vec<KeyValue>,
}

impl<'a> TxnProgress<'a> {
    pub(crate) fn new(txn: &'a Txn) -> TxnProgress<'a> {
        TxnProgress {
            planning: Planning::new(txn),
            checked: 0,
            check_resume: None,
            executed: 0,
            deletion: Deletion::default(),
            read: None,
            replies: Vec::new(),
        }
    }

    pub(crate) fn planning(&self) -> &Planning<'a> {
        &self.planning
    }

    /// The keys whose records the answer of the current operation still needs, and the first of them.
    pub(crate) fn unanswered(&self) -> Option<(&KeyRange, Option<&[u8]>)> {
        match (self.planning.steps.get(self.executed)?, &self.read) {
            (_, Some(read)) => Some((read.0.unread()?, None)),
            (Step::Op(Op::DeleteRange(delete)), _) if delete.prev_kv => {
                Some((&delete.range, self.deletion.resume.as_deref()))
            }
            _ => None,
        }
    }
}

impl Store {
    pub(crate) fn txn_slice(
        &mut self,
        records: &dyn Records,
        progress: &mut TxnProgress<'_>,
        answers: &mut Answers,
        slice: &mut Slice,
    ) -> Result<Option<TxnReply>, ApplyError> {
        if !self.plan_slice(records, &mut progress.planning, slice)? {
            return Ok(None);
        }
        let TxnProgress { planning, checked, check_resume, executed, deletion, read, replies } = progress;
        while let Some(step) = planning.steps.get(*checked) {
            if !self.check_step(*step, check_resume, &mut planning.work, slice)? {
                return Ok(None);
            }
            *checked += 1;
        }
        loop {
            let reply = match planning.steps[*executed] {
                Step::Begin { succeeded } => {
                    replies.push(TxnReply { succeeded, responses: Vec::new() });
                    *executed += 1;
                    continue;
                }
                Step::End if replies.len() == 1 => return Ok(replies.pop()),
                Step::End => replies.pop().map(OpReply::Txn),
                Step::Op(_) if slice.is_over() => None,
                Step::Op(Op::Put(put)) => Some(OpReply::Put(self.run_put(records, put, answers, slice)?)),
                Step::Op(Op::Range(query)) => {
                    self.read_slice(records, query, read, answers, slice)?.map(OpReply::Range)
                }
                Step::Op(Op::DeleteRange(delete)) => {
                    self.delete_slice(records, delete, deletion, answers, slice)?.map(OpReply::DeleteRange)
                }
                Step::Op(Op::Txn(nested)) => unreachable!("planned as steps of its own: {nested:?}"),
            };
            let Some(reply) = reply else { return Ok(None) };
            replies.last_mut().expect("the steps start with a beginning").responses.push(reply);
            *executed += 1;
        }
    }

    /// Returns whether the check is complete.
    fn check_step(
        &self,
        step: Step<'_>,
        resume: &mut Option<Bytes>,
        work: &mut Work,
        slice: &mut Slice,
    ) -> Result<bool, ApplyError> {
        match step {
            // The checks are in etcd's order for transactions, which differs from that for a single put.
            Step::Op(Op::Put(put)) => self.check_kept(put).and_then(|()| self.check_lease(put))?,
            Step::Op(Op::Range(_)) if planted::is(Bug::RefusedByReadInPart) => {}
            Step::Op(Op::Range(query)) => self.space.check_txn_revision(query.revision)?,
            Step::Op(Op::DeleteRange(delete)) => {
                let from = resume.take();
                let mut cursor = self.space.index.rest(&delete.range, from.as_deref());
                while let Some(history) = cursor.next() {
                    if !slice.key() {
                        *resume = Some(Bytes::copy_from_slice(cursor.key()));
                        return Ok(false);
                    }
                    work.keys(usize::from(self.space.is_kept(history.latest())))?;
                }
            }
            Step::Op(Op::Txn(_)) | Step::Begin { .. } | Step::End => {}
        }
        Ok(true)
    }

    fn check_lease(&self, put: &Put) -> Result<(), ApplyError> {
        if put.lease == 0 || self.leases.exists(put.lease) { Ok(()) } else { Err(ApplyError::LeaseNotFound) }
    }

    fn check_kept(&self, put: &Put) -> Result<(), ApplyError> {
        let keeps = put.ignore_value || put.ignore_lease;
        if keeps && self.space.index.live(&put.key).is_none() { Err(ApplyError::KeyNotFound) } else { Ok(()) }
    }

    /// A read in a transaction with writes. Returns only the revision if no caller waits or the answer is too long.
    fn read_slice(
        &self,
        records: &dyn Records,
        query: &RangeQuery,
        read: &mut Option<Box<(RangeCursor, Vec<KeyValue>)>>,
        answers: &mut Answers,
        slice: &mut Slice,
    ) -> Result<Option<RangeReply>, RangeError> {
        let revision = self.space.working_revision();
        while answers.is_wanted() {
            if slice.is_over() {
                return Ok(None);
            }
            self.space.check_revision(query.revision)?;
            let begin = || Box::new((RangeCursor::at(query.clone(), revision), Vec::new()));
            let (cursor, kvs) = &mut **read.get_or_insert_with(begin);
            let (rows_max, size_bytes_max) = slice.records_left();
            let mut piece = self.space.next_piece(&self.leases, cursor, rows_max, size_bytes_max)?;
            while piece.read_next(records)? {}
            slice.keys(piece.examined.max(1));
            answers.keys(piece.examined);
            for kv in piece.rows() {
                slice.record(kv.size_bytes());
                answers.afford(kv);
            }
            kvs.extend(cursor.take(piece));
            answers.sort(cursor.unsorted().min(query.rows_max()));
            if cursor.is_done() {
                let (kvs, more, count) = (std::mem::take(kvs), cursor.more(), cursor.count());
                *read = None;
                return Ok(Some(RangeReply { kvs, more, count, revision }));
            }
        }
        *read = None;
        Ok(Some(RangeReply { kvs: Vec::new(), more: false, count: 0, revision }))
    }

    pub(crate) fn apply_put(
        &mut self,
        records: &dyn Records,
        put: &Put,
        answers: &mut Answers,
        slice: &mut Slice,
    ) -> Result<PutReply, ApplyError> {
        self.check_lease(put)?;
        self.check_kept(put)?;
        Ok(self.run_put(records, put, answers, slice)?)
    }

    fn run_put(
        &mut self,
        records: &dyn Records,
        put: &Put,
        answers: &mut Answers,
        slice: &mut Slice,
    ) -> Result<PutReply, RecordsError> {
        let told = put.prev_kv && answers.is_wanted();
        let before = if told || put.ignore_value { self.space.latest(records, &put.key)? } else { None };
        slice.record(put.value.len() + before.as_ref().map_or(0, KeyValue::size_bytes));
        let lease = if put.ignore_lease { self.leases.of_key(&put.key) } else { put.lease };
        let kept = before.as_ref().map(|kv| &kv.value).filter(|_| put.ignore_value);
        self.space.put(&put.key, kept.unwrap_or(&put.value), lease);
        self.leases.attach(&put.key, lease);
        let prev = before.filter(|kv| told && answers.afford(kv));
        Ok(PutReply { prev, revision: self.space.working_revision() })
    }

    pub(crate) fn delete_slice(
        &mut self,
        records: &dyn Records,
        delete: &DeleteRange,
        deletion: &mut Deletion,
        answers: &mut Answers,
        slice: &mut Slice,
    ) -> Result<Option<DeleteRangeReply>, RecordsError> {
        let from = deletion.resume.take();
        let mut keys = Vec::new();
        let mut cursor = self.space.index.rest(&delete.range, from.as_deref());
        while let Some(history) = cursor.next() {
            if !slice.key() {
                deletion.resume = Some(Bytes::copy_from_slice(cursor.key()));
                break;
            }
            let state = history.latest();
            if !state.is_live() {
                continue;
            }
            if delete.prev_kv && answers.is_wanted() {
                slice.record(state.size_bytes as usize);
                let kv = self.space.record(records, state.revision)?.kv;
                deletion.prev_kvs.extend(answers.afford(&kv).then_some(kv));
            }
            let key = cursor.key();
            slice.record(key.len());
            keys.push(key.to_vec());
        }
        for key in keys {
            let existed = self.space.delete(&key);
            assert!(existed, "a deletion counts only live keys");
            self.leases.attach(&key, 0);
            deletion.deleted += 1;
        }
        if deletion.resume.is_some() {
            return Ok(None);
        }
        let Deletion { deleted, prev_kvs, .. } = std::mem::take(deletion);
        Ok(Some(DeleteRangeReply { deleted, prev_kvs, revision: self.space.working_revision() }))
    }
}

impl From<RangeError> for ApplyError {
    fn from(error: RangeError) -> ApplyError {
        match error {
            RangeError::Compacted => ApplyError::Compacted,
            RangeError::FutureRevision => ApplyError::FutureRevision,
            RangeError::TooMuchWork => ApplyError::TooMuchWork,
            RangeError::Records(error) => ApplyError::Records(error),
        }
    }
}

impl From<TooMuchWork> for ApplyError {
    fn from(_: TooMuchWork) -> ApplyError {
        ApplyError::TooMuchWork
    }
}

impl From<TooMuchWork> for RangeError {
    fn from(_: TooMuchWork) -> RangeError {
        RangeError::TooMuchWork
    }
}
