//! All commands that the log can contain, each with its caller.
//!
//! A command contains everything that its effect depends on, and nothing that differs between members: no time, random
//! number or plain password. Checks that need no state are in check.rs, the encoding is in codec.rs.

use crate::keys::KeyRange;
use crate::tokens::TokenDigest;
use bytes::Bytes;

/// The payload of one log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposal {
    /// Identifies the waiter on the proposing member; unique there.
    pub id: u64,
    /// The member whose client waits for the answer.
    pub member: u64,
    pub caller: Caller,
    pub command: Command,
}

/// The origin of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Caller {
    /// The store itself (lease expiry, alarms, member attributes), never a client.
    System,
    /// A client without an identity.
    Anonymous,
    /// A client whose token or certificate was checked when the users and roles were at `auth_revision`.
    User { name: String, auth_revision: u64 },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Has no effect; the proposer only needs its position in the log.
    Noop,
    Put(Put),
    DeleteRange(DeleteRange),
    Txn(Txn),
    Compact(Compact),
    LeaseGrant(LeaseGrant),
    LeaseRevoke(LeaseRevoke),
    LeaseExpire(LeaseExpire),
    LeaseCheckpoint(LeaseCheckpoint),
    Alarm(AlarmCommand),
    Auth(AuthCommand),
    MemberAttributes(MemberAttributes),
    ClusterVersion(ClusterVersion),
    /// From this entry on, the log may contain commands up to this log version (log_version.rs). A lower version has no
    /// effect.
    LogVersion {
        version: u32,
    },
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Put {
    pub key: Bytes,
    pub value: Bytes,
    /// 0 for none.
    pub lease: i64,
    pub prev_kv: bool,
    /// Keep the key's value; fails if the key does not exist.
    pub ignore_value: bool,
    /// Keep the key's lease; fails if the key does not exist.
    pub ignore_lease: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeleteRange {
    pub range: KeyRange,
    pub prev_kv: bool,
}

/// If all compares hold, `success` is executed, otherwise `failure`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Txn {
    pub compare: Vec<Compare>,
    pub success: Vec<Op>,
    pub failure: Vec<Op>,
}

impl Txn {
    /// Whether no operation, including nested ones, changes anything. Such a transaction needs no log entry.
    pub fn is_read_only(&self) -> bool {
        self.success.iter().chain(&self.failure).all(|op| match op {
            Op::Range(_) => true,
            Op::Put(_) | Op::DeleteRange(_) => false,
            Op::Txn(txn) => txn.is_read_only(),
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Op {
    Range(RangeQuery),
    Put(Put),
    DeleteRange(DeleteRange),
    Txn(Txn),
}

/// Holds if it holds for every key of the range. A range without keys is compared as one key with all fields zero.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Compare {
    pub range: KeyRange,
    pub result: CompareResult,
    pub target: CompareTarget,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompareResult {
    Equal,
    Greater,
    Less,
    NotEqual,
}

/// The field to compare, and the value to compare it with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CompareTarget {
    Version(i64),
    CreateRevision(i64),
    ModRevision(i64),
    /// Never holds for a missing key, not even with `NotEqual`.
    Value(Bytes),
    Lease(i64),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeQuery {
    pub range: KeyRange,
    /// 0 or less for no limit; applied after filters and sorting.
    pub limit: i64,
    /// 0 or less for the latest.
    pub revision: i64,
    /// `None`: in key order, which needs no sorting.
    pub sort: Option<(SortTarget, SortOrder)>,
    pub keys_only: bool,
    pub count_only: bool,
    /// The four bounds are inclusive; 0 is off.
    pub min_mod_revision: i64,
    pub max_mod_revision: i64,
    pub min_create_revision: i64,
    pub max_create_revision: i64,
}

impl RangeQuery {
    /// All of `range` at the latest revision.
    pub fn latest(range: KeyRange) -> RangeQuery {
        RangeQuery {
            range,
            limit: 0,
            revision: 0,
            sort: None,
            keys_only: false,
            count_only: false,
            min_mod_revision: 0,
            max_mod_revision: 0,
            min_create_revision: 0,
            max_create_revision: 0,
        }
    }

    /// Whether one of the four revision bounds is on.
    pub fn is_filtered(&self) -> bool {
        self.min_mod_revision != 0
            || self.max_mod_revision != 0
            || self.min_create_revision != 0
            || self.max_create_revision != 0
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SortTarget {
    Key,
    Version,
    Create,
    Mod,
    Value,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SortOrder {
    Ascend,
    Descend,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compact {
    pub revision: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseGrant {
    /// Chosen by the proposer; never 0.
    pub id: i64,
    /// At least the lowest TTL that the cluster grants.
    pub ttl_s: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseRevoke {
    pub id: i64,
}

/// Leases that expired on the leader of `term`. Ignored if the entry was written in another term, because a deposed
/// leader must not end leases that its successor has renewed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseExpire {
    pub ids: Vec<i64>,
    pub term: u64,
}

/// Remaining seconds of long leases, so that a new leader does not give them their full time again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseCheckpoint {
    pub leases: Vec<LeaseRemaining>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseRemaining {
    pub id: i64,
    pub remaining_s: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AlarmKind {
    /// The quota is used up: puts and lease grants are refused.
    NoSpace,
    /// Members have different data: all reads and writes of keys are refused.
    Corrupt,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AlarmAction {
    Activate,
    Deactivate,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AlarmCommand {
    pub action: AlarmAction,
    pub member: u64,
    /// `None` changes nothing.
    pub kind: Option<AlarmKind>,
}

/// Changes of users and roles, and logins. Passwords and tokens are hashed before; the store keeps the hashes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuthCommand {
    Enable,
    Disable,
    UserAdd {
        name: String,
        password_hash: Bytes,
        no_password: bool,
    },
    UserDelete {
        name: String,
    },
    UserChangePassword {
        name: String,
        password_hash: Bytes,
    },
    UserGrantRole {
        user: String,
        role: String,
    },
    UserRevokeRole {
        user: String,
        role: String,
    },
    RoleAdd {
        name: String,
    },
    RoleDelete {
        name: String,
    },
    RoleGrantPermission {
        role: String,
        permission: Permission,
    },
    RoleRevokePermission {
        role: String,
        range: KeyRange,
    },
    /// A user has logged in: the password was correct when users and roles were at `auth_revision`. Proposed only by
    /// the store itself, after it has compared the password.
    Token {
        name: String,
        digest: TokenDigest,
        auth_revision: u64,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Permission {
    pub access: Access,
    pub range: KeyRange,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Read,
    Write,
    ReadWrite,
}

/// Attributes that a member publishes to the others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberAttributes {
    pub member: u64,
    pub name: String,
    pub client_urls: Vec<String>,
}

/// The lowest version of all members, as `major.minor.patch`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterVersion {
    pub version: String,
}
