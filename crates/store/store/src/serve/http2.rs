//! HTTP/2 connections of clients. The `h2` crate is the only state machine of a connection.
//!
//! ```text
//! socket ── buffered.rs ── h2 ── stream.rs ── the services, or HTTP
//! ```
//!
//! The connection's task works in rounds: it reads once, lets `h2` parse that, runs the calls, and writes all their
//! answers at once. So a busy connection costs few system calls per call. `Range`, `Put`, `DeleteRange` and `Txn` run
//! in this task; every other request has a task of its own.
//!
//! Invariant: while the socket accepts no more output, the client's requests are not read.
//! Not here: HTTP/1.1 (serve.rs).

mod authority;
mod buffered;
pub(crate) mod input;
mod pings;
mod received;
mod stream;

use std::{
    future::{pending, poll_fn},
    io,
    pin::pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    task::{Context, Poll},
    time::Duration,
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use h2::{Ping, PingPong, Reason, RecvStream, server::SendResponse};
use http::Request;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::{self, Instant},
};

use super::{Client, Encryption, Failure, Server};
use crate::{config::Config, services::KvMethod};
use buffered::Buffered;
use pings::Pings;
use received::{Collector, Received};
use stream::{Chunk, Streams};

const STREAM_WINDOW_BYTES: u32 = 2 * 1024 * 1024;
const CONNECTION_WINDOW_BYTES: u32 = 16 * 1024 * 1024;
/// Requests that a client may reset before they are accepted. One read holds fewer, so a client whose calls have all
/// timed out keeps its connection.
const RESET_STREAMS_MAX: usize = 4096;
/// After so many rounds the other tasks of the thread run, Raft among them.
const ROUNDS_MAX: usize = 8;
/// For the last bytes of a connection.
const CLOSE_TIME_MAX: Duration = Duration::from_secs(10);

/// Serves a client whose preface has been read, until it disconnects or until shutdown.
pub(super) async fn serve<S>(server: Arc<Server>, client: Client, socket: S) -> Result<(), Failure>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let config = &server.context.config;
    let socket = Buffered::new(socket);
    let mut h2 = h2::server::Builder::new()
        .initial_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_header_list_size(listener::HEADER_BYTES_MAX)
        .max_concurrent_streams(config.concurrent_streams_max)
        .max_pending_accept_reset_streams(RESET_STREAMS_MAX)
        .handshake(socket.clone())
        .await?;
    let mut unresponsive = pin!(unresponsive(h2.ping_pong(), &socket, config));
    // etcd limits pings only without TLS, where its gRPC library reads the socket itself.
    let is_plaintext = matches!(client.encryption, Encryption::Plaintext);
    let mut connection = Connection {
        h2,
        socket: socket.clone(),
        pings: is_plaintext.then(|| Pings::new(config.keepalive_min_time)),
        streams: Arc::new(Streams::new(server.clone(), client)),
        serve: Streams::serve,
        calls: FuturesUnordered::new(),
        collectors: FuturesUnordered::new(),
    };
    let (mut stop, mut is_stopping) = (pin!(server.stop.cancelled()), false);
    let ended = loop {
        tokio::select! {
            biased;
            () = &mut stop, if !is_stopping => {
                is_stopping = true;
                connection.h2.graceful_shutdown();
            }
            ended = poll_fn(|context| connection.poll(context)) => break ended,
            () = &mut unresponsive => return Err("the client did not answer a keepalive ping".into()),
        }
    };
    drop(connection);
    let closed = time::timeout(CLOSE_TIME_MAX, poll_fn(|context| socket.poll_close(context))).await;
    ended?;
    Ok(closed.map_err(io::Error::from)??)
}

struct Connection<S, F> {
    h2: h2::server::Connection<Buffered<S>, Chunk>,
    socket: Buffered<S>,
    /// `None`: the client may ping as often as it likes.
    pings: Option<Pings>,
    streams: Arc<Streams>,
    /// `Streams::serve`. As a field it gives its future a name, so that `calls` needs no boxes.
    serve: fn(Arc<Streams>, Request<Received>, SendResponse<Chunk>) -> F,
    calls: FuturesUnordered<F>,
    collectors: FuturesUnordered<Collector>,
}

impl<S, F> Connection<S, F>
where
    S: AsyncRead + AsyncWrite + Unpin,
    F: Future<Output = ()> + Send + 'static,
{
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Failure>> {
        let mut may_have_output = true;
        for _ in 0..ROUNDS_MAX {
            if !self.socket.receive(context)? && !may_have_output {
                return Poll::Pending;
            }
            while let Poll::Ready(accepted) = self.h2.poll_accept(context) {
                let Some((request, respond)) = accepted.transpose()? else { return Poll::Ready(Ok(())) };
                self.start(request, respond);
            }
            while let Poll::Ready(Some(())) = self.collectors.poll_next_unpin(context) {}
            let mut has_frames = self.refuse_pings();
            while let Poll::Ready(Some(())) = self.calls.poll_next_unpin(context) {
                has_frames = true;
            }
            if has_frames && self.h2.poll_closed(context)?.is_ready() {
                return Poll::Ready(Ok(()));
            }
            may_have_output = self.socket.send(context)?;
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }

    fn start(&mut self, request: Request<RecvStream>, respond: SendResponse<Chunk>) {
        let streams = self.streams.clone();
        if KvMethod::of(request.uri().path()).is_some() {
            return self.calls.push((self.serve)(streams, request.map(Received::Direct), respond));
        }

        let (head, body) = request.into_parts();
        let (body, collector) = Received::collected(body);
        self.collectors.push(collector);
        let serving = (self.serve)(streams, Request::from_parts(head, body), respond);
        self.streams.server.tasks.spawn_isolated("request", serving);
    }

    /// Whether the client has pinged too often. The connection then ends.
    fn refuse_pings(&mut self) -> bool {
        for _ in 0..self.socket.take_pings() {
            let Some(pings) = &mut self.pings else { break };
            let answered = self.streams.answered.swap(false, Relaxed);
            if pings.is_too_many(Instant::now(), !self.h2.has_streams(), answered) {
                self.pings = None;
                self.h2.abrupt_shutdown(Reason::ENHANCE_YOUR_CALM);
                self.socket.explain_goaway(pings::TOO_MANY);
                return true;
            }
        }
        false
    }
}

/// Pings a client that has been silent for `--grpc-keepalive-interval`. Resolves if the client then stays silent for
/// `--grpc-keepalive-timeout`.
async fn unresponsive<S>(ping_pong: Option<PingPong>, socket: &Buffered<S>, config: &Config) {
    let (Some(mut ping_pong), Some(interval)) = (ping_pong, config.keepalive_interval) else {
        return pending().await;
    };
    loop {
        let received_at = socket.received_at();
        time::sleep(interval.saturating_sub(received_at.elapsed())).await;
        if socket.received_at() != received_at {
            continue;
        }
        // Fails while the previous ping is unanswered. That one then serves again.
        let _sent = ping_pong.send_ping(Ping::opaque());
        let pong = time::timeout(config.keepalive_timeout, poll_fn(|context| ping_pong.poll_pong(context)));
        match pong.await {
            Ok(Err(_closed)) => return pending().await,
            Err(_late) if socket.received_at() == received_at => return,
            _ => {}
        }
    }
}
