//! Calls of the KV service as functions, for an API server in the member's own process.
//!
//! An API server reads or writes the store for nearly every request, and the layers of gRPC cost more than such a call
//! itself. Not here: how the member counts, limits and authorizes these calls (crate `store`), which is as for all
//! others.

use std::{future::Future, pin::Pin};

use tonic::Status;

use crate::etcdserverpb as pb;

/// What a call will answer.
pub type Answering<'a, T> = Pin<Box<dyn Future<Output = Result<T, Status>> + Send + 'a>>;

/// A member that can be called without messages.
pub trait Direct: Send + Sync {
    fn range(&self, request: pb::RangeRequest) -> Answering<'_, pb::RangeResponse>;
    fn txn(&self, request: pb::TxnRequest) -> Answering<'_, pb::TxnResponse>;
}
