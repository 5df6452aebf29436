//! Calls to the etcd store: three transactions and one range.
//!
//! Invariants:
//! - A key is written only if its `mod_revision` is the expected one, so no update is lost.
//! - Writes that belong together (`ExtraOp`) are in one transaction, if they are in one store (etcd/overrides.rs).
//! - Reads without a revision are linearizable.
//! - `WriteError::OutcomeUnknown` means that a write may or may not have happened; no other error does.
//! - Keys have upstream's layout `/registry/<storage prefix>/[namespace/]name`.
//!
//! Not here: the values (object.rs), watching (feed.rs), encryption (etcd/encrypted.rs).

mod encrypted;
mod errors;
mod format;
mod overrides;
mod traced;
mod unreadable;

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use apimachinery::Value;
use apimachinery::kinds::Resource;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use wire::etcdserverpb as pb;
use wire::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use wire::etcdserverpb::{request_op, response_op};

use crate::encryption::Encryption;
use crate::record::Encoded;

pub(crate) use encrypted::Undecrypted;
pub use errors::{ReadError, WriteError, is_unreadable};
use errors::{read_error, write_error};
pub use format::stored_size_bytes;
pub use unreadable::{CorruptObject, Unreadable, decode};

/// Rows per request when a whole range is read. Upstream's pkg/storage/etcd3 `maxLimit` is 10 000; with smaller pages a
/// response has about 1 MiB.
const PAGE_ROWS: i64 = 1_000;
/// Half of etcd's default `--max-txn-ops`: a nested transaction may use what the one around it leaves.
pub const NESTED_OPERATIONS_MAX: usize = 64;
/// Timeout of a call to the store if the request allows more.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of objects that may share a lease, and how much longer a shared lease may live. Source: upstream
/// etcd3/lease_manager.go (1 000 objects, 5 % of the TTL and at most 60 s).
const LEASE_OBJECTS_MAX: u32 = 1_000;
const LEASE_REUSE_S_MAX: i64 = 60;
/// Outside of `/registry`, as in upstream.
const COMPACTION_KEY: &[u8] = b"compact_rev_key";

/// A value with the revision that wrote it.
#[derive(Debug, Clone)]
pub struct Stored {
    pub value: Bytes,
    pub revision: i64,
}

/// An operation on another key in the same transaction.
#[derive(Debug, Clone)]
pub enum ExtraOp {
    /// The key must not exist.
    Create { key: String, value: Bytes },
    /// The value must be the one written at `expected`.
    Delete { key: String, expected: i64 },
    /// The value must be the one written at `expected`; it is replaced.
    Replace { key: String, expected: i64, value: Bytes },
    /// The key must exist and is not changed.
    Exists { key: String },
    /// No key with this prefix may exist.
    Empty { prefix: String },
    /// More writes than a transaction can have conditions. No key with this prefix may have been written after
    /// `read_at`; the conditions of `operations` are not checked.
    Many { prefix: String, read_at: i64, operations: Vec<ExtraOp> },
}

impl ExtraOp {
    fn key(&self) -> &str {
        match self {
            ExtraOp::Create { key, .. }
            | ExtraOp::Delete { key, .. }
            | ExtraOp::Replace { key, .. }
            | ExtraOp::Exists { key }
            | ExtraOp::Empty { prefix: key }
            | ExtraOp::Many { prefix: key, .. } => key,
        }
    }

    fn compare(&self) -> pb::Compare {
        match self {
            ExtraOp::Create { key, .. } => unchanged_since(key, 0),
            ExtraOp::Delete { key, expected } | ExtraOp::Replace { key, expected, .. } => {
                unchanged_since(key, *expected)
            }
            ExtraOp::Exists { key } => {
                pb::Compare { result: CompareResult::Greater as i32, ..unchanged_since(key, 0) }
            }
            ExtraOp::Empty { prefix } => {
                pb::Compare { range_end: wire::prefix_end(prefix.as_bytes()), ..unchanged_since(prefix, 0) }
            }
            ExtraOp::Many { prefix, read_at, .. } => pb::Compare {
                result: CompareResult::Less as i32,
                range_end: wire::prefix_end(prefix.as_bytes()),
                ..unchanged_since(prefix, read_at + 1)
            },
        }
    }
}

#[derive(Debug)]
pub enum Created {
    At(i64),
    Exists,
    /// The condition of an extra operation failed.
    Conflict,
}

#[derive(Debug)]
pub enum Swapped {
    At(i64),
    /// The key has the expected revision, but the condition of an extra operation failed.
    Conflict,
    /// Another client has written the key; contains the current value, if any.
    Changed(Option<Stored>),
}

/// One page of a range, in key order.
#[derive(Debug)]
pub struct Page {
    pub rows: Vec<(Bytes, Stored)>,
    /// The store's revision at the time of the read, or the requested revision.
    pub revision: i64,
    pub more: bool,
}

impl Page {
    /// Where the next page begins.
    pub(crate) fn next_key(&self) -> Option<Bytes> {
        let (last, _) = self.rows.last().filter(|_| self.more)?;
        Some([&last[..], b"\0"].concat().into())
    }
}

/// A server's view of the key with which all servers coordinate compactions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct CompactionRound {
    version: i64,
    /// The store's revision at the end of the round; 0 before the first.
    revision: i64,
}

#[derive(Clone)]
pub struct Storage {
    client: wire::Client,
    /// `/registry`, without a trailing slash.
    prefix: String,
    lease: Arc<Mutex<Option<SharedLease>>>,
    /// The revision up to which an API server had compacted the store by this server's last round
    compacted: Arc<AtomicI64>,
    encryption: Option<Arc<Encryption>>,
    unreadable: Arc<Unreadable>,
    writes_protobuf: bool,
    /// Prefixes of keys that are in other stores.
    overrides: Arc<Vec<(String, Storage)>>,
}

/// The lease for new events.
#[derive(Debug, Clone, Copy)]
struct SharedLease {
    id: i64,
    ttl_s: i64,
    until: Instant,
    objects: u32,
}

impl Storage {
    pub fn new(client: wire::Client, prefix: &str) -> Storage {
        let prefix = format!("/{}", prefix.trim_matches('/'));
        Storage {
            client,
            prefix,
            lease: Arc::default(),
            encryption: None,
            compacted: Arc::default(),
            unreadable: Arc::default(),
            writes_protobuf: false,
            overrides: Arc::default(),
        }
    }

    /// `/registry/`, the prefix of all keys.
    pub fn root(&self) -> String {
        format!("{}/", self.prefix)
    }

    /// `/registry/pods/`: every object of a resource.
    pub fn resource_prefix(&self, resource: &Resource) -> String {
        format!("{}/{}/", self.prefix, resource.storage_prefix)
    }

    /// The store's key of an object; `item` is `namespace/name` or `name`.
    pub fn key(&self, resource: &Resource, item: &str) -> String {
        format!("{}/{}/{item}", self.prefix, resource.storage_prefix)
    }

    pub fn client(&self) -> &wire::Client {
        &self.client
    }

    pub fn unreadable(&self) -> &Unreadable {
        &self.unreadable
    }

    /// The revision that wrote a key, whatever its value is.
    pub async fn modified_at(&self, key: &str) -> Result<Option<i64>, ReadError> {
        let request =
            pb::RangeRequest { key: Bytes::from(key.to_owned()), keys_only: true, ..Default::default() };
        Ok(self.of(key).range(request).await?.rows.first().map(|(_, stored)| stored.revision))
    }

    /// The store's current revision, by a linearizable read without objects.
    pub async fn revision(&self) -> Result<i64, ReadError> {
        let request = pb::RangeRequest {
            key: Bytes::from(format!("{}/health", self.prefix)),
            count_only: true,
            ..Default::default()
        };
        Ok(self.range(request).await?.revision)
    }

    /// The current value of a key (linearizable), and the store's revision.
    pub async fn get(&self, key: &str) -> Result<(Option<Stored>, i64), ReadError> {
        let request = pb::RangeRequest { key: Bytes::from(key.to_owned()), limit: 1, ..Default::default() };
        let page = self.decrypt_page(self.of(key).range(request).await?).await?;
        Ok((page.rows.into_iter().next().map(|(_, stored)| stored), page.revision))
    }

    /// Rows with `start <= key < end of prefix`. With `revision` 0, reads the latest state (linearizable).
    async fn page_raw(&self, prefix: &str, start: Option<Bytes>, revision: i64) -> Result<Page, ReadError> {
        let request = pb::RangeRequest {
            key: start.unwrap_or_else(|| Bytes::from(prefix.to_owned())),
            range_end: wire::prefix_end(prefix.as_bytes()),
            limit: PAGE_ROWS,
            revision,
            ..Default::default()
        };
        let page = self.range(request).await?;
        Ok(Page { revision: if revision == 0 { page.revision } else { revision }, ..page })
    }

    /// Like `page_raw`, in the store of `prefix` and decrypted.
    pub(crate) async fn page(
        &self,
        prefix: &str,
        start: Option<Bytes>,
        revision: i64,
    ) -> Result<Page, ReadError> {
        self.decrypt_page(self.of(prefix).page_raw(prefix, start, revision).await?).await
    }

    /// Opens a watch stream that begins with the requests `first`, and returns the sender of further ones.
    pub(crate) async fn watch(
        &self,
        first: Vec<pb::watch_request::RequestUnion>,
    ) -> Result<(mpsc::Sender<pb::WatchRequest>, tonic::Streaming<pb::WatchResponse>), tonic::Status> {
        let (requests, outgoing) = mpsc::channel(16);
        let first: Vec<_> =
            first.into_iter().map(|request| pb::WatchRequest { request_union: Some(request) }).collect();
        let mut request = tonic::Request::new(tokio_stream::iter(first).chain(ReceiverStream::new(outgoing)));
        // A member without a leader must end the stream, so that another member can be used.
        request.metadata_mut().insert("hasleader", tonic::metadata::MetadataValue::from_static("true"));
        Ok((requests, self.client.watch.clone().watch(request).await?.into_inner()))
    }

    /// Fails if the store cannot be read at `revision`.
    pub(crate) async fn check_revision(&self, revision: i64) -> Result<(), ReadError> {
        let key = Bytes::from(self.root());
        self.range(pb::RangeRequest { key, revision, count_only: true, ..Default::default() }).await.map(drop)
    }

    /// All rows under `prefix` at one revision, read in pages.
    pub async fn list(&self, prefix: &str, revision: i64) -> Result<Page, ReadError> {
        self.decrypt_page(self.of(prefix).list_raw(prefix, revision).await?).await
    }

    async fn list_raw(&self, prefix: &str, revision: i64) -> Result<Page, ReadError> {
        let mut all = self.page_raw(prefix, None, revision).await?;
        while let Some(next) = all.next_key() {
            let page = self.page_raw(prefix, Some(next), all.revision).await?;
            all.more = page.more;
            all.rows.extend(page.rows);
        }
        Ok(all)
    }

    /// Returns values as stored, without decrypting them.
    async fn range(&self, request: pb::RangeRequest) -> Result<Page, ReadError> {
        let response = tokio::time::timeout(CALL_TIMEOUT, traced::range(&self.client, request))
            .await
            .map_err(|_| ReadError::Unavailable(format!("no answer within {} s", CALL_TIMEOUT.as_secs())))?
            .map_err(|status| read_error(&status))?;
        let revision = response.header.map(|header| header.revision).unwrap_or_default();
        let row =
            |kv: wire::mvccpb::KeyValue| (kv.key, Stored { value: kv.value, revision: kv.mod_revision });
        Ok(Page { rows: response.kvs.into_iter().map(row).collect(), revision, more: response.more })
    }

    /// Writes a key that must not exist.
    pub async fn create(
        &self,
        key: &str,
        value: Bytes,
        ttl_s: Option<i64>,
        extra: &[ExtraOp],
        deadline: Instant,
    ) -> Result<Created, WriteError> {
        let (value, lease) = (self.to_stored(key, value).await?, self.of(key).lease_for(ttl_s).await?);
        match self.swap_in_store(key, 0, put(key, value, lease), extra, deadline).await? {
            Swapped::At(revision) => Ok(Created::At(revision)),
            Swapped::Changed(_) => Ok(Created::Exists),
            Swapped::Conflict => Ok(Created::Conflict),
        }
    }

    /// Replaces the value that was written at `expected`.
    pub async fn update(
        &self,
        key: &str,
        expected: i64,
        value: Bytes,
        ttl_s: Option<i64>,
        extra: &[ExtraOp],
        deadline: Instant,
    ) -> Result<Swapped, WriteError> {
        let (value, lease) = (self.to_stored(key, value).await?, self.of(key).lease_for(ttl_s).await?);
        self.swap_in_store(key, expected, put(key, value, lease), extra, deadline).await
    }

    /// Deletes the value that was written at `expected`.
    pub async fn delete(
        &self,
        key: &str,
        expected: i64,
        extra: &[ExtraOp],
        deadline: Instant,
    ) -> Result<Swapped, WriteError> {
        self.swap_in_store(key, expected, delete(key), extra, deadline).await
    }

    /// Several operations that are executed only if all their conditions hold; returns `false` if one failed. An empty
    /// list succeeds. All keys must be in the same store.
    pub async fn write_all(&self, operations: &[ExtraOp], deadline: Instant) -> Result<bool, WriteError> {
        let Some(first) = operations.first() else { return Ok(true) };
        let writes = self.writes_of(operations).await?.into_iter();
        let request = pb::TxnRequest {
            compare: operations.iter().map(ExtraOp::compare).collect(),
            success: writes.map(|request| pb::RequestOp { request: Some(request) }).collect(),
            failure: Vec::new(),
        };
        Ok(self.of(first.key()).transact(request, deadline).await?.succeeded)
    }

    /// The encrypted writes of extra operations.
    async fn writes_of(&self, extra: &[ExtraOp]) -> Result<Vec<request_op::Request>, WriteError> {
        let mut writes = Vec::with_capacity(extra.len());
        for extra in extra {
            match extra {
                ExtraOp::Create { key, value } | ExtraOp::Replace { key, value, .. } => {
                    writes.push(put(key, self.to_stored(key, value.clone()).await?, 0));
                }
                ExtraOp::Delete { key, .. } => writes.push(delete(key)),
                ExtraOp::Exists { .. } | ExtraOp::Empty { .. } => {}
                ExtraOp::Many { operations, .. } => {
                    for part in operations.chunks(NESTED_OPERATIONS_MAX) {
                        let part = Box::pin(self.writes_of(part)).await?.into_iter();
                        let success = part.map(|request| pb::RequestOp { request: Some(request) }).collect();
                        writes.push(request_op::Request::RequestTxn(pb::TxnRequest {
                            success,
                            ..Default::default()
                        }));
                    }
                }
            }
        }
        Ok(writes)
    }

    async fn transact(
        &self,
        request: pb::TxnRequest,
        deadline: Instant,
    ) -> Result<pb::TxnResponse, WriteError> {
        let deadline = deadline.min(Instant::now() + CALL_TIMEOUT);
        let response = tokio::time::timeout_at(deadline, traced::txn(&self.client, request))
            .await
            .map_err(|_| WriteError::OutcomeUnknown("the store did not answer in time".to_owned()))?;
        response.map_err(|status| write_error(&status))
    }

    /// If `key` has the revision `expected` and the conditions of the extra operations hold, writes everything;
    /// otherwise reads the key.
    async fn swap(
        &self,
        key: &str,
        expected: i64,
        write: request_op::Request,
        extra: &[ExtraOp],
        deadline: Instant,
    ) -> Result<Swapped, WriteError> {
        let read = pb::RangeRequest { key: Bytes::from(key.to_owned()), limit: 1, ..Default::default() };
        let operation = |request| pb::RequestOp { request: Some(request) };
        let mut operations = vec![write];
        operations.extend(self.writes_of(extra).await?);
        let compares = std::iter::once(unchanged_since(key, expected));
        let request = pb::TxnRequest {
            compare: compares.chain(extra.iter().map(ExtraOp::compare)).collect(),
            success: operations.into_iter().map(operation).collect(),
            failure: vec![operation(request_op::Request::RequestRange(read))],
        };
        let response = self.transact(request, deadline).await?;
        if response.succeeded {
            return Ok(Swapped::At(response.header.map(|header| header.revision).unwrap_or_default()));
        }
        let current = read_back(response.responses);
        if current.as_ref().map_or(0, |kv| kv.mod_revision) == expected {
            return Ok(Swapped::Conflict);
        }
        let Some(kv) = current else { return Ok(Swapped::Changed(None)) };
        let value = self.decrypt(&kv.key, kv.value).await?;
        Ok(Swapped::Changed(Some(Stored { value, revision: kv.mod_revision })))
    }

    /// One round of `compaction::run`: the server that increments the shared key compacts up to the revision of its
    /// previous round.
    pub(crate) async fn compact_round(
        &self,
        round: CompactionRound,
    ) -> Result<CompactionRound, tonic::Status> {
        let key = Bytes::from_static(COMPACTION_KEY);
        let compare = pb::Compare {
            result: CompareResult::Equal as i32,
            target: CompareTarget::Version as i32,
            key: key.clone(),
            target_union: Some(TargetUnion::Version(round.version)),
            ..Default::default()
        };
        let put = pb::PutRequest {
            key: key.clone(),
            value: Bytes::from(round.revision.to_string()),
            ..Default::default()
        };
        let read = pb::RangeRequest { key, limit: 1, ..Default::default() };
        let request = pb::TxnRequest {
            compare: vec![compare],
            success: vec![pb::RequestOp { request: Some(request_op::Request::RequestPut(put)) }],
            failure: vec![pb::RequestOp { request: Some(request_op::Request::RequestRange(read)) }],
        };
        let mut kv = self.client.kv.clone();
        let response = kv.txn(request).await?.into_inner();
        let revision = response.header.map(|header| header.revision).unwrap_or_default();
        if !response.succeeded {
            let theirs = read_back(response.responses).unwrap_or_default();
            let compacted = std::str::from_utf8(&theirs.value).ok().and_then(|text| text.parse().ok());
            self.compacted.store(compacted.unwrap_or_default(), Ordering::Relaxed);
            return Ok(CompactionRound { version: theirs.version, revision });
        }
        if round.revision > 0 {
            let request = pb::CompactionRequest { revision: round.revision, ..Default::default() };
            kv.compact(request).await?;
            self.compacted.store(round.revision, Ordering::Relaxed);
        }
        Ok(CompactionRound { version: round.version + 1, revision })
    }

    /// Whether the store of `resource` is known to have compacted `revision`.
    pub(crate) fn has_compacted(&self, resource: &Resource, revision: i64) -> bool {
        revision < self.of(&self.resource_prefix(resource)).compacted.load(Ordering::Relaxed)
    }

    /// A lease of at least `ttl_s`, shared by all values written within a short time; 0: none.
    async fn lease_for(&self, ttl_s: Option<i64>) -> Result<i64, WriteError> {
        let Some(ttl_s) = ttl_s.filter(|ttl_s| *ttl_s > 0) else { return Ok(0) };
        if let Some(id) = self.take_shared_lease(ttl_s) {
            return Ok(id);
        }
        let reuse_s = (ttl_s / 20).clamp(1, LEASE_REUSE_S_MAX);
        let mut lease = self.client.lease.clone();
        let request = pb::LeaseGrantRequest { ttl: ttl_s + reuse_s, id: 0 };
        let granted = tokio::time::timeout(CALL_TIMEOUT, Box::pin(lease.lease_grant(request)))
            .await
            .map_err(|_| WriteError::Refused("no lease granted in time, nothing was written".to_owned()))?
            .map_err(|status| WriteError::Refused(format!("no lease granted: {}", status.message())))?
            .into_inner();
        let until = Instant::now() + Duration::from_secs(reuse_s.unsigned_abs());
        *self.lease.lock() = Some(SharedLease { id: granted.id, ttl_s, until, objects: 1 });
        Ok(granted.id)
    }

    fn take_shared_lease(&self, ttl_s: i64) -> Option<i64> {
        let mut shared = self.lease.lock();
        let lease = shared.as_mut()?;
        if lease.ttl_s != ttl_s || lease.objects >= LEASE_OBJECTS_MAX || Instant::now() >= lease.until {
            return None;
        }
        lease.objects += 1;
        Some(lease.id)
    }
}

/// The stored text: the tree without `metadata.resourceVersion`, which the store keeps as the revision.
pub fn encode(value: &Value) -> Bytes {
    Encoded::of(value).text().clone()
}

/// The row that a transaction has read after its compare failed.
fn read_back(responses: Vec<pb::ResponseOp>) -> Option<wire::mvccpb::KeyValue> {
    responses.into_iter().find_map(|response| match response.response {
        Some(response_op::Response::ResponseRange(range)) => range.kvs.into_iter().next(),
        _ => None,
    })
}

fn put(key: &str, value: Bytes, lease: i64) -> request_op::Request {
    request_op::Request::RequestPut(pb::PutRequest {
        key: Bytes::from(key.to_owned()),
        value,
        lease,
        ..Default::default()
    })
}

fn delete(key: &str) -> request_op::Request {
    let key = Bytes::from(key.to_owned());
    request_op::Request::RequestDeleteRange(pb::DeleteRangeRequest { key, ..Default::default() })
}

/// 0: the key does not exist.
fn unchanged_since(key: &str, revision: i64) -> pb::Compare {
    pb::Compare {
        result: CompareResult::Equal as i32,
        target: CompareTarget::Mod as i32,
        key: Bytes::from(key.to_owned()),
        target_union: Some(TargetUnion::ModRevision(revision)),
        ..Default::default()
    }
}
