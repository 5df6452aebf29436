//! Evaluates the compares of a transaction, in slices, and lists the operations that they select.
//!
//! Invariants: all compares, including nested ones, are evaluated at the revision of the first slice. The number of
//! examined keys is limited (work.rs), and does not depend on where the slices end.
//! Not here: executing a transaction with writes (txn.rs), static checks (check.rs), permissions (authorize.rs).

use super::Store;
use crate::command::{Compare, CompareResult, CompareTarget, Op, RangeQuery, Txn};
use crate::reply::{OpReply, RangeError, TxnReply};
use crate::rows::Records;
use crate::work::{Slice, Work};
use bytes::Bytes;
use std::cmp::Ordering;

/// The reads of a transaction without writes. Its compares were evaluated at `revision`. The reads can be executed in
/// pieces, each at its own revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadPlan {
    pub succeeded: bool,
    /// The store's revision at the evaluation.
    pub revision: i64,
    pub reads: Vec<PlannedRead>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PlannedRead {
    /// At an existing revision, never at "the latest".
    Range(RangeQuery),
    Txn(ReadPlan),
}

/// The evaluation of a transaction's compares between two slices.
pub struct Planning<'a> {
    /// 0 until the first slice.
    revision: i64,
    /// The compares of a transaction that are not decided yet.
    undecided: Option<(&'a Txn, &'a [Compare])>,
    /// Where the first of them continues, and whether it has found a key so far.
    resume: Option<Bytes>,
    has_keys: bool,
    /// The rest of the selected branches, the innermost last.
    branches: Vec<std::slice::Iter<'a, Op>>,
    pub(crate) work: Work,
    pub(crate) steps: Vec<Step<'a>>,
}

/// The selected operations in their order. Those of a transaction stand between `Begin` and `End`.
#[derive(Clone, Copy)]
pub(crate) enum Step<'a> {
    Begin {
        succeeded: bool,
    },
    /// Never `Op::Txn`.
    Op(&'a Op),
    End,
}

impl<'a> Planning<'a> {
    pub fn new(txn: &'a Txn) -> Planning<'a> {
        Planning {
            revision: 0,
            undecided: Some((txn, &txn.compare)),
            resume: None,
            has_keys: false,
            branches: Vec::new(),
            work: Work::new(),
            steps: Vec::new(),
        }
    }

    /// The compare that the next slice begins with, and the key at which it continues.
    pub(crate) fn next_compare(&self) -> Option<(&'a Compare, Option<&[u8]>)> {
        Some((self.undecided?.1.first()?, self.resume.as_deref()))
    }
}

impl Store {
    /// Evaluates the compares of a transaction for which `Txn::is_read_only` holds, without its reads.
    pub fn plan_read_txn(&self, records: &dyn Records, txn: &Txn) -> Result<ReadPlan, RangeError> {
        let mut planning = Planning::new(txn);
        loop {
            if let Some(plan) = self.plan_read_slice(records, &mut planning)? {
                return Ok(plan);
            }
        }
    }

    /// One slice of `plan_read_txn`; `None`: there are more. Returns `Compacted` if a compaction has removed the
    /// revision of the first slice.
    pub fn plan_read_slice(
        &self,
        records: &dyn Records,
        planning: &mut Planning<'_>,
    ) -> Result<Option<ReadPlan>, RangeError> {
        if !self.plan_slice(records, planning, &mut self.slice())? {
            return Ok(None);
        }
        let revision = planning.revision;
        let mut open: Vec<ReadPlan> = Vec::new();
        for step in &planning.steps {
            let read = match *step {
                Step::Begin { succeeded } => {
                    open.push(ReadPlan { succeeded, revision, reads: Vec::new() });
                    continue;
                }
                Step::Op(Op::Range(query)) if query.revision > revision => {
                    return Err(RangeError::FutureRevision);
                }
                Step::Op(Op::Range(query)) => {
                    self.space.check_txn_revision(query.revision)?;
                    let revision = if query.revision > 0 { query.revision } else { revision };
                    PlannedRead::Range(RangeQuery { revision, ..query.clone() })
                }
                Step::Op(_) => unreachable!("the caller asked for a transaction without writes"),
                Step::End if open.len() == 1 => break,
                Step::End => PlannedRead::Txn(open.pop().expect("each end has a beginning")),
            };
            open.last_mut().expect("the steps start with a beginning").reads.push(read);
        }
        Ok(open.pop())
    }

    /// Executes a transaction for which `Txn::is_read_only` holds in one step, for small results.
    pub fn read_txn(&self, records: &dyn Records, txn: &Txn) -> Result<TxnReply, RangeError> {
        self.read_plan(records, &self.plan_read_txn(records, txn)?, &mut Work::new())
    }

    fn read_plan(
        &self,
        records: &dyn Records,
        plan: &ReadPlan,
        work: &mut Work,
    ) -> Result<TxnReply, RangeError> {
        let responses = plan.reads.iter().map(|read| match read {
            PlannedRead::Range(query) => {
                self.space.range(records, &self.leases, query, work).map(OpReply::Range)
            }
            PlannedRead::Txn(nested) => self.read_plan(records, nested, work).map(OpReply::Txn),
        });
        Ok(TxnReply { succeeded: plan.succeeded, responses: responses.collect::<Result<_, _>>()? })
    }

    /// Returns whether `planning.steps` is complete.
    pub(crate) fn plan_slice(
        &self,
        records: &dyn Records,
        planning: &mut Planning<'_>,
        slice: &mut Slice,
    ) -> Result<bool, RangeError> {
        if planning.revision == 0 {
            planning.revision = self.space.revision;
        }
        self.space.check_revision(planning.revision)?;
        loop {
            while let Some((txn, compares)) = planning.undecided {
                let succeeded = match compares.split_first() {
                    None => true,
                    Some((compare, rest)) => match self.holds(records, compare, planning, slice)? {
                        None => return Ok(false),
                        Some(false) => false,
                        Some(true) => {
                            planning.undecided = Some((txn, rest));
                            continue;
                        }
                    },
                };
                planning.undecided = None;
                planning.steps.push(Step::Begin { succeeded });
                planning.branches.push(if succeeded { &txn.success } else { &txn.failure }.iter());
            }
            let Some(branch) = planning.branches.last_mut() else { return Ok(true) };
            match branch.next() {
                Some(Op::Txn(nested)) => planning.undecided = Some((nested, &nested.compare)),
                Some(op) => planning.steps.push(Step::Op(op)),
                None => {
                    planning.branches.pop();
                    planning.steps.push(Step::End);
                }
            }
        }
    }

    /// `None`: the slice has ended before the compare.
    fn holds(
        &self,
        records: &dyn Records,
        compare: &Compare,
        planning: &mut Planning<'_>,
        slice: &mut Slice,
    ) -> Result<Option<bool>, RangeError> {
        let from = planning.resume.take();
        let mut has_keys = std::mem::take(&mut planning.has_keys);
        let mut keys = self.space.index.rest(&compare.range, from.as_deref());
        while let Some(history) = keys.next() {
            if !slice.key() {
                (planning.resume, planning.has_keys) = (Some(Bytes::copy_from_slice(keys.key())), has_keys);
                return Ok(None);
            }
            let Some(state) = history.at(planning.revision) else { continue };
            if self.space.is_kept(state) {
                planning.work.keys(1)?;
            }
            if !state.is_live() {
                continue;
            }
            has_keys = true;
            let ordering = match &compare.target {
                CompareTarget::Version(number) => state.version.cmp(number),
                CompareTarget::CreateRevision(number) => state.create_revision.cmp(number),
                CompareTarget::ModRevision(number) => state.revision.main.cmp(number),
                CompareTarget::Lease(number) if state == history.latest() => {
                    self.leases.of_key(keys.key()).cmp(number)
                }
                CompareTarget::Lease(number) => {
                    slice.record(state.size_bytes as usize);
                    self.space.record(records, state.revision)?.kv.lease.cmp(number)
                }
                CompareTarget::Value(value) => {
                    let kv = self.space.record(records, state.revision)?.kv;
                    slice.record(kv.value.len());
                    planning.work.record(kv.value.len())?;
                    kv.value.cmp(value)
                }
            };
            if !holds_as(compare.result, ordering) {
                return Ok(Some(false));
            }
        }
        // A missing key is compared as zeros; a missing value never matches.
        Ok(Some(match &compare.target {
            _ if has_keys => true,
            CompareTarget::Value(_) => false,
            CompareTarget::Version(number)
            | CompareTarget::CreateRevision(number)
            | CompareTarget::ModRevision(number)
            | CompareTarget::Lease(number) => holds_as(compare.result, 0.cmp(number)),
        }))
    }
}

fn holds_as(result: CompareResult, ordering: Ordering) -> bool {
    match result {
        CompareResult::Equal => ordering == Ordering::Equal,
        CompareResult::Greater => ordering == Ordering::Greater,
        CompareResult::Less => ordering == Ordering::Less,
        CompareResult::NotEqual => ordering != Ordering::Equal,
    }
}
