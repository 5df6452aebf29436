//! Errors of the store, and the responses that they cause.

use apimachinery::status::{Cause, Status};
use apirequest::options::IGNORE_READ_ERROR;

use super::CorruptObject;

/// The cause in the response to a request that has met an unreadable object.
const READ_ERROR: &str = "StorageReadError";

#[derive(Debug, Clone, thiserror::Error)]
pub enum ReadError {
    #[error("the store did not answer: {0}")]
    Unavailable(String),
    #[error(transparent)]
    Unreadable(#[from] CorruptObject),
    /// The requested revision was compacted.
    #[error("etcdserver: mvcc: required revision has been compacted")]
    Compacted,
    #[error("etcdserver: mvcc: required revision is a future revision")]
    FutureRevision,
    #[error("the store refused the read: {0}")]
    Refused(String),
}

#[derive(Debug, Clone, thiserror::Error)]
pub enum WriteError {
    /// The write may or may not have happened, now or later.
    #[error("the outcome of the write is unknown, it may still take effect: {0}")]
    OutcomeUnknown(String),
    #[error("etcdserver: request is too large")]
    TooLarge,
    #[error("etcdserver: too many requests")]
    TooManyRequests,
    #[error("the store refused the write: {0}")]
    Refused(String),
    /// Nothing was written, and the key's current value is unreadable.
    #[error(transparent)]
    Unreadable(#[from] CorruptObject),
}

pub(super) fn read_error(status: &tonic::Status) -> ReadError {
    let text = status.message().to_owned();
    match status.code() {
        tonic::Code::OutOfRange if text.contains("compacted") => ReadError::Compacted,
        tonic::Code::OutOfRange => ReadError::FutureRevision,
        tonic::Code::InvalidArgument
        | tonic::Code::PermissionDenied
        | tonic::Code::Unauthenticated
        | tonic::Code::Unimplemented
        | tonic::Code::FailedPrecondition => ReadError::Refused(text),
        _ => ReadError::Unavailable(text),
    }
}

/// Only errors that the store returns *before* it proposes anything are definite.
pub(super) fn write_error(status: &tonic::Status) -> WriteError {
    let text = status.message().to_owned();
    match status.code() {
        tonic::Code::InvalidArgument if text.contains("too large") => WriteError::TooLarge,
        // etcd returns this error with the code Unknown.
        tonic::Code::ResourceExhausted | tonic::Code::Unknown if text == "etcdserver: too many requests" => {
            WriteError::TooManyRequests
        }
        tonic::Code::ResourceExhausted
        | tonic::Code::InvalidArgument
        | tonic::Code::PermissionDenied
        | tonic::Code::Unauthenticated
        | tonic::Code::Unimplemented
        | tonic::Code::FailedPrecondition
        | tonic::Code::NotFound => WriteError::Refused(text),
        _ => WriteError::OutcomeUnknown(text),
    }
}

/// Converts errors of the store to responses.
impl From<ReadError> for Status {
    fn from(error: ReadError) -> Status {
        match &error {
            ReadError::Unavailable(_) => Status::timeout(&error, 1),
            ReadError::Compacted => Status::expired("The resourceVersion for the provided list is too old."),
            ReadError::FutureRevision | ReadError::Refused(_) => Status::internal(&error),
            ReadError::Unreadable(corrupt) => unreadable(corrupt),
        }
    }
}

impl From<WriteError> for Status {
    fn from(error: WriteError) -> Status {
        match &error {
            WriteError::OutcomeUnknown(_) => Status::timeout(&error, 1),
            WriteError::TooLarge => Status::request_entity_too_large(&error),
            WriteError::TooManyRequests => Status::too_many_requests(error.to_string(), 1),
            WriteError::Refused(_) => Status::internal(&error),
            WriteError::Unreadable(corrupt) => unreadable(corrupt),
        }
    }
}

fn unreadable(corrupt: &CorruptObject) -> Status {
    let message =
        format!("repair the stored value, or delete the object with the option {IGNORE_READ_ERROR}=true");
    let cause = Cause { reason: READ_ERROR.to_owned(), message, ..Cause::default() };
    Status::internal(format!("{corrupt}; {}", cause.message)).with_cause(cause)
}

/// Whether a request has failed because of an unreadable object.
pub fn is_unreadable(status: &Status) -> bool {
    status.has_cause(READ_ERROR)
}
