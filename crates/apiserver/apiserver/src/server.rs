//! Serves HTTPS until shutdown, and then drains the connections.
//!
//! Invariants: at most `connections_max` connections. At shutdown ordinary requests get their usual time, and
//! long-running ones `STREAM_DRAIN_TIME`; the listener closes first, unless it is to answer with 429 meanwhile.
//! Not here: the timeouts and limits of a connection (`crates/base/listener`), processing requests (`chain.rs`).

pub(crate) mod starting;

use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use apirequest::info::InProcess;
use apirequest::{Body, BoxError, User, response};
use auth::authn::Origin;
use futures_util::future::BoxFuture;
use http::header::{CONNECTION, HeaderValue, STRICT_TRANSPORT_SECURITY};
use http::{Request, Response, StatusCode, Version};
use listener::{
    Acceptor, Connection, Handler, Handshake, HandshakeLimits, Handshakes, KeepAlive, Limits, SocketPurpose,
    TlsStream,
};
use rustls::ServerConfig;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tower::util::BoxCloneSyncService;
use tracing::{debug, info, warn};

use crate::lifecycle::Phase;
use crate::{ApiServer, chain};

/// At shutdown, responses without an end, such as followed logs, go on for this time.
const STREAM_DRAIN_TIME: Duration = Duration::from_secs(10);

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
        let (connections, handshakes) = (self.tasks().group(), Handshakes::new(HandshakeLimits::KUBERNETES));
        let drain = self.drain_signal(shutdown);
        let (end_streams, cut) = (CancellationToken::new(), CancellationToken::new());
        let _cut_at_the_latest = cut.clone().drop_guard();
        let mut failed = pin!(self.tasks().failed());
        loop {
            let accepted = tokio::select! {
                () = drain.cancelled() => break,
                failure = &mut failed => return Err(failure.into()),
                accepted = accept(&listener, &slots, &handshakes) => accepted,
            };
            let Some(Accepted { stream, peer, local, mut handshake, slot }) = accepted else { continue };
            let tls = local.and_then(|local| at_addresses.get(&local)).unwrap_or(&tls).clone();
            let (server, drain, end_streams, cut) =
                (self.clone(), drain.clone(), end_streams.clone(), cut.clone());
            connections.spawn_isolated("connection", async move {
                let served = async {
                    match end_streams.run_until_cancelled(handshake.run(stream, tls)).await {
                        // Boxed, so that a connection is small while it waits for its handshake.
                        Some(Ok(stream)) => {
                            Box::pin(server.connection(stream, peer, drain, end_streams)).await
                        }
                        Some(Err(error)) => debug!(%peer, %error, "TLS handshake failed"),
                        None => {}
                    }
                };
                tokio::select! {
                    () = served => {}
                    () = cut.cancelled() => debug!(%peer, "connection dropped"),
                }
                drop(slot);
            });
        }
        let drain_time = self.config().request_timeout.max(STREAM_DRAIN_TIME);
        let drained = timeout(drain_time, async {
            if timeout(STREAM_DRAIN_TIME, connections.wait()).await.is_err() {
                end_streams.cancel();
                connections.wait().await;
            }
        });
        let drained = match Some(listener).filter(|_| serving.retry_after_at_shutdown) {
            Some(listener) => starting::while_stopping(&listener, &tls, drained).await,
            None => drained.await,
        };
        if drained.is_err() {
            warn!(%address, "connections were still open after {} s and are dropped", drain_time.as_secs());
        }
        if timeout(Duration::from_secs(1), self.audit().flush()).await.is_err() {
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
    async fn connection(
        &self,
        stream: TlsStream<TcpStream>,
        peer: SocketAddr,
        drain: CancellationToken,
        end_streams: CancellationToken,
    ) {
        let (_, session) = stream.get_ref();
        let certificates = session
            .peer_certificates()
            .map(|chain| chain.iter().map(|one| one.clone().into_owned()).collect());
        let leaf = session.peer_certificates().and_then(<[_]>::first);
        let _listed = leaf.map(|leaf| self.list_client_certificate(leaf));
        let leave = drain.child_token();
        let origin = Arc::new(Origin::network(peer, certificates.unwrap_or_default(), leave.clone()));
        let server = self.clone();
        let handler: Handler = Box::new(move |mut request| {
            let server = server.clone();
            let origin = origin.clone();
            Box::pin(async move {
                // For servers to which the request is forwarded.
                request.extensions_mut().insert(peer);
                let serving = &server.config().serving;
                let is_http2 = request.version() == Version::HTTP_2;
                // A client can begin HTTP/2 although the handshake has not offered it.
                let mut response = match serving.http1_only && is_http2 {
                    true => response::text(StatusCode::HTTP_VERSION_NOT_SUPPORTED, "HTTP/2 is disabled\n"),
                    false => chain::handle(&server, &origin, request).await,
                };
                if let Some(directives) = &serving.strict_transport_security {
                    response.headers_mut().insert(STRICT_TRANSPORT_SECURITY, directives.clone());
                }
                // HTTP/1.1 has no GOAWAY, so closing an idle connection later could cross the client's next request.
                if !is_http2 && server.health().phase() == Phase::Stopping {
                    response.headers_mut().entry(CONNECTION).or_insert(HeaderValue::from_static("close"));
                }
                response
            })
        });

        let limits =
            Limits { streams_max: self.config().http2_max_streams_per_connection, ..Limits::KUBERNETES };
        let connection = Connection { limits, handler, drain: leave, end_streams };
        if let Err(error) = connection.serve_tls(stream).await {
            debug!(%peer, %error, "connection ended with an error");
        }
    }
}

/// Unlike `TcpListener::bind`, it lets all nodes connect at once.
#[doc(hidden)]
pub fn listen(address: SocketAddr, shares_port: bool) -> std::io::Result<TcpListener> {
    listener::bind(address, shares_port, listener::BACKLOG)
}

struct Accepted {
    stream: TcpStream,
    peer: SocketAddr,
    local: Option<IpAddr>,
    handshake: Handshake,
    slot: OwnedSemaphorePermit,
}

/// Waits for a free slot, and then for the next connection.
async fn accept(listener: &TcpListener, slots: &Arc<Semaphore>, handshakes: &Handshakes) -> Option<Accepted> {
    let slot = slots.clone().acquire_owned().await.ok()?;
    let acceptor = Acceptor { purpose: SocketPurpose::Client, keepalive: KeepAlive::KUBERNETES };
    let (stream, peer) = acceptor.accept(listener).await;
    let local = stream.local_addr().ok().map(|local| local.ip().to_canonical());
    let handshake = handshakes.admit(peer.ip(), local).await;
    Some(Accepted { stream, peer, local, handshake, slot })
}
