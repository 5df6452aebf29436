//! A queue of keys under a prefix, each with a lease. Locks and elections are built on it.
//!
//! The creation revision of a key is its position; the first key holds the lock. A waiting client watches only the key
//! before its own, so a release wakes one client. The creation revision also serves as a fencing token, because it
//! grows from holder to holder.
//! Keys and steps are the same as in etcd's `concurrency` package, so clients that implement the queue themselves can
//! take part.

use std::sync::Arc;

use bytes::Bytes;
use mvcc::{
    CheckError, Command, Compare, CompareResult, CompareTarget, DeleteRange, KeyRange, KeyValue, LeaseGrant,
    Op, OpReply, Put, RangeQuery, Reply, SortOrder, SortTarget, Txn,
};
use tonic::Status;

use crate::{
    context::{Context, Credentials},
    fair_queue::Connection,
    kv,
    status::{self, Refusal},
    watch_hub::inbox::{INBOX_ENTRIES_MAX, Inbox},
};

/// TTL of the lease for a client that names none. Source: etcd concurrency/session.go.
const SESSION_TTL_S: i64 = 60;

/// A queue, used with one client's credentials.
pub(crate) struct Queue {
    context: Arc<Context>,
    credentials: Credentials,
    connection: Option<Connection>,
    prefix: Bytes,
}

/// A client's position in the queue.
pub(crate) struct Position {
    pub key: Bytes,
    /// Creation revision of the key.
    pub revision: i64,
    pub lease: i64,
    /// The store's revision after the client entered.
    pub entered: i64,
    /// The key's value, if the client was in the queue before. `None` if it has just entered.
    pub value_before: Option<Bytes>,
}

impl Queue {
    pub(crate) fn new(
        context: Arc<Context>,
        (credentials, connection): (Credentials, Option<Connection>),
        name: &[u8],
    ) -> Queue {
        let mut prefix = name.to_vec();
        prefix.push(b'/');
        Queue { context, credentials, connection, prefix: prefix.into() }
    }

    /// Adds the client's key to the queue. A client that is already in the queue keeps its position.
    pub(crate) async fn enter(&self, lease: i64, value: Bytes) -> Result<Position, Status> {
        let lease = if lease == 0 { self.session().await? } else { lease };
        let key = Bytes::from([&self.prefix[..], format!("{lease:x}").as_bytes()].concat());
        let range = KeyRange::Key(key.clone());
        let missing = Compare {
            range: range.clone(),
            result: CompareResult::Equal,
            target: CompareTarget::CreateRevision(0),
        };
        let put = Put { key: key.clone(), value, lease, ..Put::default() };
        let txn = Txn {
            compare: vec![missing],
            success: vec![Op::Put(put)],
            failure: vec![Op::Range(RangeQuery::latest(range))],
        };
        let (revision, reply) = self.txn(txn).await?;
        if reply.succeeded {
            return Ok(Position { key, revision, lease, entered: revision, value_before: None });
        }
        let Some(OpReply::Range(found)) = reply.responses.into_iter().next() else {
            return Err(status::mismatched_reply());
        };
        let found = found.kvs.into_iter().next().ok_or_else(status::mismatched_reply)?;
        Ok(Position {
            key,
            revision: found.create_revision,
            lease,
            entered: revision,
            value_before: Some(found.value),
        })
    }

    /// Waits until all earlier keys are gone. Returns whether the client's own key still exists, that is, whether its
    /// lease is alive. If the wait fails or is cancelled, the key is deleted, because the client would not know that
    /// it holds the lock.
    pub(crate) async fn wait_until_first(&self, position: &Position) -> Result<bool, Status> {
        let mut guard = LeaveOnDrop { queue: Some(self), key: position.key.clone() };
        tokio::select! {
            waited = self.wait(position.revision) => waited?,
            () = self.context.shutdown.cancelled() => return Err(Refusal::Stopped.into()),
        }
        let own = self.one(RangeQuery::latest(KeyRange::Key(position.key.clone()))).await?;
        guard.queue = None;
        Ok(own.is_some())
    }

    async fn wait(&self, revision: i64) -> Result<(), Status> {
        let stream = self.context.hub.stream_id();
        loop {
            let Some(before) = self.before(revision).await? else { return Ok(()) };
            let range = KeyRange::Key(before.key);
            let listener = KeyListener::new(self.context.clone(), stream, range);
            // The earlier key may have been deleted before the listener was registered, so check again.
            if self.before(revision).await?.is_some_and(|now| now.key == *listener.range.start()) {
                listener.inbox.wake.notified().await;
            }
        }
    }

    /// The last key that was created before this revision.
    async fn before(&self, revision: i64) -> Result<Option<KeyValue>, Status> {
        let mut query = RangeQuery::latest(KeyRange::prefix(self.prefix.clone()));
        query.sort = Some((SortTarget::Create, SortOrder::Descend));
        query.max_create_revision = revision - 1;
        self.one(query).await
    }

    /// The key that was created first. It holds the lock.
    pub(crate) async fn first(&self) -> Result<Option<KeyValue>, Status> {
        let mut query = RangeQuery::latest(KeyRange::prefix(self.prefix.clone()));
        query.sort = Some((SortTarget::Create, SortOrder::Ascend));
        self.one(query).await
    }

    async fn one(&self, mut query: RangeQuery) -> Result<Option<KeyValue>, Status> {
        query.limit = 1;
        let authorized = self.context.gate.authorize(&self.context.caller(&self.credentials)?, query)?;
        Ok(kv::read(&self.context, &authorized).await?.reply.kvs.pop())
    }

    /// Listens to all changes in the queue.
    pub(crate) fn listen(&self) -> KeyListener {
        let stream = self.context.hub.stream_id();
        KeyListener::new(self.context.clone(), stream, KeyRange::prefix(self.prefix.clone()))
    }

    /// Runs `op` if the key still exists with this creation revision. Returns the store's revision and whether `op`
    /// ran.
    pub(crate) async fn if_held(&self, key: Bytes, revision: i64, op: Op) -> Result<(i64, bool), Status> {
        if key.is_empty() {
            return Err(status::check(CheckError::EmptyKey));
        }
        let target = CompareTarget::CreateRevision(revision);
        let held = Compare { range: KeyRange::Key(key), result: CompareResult::Equal, target };
        let txn = Txn { compare: vec![held], success: vec![op], failure: Vec::new() };
        let (revision, reply) = self.txn(txn).await?;
        Ok((revision, reply.succeeded))
    }

    /// Deletes the key.
    pub(crate) async fn leave(&self, key: Bytes) -> Result<i64, Status> {
        let size_bytes = key.len();
        let delete = DeleteRange { range: KeyRange::Key(key), prev_kv: false };
        Ok(self.write(size_bytes, Command::DeleteRange(delete)).await?.0)
    }

    async fn session(&self) -> Result<i64, Status> {
        let grant = LeaseGrant { id: rand::random_range(1..=i64::MAX), ttl_s: SESSION_TTL_S };
        self.write(size_of::<LeaseGrant>(), Command::LeaseGrant(grant)).await?;
        Ok(grant.id)
    }

    async fn txn(&self, txn: Txn) -> Result<(i64, mvcc::TxnReply), Status> {
        match self.write(size_bytes(&txn), Command::Txn(txn)).await? {
            (revision, Reply::Txn(reply)) => Ok((revision, reply)),
            _ => Err(status::mismatched_reply()),
        }
    }

    /// Takes a permit of the fair queue only for this write. A client that waits for a lock holds none.
    async fn write(&self, size_bytes: usize, command: Command) -> Result<(i64, Reply), Status> {
        let caller = self.context.caller(&self.credentials)?;
        self.context.write((caller, self.connection), size_bytes, command).await
    }
}

/// Size of keys and values. A client's message with the same content is slightly larger.
fn size_bytes(txn: &Txn) -> usize {
    let compared = txn.compare.iter().map(|compare| compare.range.start().len());
    let operations = txn.success.iter().chain(&txn.failure).map(|op| match op {
        Op::Put(put) => put.key.len() + put.value.len(),
        Op::DeleteRange(delete) => delete.range.start().len(),
        Op::Range(query) => query.range.start().len(),
        Op::Txn(nested) => size_bytes(nested),
    });
    compared.chain(operations).sum()
}

/// Deletes the key when the wait fails or its future is dropped.
struct LeaveOnDrop<'a> {
    queue: Option<&'a Queue>,
    key: Bytes,
}

impl Drop for LeaveOnDrop<'_> {
    fn drop(&mut self) {
        let Some(queue) = self.queue else { return };
        let queue = Queue {
            context: queue.context.clone(),
            credentials: queue.credentials.clone(),
            connection: queue.connection,
            prefix: queue.prefix.clone(),
        };
        let key = std::mem::take(&mut self.key);
        queue.context.tasks.clone().spawn_isolated("leaving a lock queue", async move {
            if let Err(status) = queue.leave(key).await {
                tracing::debug!(
                    error = status.message(),
                    "the key in a lock queue was not deleted and stays until its lease expires"
                );
            }
        });
    }
}

/// Wakes when a key in its range changes.
pub(crate) struct KeyListener {
    context: Arc<Context>,
    stream: u64,
    range: KeyRange,
    pub inbox: Arc<Inbox>,
}

impl KeyListener {
    fn new(context: Arc<Context>, stream: u64, range: KeyRange) -> KeyListener {
        let inbox = context.hub.inbox(INBOX_ENTRIES_MAX);
        context.hub.add(stream, 0, &range, &inbox);
        KeyListener { context, stream, range, inbox }
    }
}

impl Drop for KeyListener {
    fn drop(&mut self) {
        self.context.hub.remove(self.stream, 0, &self.range);
    }
}
