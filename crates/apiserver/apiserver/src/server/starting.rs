//! Answers requests while the server is starting, because the store does not answer or was not read completely, and
//! with `--shutdown-send-retry-after` while it is stopping.
//!
//! Every request is refused, with 503 or 429; the health endpoints name the failing checks.
//! Invariants: such a request reads and changes nothing, so it is not authenticated. The connections are closed when
//! the server takes over the listener.
//! Not here: the running server (`server.rs`).

use std::convert::Infallible;
use std::future::ready;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use apimachinery::status::Status;
use apirequest::{Body, response};
use futures_util::future::BoxFuture;
use http::header::{CONNECTION, HeaderValue, RETRY_AFTER};
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use rustls::ServerConfig;
use supervise::Tasks;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;

use super::accept;
use super::handshakes::{HANDSHAKE_TIMEOUT, Handshakes};
use crate::endpoints::health;

const CONNECTIONS_MAX: usize = 1_000;
/// After this time a client must reconnect.
const CONNECTION_TIME_MAX: Duration = Duration::from_secs(30);
const DRAIN_TIME_MAX: Duration = Duration::from_secs(1);

/// Runs `starting`, and refuses requests on `listener` meanwhile.
pub async fn while_starting<T>(
    listener: &TcpListener,
    tls: &Arc<ServerConfig>,
    starting: impl Future<Output = T>,
) -> T {
    refuse_during(listener, tls, starting_response, starting).await
}

/// Runs `stopping`, and tells clients on `listener` meanwhile to try again.
pub(crate) async fn while_stopping<T>(
    listener: &TcpListener,
    tls: &Arc<ServerConfig>,
    stopping: impl Future<Output = T>,
) -> T {
    refuse_during(listener, tls, stopping_response, stopping).await
}

/// The response for a path.
type Responder = fn(&str) -> Response<Body>;

async fn refuse_during<T>(
    listener: &TcpListener,
    tls: &Arc<ServerConfig>,
    respond: Responder,
    work: impl Future<Output = T>,
) -> T {
    let done = CancellationToken::new();
    let _end_connections = done.clone().drop_guard();
    tokio::select! {
        biased;
        outcome = work => outcome,
        never = refuse_all(listener, tls, respond, &done) => match never {},
    }
}

/// Boxed, so that the callers of `while_starting`, which is generic, do not compile it again.
fn refuse_all<'a>(
    listener: &'a TcpListener,
    tls: &'a Arc<ServerConfig>,
    respond: Responder,
    done: &'a CancellationToken,
) -> BoxFuture<'a, Infallible> {
    Box::pin(async move {
        let handshakes = Handshakes::default();
        let (slots, tasks) = (Arc::new(Semaphore::new(CONNECTIONS_MAX)), Tasks::new("API server"));
        loop {
            let Some((stream, peer, slot)) = accept(listener, &slots).await else { continue };
            let ticket = handshakes.ticket(peer.ip(), stream.local_addr().ok().map(|local| local.ip()));
            let (tls, done) = (tls.clone(), done.clone());
            tasks.spawn_isolated("connection before the start", async move {
                if let Ok(stream) = ticket.accept(stream, tls).await {
                    connection(stream, respond, done).await;
                }
                drop(slot);
            });
        }
    })
}

async fn connection(stream: TlsStream<TcpStream>, respond: Responder, done: CancellationToken) {
    let service = service_fn(move |request: Request<Incoming>| {
        ready(Ok::<_, Infallible>(respond(request.uri().path())))
    });
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http1().timer(TokioTimer::new()).header_read_timeout(HANDSHAKE_TIMEOUT);
    let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service));
    tokio::select! {
        _ = connection.as_mut() => return,
        () = done.cancelled() => {}
        () = tokio::time::sleep(CONNECTION_TIME_MAX) => {}
    }
    connection.as_mut().graceful_shutdown();
    // The result does not matter.
    let _ = tokio::time::timeout(DRAIN_TIME_MAX, connection).await;
}

/// Source: apiserver server/filters/with_retry_after.go
fn stopping_response(path: &str) -> Response<Body> {
    match path.split('/').nth(1) {
        Some("livez" | "healthz") => response::text(StatusCode::OK, "ok"),
        Some("readyz") => response::text(
            StatusCode::INTERNAL_SERVER_ERROR,
            "[-]shutdown failed: reason withheld\nreadyz check failed\n",
        ),
        _ => {
            let why = "The apiserver is shutting down, please try again later.\n";
            let mut response = response::text(StatusCode::TOO_MANY_REQUESTS, why);
            response.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("5"));
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            response
        }
    }
}

fn starting_response(path: &str) -> Response<Body> {
    health::before_start(path).unwrap_or_else(|| {
        let why = "the API server is starting: its store has not answered yet";
        response::status(&Status::service_unavailable(why).retry_after_s(1))
    })
}
