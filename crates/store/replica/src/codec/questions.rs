//! Questions and answers between members: small and rare, so encoded with bincode; see docs/internals/formats.md.
//!
//! Variants and fields keep their positions. New variants come last; new fields come last, in messages that allow them
//! (`Description`).
//! Not here: asking and answering (peers.rs, peer_server.rs).

use std::time::Duration;

use bincode::Decode;
use bincode::de::Decoder;
use bincode::de::read::Reader;
use bincode::error::DecodeError;
use bytes::Bytes;

use super::{Decoded, bincode_config, malformed, unknown};

/// `Peer.Ask`.
#[derive(Debug, Clone, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub(crate) enum Question {
    /// Answered without a cluster check, because a new member learns from it which cluster it joins. It must always be
    /// one byte.
    WhoAreYou,
    LeaseRenew {
        id: i64,
    },
    LeaseRemaining {
        id: i64,
    },
    Membership(MembershipChange),
    /// The checksum of the records up to a revision.
    HashKv {
        revision: i64,
    },
    /// The leader's entries at the end of the caller's log (fork_check.rs).
    LogSample {
        applied_index: u64,
        last_index: u64,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub(crate) enum MembershipChange {
    Add { id: u64, peer_urls: Vec<String>, is_learner: bool },
    Promote { id: u64 },
    Remove { id: u64 },
    Update { id: u64, peer_urls: Vec<String> },
}

/// Display is etcd's text, without its `etcdserver: ` prefix.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, bincode::Encode, bincode::Decode)]
pub enum MembershipError {
    #[error("member not found")]
    MemberNotFound,
    #[error("member ID already exist")]
    MemberIdExists,
    #[error("Peer URLs already exists")]
    PeerUrlExists,
    #[error("given member URLs are invalid")]
    InvalidUrls,
    #[error("can only promote a learner member which is in sync with leader")]
    LearnerNotReady,
    #[error("can only promote a learner member")]
    MemberNotLearner,
    #[error("too many learner members in cluster")]
    TooManyLearners,
    #[error("re-configuration failed due to not enough started members")]
    NotEnoughStartedMembers,
    #[error("unhealthy cluster")]
    Unhealthy,
    #[error("not leader")]
    NotLeader,
    #[error("bad leader transferee")]
    BadTransferee,
    #[error("request timed out, leader transfer took too long")]
    LeaderTransferTimeout,
    /// An earlier change is not committed yet.
    #[error("another member change is in progress")]
    InProgress,
    #[error("no leader")]
    NoLeader,
    #[error("request timed out")]
    Timeout { waited: Duration },
    #[error("server stopped")]
    Stopped,
}

/// Whether a member votes, and why not.
#[derive(Debug, Clone, Copy, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub(crate) enum VotingStatus {
    Votes,
    /// The member does not know yet whether its cluster is new.
    FirstStart,
    /// The member may have lost acknowledged data.
    Quarantined,
}

#[derive(Debug, Clone, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub(crate) enum Answer {
    Description(Description),
    /// Granted and remaining time; `None`: no such lease.
    Lease(Option<(i64, i64)>),
    /// The change is committed at this index.
    Changed {
        index: u64,
    },
    Refused(MembershipError),
    NotLeader,
    TimedOut,
    /// The checksum and the member's current revision.
    HashKv {
        hash: u32,
        compact_revision: i64,
        revision: i64,
    },
    /// Why there is no checksum at that revision.
    NoHash {
        reason: String,
    },
    LogSample(LogSample),
}

#[derive(Debug, Clone, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub(crate) struct LogSample {
    /// The term in which the sender leads.
    pub(crate) term: u64,
    pub(crate) applied_index: u64,
    pub(crate) last_index: u64,
    pub(crate) entries: Vec<EntryDigest>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub(crate) struct EntryDigest {
    pub(crate) index: u64,
    pub(crate) term: u64,
    pub(crate) checksum: u32,
}

/// A member's description of itself and its cluster. Every build sends the first four fields.
#[derive(Debug, Clone, PartialEq, Eq, bincode::Encode)]
pub(crate) struct Description {
    pub(crate) cluster_id: u64,
    pub(crate) member_id: u64,
    pub(crate) leader: Option<u64>,
    pub(crate) members: Vec<MemberRecord>,
    /// The highest term in which it voted or followed a leader; `None`: it may have forgotten, or is an older build.
    pub(crate) term: Option<u64>,
    /// The last index of its log or its state, whichever is higher; 0 after the first entry of a new cluster. The
    /// default for older builds is the maximum, because they may have any data.
    pub(crate) last_index: u64,
    /// Older builds do not send it and count as voting.
    pub(crate) voting_status: VotingStatus,
    /// The highest log version that it supports. The default for older builds is the first version.
    pub(crate) applies: u32,
    /// The cluster's log version in its applied log; the same default.
    pub(crate) log_version: u32,
}

impl<Context> Decode<Context> for Description {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        Ok(Description {
            cluster_id: Decode::decode(decoder)?,
            member_id: Decode::decode(decoder)?,
            leader: Decode::decode(decoder)?,
            members: Decode::decode(decoder)?,
            term: optional_last(decoder)?.unwrap_or(None),
            last_index: optional_last(decoder)?.unwrap_or(u64::MAX),
            voting_status: optional_last(decoder)?.unwrap_or(VotingStatus::Votes),
            applies: optional_last(decoder)?.unwrap_or(mvcc::LOG_VERSION_FIRST),
            log_version: optional_last(decoder)?.unwrap_or(mvcc::LOG_VERSION_FIRST),
        })
    }
}

bincode::impl_borrow_decode!(Description);

/// Decodes an optional last field; `None`: the message ends before it, because the sender is an older build. Works only
/// for the last field of a message that is decoded from a slice.
fn optional_last<Context, D: Decoder<Context = Context>, T: Decode<Context>>(
    decoder: &mut D,
) -> Result<Option<T>, DecodeError> {
    if decoder.reader().peek_read(1).is_none() { Ok(None) } else { T::decode(decoder).map(Some) }
}

/// Used in a list, so no field can be added. Further data about members goes to the end of `Description`.
#[derive(Debug, Clone, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub struct MemberRecord {
    pub id: u64,
    pub name: String,
    pub peer_urls: Vec<String>,
    pub client_urls: Vec<String>,
    pub is_learner: bool,
}

pub(crate) fn to_bytes<T: bincode::Encode>(value: &T) -> Bytes {
    bincode::encode_to_vec(value, bincode_config()).expect("a Vec takes every byte").into()
}

/// Later bytes belong to a newer version and are ignored.
pub(crate) fn from_bytes<T: Decode<()>>(bytes: &[u8], what: &'static str) -> Decoded<T> {
    match bincode::decode_from_slice(bytes, bincode_config()) {
        Ok((value, _)) => Ok(value),
        Err(DecodeError::UnexpectedVariant { .. }) => Err(unknown(what)),
        Err(_) => Err(malformed(what)),
    }
}
