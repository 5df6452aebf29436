//! The replicated key space: a pure function of the log.
//!
//! Invariants:
//! - Nothing under `Store::apply` reads a clock, randomness, the environment, hash order or a file.
//! - Two stores that applied the same proposals give the same answers and have the same `state_hash`, whenever their
//!   rows were flushed or their garbage was removed.
//! - A record that cannot be read (`RecordsError`) is never an answer; it stops the member.
//!
//! Not here: Raft, gRPC, lease time.

mod keys;

mod command;
mod reply;

mod check;

mod codec;
mod encoding;
mod log_version;

mod store;

mod auth;
mod authorize;
mod permissions;
mod tokens;

mod work;

mod leases;

mod index;
mod record;
mod space;

mod measure;
mod pieces;
mod range;

mod ahead;
mod events;
mod history;
mod recent;

mod hash;

mod meta;
mod restore;
mod rows;
mod saved;
mod unflushed;

#[doc(hidden)]
pub mod planted;

pub use auth::{RoleView, UserView};
pub use authorize::Operation;
pub use check::{
    CheckError, LEASE_TTL_S_MAX, TXN_DEPTH_MAX, check_delete_range, check_put, check_range, check_txn,
};
pub use command::{
    Access, AlarmAction, AlarmCommand, AlarmKind, AuthCommand, Caller, ClusterVersion, Command, Compact,
    Compare, CompareResult, CompareTarget, DeleteRange, LeaseCheckpoint, LeaseExpire, LeaseGrant,
    LeaseRemaining, LeaseRevoke, MemberAttributes, Op, Permission, Proposal, Put, RangeQuery, SortOrder,
    SortTarget, Txn,
};
pub use encoding::DecodeError;
pub use events::{Event, EventBatch, EventKind, EventsBound};
pub use hash::HashCursor;
#[doc(hidden)]
pub use history::RevisionReader;
pub use history::{History, HistoryPart, LongHistory, LongRevision, StoredHistory};
pub use keys::{KeyRange, KeyValue, Revision};
pub use log_version::{LOG_VERSION, LOG_VERSION_FIRST};
pub use measure::{Measuring, ReadSize};
pub use pieces::{Piece, RangeCursor};
#[doc(hidden)]
pub use recent::PackedRows;
pub use record::verify as verify_record;
pub use reply::{
    AlarmMember, Applied, ApplyError, AuthError, DeleteRangeReply, EventsError, HashKv, LeaseGrantReply,
    LeaseTime, LeaseView, OpReply, PutReply, RangeError, RangeReply, Reply, TxnReply,
};
pub use restore::{CheckpointError, RestoreError, newer};
pub use rows::{MemoryRecords, Records, RecordsError, Row, ScanBound, Scanned};
pub use saved::{Saved, SavedRecord};
pub use space::CheckpointSlice;
pub use store::{Applying, Limits, PlannedRead, Planning, ReadPlan, Store};
pub use tokens::{TokenDigest, TokenView};
