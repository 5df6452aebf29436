//! Reads the events of a long revision in parts. All at once, they would take more memory than the index.
//!
//! Invariant: a reader does not need the store, so neither the flusher nor a compaction can take its records away.

use super::{CHANGES_AT_ONCE_MAX, SCAN, StoredHistory, event};
use crate::events::Event;
use crate::keys::{KeyRange, Revision};
use crate::recent::Run;
use crate::rows::{Records, RecordsError};
use crate::space::KeySpace;
use std::ops::Range;

/// Keys and values that one part examines.
const PART_SIZE_BYTES: usize = 256 * 1024;

#[derive(Debug)]
pub struct RevisionReader {
    range: KeyRange,
    revision: i64,
    rest: Rest,
}

#[derive(Debug)]
enum Rest {
    InMemory(std::vec::IntoIter<Run>),
    StoredFrom(Revision),
    Nothing,
}

impl KeySpace {
    pub(crate) fn revision_reader(&self, range: &KeyRange, revisions: &Range<i64>) -> Option<RevisionReader> {
        let revision = self.long_revision(revisions)?.next.main;
        let runs: Vec<Run> = self.recent.runs_at(self.recent.place_of(revision)).cloned().collect();
        Some(RevisionReader { range: range.clone(), revision, rest: Rest::InMemory(runs.into_iter()) })
    }
}

impl StoredHistory {
    /// A reader for the first revision, if it is long and the range has many keys.
    #[doc(hidden)]
    pub fn revision_reader(&self, records: &dyn Records) -> Result<Option<RevisionReader>, RecordsError> {
        let late_change = Revision::new(self.from, CHANGES_AT_ONCE_MAX as i64);
        if self.named.is_some() || records.read(late_change)?.is_none() {
            return Ok(None);
        }

        let rest = Rest::StoredFrom(Revision::new(self.from, 0));
        Ok(Some(RevisionReader { range: self.range.clone(), revision: self.from, rest }))
    }
}

impl RevisionReader {
    pub fn revision(&self) -> i64 {
        self.revision
    }

    pub fn is_done(&self) -> bool {
        matches!(self.rest, Rest::Nothing)
    }

    /// The next events of the range, possibly none. `records` must be those of the moment when the reader was made.
    pub fn read(&mut self, records: &dyn Records) -> Result<Vec<Event>, RecordsError> {
        let mut events = Vec::new();
        let mut size_bytes = 0;
        while size_bytes < PART_SIZE_BYTES && !self.is_done() {
            for event in self.next_events(records)? {
                size_bytes += event.kv.size_bytes();
                events.extend(self.range.contains(&event.kv.key).then_some(event));
            }
        }
        Ok(events)
    }

    fn next_events(&mut self, records: &dyn Records) -> Result<Vec<Event>, RecordsError> {
        let mut events = Vec::new();
        match &mut self.rest {
            Rest::Nothing => {}
            Rest::InMemory(runs) => {
                if let Some(run) = runs.next() {
                    events = run.events().collect::<Result<_, _>>()?;
                }
            }
            Rest::StoredFrom(next) => {
                let rows = records.scan(*next, SCAN)?.rows;
                for (revision, bytes) in rows.iter().take_while(|(own, _)| own.main == self.revision) {
                    events.push(event(records, *revision, bytes)?);
                    next.sub = revision.sub + 1;
                }
            }
        }

        if events.is_empty() {
            self.rest = Rest::Nothing;
        }
        Ok(events)
    }
}
