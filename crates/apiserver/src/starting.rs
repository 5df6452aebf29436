//! Answers requests while the server is starting, because the store does not answer or was not read completely.
//!
//! Every request is refused with 503; the health endpoints name the failing checks.
//! Invariants: such a request reads and changes nothing, so it is not authenticated. The connections are closed when
//! the server takes over the listener.
//! Not here: the running server (`server.rs`).

use futures_util::future::BoxFuture;
use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use supervise::Tasks;

use apimachinery::status::Status;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use rustls::ServerConfig;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use crate::server::{HANDSHAKE_TIMEOUT, accept};
use crate::{Body, health, response};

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
    let over = CancellationToken::new();
    let _end_connections = over.clone().drop_guard();
    tokio::select! {
        biased;
        outcome = starting => outcome,
        never = refuse_all(listener, tls, &over) => match never {},
    }
}

/// Boxed, so that the callers of `while_starting`, which is generic, do not compile it again.
fn refuse_all<'a>(
    listener: &'a TcpListener,
    tls: &'a Arc<ServerConfig>,
    over: &'a CancellationToken,
) -> BoxFuture<'a, Infallible> {
    Box::pin(async move {
        let acceptor = TlsAcceptor::from(tls.clone());
        let (places, tasks) = (Arc::new(Semaphore::new(CONNECTIONS_MAX)), Tasks::new("API server"));
        loop {
            let Some((stream, _, place)) = accept(listener, &places).await else { continue };
            let (acceptor, over) = (acceptor.clone(), over.clone());
            tasks.spawn_isolated("connection before the start", async move {
                connection(stream, acceptor, over).await;
                drop(place);
            });
        }
    })
}

async fn connection(stream: TcpStream, acceptor: TlsAcceptor, over: CancellationToken) {
    let handshake = tokio::time::timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await;
    let Ok(Ok(stream)) = handshake else { return };
    let service =
        service_fn(async |request: Request<Incoming>| Ok::<_, Infallible>(answer(request.uri().path())));
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http1().timer(TokioTimer::new()).header_read_timeout(HANDSHAKE_TIMEOUT);
    let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service));
    tokio::select! {
        _ = connection.as_mut() => return,
        () = over.cancelled() => {}
        () = tokio::time::sleep(CONNECTION_TIME_MAX) => {}
    }
    connection.as_mut().graceful_shutdown();
    // The result does not matter.
    let _ = tokio::time::timeout(DRAIN_TIME_MAX, connection).await;
}

fn answer(path: &str) -> Response<Body> {
    health::before_start(path).unwrap_or_else(|| {
        let why = "the API server is starting: its store has not answered yet";
        response::status(&Status::service_unavailable(why).retry_after_s(1))
    })
}
