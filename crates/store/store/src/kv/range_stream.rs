//! `KV.RangeStream`: the answer of a range, in chunks that are read when the client is ready for them.
//!
//! Invariants: the chunks, merged, equal the answer of `Range` at the revision of the first one. Only the last has the
//! header, `count` and `more`, and no other is empty. Each read is authorized again, and fails if a compaction has
//! removed the revision. A stream in key order holds one chunk at a time. Source: etcd 3.7 server/etcdserver/
//! v3_server.go `rangeStream`.

use std::{
    collections::VecDeque,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Instant,
};

use futures_util::stream;
use mvcc::{KeyValue, RangeCursor, RangeQuery, ReadSize};
use prost::Message as _;
use tonic::{Request, Status};
use wire::etcdserverpb::{self as pb, range_request::SortOrder};

use crate::{
    budget::Reservation,
    config::REQUEST_SIZE_BYTES_MAX_DEFAULT,
    context::{Context, Learner},
    convert::{self, ParsedRange},
    fair_queue::Connection,
    gate::Authorized,
    kv,
    long::{self, Room},
};

/// Keys in the first chunk. The number doubles as long as a chunk has less than half of the size that is aimed at.
const ROWS_FIRST: usize = 10;

pub(crate) type RangeStream = long::Replaced<pb::RangeStreamResponse>;

pub(crate) async fn open(
    context: Arc<Context>,
    request: Request<pb::RangeRequest>,
) -> Result<long::EncodedStream, Status> {
    let connection = Connection::of(&request);
    let learner = if request.get_ref().serializable { Learner::Serves } else { Learner::Refuses };
    let (credentials, request) = context.precheck_owned(request, learner)?;
    let names_order = request.sort_order() != SortOrder::None;
    let ParsedRange { query, freshness } = convert::range(request)?;
    if query.sort.is_some() && names_order {
        return Err(Status::unimplemented("RangeStream does not support custom sort orders"));
    }
    if query.is_filtered() {
        return Err(Status::unimplemented("RangeStream does not support revision filters"));
    }
    context.catch_up(freshness).await?;
    let authorized = context.gate.authorize(&context.caller(&credentials)?, query)?;
    context.metrics.ranges.fetch_add(1, Relaxed);
    let chunks = Chunks::new(context, authorized).await?;
    Ok(Box::pin(stream::try_unfold(Some(chunks), move |chunks| async move {
        let Some(mut chunks) = chunks else { return Ok(None) };
        let rows = chunks.rows_max.min(kv::CHUNK_ROWS_MAX);
        let size = ReadSize { rows, size_bytes: REQUEST_SIZE_BYTES_MAX_DEFAULT, sorting_bytes: 0 };
        let room = Room::reserve(&chunks.context.budget, size, connection).await?;
        let begin = Instant::now();
        let chunk = chunks.next().await;
        chunks.context.metrics.range[usize::from(chunk.is_ok())].observe(begin.elapsed());
        let chunk = chunk?;
        let rest = chunk.header.is_none().then_some(chunks);
        Ok(Some((room.encode(pb::RangeStreamResponse { range_response: Some(chunk) })?, rest)))
    })))
}

/// A stream between two chunks.
struct Chunks {
    context: Arc<Context>,
    authorized: Authorized<RangeQuery>,
    /// `None` once everything is read.
    cursor: Option<RangeCursor>,
    /// Rows that are read and not sent. One row beyond a chunk shows that the chunk is not the last.
    ahead: VecDeque<KeyValue>,
    /// The memory of the rows that were last read into `ahead`.
    reservation: Reservation,
    rows_max: usize,
    /// The store's revision at the first read.
    revision: i64,
    count: i64,
    more: bool,
}

impl Chunks {
    /// Reads the first rows, so that the revision is fixed and checked before the stream begins.
    async fn new(context: Arc<Context>, authorized: Authorized<RangeQuery>) -> Result<Chunks, Status> {
        let is_whole = authorized.query().sort.is_some() || authorized.query().count_only;
        let mut chunks = Chunks {
            cursor: (!is_whole).then(|| authorized.cursor()),
            reservation: context.budget.charge(0),
            context,
            authorized,
            ahead: VecDeque::new(),
            rows_max: ROWS_FIRST,
            revision: 0,
            count: 0,
            more: false,
        };
        if is_whole {
            // Nothing can be sent before every key was examined.
            let size_bytes = long::memory_bytes(chunks.authorized.size().await, None);
            chunks.reservation = chunks.context.budget.reserve(size_bytes).await?;
            let reply = kv::read(&chunks.context, &chunks.authorized).await?.reply;
            (chunks.revision, chunks.count, chunks.more) = (reply.revision, reply.count, reply.more);
            chunks.ahead = reply.kvs.into();
        }
        chunks.read_ahead(1, 1).await?;
        Ok(chunks)
    }

    async fn next(&mut self) -> Result<pb::RangeResponse, Status> {
        // etcd aims at the request limit and may exceed it many times. Here a chunk ends with the row that reaches it.
        let size_bytes_max = self.context.config.request_size_bytes_max.min(REQUEST_SIZE_BYTES_MAX_DEFAULT);
        let (mut rows, mut size_bytes) = (Vec::new(), 0);
        while rows.is_empty() || rows.len() < self.rows_max && size_bytes < size_bytes_max {
            self.read_ahead(self.rows_max - rows.len(), size_bytes_max.saturating_sub(size_bytes)).await?;
            let Some(row) = self.ahead.pop_front() else { break };
            size_bytes += row.key.len() + row.value.len();
            rows.push(row);
        }
        self.read_ahead(1, 1).await?;
        let mut chunk = pb::RangeResponse { kvs: convert::key_values(rows), ..Default::default() };
        if self.ahead.is_empty() {
            (chunk.header, chunk.count, chunk.more) =
                (Some(self.context.header(self.revision)), self.count, self.more);
        } else if chunk.encoded_len() < size_bytes_max / 2 {
            self.rows_max *= 2;
        }
        Ok(chunk)
    }

    /// If no row is ahead, reads until there is one or the range ends. Reads about this many rows or bytes at most.
    async fn read_ahead(&mut self, rows: usize, size_bytes: usize) -> Result<(), Status> {
        while self.ahead.is_empty()
            && let Some(cursor) = &mut self.cursor
        {
            tokio::task::yield_now().await;
            let (rows, size_bytes) = (rows.min(kv::CHUNK_ROWS_MAX), size_bytes.min(kv::CHUNK_SIZE_BYTES));
            let (kvs, revision) = self.authorized.chunk(cursor, rows, size_bytes).await?;
            self.reservation.resize(kvs.iter().map(KeyValue::size_bytes).sum());
            self.ahead = kvs.into();
            if self.revision == 0 {
                self.revision = revision;
            }
            if cursor.is_done() {
                (self.count, self.more) = (cursor.count(), cursor.more());
                self.cursor = None;
            }
        }
        Ok(())
    }
}
