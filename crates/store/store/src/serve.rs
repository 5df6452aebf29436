//! The client port: accepts connections with or without TLS, serves HTTP/2 and HTTP/1.1, and separates gRPC from other
//! requests.
//!
//! Invariants: a slow handshake or a broken connection does not delay other connections. At shutdown no new request
//! starts, and running ones get a bounded time.

mod handshakes;
pub(crate) mod http2;
mod inflated;
mod protocol;
mod socket;
mod unfinished;

use std::{
    convert::Infallible,
    io,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use http::{HeaderMap, Request, Response, Version, header::CONTENT_TYPE};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use rustix::process::{Resource, getrlimit};
use rustls::ServerConfig;
use supervise::Tasks;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::{self, Instant},
};
use tokio_rustls::{TlsAcceptor, server::TlsStream};
use tokio_util::sync::CancellationToken;
use tonic::body::Body;

use crate::{
    backlog::Backlog,
    connection::{Encryption, Scope},
    context::{CertificateUser, Context, Internals},
    fair_queue::Connection,
    http::{HttpService, gateway},
    metered::Metered,
    serve::{
        handshakes::{Handshakes, Slot},
        inflated::Inflated,
        protocol::{Protocol, Rewind},
        socket::{Security, Stream},
        unfinished::{Held, Unfinished},
    },
    services::Services,
    tls::{self, Reloading},
    url::{self, Url},
};
pub(crate) use socket::Listener;

/// Limits of one connection.
const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(10);
/// Most handshakes at a time. Each takes some tens of kilobytes.
const HANDSHAKES_MAX: usize = 1000;
const HEADER_TIME_MAX: Duration = Duration::from_secs(30);
/// Unsent answers to the unary calls of one connection, beyond which its further calls wait.
const BACKLOG_SIZE_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Open files that clients cannot take from the log, the state file and the peers. Source: etcd server/embed/etcd.go
/// `reservedInternalFDNum`.
const RESERVED_FILES: u64 = 150;
/// Least time between two log lines about refused connections.
const REFUSAL_LOG_PAUSE: Duration = Duration::from_secs(10);
/// Pause after a failed accept, for example without free file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The two methods whose requests are streams.
const WATCH: &str = "/etcdserverpb.Watch/Watch";
const LEASE_KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";

/// Why a connection or a request body has ended early.
type Failure = Box<dyn std::error::Error + Send + Sync>;

/// Why the member cannot listen on an address.
#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    #[error("listen {url}: address already in use")]
    InUse { url: Url },
    #[error("listen {url}: {source}")]
    Listen { url: Url, source: io::Error },
    #[error("listen {url}: no such host")]
    NoHost { url: Url },
}

/// The address to bind for a TCP URL: the first one that the host resolves to. IPv4 comes first, because clients
/// expect it for `localhost`.
pub(crate) async fn resolve(url: &Url) -> Result<SocketAddr, ListenError> {
    let failed = |source| ListenError::Listen { url: url.clone(), source };
    let url::Place::Tcp { host, port } = &url.place else {
        return Err(ListenError::NoHost { url: url.clone() });
    };
    let mut addresses: Vec<SocketAddr> =
        tokio::net::lookup_host((host.as_str(), *port)).await.map_err(failed)?.collect();
    addresses.sort_by_key(SocketAddr::is_ipv6);
    addresses.into_iter().next().ok_or_else(|| ListenError::NoHost { url: url.clone() })
}

/// State that all connections share.
struct Server {
    context: Arc<Context>,
    services: Services,
    http: HttpService,
    tls: Option<Arc<Reloading<ServerConfig>>>,
    handshakes: Arc<Handshakes>,
    /// Number of connections so far.
    connections: AtomicU64,
    /// Each open connection of a client holds a clone, so the reference count is their number plus one.
    places: Arc<()>,
    /// Of the unfinished requests of all connections.
    unfinished_bytes: Arc<AtomicUsize>,
    /// Whether the common name of a client's certificate is its user name.
    certificate_users: bool,
    stop: CancellationToken,
    tasks: Tasks,
}

/// State that the requests of one connection share.
struct Client {
    connection: Connection,
    encryption: Encryption,
    scope: Scope,
    backlog: Arc<Backlog>,
    unfinished: Arc<Unfinished>,
}

/// Serves until `stop`. The `tasks` end with the last connection.
pub(crate) fn serve(
    internals: Internals,
    services: Services,
    listeners: Vec<Listener>,
    tls: Option<Arc<Reloading<ServerConfig>>>,
    certificate_users: bool,
    tasks: Tasks,
    stop: CancellationToken,
) {
    let server = Arc::new(Server {
        certificate_users,
        http: HttpService::new(internals.clone(), services.clone()),
        tasks,
        context: internals.context,
        services,
        tls,
        handshakes: Handshakes::new(HANDSHAKES_MAX),
        connections: AtomicU64::new(0),
        places: Arc::default(),
        unfinished_bytes: Arc::default(),
        stop,
    });
    for listener in listeners {
        server.tasks.spawn_until("client port", &server.stop, accept(server.clone(), listener));
    }
}

/// The limit of open files, less a reserve.
fn connections_max() -> usize {
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    usize::try_from(files - RESERVED_FILES.min(files / 2)).unwrap_or(usize::MAX)
}

async fn accept(server: Arc<Server>, listener: Listener) {
    let mut logged_at: Option<Instant> = None;
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = server.stop.cancelled() => return,
        };
        match accepted {
            Ok((stream, peer)) => {
                let (security, scope) = (listener.security, listener.scope);
                // As in etcd, metrics and health stay reachable on their own port.
                let place = (scope == Scope::Everything).then(|| server.places.clone());
                let limit = connections_max();
                if place.as_ref().is_some_and(|place| Arc::strong_count(place) - 1 > limit) {
                    if logged_at.is_none_or(|at| at.elapsed() > REFUSAL_LOG_PAUSE) {
                        logged_at = Some(Instant::now());
                        tracing::warn!(%peer, limit, "too many client connections; raise the limit of open files");
                    }
                    continue;
                }
                let slot = match security {
                    Security::Plain => None,
                    Security::Tls | Security::Both => tokio::select! {
                        slot = server.handshakes.begin() => slot,
                        () = server.stop.cancelled() => return,
                    },
                };
                server.tasks.spawn_isolated(
                    "connection",
                    connection(server.clone(), (stream, peer), place, slot, security, scope),
                );
            }
            Err(error) => {
                tracing::warn!(%error, url = %listener.urls[0], "failed to accept a client connection");
                time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

async fn connection(
    server: Arc<Server>,
    (stream, peer): (Stream, String),
    place: Option<Arc<()>>,
    slot: Option<Slot>,
    security: Security,
    scope: Scope,
) {
    if let Err(error) = stream.prepare() {
        tracing::debug!(%error, %peer, "failed to set socket options");
    }
    let evicted = async {
        match &slot {
            Some(slot) => slot.evicted().await,
            None => std::future::pending().await,
        }
    };
    let accepted = tokio::select! {
        accepted = time::timeout(HANDSHAKE_TIME_MAX, handshake(&server, stream, security)) => {
            accepted.unwrap_or(Err(HandshakeError::TimedOut))
        }
        () = evicted => Err(HandshakeError::Evicted),
    };
    drop(slot);
    let served = match accepted {
        Ok(Accepted::Plain(stream)) => {
            exchange(server.client(Encryption::Plaintext, scope), server, stream, place).await
        }
        Ok(Accepted::Tls(stream)) => {
            let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
            let user = certificate.filter(|_| server.certificate_users).and_then(tls::common_name);
            let user = user.map(|name| CertificateUser(name.into()));
            exchange(server.client(Encryption::Tls(user), scope), server, stream, place).await
        }
        Ok(Accepted::Closed) => return,
        Err(error) => {
            return tracing::warn!(error = error.to_string(), %peer, "rejected connection on client endpoint");
        }
    };
    if let Err(error) = served {
        tracing::debug!(%error, %peer, "connection ended");
    }
}

/// A connection after the TLS handshake, if there was one.
enum Accepted {
    Plain(Metered<Stream>),
    Tls(Box<TlsStream<Metered<Stream>>>),
    /// The client disconnected without sending anything.
    Closed,
}

#[derive(Debug, thiserror::Error)]
enum HandshakeError {
    #[error("{}", wire::tls_failure(.0))]
    Tls(io::Error),
    #[error("TLS handshake took too long")]
    TimedOut,
    #[error("too many TLS handshakes at once")]
    Evicted,
}

async fn handshake(server: &Server, stream: Stream, security: Security) -> Result<Accepted, HandshakeError> {
    let is_tls = match security {
        Security::Plain => false,
        Security::Tls => true,
        Security::Both => match stream.begins_with_tls().await {
            Ok(is_tls) => is_tls,
            Err(_) => return Ok(Accepted::Closed),
        },
    };
    let metrics = &server.context.metrics;
    let stream = Metered::new(stream, metrics.received_bytes.clone(), metrics.sent_bytes.clone());
    let Some(tls) = server.tls.as_ref().filter(|_| is_tls) else { return Ok(Accepted::Plain(stream)) };
    let accepted = TlsAcceptor::from(tls.current()).accept(stream).await;
    Ok(Accepted::Tls(Box::new(accepted.map_err(HandshakeError::Tls)?)))
}

/// Serves a client until it disconnects, or gracefully ends the connection at shutdown.
async fn exchange<S>(
    client: Client,
    server: Arc<Server>,
    mut stream: S,
    place: Option<Arc<()>>,
) -> Result<(), Failure>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let protocol = tokio::select! {
        protocol = protocol::detect(&mut stream) => protocol?,
        () = server.stop.cancelled() => return Ok(()),
    };
    let Protocol::Other(prefix) = protocol else { return http2::serve(server, client, stream).await };
    let (server, client) = (&server, &client);
    let service = service_fn(move |request: Request<Incoming>| async move {
        Ok::<_, Infallible>(server.answer(request, client).await)
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIME_MAX)
        .serve_connection(TokioIo::new(Rewind { prefix, stream, _place: place }), service)
        .with_upgrades();
    tokio::pin!(connection);
    tokio::select! {
        ended = &mut connection => Ok(ended?),
        () = server.stop.cancelled() => {
            connection.as_mut().graceful_shutdown();
            Ok(connection.await?)
        }
    }
}

impl Server {
    fn client(&self, encryption: Encryption, scope: Scope) -> Client {
        Client {
            connection: Connection(self.connections.fetch_add(1, Ordering::Relaxed) + 1),
            encryption,
            scope,
            backlog: Backlog::new(BACKLOG_SIZE_BYTES_MAX),
            unfinished: Unfinished::new(
                self.unfinished_bytes.clone(),
                self.services.message_size_bytes_max(),
                self.services.budget().limit_bytes(),
            ),
        }
    }

    /// Not `async`, so that the future is the same for every type of body.
    fn answer<'a, B>(
        &'a self,
        mut request: Request<B>,
        client: &'a Client,
    ) -> impl Future<Output = Response<Body>> + Send + 'a
    where
        B: http_body::Body<Data = Bytes, Error: Into<Failure>> + Unpin + Send + 'static,
    {
        let is_call = request.version() == Version::HTTP_2
            && is_grpc(request.headers())
            && client.scope == Scope::Everything;
        let is_stream = is_call && [WATCH, LEASE_KEEP_ALIVE].contains(&request.uri().path());
        let held = if is_stream { Held::UntilEndOfMessage } else { Held::UntilEndOfBody };
        let is_gzip = is_call && inflated::announced(request.headers_mut());
        let request = request.map(|body| {
            let body = client.unfinished.limit(body, held);
            if !is_gzip {
                return Body::new(body);
            }
            // Both the compressed bytes and the inflated ones take memory.
            let inflated = Inflated::new(body, self.services.message_size_bytes_max());
            Body::new(client.unfinished.limit(inflated, held))
        });
        self.route(request, client, is_call)
    }

    async fn route(&self, mut request: Request<Body>, client: &Client, is_call: bool) -> Response<Body> {
        // Leases must not expire because their holder is slow to read other answers.
        if request.uri().path() != LEASE_KEEP_ALIVE
            && let Err(refusal) = client.backlog.admit().await
        {
            return if is_call { refusal.into_http() } else { gateway::refusal(&refusal) };
        }
        if !is_call {
            // Boxed, to keep the future of every gRPC call small.
            return Box::pin(self.http.answer(request, &client.encryption, client.scope)).await;
        }
        let extensions = request.extensions_mut();
        extensions.insert(client.connection);
        extensions.insert(client.backlog.clone());
        if let Encryption::Tls(Some(user)) = &client.encryption {
            extensions.insert(user.clone());
        }
        self.services.call(request).await
    }
}

fn is_grpc(headers: &HeaderMap) -> bool {
    headers.get(CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}
