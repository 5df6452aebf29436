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
use http::{Response, StatusCode};
use listener::{Connection, Handler, HandshakeLimits, Handshakes, Limits};
use rustls::ServerConfig;
use supervise::Tasks;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::{Accepted, accept};
use crate::endpoints::health;

const CONNECTIONS_MAX: usize = 1_000;
/// For this time, connections wait in the kernel's backlog, as with kube-apiserver. So clients of a load balancer
/// without health checks get no 503 from an ordinary restart.
const BACKLOG_TIME: Duration = Duration::from_secs(3);

/// Runs `starting`, and refuses requests on `listener` meanwhile.
pub async fn while_starting<T>(
    listener: &TcpListener,
    tls: &Arc<ServerConfig>,
    starting: impl Future<Output = T>,
) -> T {
    let mut starting = pin!(starting);
    match timeout(BACKLOG_TIME, &mut starting).await {
        Ok(started) => started,
        Err(_) => refuse_during(listener, tls, starting_response, starting).await,
    }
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
        let handshakes = Handshakes::new(HandshakeLimits::KUBERNETES);
        let (slots, tasks) = (Arc::new(Semaphore::new(CONNECTIONS_MAX)), Tasks::new("API server"));
        loop {
            let accepted = accept(listener, &slots, &handshakes).await;
            let Some(Accepted { stream, mut handshake, slot, .. }) = accepted else { continue };
            let handler: Handler = Box::new(move |request| Box::pin(ready(respond(request.uri().path()))));
            let connection = Connection {
                limits: Limits::KUBERNETES,
                handler,
                drain: done.clone(),
                end_streams: done.clone(),
            };
            let tls = tls.clone();
            tasks.spawn_isolated("connection before the start", async move {
                if let Ok(stream) = handshake.run(stream, tls).await {
                    // The client only misses a rejection if this fails.
                    _ = connection.serve_tls(stream).await;
                }
                drop(slot);
            });
        }
    })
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
