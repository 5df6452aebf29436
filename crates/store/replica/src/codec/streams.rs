//! Tickets of direct streams, and the answers on a stream with a snapshot; see docs/internals/formats.md (`## Peer
//! messages`).

use bytes::{BufMut, Bytes};

use super::{Decoded, put_log_id, put_vote, take_log_id, take_u8, take_u64, take_vote, unknown};
use crate::raft_types::{LogId, Vote};

/// The answer to `Direct`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ticket {
    pub number: u64,
    /// Only for a stream of entries, and not from older builds.
    pub log_end: Option<LogEnd>,
}

/// Where a follower's log ends (peers/probes.rs).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LogEnd {
    pub vote: Vote,
    pub last: Option<LogId>,
    pub committed: Option<LogId>,
    /// Of the log or the state, whichever is higher: the log follows a moment after a snapshot.
    pub last_index: u64,
}

pub(crate) fn ticket_bytes(ticket: &Ticket) -> Bytes {
    let mut out = ticket.number.to_le_bytes().to_vec();
    if let Some(end) = &ticket.log_end {
        put_vote(&mut out, &end.vote);
        put_log_id(&mut out, end.last.as_ref());
        put_log_id(&mut out, end.committed.as_ref());
        out.put_u64_le(end.last_index);
    }
    out.into()
}

pub(crate) fn ticket(mut bytes: Bytes) -> Decoded<Ticket> {
    let number = take_u64(&mut bytes, "ticket")?;
    if bytes.is_empty() {
        return Ok(Ticket { number, log_end: None });
    }
    let (vote, last, committed) =
        (take_vote(&mut bytes)?, take_log_id(&mut bytes)?, take_log_id(&mut bytes)?);
    let last_index = take_u64(&mut bytes, "ticket")?;
    Ok(Ticket { number, log_end: Some(LogEnd { vote, last, committed, last_index }) })
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SnapshotAnswer {
    /// The number of frames of this transfer that the receiver has.
    Taken(u64),
    /// With the receiver's vote.
    Installed(Vote),
    Refused(String),
}

pub(crate) fn snapshot_answer_bytes(answer: &SnapshotAnswer) -> Bytes {
    let mut out = Vec::new();
    match answer {
        SnapshotAnswer::Taken(frames) => {
            out.put_u8(0);
            out.put_u64_le(*frames);
        }
        SnapshotAnswer::Installed(vote) => {
            out.put_u8(1);
            put_vote(&mut out, vote);
        }
        SnapshotAnswer::Refused(reason) => {
            out.put_u8(2);
            out.put_slice(reason.as_bytes());
        }
    }
    out.into()
}

pub(crate) fn snapshot_answer(mut bytes: Bytes) -> Decoded<SnapshotAnswer> {
    let what = "snapshot answer";
    Ok(match take_u8(&mut bytes, what)? {
        0 => SnapshotAnswer::Taken(take_u64(&mut bytes, what)?),
        1 => SnapshotAnswer::Installed(take_vote(&mut bytes)?),
        2 => SnapshotAnswer::Refused(String::from_utf8_lossy(&bytes).into_owned()),
        _ => return Err(unknown(what)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft_types::log_id;

    const VOTE: &[u8] = b"\x03\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0\x01";
    const SEVEN: &[u8] = b"\x07\0\0\0\0\0\0\0";

    #[test]
    fn tickets_and_answers_have_the_documented_bytes() {
        let vote = Vote::new_committed(3, 9);
        let end = LogEnd { vote, last: Some(log_id(7, 7)), committed: None, last_index: 7 };
        let long = [SEVEN, VOTE, b"\x01", SEVEN, SEVEN, b"\0", SEVEN].concat();
        for (log_end, bytes) in [(None, SEVEN.to_vec()), (Some(end), long)] {
            assert_eq!(ticket_bytes(&Ticket { number: 7, log_end }), bytes);
            assert_eq!(ticket(bytes.into()).unwrap(), Ticket { number: 7, log_end });
        }
        for (answer, bytes) in [
            (SnapshotAnswer::Taken(7), [b"\0", SEVEN].concat()),
            (SnapshotAnswer::Installed(vote), [b"\x01", VOTE].concat()),
            (SnapshotAnswer::Refused("no".to_owned()), b"\x02no".to_vec()),
        ] {
            assert_eq!(snapshot_answer_bytes(&answer), bytes);
            assert_eq!(snapshot_answer(bytes.into()).unwrap(), answer);
        }
    }
}
