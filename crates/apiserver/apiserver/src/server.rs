//! The listener: TCP, TLS, HTTP/2 and HTTP/1.1, with timeouts and limits for slow or silent clients.
//!
//! Invariants: at most `connections_max` connections. A handshake must be complete in 10 s, the head of an HTTP/1
//! request in 32 s. Idle HTTP/2 connections are pinged. At shutdown every connection finishes its current requests, for
//! at most `DRAIN_S_MAX`; the listener closes first, unless it is to answer with 429 meanwhile.
//! Not here: processing requests (`chain.rs`).

mod buffered;
mod handshakes;
pub(crate) mod starting;

use std::convert::Infallible;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use apirequest::info::InProcess;
use apirequest::{Body, BoxError, User, response};
use auth::authn::Origin;
use futures_util::future::BoxFuture;
use http::header::STRICT_TRANSPORT_SECURITY;
use http::{Request, Response, StatusCode, Version};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use rustls::ServerConfig;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;
use tower::util::BoxCloneSyncService;
use tracing::{debug, info, warn};

use self::handshakes::Handshakes;
use crate::{ApiServer, chain};

/// Connections that may wait to be accepted; the kernel lowers it to `somaxconn`.
const BACKLOG: u32 = 65_535;
/// For the head of an HTTP/1 request, from the end of the previous response. Source: kube-apiserver
/// `ReadHeaderTimeout`.
const HEADER_TIMEOUT: Duration = Duration::from_secs(32);
/// Source: kube-apiserver `--http2-...` defaults, golang.org/x/net/http2 `ReadIdleTimeout`.
const PING_INTERVAL: Duration = Duration::from_secs(30);
const PING_TIMEOUT: Duration = Duration::from_secs(15);
const HEADER_BYTES_MAX: u32 = 64 * 1024;
const DRAIN_S_MAX: u64 = 10;

#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    #[error("the listener has no local address")]
    Listener(#[source] std::io::Error),
    /// The server would answer from caches that no longer follow the store.
    #[error(transparent)]
    Task(#[from] supervise::Failure),
    #[error(transparent)]
    Tls(#[from] apiconfig::TlsError),
}

impl ApiServer {
    /// Serves HTTPS on `listener` until `shutdown`, then drains.
    pub fn serve(
        &self,
        listener: TcpListener,
        tls: Arc<ServerConfig>,
        shutdown: CancellationToken,
    ) -> BoxFuture<'_, Result<(), ServeError>> {
        // Boxed, so that it is compiled once, with this crate.
        Box::pin(self.serve_unboxed(listener, tls, shutdown))
    }

    async fn serve_unboxed(
        &self,
        listener: TcpListener,
        tls: Arc<ServerConfig>,
        shutdown: CancellationToken,
    ) -> Result<(), ServeError> {
        let address = listener.local_addr().map_err(ServeError::Listener)?;
        info!(%address, "serving HTTPS");
        let serving = &self.config().serving;
        let at_addresses = crate::tls::for_addresses(&serving.named_key_pairs, &tls)?;
        let slots = Arc::new(Semaphore::new(self.config().connections_max));
        let (connections, handshakes) = (self.tasks().group(), Handshakes::default());
        let drain = self.drain_signal(shutdown);
        let cut = CancellationToken::new();
        let _cut_at_the_latest = cut.clone().drop_guard();
        let mut failed = pin!(self.tasks().failed());
        loop {
            let accepted = tokio::select! {
                () = drain.cancelled() => break,
                failure = &mut failed => return Err(failure.into()),
                accepted = accept(&listener, &slots) => accepted,
            };
            let Some((stream, peer, slot)) = accepted else { continue };
            let local = stream.local_addr().ok().map(|local| local.ip());
            let tls = local.and_then(|local| at_addresses.get(&local.to_canonical())).unwrap_or(&tls).clone();
            let ticket = handshakes.ticket(peer.ip(), local);
            let (server, drain, cut) = (self.clone(), drain.clone(), cut.clone());
            connections.spawn_isolated("connection", async move {
                let served = async {
                    match ticket.accept(stream, tls).await {
                        // Boxed, so that a connection is small while it waits for its handshake.
                        Ok(stream) => Box::pin(server.connection(stream, peer, drain)).await,
                        Err(error) => debug!(%peer, %error, "TLS handshake failed"),
                    }
                };
                tokio::select! {
                    () = served => {}
                    () = cut.cancelled() => debug!(%peer, "connection dropped"),
                }
                drop(slot);
            });
        }
        let drained = tokio::time::timeout(Duration::from_secs(DRAIN_S_MAX), connections.wait());
        let drained = match Some(listener).filter(|_| serving.retry_after_at_shutdown) {
            Some(listener) => starting::while_stopping(&listener, &tls, drained).await,
            None => drained.await,
        };
        if drained.is_err() {
            warn!(%address, "connections were still open after {DRAIN_S_MAX} s and are dropped");
        }
        if tokio::time::timeout(Duration::from_secs(1), self.audit().flush()).await.is_err() {
            warn!("timed out flushing the audit log");
        }
        Ok(())
    }

    /// The same service without a socket, for another part of this process with the identity `identity`.
    pub fn local(&self, identity: User) -> BoxCloneSyncService<Request<Body>, Response<Body>, BoxError> {
        let server = self.clone();
        let origin = Arc::new(Origin::InProcess(Arc::new(identity)));
        BoxCloneSyncService::new(tower::service_fn(move |mut request: Request<Body>| {
            let server = server.clone();
            let origin = origin.clone();
            request.extensions_mut().insert(InProcess);
            async move { Ok::<_, BoxError>(chain::handle(&server, &origin, request).await) }
        }))
    }

    /// Resolves when the feed has caught up and the default objects exist.
    pub async fn ready(&self) {
        self.health().started().await;
    }

    /// Cancelled `shutdown_delay` after `shutdown`; until then, only /readyz shows that the server is stopping.
    fn drain_signal(&self, shutdown: CancellationToken) -> CancellationToken {
        let drain = CancellationToken::new();
        let server = self.clone();
        let signal = drain.clone();
        self.tasks().spawn("drain", async move {
            tokio::select! {
                () = shutdown.cancelled() => {}
                () = server.shutdown().cancelled() => {}
            }
            server.health().set_stopping();
            tokio::time::sleep(server.config().shutdown_delay).await;
            server.shutdown().cancel();
            signal.cancel();
        });
        drain
    }

    /// Serves one connection until either side closes it. After `drain`, or when a request has triggered it, no new
    /// request is accepted (GOAWAY on HTTP/2) and current ones are finished.
    async fn connection(&self, stream: TlsStream<TcpStream>, peer: SocketAddr, drain: CancellationToken) {
        let (_, session) = stream.get_ref();
        let certificates = session
            .peer_certificates()
            .map(|chain| chain.iter().map(|one| one.clone().into_owned()).collect());
        let leaf = session.peer_certificates().and_then(<[_]>::first);
        let _listed = leaf.map(|leaf| self.list_client_certificate(leaf));
        let leave = drain.child_token();
        let origin = Arc::new(Origin::network(peer, certificates.unwrap_or_default(), leave.clone()));
        let server = self.clone();
        let service = service_fn(move |request: Request<Incoming>| {
            let server = server.clone();
            let origin = origin.clone();
            async move {
                let mut request = request.map(|body| body.map_err(BoxError::from).boxed_unsync());
                // For servers to which the request is forwarded.
                request.extensions_mut().insert(peer);
                let serving = &server.config().serving;
                // A client can begin HTTP/2 although the handshake has not offered it.
                let mut response = match serving.http1_only && request.version() == Version::HTTP_2 {
                    true => response::text(StatusCode::HTTP_VERSION_NOT_SUPPORTED, "HTTP/2 is disabled\n"),
                    false => chain::handle(&server, &origin, request).await,
                };
                if let Some(directives) = &serving.strict_transport_security {
                    response.headers_mut().insert(STRICT_TRANSPORT_SECURITY, directives.clone());
                }
                Ok::<_, Infallible>(response)
            }
        });
        let builder = self.http();
        let (stream, sender) = buffered::buffered(stream);
        let mut connection = pin!(builder.serve_connection_with_upgrades(TokioIo::new(stream), service));
        let mut leaving = pin!(leave.cancelled());
        let mut is_leaving = false;
        let ended = poll_fn(|context| {
            if !is_leaving && leaving.as_mut().poll(context).is_ready() {
                is_leaving = true;
                connection.as_mut().graceful_shutdown();
            }
            let ended = connection.as_mut().poll(context);
            if ended.is_ready() {
                sender.release();
            }
            match sender.poll_send(context) {
                Poll::Ready(Err(error)) if ended.is_pending() => Poll::Ready(Err(error.into())),
                _ => ended,
            }
        });
        let ended = ended.await;
        if let Err(error) = ended {
            debug!(%peer, %error, "connection ended with an error");
        }
    }

    fn http(&self) -> auto::Builder<TokioExecutor> {
        let mut builder = auto::Builder::new(TokioExecutor::new());
        builder
            .http1()
            .timer(TokioTimer::new())
            .header_read_timeout(HEADER_TIMEOUT)
            .max_buf_size(usize::try_from(HEADER_BYTES_MAX).unwrap_or(usize::MAX));
        builder
            .http2()
            .timer(TokioTimer::new())
            .keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_TIMEOUT)
            .max_concurrent_streams(self.config().http2_max_streams_per_connection)
            .max_header_list_size(HEADER_BYTES_MAX)
            .initial_stream_window_size(256 * 1024)
            .initial_connection_window_size(1024 * 1024);
        builder
    }
}

/// Unlike `TcpListener::bind`, it lets all nodes connect at once.
#[doc(hidden)]
pub fn listen(address: SocketAddr, shares_port: bool) -> std::io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.set_reuseport(shares_port)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Accepts the next connection and reserves its slot; `None` after an error, following a pause.
pub(crate) async fn accept(
    listener: &TcpListener,
    connections: &Arc<Semaphore>,
) -> Option<(TcpStream, SocketAddr, OwnedSemaphorePermit)> {
    let permit = connections.clone().acquire_owned().await.ok()?;
    match listener.accept().await {
        Ok((stream, peer)) => {
            if let Err(error) = stream.set_nodelay(true) {
                debug!(%peer, %error, "failed to set TCP_NODELAY");
            }
            Some((stream, peer, permit))
        }
        Err(error) => {
            // File descriptors or memory are exhausted: wait until existing connections have ended.
            warn!(%error, "failed to accept a connection");
            tokio::time::sleep(Duration::from_millis(100)).await;
            None
        }
    }
}
