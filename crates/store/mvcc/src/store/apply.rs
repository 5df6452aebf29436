//! Applies an entry in slices, so that a large one does not keep other work from the store.
//!
//! Invariants: the effect and the answer do not depend on where the slices end. Between two slices the store answers
//! reads, tells history and returns rows as before the entry. Only the keys of leases show a part of the entry
//! (`Store::is_applying`). The next entry begins after the last slice.
//! Not here: what commands do (execute.rs).

use super::Store;
use super::execute::Progress;
use crate::authorize::Operation;
use crate::command::Proposal;
use crate::planted::{self, Bug};
use crate::reply::{Applied, ApplyError};
use crate::rows::Records;
use crate::work::{Answers, Slice};

/// An entry that is being applied.
pub struct Applying<'a> {
    term: u64,
    has_begun: bool,
    pub(crate) proposal: &'a Proposal,
    pub(crate) answers: Answers,
    pub(crate) progress: Progress<'a>,
}

impl<'a> Applying<'a> {
    /// The entry of `term` that contains `proposal`. Without a waiting caller, costly parts of the answer are skipped.
    pub fn new(term: u64, proposal: &'a Proposal, caller_waits: bool) -> Applying<'a> {
        let answers = if caller_waits { Answers::wanted() } else { Answers::unwanted() };
        Applying { term, has_begun: false, proposal, answers, progress: Progress::default() }
    }
}

impl Store {
    /// Applies the entry of `term` that contains `proposal`. Entries must come in log order, each exactly once.
    pub fn apply(&mut self, records: &dyn Records, term: u64, proposal: &Proposal) -> Applied {
        self.apply_all(records, Applying::new(term, proposal, true))
    }

    /// Like `apply`, without a waiting caller: makes all changes, but skips costly parts of the answer.
    pub fn apply_without_reply(&mut self, records: &dyn Records, term: u64, proposal: &Proposal) -> Applied {
        self.apply_all(records, Applying::new(term, proposal, false))
    }

    fn apply_all(&mut self, records: &dyn Records, mut applying: Applying<'_>) -> Applied {
        loop {
            if let Some(applied) = self.apply_slice(records, &mut applying) {
                return applied;
            }
        }
    }

    /// One slice of `apply`, of about `Limits::slice_steps`. `None`: call it again, with the same entry.
    pub fn apply_slice(&mut self, records: &dyn Records, applying: &mut Applying<'_>) -> Option<Applied> {
        assert_eq!(self.is_applying, applying.has_begun, "entries are applied one after the other");
        let Applying { term, proposal, answers, progress, has_begun } = applying;
        let allowed = match std::mem::replace(has_begun, true) {
            true => Ok(()),
            false => self
                .authorize(&proposal.caller, Operation::Command(&proposal.command))
                .map_err(ApplyError::Auth)
                .and_then(|()| self.check_alarms(&proposal.command)),
        };
        let mut slice = self.slice();
        let result = allowed
            .and_then(|()| self.execute(records, *term, &proposal.command, progress, answers, &mut slice));
        let result = result.transpose();
        self.is_applying = result.is_none();
        let mut result = result?;
        let is_refused = result.as_ref().is_err_and(|error| !matches!(error, ApplyError::Records(_)));
        if is_refused && !planted::is(Bug::RefusedByReadInPart) {
            assert_eq!(
                self.space.working_revision(),
                self.space.revision,
                "a refused command changes no key"
            );
        }
        if answers.too_long && result.is_ok() {
            result = Err(ApplyError::AnswerTooLong);
        }
        self.is_broken |= matches!(result, Err(ApplyError::Records(_)));
        self.space.commit();
        Some(Applied { revision: self.space.revision, result })
    }

    /// Whether an entry is between two slices. Then `lease` may list a part of its changes.
    pub fn is_applying(&self) -> bool {
        self.is_applying
    }

    pub(crate) fn slice(&self) -> Slice {
        Slice::new(self.slice_steps)
    }
}
