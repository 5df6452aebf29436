//! The KV service: reads at a revision, writes through the log.
//!
//! Invariants: a linearizable read waits for the barrier (`catch_up`) before it resolves its caller and reads. A long
//! read is done in chunks at one revision, so it delays neither writes nor other reads. The memory for an answer is
//! reserved before its records are read or its write is proposed. Not here: `RangeStream` (kv/range_stream.rs).

mod range_stream;

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

use futures_util::future::BoxFuture;
use mvcc::{
    Caller, Command, Compact, KeyValue, OpReply, PlannedRead, RangeError, RangeQuery, RangeReply, ReadPlan,
    Reply, TxnReply,
};
use prost::Message as _;
use tonic::{Request, Response, Status};
use wire::etcdserverpb::{self as pb, kv_server::Kv};

use crate::{
    backlog::CallBacklog,
    context::{Context, Learner},
    convert,
    fair_queue::Connection,
    gate::{Authorized, ChunkError, READS_AT_ONCE_MAX, ReadTxn},
    long::{self, MESSAGE_SIZE_BYTES_MAX as ANSWER_SIZE_BYTES_MAX, Room},
    status::{self, Refusal},
};
use range_stream::RangeStream;

/// Most rows examined and bytes copied while the state is locked once.
pub(crate) const CHUNK_ROWS_MAX: usize = 2000;
pub(crate) const CHUNK_SIZE_BYTES: usize = 1024 * 1024;
/// How often a read of the latest state starts again after a compaction has removed its revision.
const READ_ATTEMPTS_MAX: usize = 3;
/// More rows are sorted on another thread.
const SORTED_HERE_ROWS_MAX: usize = 10_000;
/// How often a physical compaction checks whether it is done.
const COMPACTION_POLL: Duration = Duration::from_millis(10);

#[derive(Clone)]
pub(crate) struct KvService {
    pub context: Arc<Context>,
}

#[tonic::async_trait]
impl Kv for KvService {
    type RangeStreamStream = RangeStream;

    async fn range(&self, request: Request<pb::RangeRequest>) -> Result<Response<pb::RangeResponse>, Status> {
        let learner = if request.get_ref().serializable { Learner::Serves } else { Learner::Refuses };
        let (connection, backlog) = (Connection::of(&request), CallBacklog::of(&request));
        let (credentials, request) = self.context.precheck_owned(request, learner)?;
        let parsed = convert::range(request)?;
        let timer = self.context.metrics.requests.begin("Range");
        self.context.catch_up(parsed.freshness).await?;
        let _share = backlog.reserve().await?;
        let caller = self.context.caller(&credentials)?;
        self.context.metrics.ranges.fetch_add(1, Relaxed);
        let begin = Instant::now();
        let reading = async {
            let allowed = self.context.gate.authorize(&caller, parsed.query)?;
            let room = Room::reserve(&self.context.budget, allowed.size().await, connection).await?;
            Ok::<_, Status>((room, read(&self.context, &allowed).await?))
        };
        let reply = reading.await;
        self.context.metrics.range[usize::from(reply.is_ok())].observe(begin.elapsed());
        let (room, Measured { reply, size_bytes }) = reply?;
        timer.succeed();
        let header = self.context.header(reply.revision);
        self.respond(room, size_bytes, move || convert::range_response(header, reply)).await
    }

    async fn range_stream(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Result<Response<RangeStream>, Status> {
        range_stream::open(self.context.clone(), request).await.map(long::respond_with_stream)
    }

    async fn put(&self, request: Request<pb::PutRequest>) -> Result<Response<pb::PutResponse>, Status> {
        let (connection, size_bytes) = (Connection::of(&request), request.get_ref().encoded_len());
        let (caller, put) = self.context.admit_parsed(request, Learner::Refuses, convert::put)?;
        match self.write((caller, connection), size_bytes, Command::Put(put)).await? {
            (room, revision, Reply::Put(reply)) => {
                let header = self.context.header(revision);
                let size_bytes = reply.prev.as_ref().map_or(0, KeyValue::size_bytes);
                self.respond(room, size_bytes, move || convert::put_response(header, reply)).await
            }
            _ => Err(status::mismatched_reply()),
        }
    }

    async fn delete_range(
        &self,
        request: Request<pb::DeleteRangeRequest>,
    ) -> Result<Response<pb::DeleteRangeResponse>, Status> {
        let (connection, size_bytes) = (Connection::of(&request), request.get_ref().encoded_len());
        let (caller, delete) = self.context.admit_parsed(request, Learner::Refuses, convert::delete_range)?;
        match self.write((caller, connection), size_bytes, Command::DeleteRange(delete)).await? {
            (room, revision, Reply::DeleteRange(reply)) => {
                let header = self.context.header(revision);
                let size_bytes = reply.prev_kvs.iter().map(KeyValue::size_bytes).sum();
                self.respond(room, size_bytes, move || convert::delete_response(header, reply)).await
            }
            _ => Err(status::mismatched_reply()),
        }
    }

    async fn txn(&self, request: Request<pb::TxnRequest>) -> Result<Response<pb::TxnResponse>, Status> {
        let (connection, backlog) = (Connection::of(&request), CallBacklog::of(&request));
        let (credentials, request) = self.context.precheck_owned(request, Learner::Refuses)?;
        let size_bytes = request.encoded_len();
        let parsed = convert::txn(request, self.context.config.txn_operations_max)?;
        let _share;
        let (room, revision, Measured { reply, size_bytes }) = if parsed.txn.is_read_only() {
            let timer = self.context.metrics.requests.begin("ReadonlyTxn");
            self.context.catch_up(parsed.freshness).await?;
            _share = backlog.reserve().await?;
            let caller = self.context.caller(&credentials)?;
            let allowed = self.context.gate.authorize(&caller, ReadTxn(parsed.txn))?;
            read_txn(&self.context, &allowed, connection).await.inspect(|_| timer.succeed())?
        } else {
            let caller = self.context.caller(&credentials)?;
            match self.write((caller, connection), size_bytes, Command::Txn(parsed.txn)).await? {
                (room, revision, Reply::Txn(reply)) => {
                    (room, revision, Measured { size_bytes: txn_size_bytes(&reply), reply })
                }
                _ => return Err(status::mismatched_reply()),
            }
        };
        let header = self.context.header(revision);
        self.respond(room, size_bytes, move || convert::txn_response(header, reply)).await
    }

    async fn compact(
        &self,
        request: Request<pb::CompactionRequest>,
    ) -> Result<Response<pb::CompactionResponse>, Status> {
        let caller = self.context.admit(&request, Learner::Refuses)?;
        let pb::CompactionRequest { revision, physical } = request.into_inner();
        let (current, _) = self.context.propose(caller, Command::Compact(Compact { revision })).await?;
        if physical {
            while self.context.gate.compaction_pending() {
                tokio::select! {
                    () = tokio::time::sleep(COMPACTION_POLL) => {}
                    () = self.context.shutdown.cancelled() => return Err(Refusal::Stopped.into()),
                }
            }
        }
        Ok(Response::new(pb::CompactionResponse { header: Some(self.context.header(current)) }))
    }
}

/// A reply and the approximate size of its message.
pub(crate) struct Measured<T> {
    pub reply: T,
    size_bytes: usize,
}

/// Reads in chunks and returns one reply.
pub(crate) async fn read(
    context: &Context,
    authorized: &Authorized<RangeQuery>,
) -> Result<Measured<RangeReply>, Status> {
    for _ in 0..READ_ATTEMPTS_MAX {
        match read_in_chunks(context, authorized).await {
            // A compaction removed the revision meanwhile. The latest state has another revision now, so read again.
            Err(ChunkError::Range(RangeError::Compacted)) if authorized.query().revision <= 0 => {}
            result => return Ok(result?),
        }
    }
    Err(Refusal::TimedOut.into())
}

/// The memory for the answer, the store's revision and the reply. Compares and reads are done in chunks, at one
/// revision.
async fn read_txn(
    context: &Context,
    authorized: &Authorized<ReadTxn>,
    connection: Option<Connection>,
) -> Result<(Room, i64, Measured<TxnReply>), Status> {
    for attempt in 1..=READ_ATTEMPTS_MAX {
        let plan = match authorized.plan().await {
            // A compaction has passed the compares, or a revision that the client named: then every attempt fails.
            Err(ChunkError::Range(RangeError::Compacted)) if attempt < READ_ATTEMPTS_MAX => continue,
            plan => plan?,
        };
        let room = Room::reserve(&context.budget, authorized.size(&plan).await, connection).await?;
        let mut left_bytes = ANSWER_SIZE_BYTES_MAX;
        match run_plan(context, authorized, &plan, &mut left_bytes).await {
            // A compaction removed the revision. If the client named that revision itself, the next plan fails.
            Err(ChunkError::Range(RangeError::Compacted)) => {}
            result => {
                let size_bytes = ANSWER_SIZE_BYTES_MAX - left_bytes;
                return Ok((room, plan.revision, Measured { reply: result?, size_bytes }));
            }
        }
    }
    // Reading in a single chunk instead would block apply for as long as a large read takes.
    Err(Refusal::TimedOut.into())
}

fn run_plan<'a>(
    context: &'a Context,
    authorized: &'a Authorized<ReadTxn>,
    plan: &'a ReadPlan,
    left_bytes: &'a mut usize,
) -> BoxFuture<'a, Result<TxnReply, ChunkError>> {
    Box::pin(async move {
        let mut responses = Vec::with_capacity(plan.reads.len());
        for (number, read) in (1..).zip(&plan.reads) {
            if number % READS_AT_ONCE_MAX == 0 || matches!(read, PlannedRead::Txn(_)) {
                tokio::task::yield_now().await;
            }
            responses.push(match read {
                PlannedRead::Range(query) => {
                    let reply = read_bounded(context, &authorized.part(query.clone()), left_bytes).await?;
                    OpReply::Range(RangeReply { revision: plan.revision, ..reply })
                }
                PlannedRead::Txn(nested) => {
                    OpReply::Txn(run_plan(context, authorized, nested, left_bytes).await?)
                }
            });
        }
        Ok(TxnReply { succeeded: plan.succeeded, responses })
    })
}

async fn read_in_chunks(
    context: &Context,
    authorized: &Authorized<RangeQuery>,
) -> Result<Measured<RangeReply>, ChunkError> {
    let mut left_bytes = ANSWER_SIZE_BYTES_MAX;
    let reply = read_bounded(context, authorized, &mut left_bytes).await?;
    Ok(Measured { reply, size_bytes: ANSWER_SIZE_BYTES_MAX - left_bytes })
}

fn txn_size_bytes(reply: &TxnReply) -> usize {
    let size_bytes = |kvs: &[KeyValue]| kvs.iter().map(KeyValue::size_bytes).sum();
    let responses = reply.responses.iter().map(|response| match response {
        OpReply::Range(reply) => size_bytes(&reply.kvs),
        OpReply::Put(reply) => reply.prev.as_ref().map_or(0, KeyValue::size_bytes),
        OpReply::DeleteRange(reply) => size_bytes(&reply.prev_kvs),
        OpReply::Txn(reply) => txn_size_bytes(reply),
    });
    responses.sum()
}

/// Subtracts the size of the reply from `left_bytes`.
async fn read_bounded(
    context: &Context,
    authorized: &Authorized<RangeQuery>,
    left_bytes: &mut usize,
) -> Result<RangeReply, ChunkError> {
    let mut cursor = authorized.cursor();
    let (kvs, revision) = authorized.chunk(&mut cursor, CHUNK_ROWS_MAX, CHUNK_SIZE_BYTES).await?;
    take(left_bytes, &kvs)?;
    let mut reply = RangeReply { kvs, more: false, count: 0, revision };
    while !cursor.is_done() {
        if cursor.unsorted() > SORTED_HERE_ROWS_MAX {
            // Sort on another thread: this one also sends heartbeats.
            let sorting = context.config.surroundings.blocking(move || {
                cursor.arrange();
                cursor
            });
            cursor = sorting.await.map_err(|error| Status::internal(error.to_string()))?;
        } else {
            cursor.arrange();
        }
        tokio::task::yield_now().await;
        let (kvs, _) = authorized.chunk(&mut cursor, CHUNK_ROWS_MAX, CHUNK_SIZE_BYTES).await?;
        take(left_bytes, &kvs)?;
        reply.kvs.extend(kvs);
    }
    reply.more = cursor.more();
    reply.count = cursor.count();
    Ok(reply)
}

fn take(left_bytes: &mut usize, kvs: &[KeyValue]) -> Result<(), Status> {
    let size_bytes: usize = kvs.iter().map(KeyValue::size_bytes).sum();
    let left = left_bytes.checked_sub(size_bytes);
    *left_bytes = left.ok_or_else(|| long::too_long(ANSWER_SIZE_BYTES_MAX - *left_bytes + size_bytes))?;
    Ok(())
}

impl KvService {
    /// Reserves the memory for the answer, and proposes the command.
    async fn write(
        &self,
        (caller, connection): (Caller, Option<Connection>),
        size_bytes: usize,
        command: Command,
    ) -> Result<(Room, i64, Reply), Status> {
        let answer_size = self.context.gate.answer_size(&caller, &command).await;
        let room = Room::reserve(&self.context.budget, answer_size, connection).await?;
        let (revision, reply) = self.context.write((caller, connection), size_bytes, command).await?;
        Ok((room, revision, reply))
    }

    async fn respond<M: prost::Message + Default + 'static>(
        &self,
        room: Room,
        size_bytes: usize,
        make: impl FnOnce() -> M + Send + 'static,
    ) -> Result<Response<M>, Status> {
        room.respond(&self.context.config.surroundings, size_bytes, make).await
    }
}
