//! The client port: accepts connections with or without TLS, serves HTTP/2 and HTTP/1.1, and separates gRPC from other
//! requests.
//!
//! Invariants: a slow handshake or a broken connection does not delay other connections. At shutdown no new request
//! starts, and running ones get a bounded time.

pub(crate) mod http2;
mod inflated;
mod socket;
mod unfinished;

use std::{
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
use http_body_util::BodyExt as _;
use listener::{Handler, Handshake, HandshakeLimits, Handshakes, Io, Limits, TlsStream};
use rustls::ServerConfig;
use supervise::Tasks;
use tokio::time::Instant;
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
        inflated::Inflated,
        socket::{Security, Stream},
        unfinished::{Held, Unfinished},
    },
    services::Services,
    tls::{self, Reloading},
    url::{self, Url},
};
pub(crate) use socket::Listener;

/// Unsent answers to the unary calls of one connection, beyond which its further calls wait.
const BACKLOG_SIZE_BYTES_MAX: usize = 16 * 1024 * 1024;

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
    handshakes: Handshakes,
    /// Number of connections so far.
    connections: AtomicU64,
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
        handshakes: Handshakes::new(HandshakeLimits::ETCD),
        connections: AtomicU64::new(0),
        unfinished_bytes: Arc::default(),
        stop,
    });
    for listener in listeners {
        let accepting = server.stop.clone().run_until_cancelled_owned(accept(server.clone(), listener));
        server.tasks.spawn_until("client port", &server.stop, async move {
            accepting.await;
        });
    }
}

async fn accept(server: Arc<Server>, listener: Listener) {
    loop {
        let (stream, peer) = listener.accept().await;
        let handshake = match listener.security {
            Security::Plain => None,
            Security::Tls | Security::Both => {
                let [client, own] = stream.addresses();
                Some(server.handshakes.admit(client, Some(own)).await)
            }
        };
        let serving =
            connection(server.clone(), (stream, peer), handshake, listener.security, listener.scope);
        server.tasks.spawn_isolated("connection", serving);
    }
}

async fn connection(
    server: Arc<Server>,
    (stream, peer): (Stream, String),
    mut handshake: Option<Handshake>,
    security: Security,
    scope: Scope,
) {
    let served = match secure(&server, stream, handshake.as_mut(), security).await {
        Ok(Accepted::Plain(stream)) => {
            drop(handshake);
            exchange(server.client(Encryption::Plaintext, scope), server, stream, Limits::ETCD.header_timeout)
                .await
        }
        Ok(Accepted::Tls(stream)) => {
            let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
            let user = certificate.filter(|_| server.certificate_users).and_then(tls::common_name);
            let user = user.map(|name| CertificateUser(name.into()));
            let prefix_timeout = Limits::ETCD.choose_prefix_timeout(&stream);
            exchange(server.client(Encryption::Tls(user), scope), server, stream, prefix_timeout).await
        }
        Err(error) => {
            let error = wire::tls_failure(&error);
            return tracing::warn!(error, %peer, "rejected connection on client endpoint");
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
}

/// Runs the TLS handshake if the client uses TLS.
async fn secure(
    server: &Server,
    stream: Stream,
    handshake: Option<&mut Handshake>,
    security: Security,
) -> io::Result<Accepted> {
    let is_tls = match &handshake {
        Some(handshake) if security == Security::Both => {
            // A check of the port may reset the connection, which deserves no warning.
            handshake.prepare(async { Ok(stream.begins_with_tls().await.unwrap_or(false)) }).await?
        }
        _ => security == Security::Tls,
    };
    let metrics = &server.context.metrics;
    let stream = Metered::new(stream, metrics.received_bytes.clone(), metrics.sent_bytes.clone());
    match handshake.zip(server.tls.as_ref()).filter(|_| is_tls) {
        Some((handshake, tls)) => Ok(Accepted::Tls(Box::new(handshake.run(stream, tls.current()).await?))),
        None => Ok(Accepted::Plain(stream)),
    }
}

/// Serves a client until it disconnects, or gracefully ends the connection at shutdown.
async fn exchange(
    client: Client,
    server: Arc<Server>,
    mut stream: impl Io,
    prefix_timeout: Duration,
) -> Result<(), Failure> {
    let (limits, drain, opened_at) = (Limits::ETCD, server.stop.clone(), Instant::now());
    let prefix = listener::read_prefix(&mut stream, prefix_timeout, &drain).await?;
    if prefix == listener::PREFACE {
        return http2::serve(server, client, stream).await;
    }

    let client = Arc::new(client);
    let handler: Handler = Box::new(move |request| {
        let (server, client) = (server.clone(), client.clone());
        let request = request.map(Body::new);
        Box::pin(async move { server.answer(request, &client).await.map(box_body) })
    });
    let connection = listener::Connection { limits, handler, drain, end_streams: CancellationToken::new() };
    connection.serve(Box::new(stream), prefix, opened_at).await
}

fn box_body(body: Body) -> listener::Body {
    body.map_err(Failure::from).boxed_unsync()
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
