//! Serves HTTP/1.1 and HTTP/2 on one connection. hyper speaks the protocols; the deadlines, the limits and the way a
//! connection ends are Go's.

mod activity;
mod buffered;
mod input;
mod request_body;
mod response_body;
#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Either, abortable};
use http::header::{CONNECTION, HeaderValue};
use http::{Request, Response};
use http_body_util::combinators::UnsyncBoxBody;
use hyper::body::Incoming;
use hyper::rt::Executor;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use self::activity::{Activity, CLOSE_TIMEOUT, Expiry};
use self::input::Input;
use self::response_body::TrackedBody;
use crate::socket::discard_input;
use crate::{Io, TlsStream};

/// The first bytes of an HTTP/2 client. Source: RFC 9113, section 3.4.
pub const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Source: golang.org/x/net/http2 `prefaceTimeout`.
const PREFACE_TIMEOUT: Duration = Duration::from_secs(10);
/// Source: net/http `initialReadLimitSize`.
pub const HEADER_BYTES_MAX: u32 = (1 << 20) + 4096;
/// Go has no such limit. An authenticating proxy sends a header for each group of a user.
const HEADERS_MAX: usize = 4096;
/// Source: apiserver pkg/server/secure_serving.go.
const STREAM_WINDOW_BYTES: u32 = 256 * 1024;
/// Upstream sends no pings. They keep a quiet watch open behind a load balancer with a short idle timeout.
const PING_INTERVAL: Duration = Duration::from_secs(30);
/// A vanished client is dropped after 315 s, as by upstream's TCP keepalive.
const PING_TIMEOUT: Duration = Duration::from_secs(285);
/// A client whose requests all time out at once must keep its connection.
const RESET_STREAMS_MAX: usize = 4096;

pub type BoxError = Box<dyn std::error::Error + Send + Sync>;
pub type Body = UnsyncBoxBody<Bytes, BoxError>;
pub type Handler = Box<dyn Fn(Request<Body>) -> BoxFuture<'static, Response<Body>> + Send + Sync>;

/// An extension of a response. If the client has not received the response by then, it is aborted.
#[derive(Clone, Copy)]
pub struct ResponseDeadline(pub Instant);

#[derive(Clone, Copy)]
pub struct Limits {
    /// This counts from the handshake for the first request, and from their first byte for later ones.
    pub header_timeout: Duration,
    pub idle_timeout: Option<Duration>,
    pub streams_max: u32,
}

impl Limits {
    /// Source: etcd server/embed/serve.go.
    pub const ETCD: Limits =
        Limits { header_timeout: Duration::from_secs(300), idle_timeout: None, streams_max: u32::MAX };
    /// Source: apiserver pkg/server/secure_serving.go.
    pub const KUBERNETES: Limits = Limits {
        header_timeout: Duration::from_secs(32),
        idle_timeout: Some(Duration::from_secs(90)),
        streams_max: 100,
    };

    /// Returns the time within which a client must send its first bytes after the TLS handshake.
    pub fn choose_prefix_timeout<S>(&self, stream: &TlsStream<S>) -> Duration {
        if stream.get_ref().1.alpn_protocol() == Some(b"h2") { PREFACE_TIMEOUT } else { self.header_timeout }
    }
}

/// The settings of one connection.
pub struct Connection {
    pub limits: Limits,
    pub handler: Handler,
    /// After this, the connection accepts no new request and closes when its responses are complete.
    pub drain: CancellationToken,
    /// After this, a draining connection no longer waits for responses without a deadline, such as followed logs.
    pub end_streams: CancellationToken,
}

/// Reads until it is clear whether the client speaks HTTP/2, in which case the result is `PREFACE`.
pub async fn read_prefix(
    stream: &mut impl Io,
    time_max: Duration,
    drain: &CancellationToken,
) -> io::Result<Vec<u8>> {
    let reading = async {
        let (mut prefix, mut count) = ([0; PREFACE.len()], 0);
        while count < PREFACE.len() && PREFACE.starts_with(&prefix[..count]) {
            match stream.read(&mut prefix[count..]).await? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                read => count += read,
            }
        }
        Ok(prefix[..count].to_vec())
    };
    // A client that has just connected would not repeat its request, so it gets a moment to send it.
    let drained = async {
        drain.cancelled().await;
        sleep(CLOSE_TIMEOUT).await;
    };

    tokio::select! {
        biased;
        prefix = reading => return prefix,
        () = sleep(time_max) => {}
        () = drained => {}
    }
    timeout(CLOSE_TIMEOUT, stream.shutdown()).await??;
    Err(io::Error::new(io::ErrorKind::TimedOut, "the client sent no request"))
}

impl Connection {
    /// Serves requests until either side closes the connection, or a request upgrades it.
    pub fn serve_tls<S: Io>(self, stream: TlsStream<S>) -> BoxFuture<'static, Result<(), BoxError>> {
        let time_max = self.limits.choose_prefix_timeout(&stream);
        let mut stream: Box<dyn Io> = Box::new(stream);
        Box::pin(async move {
            let opened_at = Instant::now();
            let prefix = read_prefix(&mut stream, time_max, &self.drain).await?;
            self.serve(stream, prefix, opened_at).await
        })
    }

    /// Like `serve_tls`, for any stream from which `read_prefix` has read.
    pub fn serve(
        self,
        stream: Box<dyn Io>,
        prefix: Vec<u8>,
        opened_at: Instant,
    ) -> BoxFuture<'static, Result<(), BoxError>> {
        Box::pin(async move {
            let activity = Activity::new(self.limits, prefix == PREFACE, opened_at);
            let (stream, sender) = buffered::buffered(Input::new(stream, prefix, activity.clone()));
            let ended = self.drive(stream, &sender, &activity).await;

            // After an upgrade, another task has the stream.
            let Some(mut stream) = sender.into_stream() else { return ended };
            let is_malformed = |error: &BoxError| error.downcast_ref().is_some_and(hyper::Error::is_parse);
            if matches!(timeout(CLOSE_TIMEOUT, stream.shutdown()).await, Ok(Ok(())))
                && (activity.has_unread_input() || ended.as_ref().is_err_and(is_malformed))
            {
                discard_input(&mut stream).await;
            }
            ended
        })
    }

    async fn drive(
        &self,
        stream: buffered::Buffered<Input>,
        sender: &buffered::Sender<Input>,
        activity: &Arc<Activity>,
    ) -> Result<(), BoxError> {
        let service = service_fn(|request| answer(&self.handler, activity, request));
        let mut connection = if activity.is_http2 {
            let builder = configure_http2(self.limits, StreamExecutor(activity.clone()));
            Either::Left(Box::pin(builder.serve_connection(TokioIo::new(stream), service)))
        } else {
            Either::Right(Box::pin(
                configure_http1().serve_connection(TokioIo::new(stream), service).with_upgrades(),
            ))
        };
        // Children, so that connections do not contend for the lock of one token.
        let (drain, end_streams) = (self.drain.child_token(), self.end_streams.child_token());
        let (mut is_draining, mut awaits_streams) = (false, true);

        loop {
            let running = poll_fn(|context| {
                let ended = connection.poll_unpin(context).map_err(BoxError::from);
                if ended.is_ready() {
                    sender.release();
                }
                match sender.poll_send(context) {
                    Poll::Ready(Err(error)) if ended.is_pending() => Poll::Ready(Err(error.into())),
                    _ => ended,
                }
            });
            tokio::select! {
                biased;
                ended = running => return ended,
                () = drain.cancelled(), if !is_draining => {
                    is_draining = true;
                    activity.begin_draining();
                    match &mut connection {
                        Either::Left(http2) => http2.as_mut().graceful_shutdown(),
                        Either::Right(http1) => http1.as_mut().graceful_shutdown(),
                    }
                }
                () = end_streams.cancelled(), if is_draining && awaits_streams => {
                    awaits_streams = false;
                    activity.stop_awaiting_streams();
                }
                expiry = activity.wait_for_expiry(|| sender.is_blocked()) => match expiry {
                    Expiry::Idle => drain.cancel(),
                    Expiry::Close(reason) => return Err(reason.into()),
                },
            }
        }
    }
}

fn answer(
    handler: &Handler,
    activity: &Arc<Activity>,
    request: Request<Incoming>,
) -> impl Future<Output = Result<Response<TrackedBody>, Infallible>> + use<> {
    let exchange = activity.begin_exchange(request.method().is_safe());
    let (request, unread) = request_body::track(request);
    let response = handler(request);

    async move {
        let mut response = response.await;
        let deadline = response.extensions_mut().remove().map(|ResponseDeadline(at)| at);
        if let Some(unread) = unread
            && !Box::pin(unread.discard(deadline)).await
        {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            exchange.note_unread_input();
        }
        exchange.begin_response(deadline);
        Ok(response.map(|body| TrackedBody::new(body, exchange)))
    }
}

fn configure_http1() -> http1::Builder {
    let mut builder = http1::Builder::new();
    builder
        // hyper's own timeout would also count the idle time between requests.
        .header_read_timeout(None)
        .max_buf_size(HEADER_BYTES_MAX as usize)
        .max_header_size(HEADER_BYTES_MAX as usize)
        .max_headers(HEADERS_MAX);
    builder
}

fn configure_http2(limits: Limits, executor: StreamExecutor) -> http2::Builder<StreamExecutor> {
    let mut builder = http2::Builder::new(executor);
    // With a smaller window, the bodies of queued requests would block all other writes of their connection.
    let window_bytes = STREAM_WINDOW_BYTES.saturating_mul(limits.streams_max.max(1)).min(u32::MAX / 2);
    builder
        .timer(TokioTimer::new())
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIMEOUT)
        .max_concurrent_streams(limits.streams_max)
        .max_pending_accept_reset_streams(RESET_STREAMS_MAX)
        .max_header_list_size(HEADER_BYTES_MAX)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(window_bytes);
    builder
}

/// Runs each HTTP/2 stream in a task that can be aborted, because hyper polls a body only while its client reads.
#[derive(Clone)]
struct StreamExecutor(Arc<Activity>);

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for StreamExecutor {
    /// hyper calls this directly after the service, so the task belongs to the newest exchange.
    fn execute(&self, stream: F) {
        let (stream, task) = abortable(stream);
        self.0.attach_task(task);
        TokioExecutor::new().execute(stream);
    }
}
