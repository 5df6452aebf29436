//! Tells openraft where a follower's log ends, without sending entries.
//!
//! If a new leader's first request fails, it finds the last entry that it has in common with the follower by a binary
//! search. Each step sends entries on a stream of its own, which takes seconds on a slow link. So the follower says
//! where its log ends when it issues a ticket, and openraft gets that as a conflict hint.
//!
//! Invariant: no entry is acknowledged here. An outdated hint only costs further probes.

use openraft::raft::{AppendError, ConflictHint};
use tokio::time::Instant;

use crate::codec::Ticket;
use crate::raft_types::{AppendRequest, TypeConfig, log_id, next_index};

/// A ticket that has answered a probe, and opens the stream for the next one.
pub(super) struct UnusedTicket {
    pub ticket: Ticket,
    pub issued: Instant,
}

/// The answer to a probe that does not begin where the follower's log ends. `None` if the probe must be sent.
pub(super) fn conflict(probe: &AppendRequest, ticket: Ticket) -> Option<AppendError<TypeConfig>> {
    let term = probe.vote.leader_id.term;
    // An earlier leader may still change the log of a member that is not in this term yet.
    let end = ticket.log_end.filter(|end| end.vote.leader_id.term == term)?;
    let end_next = end.last_index.checked_add(1)?;
    if next_index(probe.prev_log_id.as_ref()) == end_next {
        return None;
    }

    // Right after a snapshot, the log may end before the state.
    let last = end.last.filter(|last| last.index == end.last_index);
    let hint = last.map(|last| {
        let committed = end.committed.filter(|committed| committed.index < last.index);
        ConflictHint::new(committed.into_iter().chain([last]).collect())
    });
    // openraft takes from the id only that the follower lacks this index.
    Some(AppendError::Conflict { log_id: log_id(term, end_next), hint })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::LogEnd;
    use crate::raft_types::Vote;

    #[test]
    fn a_probe_that_misses_the_end_of_the_log_gets_a_hint() {
        let vote = Vote::new_committed(3, 1);
        let committed = log_id(1, 63);
        let last = log_id(2, 80);
        let end = LogEnd { vote, last: Some(last), committed: Some(committed), last_index: 80 };
        let answer = |after, end| {
            let prev_log_id = Some(log_id(2, after));
            let probe = AppendRequest { vote, prev_log_id, leader_commit: None, entries: Vec::new() };
            conflict(&probe, Ticket { number: 7, log_end: Some(end) })
        };

        let hint = Some(ConflictHint::new(vec![committed, last]));
        let hinted = Some(AppendError::Conflict { log_id: log_id(3, 81), hint });
        assert_eq!(answer(70, end), hinted);
        assert_eq!(answer(90, end), hinted);
        assert_eq!(answer(80, end), None, "begins at the end");
        assert_eq!(answer(70, LogEnd { vote: Vote::new(2, 2), ..end }), None, "in an earlier term");

        let behind_state = Some(AppendError::Conflict { log_id: log_id(3, 100), hint: None });
        assert_eq!(answer(70, LogEnd { last_index: 99, ..end }), behind_state);
    }
}
