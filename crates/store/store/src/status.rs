//! The only file with gRPC codes and etcd's error texts. Every error response is created here.
//!
//! Invariants: each match is exhaustive, so a new error variant does not compile without a code. Clients compare the
//! texts byte by byte. If the `Display` of a lower-level error is etcd's text without the prefix, it is reused.

use mvcc::{ApplyError, AuthError, CheckError, EventsError, RangeError, RecordsError};
use replica::{FlushError, LeaseError, MembershipError, ProposeError, ReadError};
use tonic::{Code, Status};

use crate::budget::OverBudget;

/// Errors of the services themselves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refusal {
    /// An operation of a transaction without a request. The text is etcd's.
    #[error("key not found")]
    EmptyOperation,
    #[error("invalid sort option")]
    InvalidSort,
    #[error("no leader")]
    NoLeader,
    /// etcd accepts no connection at that time. Unlike `NoLeader`, this makes its clients try again.
    #[error("server is not ready to serve client requests")]
    Starting,
    #[error("rpc not supported for learner")]
    Learner,
    #[error("invalid auth token")]
    InvalidToken,
    #[error("authentication failed, invalid user ID or password")]
    AuthFailed,
    #[error("authentication is not enabled")]
    AuthNotEnabled,
    #[error("permission not given")]
    PermissionNotGiven,
    #[error("user name is empty")]
    UserEmpty,
    #[error("role name is empty")]
    RoleEmpty,
    #[error("given member URLs are invalid")]
    MemberUrls,
    #[error("wrong downgrade target version format")]
    DowngradeFormat,
    #[error("invalid downgrade target version")]
    DowngradeTarget,
    #[error("mvcc: database space exceeded")]
    NoSpace,
    #[error("request is too large")]
    TooLarge,
    #[error("too many requests")]
    TooManyRequests,
    #[error("too many watches (--max-watches)")]
    TooManyWatches,
    #[error("memory budget exceeded: the events of one revision are too large (--memory-budget-bytes)")]
    RevisionOverBudget,
    /// `UNAVAILABLE`, so that the client resumes its watches.
    #[error("the watch stream was not read while memory was short")]
    WatchNotRead,
    #[error("server stopped")]
    Stopped,
    /// All attempts failed.
    #[error("request timed out")]
    TimedOut,
}

/// A status with etcd's prefix.
fn etcd(code: Code, text: impl std::fmt::Display) -> Status {
    Status::new(code, format!("etcdserver: {text}"))
}

impl From<Refusal> for Status {
    fn from(refusal: Refusal) -> Status {
        let code = match refusal {
            Refusal::EmptyOperation
            | Refusal::TooLarge
            | Refusal::InvalidSort
            | Refusal::AuthFailed
            | Refusal::PermissionNotGiven
            | Refusal::UserEmpty
            | Refusal::RoleEmpty
            | Refusal::DowngradeFormat
            | Refusal::DowngradeTarget
            | Refusal::MemberUrls => Code::InvalidArgument,
            Refusal::NoLeader
            | Refusal::Starting
            | Refusal::Stopped
            | Refusal::TimedOut
            | Refusal::WatchNotRead => Code::Unavailable,
            Refusal::InvalidToken => Code::Unauthenticated,
            Refusal::AuthNotEnabled | Refusal::Learner => Code::FailedPrecondition,
            Refusal::NoSpace | Refusal::TooManyWatches | Refusal::RevisionOverBudget => {
                Code::ResourceExhausted
            }
            // etcd has no specific code for this error.
            Refusal::TooManyRequests => Code::Unknown,
        };
        etcd(code, refusal)
    }
}

impl From<OverBudget> for Status {
    fn from(error: OverBudget) -> Status {
        etcd(Code::ResourceExhausted, error)
    }
}

pub(crate) fn check(error: CheckError) -> Status {
    let code = match error {
        CheckError::EmptyKey
        | CheckError::ValueProvided
        | CheckError::LeaseProvided
        | CheckError::TooManyOps
        | CheckError::DuplicateKey => Code::InvalidArgument,
    };
    etcd(code, error)
}

pub(crate) fn apply(error: ApplyError) -> Status {
    let code = match &error {
        ApplyError::KeyNotFound => Code::InvalidArgument,
        ApplyError::Compacted | ApplyError::FutureRevision | ApplyError::LeaseTtlTooLarge => Code::OutOfRange,
        ApplyError::NoSpace | ApplyError::AnswerTooLong => Code::ResourceExhausted,
        ApplyError::TooMuchWork => Code::InvalidArgument,
        ApplyError::Corrupt => Code::DataLoss,
        ApplyError::LeaseNotFound => Code::NotFound,
        ApplyError::LeaseExists => Code::FailedPrecondition,
        ApplyError::Auth(error) => return auth(*error),
        ApplyError::Records(error) => return records(error),
    };
    etcd(code, error)
}

pub(crate) fn auth(error: AuthError) -> Status {
    let code = match error {
        AuthError::PermissionDenied => Code::PermissionDenied,
        AuthError::OldRevision
        | AuthError::UserEmpty
        | AuthError::RoleEmpty
        | AuthError::InvalidManagement => Code::InvalidArgument,
        AuthError::RootUserNotExist
        | AuthError::RootRoleNotExist
        | AuthError::UserAlreadyExist
        | AuthError::UserNotFound
        | AuthError::RoleAlreadyExist
        | AuthError::RoleNotFound
        | AuthError::RoleNotGranted
        | AuthError::NotEnabled
        | AuthError::PermissionNotGranted => Code::FailedPrecondition,
    };
    etcd(code, error)
}

pub(crate) fn range(error: RangeError) -> Status {
    match &error {
        RangeError::Compacted | RangeError::FutureRevision => etcd(Code::OutOfRange, error),
        RangeError::TooMuchWork => etcd(Code::InvalidArgument, error),
        RangeError::Records(error) => records(error),
    }
}

/// Outside a watch. A watch reports its compact revision instead.
pub(crate) fn events(error: EventsError) -> Status {
    match &error {
        EventsError::Compacted { .. } => etcd(Code::OutOfRange, error),
        EventsError::Records(error) => records(error),
    }
}

/// The member cannot read its own state. The replica stops the member; the client gets an error instead of a wrong
/// answer.
pub(crate) fn records(error: &RecordsError) -> Status {
    tracing::error!(%error, "failed to read the state file");
    Status::new(Code::DataLoss, format!("state of this member cannot be read: {error}"))
}

pub(crate) fn propose(error: ProposeError) -> Status {
    match &error {
        ProposeError::NoLeader => Refusal::NoLeader.into(),
        ProposeError::TooManyRequests => Refusal::TooManyRequests.into(),
        ProposeError::TooLarge { .. } => Refusal::TooLarge.into(),
        ProposeError::TooNew { .. } => etcd(Code::FailedPrecondition, error.to_string()),
        ProposeError::OutcomeUnknown { .. } => etcd(Code::Unavailable, "request timed out"),
        ProposeError::Stopped => Refusal::Stopped.into(),
    }
}

pub(crate) fn read(error: ReadError) -> Status {
    match &error {
        ReadError::NoLeader => Refusal::NoLeader.into(),
        ReadError::TooManyRequests => Refusal::TooManyRequests.into(),
        ReadError::LeaderChanged => etcd(Code::Unavailable, "leader changed"),
        ReadError::Timeout { .. } => etcd(Code::Unavailable, "request timed out"),
        ReadError::Stopped => Refusal::Stopped.into(),
    }
}

pub(crate) fn flush(error: FlushError) -> Status {
    match error {
        FlushError::TooManyRequests => Refusal::TooManyRequests.into(),
        FlushError::Stopped => Refusal::Stopped.into(),
    }
}

pub(crate) fn defragment(error: replica::DefragmentError) -> Status {
    match error {
        replica::DefragmentError::Flush(error) => flush(error),
        replica::DefragmentError::Failed(_) => Status::unknown(error.to_string()),
    }
}

pub(crate) fn lease(error: LeaseError) -> Status {
    match &error {
        LeaseError::NoLeader => Refusal::NoLeader.into(),
        LeaseError::Timeout { .. } => etcd(Code::Unavailable, "request timed out"),
        LeaseError::Stopped => Refusal::Stopped.into(),
    }
}

pub(crate) fn membership(error: MembershipError) -> Status {
    let code = match &error {
        MembershipError::MemberNotFound => Code::NotFound,
        MembershipError::MemberIdExists
        | MembershipError::PeerUrlExists
        | MembershipError::LearnerNotReady
        | MembershipError::MemberNotLearner
        | MembershipError::TooManyLearners
        | MembershipError::NotLeader
        | MembershipError::BadTransferee => Code::FailedPrecondition,
        MembershipError::InvalidUrls => Code::InvalidArgument,
        MembershipError::NotEnoughStartedMembers
        | MembershipError::LeaderTransferTimeout
        | MembershipError::InProgress => Code::Unknown,
        MembershipError::Unhealthy | MembershipError::NoLeader => Code::Unavailable,
        MembershipError::Timeout { .. } => return etcd(Code::Unavailable, "request timed out"),
        MembershipError::Stopped => return Refusal::Stopped.into(),
    };
    etcd(code, error)
}

/// The error of a lock or an election. etcd runs these through its own client, which loses the codes of etcd's errors.
/// Source: etcd client/v3 `ContextError`, server/etcdserver/api/v3lock.
pub(crate) fn recipe(status: Status) -> Status {
    if status.message().starts_with("etcdserver: ") { Status::unknown(status.message()) } else { status }
}

/// The cancel reason of a refused watch: the gRPC error as text.
pub(crate) fn cancel_reason(status: &Status) -> String {
    format!("rpc error: code = {} desc = {}", code_name(status.code()), status.message())
}

/// The log returned a reply of the wrong kind. This is a bug, but not worth a panic.
pub(crate) fn mismatched_reply() -> Status {
    Status::internal("the log returned a reply of the wrong kind")
}

/// Go's name of a code, as in its error texts and in the label `grpc_code`.
pub(crate) fn code_name(code: Code) -> &'static str {
    match code {
        Code::Ok => "OK",
        Code::Cancelled => "Canceled",
        Code::Unknown => "Unknown",
        Code::InvalidArgument => "InvalidArgument",
        Code::DeadlineExceeded => "DeadlineExceeded",
        Code::NotFound => "NotFound",
        Code::AlreadyExists => "AlreadyExists",
        Code::PermissionDenied => "PermissionDenied",
        Code::ResourceExhausted => "ResourceExhausted",
        Code::FailedPrecondition => "FailedPrecondition",
        Code::Aborted => "Aborted",
        Code::OutOfRange => "OutOfRange",
        Code::Unimplemented => "Unimplemented",
        Code::Internal => "Internal",
        Code::Unavailable => "Unavailable",
        Code::DataLoss => "DataLoss",
        Code::Unauthenticated => "Unauthenticated",
    }
}

/// Prefix of the codec's error for a message above the limit.
const TOO_LONG: &str = "Error, decoded message length too large: found ";

/// The error for a request stream that cannot be read further, with Go's text.
pub(crate) fn refused_message(status: Status) -> Status {
    too_long(&status).map_or(status, Status::resource_exhausted)
}

/// Go's text for the codec's "found F bytes, the limit is: L bytes".
pub(crate) fn too_long(status: &Status) -> Option<String> {
    if status.code() != Code::OutOfRange {
        return None;
    }
    let (found, rest) = status.message().strip_prefix(TOO_LONG)?.split_once(" bytes, the limit is: ")?;
    let (limit, _) = rest.split_once(' ')?;
    Some(format!("grpc: received message larger than max ({found} vs. {limit})"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_of_locks_keep_their_text_and_lose_their_code() {
        let lost = recipe(Refusal::NoSpace.into());
        assert_eq!(
            (lost.code(), lost.message()),
            (Code::Unknown, "etcdserver: mvcc: database space exceeded")
        );
        assert_eq!(recipe(mismatched_reply()).code(), Code::Internal);
    }

    /// Errors whose texts are defined in this file, and some of the lower-level ones.
    #[test]
    fn texts_and_codes_are_those_of_etcd() {
        let rows: [(Status, Code, &str); 15] = [
            (check(CheckError::EmptyKey), Code::InvalidArgument, "etcdserver: key is not provided"),
            (
                check(CheckError::TooManyOps),
                Code::InvalidArgument,
                "etcdserver: too many operations in txn request",
            ),
            (
                check(CheckError::DuplicateKey),
                Code::InvalidArgument,
                "etcdserver: duplicate key given in txn request",
            ),
            (apply(ApplyError::LeaseTtlTooLarge), Code::OutOfRange, "etcdserver: too large lease TTL"),
            (
                apply(ApplyError::Compacted),
                Code::OutOfRange,
                "etcdserver: mvcc: required revision has been compacted",
            ),
            (apply(ApplyError::LeaseNotFound), Code::NotFound, "etcdserver: requested lease not found"),
            (apply(ApplyError::LeaseExists), Code::FailedPrecondition, "etcdserver: lease already exists"),
            (
                apply(ApplyError::NoSpace),
                Code::ResourceExhausted,
                "etcdserver: mvcc: database space exceeded",
            ),
            (apply(ApplyError::Corrupt), Code::DataLoss, "etcdserver: corrupt cluster"),
            (
                range(RangeError::FutureRevision),
                Code::OutOfRange,
                "etcdserver: mvcc: required revision is a future revision",
            ),
            (auth(AuthError::PermissionDenied), Code::PermissionDenied, "etcdserver: permission denied"),
            (propose(ProposeError::TooManyRequests), Code::Unknown, "etcdserver: too many requests"),
            (membership(MembershipError::MemberNotFound), Code::NotFound, "etcdserver: member not found"),
            (Refusal::NoLeader.into(), Code::Unavailable, "etcdserver: no leader"),
            (Refusal::Learner.into(), Code::FailedPrecondition, "etcdserver: rpc not supported for learner"),
        ];
        for (status, code, text) in rows {
            assert_eq!((status.code(), status.message()), (code, text));
        }
        assert_eq!(
            cancel_reason(&auth(AuthError::PermissionDenied)),
            "rpc error: code = PermissionDenied desc = etcdserver: permission denied"
        );
    }

    #[test]
    fn a_message_that_is_too_long_is_refused_with_gos_text() {
        let text =
            "Error, decoded message length too large: found 3000000 bytes, the limit is: 2097152 bytes";
        assert_eq!(
            too_long(&Status::out_of_range(text)).as_deref(),
            Some("grpc: received message larger than max (3000000 vs. 2097152)")
        );
        let other = Status::out_of_range("etcdserver: mvcc: required revision has been compacted");
        assert_eq!(too_long(&other), None);
    }
}
