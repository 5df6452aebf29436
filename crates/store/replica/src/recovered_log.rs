//! Summary of a member's log when it was opened: positions, votes and memberships. The entries are left out, because
//! they may not fit into memory.
//!
//! Invariants: nothing here contradicts the state file, which contains only committed entries. Entries that are not
//! applied yet are read once, in pieces.
//! Not here: the log of a running member (log_store.rs), what a start does about damage (start.rs).

use std::ops::Range;

use wal::{Recovered, Terms, Wal};

use crate::codec;
use crate::raft_types::*;
use crate::start_error::StartError;
use crate::state_file::Position;

/// Payload bytes per read.
const PIECE_SIZE_BYTES: u64 = 4 << 20;

#[derive(Debug)]
pub(crate) struct RecoveredLog {
    pub terms: Terms,
    pub vote: Option<Vote>,
    /// The committed position according to the log, limited to entries that it has.
    pub committed: Option<LogId>,
    pub purged: Option<LogId>,
    pub damage: wal::Damage,
    /// Memberships that are logged but not applied, oldest first.
    pub memberships: Vec<Membership>,
    /// From this index on, the log on disk contradicts the state file. These entries are invalid and not in `terms`.
    pub cut_from: Option<u64>,
}

impl RecoveredLog {
    /// `applied` is the position of the state file.
    pub(crate) fn read(
        wal: &Wal,
        recovered: Recovered,
        applied: Option<LogId>,
    ) -> Result<RecoveredLog, StartError> {
        let Recovered { mut terms, vote, committed, purged, damage } = recovered;
        // Must come first: a membership in the invalid part must not count as the newest one.
        let cut_from = applied.and_then(|applied| cut_contradiction(&mut terms, applied));
        let vote = vote.map(|mut bytes| codec::take_vote(&mut bytes)).transpose()?;
        let purged = purged.map(|(_, mut bytes)| codec::take_log_id(&mut bytes)).transpose()?.flatten();
        let committed = committed.map(|mut bytes| codec::take_log_id(&mut bytes)).transpose()?.flatten();
        let committed = committed.filter(|hint| is_held(*hint, &terms, purged, applied));
        let Range { start, end } = terms.indexes();
        let memberships = memberships(wal, start.max(next_index(applied.as_ref()))..end)?;
        Ok(RecoveredLog { terms, vote, committed, purged, damage, memberships, cut_from })
    }

    /// Position of the last entry.
    pub(crate) fn last(&self) -> Option<LogId> {
        self.terms.last().map(|(term, index)| log_id(term, index)).or(self.purged)
    }

    /// The newest membership, applied or logged; empty in an empty directory.
    pub(crate) fn newest_membership(&self, position: &Position) -> Membership {
        self.memberships.last().unwrap_or(position.membership.membership()).clone()
    }
}

fn memberships(wal: &Wal, indexes: Range<u64>) -> Result<Vec<Membership>, StartError> {
    let mut memberships = Vec::new();
    let mut next = indexes.start;
    while next < indexes.end {
        let entries = wal.read(next..indexes.end, PIECE_SIZE_BYTES);
        let entries = entries.map_err(|error| StartError::Replay(std::io::Error::other(error)))?;
        let Some(last) = entries.last() else { break };
        next = last.index + 1;
        for entry in entries {
            let entry = codec::entry(entry.term, entry.index, entry.payload)?;
            if let EntryPayload::Membership(membership) = entry.payload {
                memberships.push(membership);
            }
        }
    }
    Ok(memberships)
}

/// Removes entries that contradict the state file. They exist if the member ended after a snapshot was installed and
/// before the log was cut. Returns the index of the cut, if there was one.
fn cut_contradiction(terms: &mut Terms, applied: LogId) -> Option<u64> {
    let term = applied.leader_id.term;
    let from_index = match terms.term_of(applied.index) {
        Some(found) if found == term => None,
        Some(_) => Some(applied.index),
        // The log ends before the applied position. Terms never decrease along a log, so a later term here belongs to a
        // failed leader.
        None if terms.last().is_some_and(|(_, last)| last < applied.index) => {
            terms.runs().find(|(found, _)| *found > term).map(|(_, first)| first)
        }
        None => None,
    }?;
    terms.truncate(from_index);
    Some(from_index)
}

/// Whether a commit hint applies to this log. It is written after the entry that it names, but that entry may have been
/// lost or removed since, and then the entry in its place may not be committed.
fn is_held(hint: LogId, terms: &Terms, purged: Option<LogId>, applied: Option<LogId>) -> bool {
    hint.index < next_index(purged.as_ref()).max(next_index(applied.as_ref()))
        || terms.term_of(hint.index) == Some(hint.leader_id.term)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn terms(places: &[(u64, u64)]) -> Terms {
        let mut terms = Terms::default();
        places.iter().for_each(|(term, index)| terms.push(*term, *index));
        terms
    }

    #[test]
    fn a_commit_hint_counts_only_for_the_entry_that_it_names() {
        let log = terms(&[(1, 5), (1, 6), (4, 7)]);
        let held = |hint| is_held(hint, &log, Some(log_id(1, 4)), Some(log_id(1, 5)));
        assert!(held(log_id(1, 3)) && held(log_id(1, 5)) && held(log_id(1, 6)) && held(log_id(4, 7)));
        assert!(!held(log_id(2, 7)), "another entry is in its place");
        assert!(
            !held(log_id(2, 9)),
            "an earlier term, but further than the log: nothing here is known to be committed"
        );
        assert!(!held(log_id(5, 8)));
        assert!(!is_held(log_id(1, 0), &Terms::default(), None, None));
    }

    #[test]
    fn a_log_is_cut_where_what_was_applied_says_something_else() {
        let cut = |places: &[(u64, u64)], applied| {
            let mut log = terms(places);
            (cut_contradiction(&mut log, applied), log.indexes().count())
        };
        assert_eq!(cut(&[(1, 1), (1, 2), (3, 3)], log_id(1, 2)), (None, 3));
        assert_eq!(cut(&[(1, 1), (1, 2), (1, 3)], log_id(2, 2)), (Some(2), 1));
        assert_eq!(
            cut(&[(1, 1), (1, 2)], log_id(2, 9)),
            (None, 2),
            "may well be what the snapshot begins with"
        );
        assert_eq!(cut(&[(1, 1), (7, 2), (7, 3)], log_id(6, 9)), (Some(2), 1), "of a leader that failed");
        assert_eq!(cut(&[(2, 12)], log_id(1, 9)), (None, 1));
        assert_eq!(cut(&[], log_id(1, 9)), (None, 0));
    }
}
