//! Limits the work of one command, because later entries wait for it on every member, and the work of one slice,
//! because everything else waits for that.
//!
//! Invariants: a refusal depends only on the log, never on how far a member's physical compaction has come. So all
//! members refuse the same commands, also those that replay the log later, and the numbers below must not change. The
//! work is counted before the first change. Work that only the answer needs is counted separately and done only for a
//! waiting caller.
//! Not here: what is examined (plan.rs, txn.rs, range.rs).

use crate::keys::KeyValue;

/// About a second. Passing a key in the index is one step.
const STEPS_MAX: u64 = 5_000_000;
/// A record may have to be read from the file.
const RECORD_STEPS: u64 = 20;
const STEP_SIZE_BYTES: u64 = 64;
/// A row of an answer takes about this many times `STEP_SIZE_BYTES` of memory, in addition to its key and value.
const ROW_STEPS: u64 = 4;
/// Most rows that a transaction with writes sorts for its answer. Sorting is not done in slices.
const SORTED_ROWS_MAX: usize = 250_000;

/// The command exceeds the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TooMuchWork;

/// Remaining steps of one command.
pub(crate) struct Work {
    steps_left: u64,
}

impl Work {
    pub(crate) fn new() -> Work {
        Work { steps_left: STEPS_MAX }
    }

    pub(crate) fn keys(&mut self, count: usize) -> Result<(), TooMuchWork> {
        self.take(count as u64)
    }

    pub(crate) fn record(&mut self, size_bytes: usize) -> Result<(), TooMuchWork> {
        self.take(RECORD_STEPS + size_bytes as u64 / STEP_SIZE_BYTES)
    }

    fn take(&mut self, steps: u64) -> Result<(), TooMuchWork> {
        let left = self.steps_left.checked_sub(steps);
        self.steps_left = left.unwrap_or(0);
        left.map(|_| ()).ok_or(TooMuchWork)
    }
}

/// Remaining steps until other work may use the store. They decide nothing else.
pub(crate) struct Slice {
    steps_left: usize,
}

impl Slice {
    pub(crate) fn new(steps: usize) -> Slice {
        Slice { steps_left: steps.max(1) }
    }

    pub(crate) fn is_over(&self) -> bool {
        self.steps_left == 0
    }

    /// Counts a key. `false`: it must wait for the next slice.
    pub(crate) fn key(&mut self) -> bool {
        let fits = !self.is_over();
        self.keys(1);
        fits
    }

    pub(crate) fn keys(&mut self, count: usize) {
        self.steps_left = self.steps_left.saturating_sub(count);
    }

    /// Counts a record that is read or written.
    pub(crate) fn record(&mut self, size_bytes: usize) {
        self.keys(RECORD_STEPS as usize + size_bytes / STEP_SIZE_BYTES as usize);
    }

    /// The number and the size of records that use up the slice.
    pub(crate) fn records_left(&self) -> (usize, usize) {
        (self.steps_left / RECORD_STEPS as usize, self.steps_left.saturating_mul(STEP_SIZE_BYTES as usize))
    }
}

/// Remaining steps for the reads of a command that also writes, if a caller waits for the answer.
pub(crate) struct Answers {
    work: Work,
    is_wanted: bool,
    /// The changes were made, but the answer is too long to be sent.
    pub(crate) too_long: bool,
}

impl Answers {
    pub(crate) fn wanted() -> Answers {
        Answers { work: Work::new(), is_wanted: true, too_long: false }
    }

    pub(crate) fn unwanted() -> Answers {
        Answers { is_wanted: false, ..Answers::wanted() }
    }

    /// Whether a caller waits for the answer and can still get it.
    pub(crate) fn is_wanted(&self) -> bool {
        self.is_wanted && !self.too_long
    }

    pub(crate) fn keys(&mut self, count: usize) {
        self.too_long |= self.work.keys(count).is_err();
    }

    pub(crate) fn sort(&mut self, rows: usize) {
        self.too_long |= rows > SORTED_ROWS_MAX;
    }

    /// Whether the answer has space for this pair.
    pub(crate) fn afford(&mut self, kv: &KeyValue) -> bool {
        self.too_long |= self.work.take(ROW_STEPS + kv.size_bytes() as u64 / STEP_SIZE_BYTES).is_err();
        !self.too_long
    }
}
