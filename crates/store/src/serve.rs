//! The client port: accepts connections with or without TLS, serves HTTP/2 and HTTP/1.1, and separates gRPC from other
//! requests.
//!
//! Invariants: a slow handshake or a broken connection does not delay other connections. At shutdown no new request
//! starts, and running ones get a bounded time.

mod handshakes;
pub(crate) mod http2;
mod inflated;
pub(crate) mod metered;
mod polling;
mod socket;

use std::{
    convert::Infallible,
    io,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use http::{Request, Response, Version, header::CONTENT_TYPE};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto,
};
use replica::PollBackoff;
use rustls::ServerConfig;
use supervise::Tasks;
use tokio::{
    io::{AsyncRead, AsyncWrite, DuplexStream},
    time,
};
use tokio_rustls::{TlsAcceptor, server::TlsStream};
use tokio_util::sync::CancellationToken;
use tonic::body::Body;

use crate::{
    config::Config,
    context::{CertificateUser, Context, Internals},
    fair_queue::Connection,
    http::HttpService,
    serve::{
        handshakes::{Handshakes, Slot},
        http2::{
            Limits, Protocol, Rewind,
            calls::{Call, Client},
        },
        inflated::Inflated,
        metered::Metered,
        polling::Polling,
        socket::{Security, Stream},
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
const STREAM_WINDOW_BYTES: u32 = 2 * 1024 * 1024;
const CONNECTION_WINDOW_BYTES: u32 = 16 * 1024 * 1024;
/// Most requests that a client may reset before they are processed. More are an attack and end the connection.
const RESET_STREAMS_MAX: usize = 1000;
/// Pause after a failed accept, for example without free file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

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

/// Which requests a listener serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    /// gRPC and every HTTP path.
    Everything,
    /// Metrics and health only.
    Metrics,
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

/// Whether a connection is encrypted.
#[derive(Debug, Clone)]
pub(crate) enum Encryption {
    Plaintext,
    /// With the user from the client's certificate, if `--client-cert-auth` is set.
    Tls(Option<CertificateUser>),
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
    polling: Polling,
    builder: auto::Builder<TokioExecutor>,
    /// Whether the common name of a client's certificate is its user name.
    certificate_users: bool,
    stop: CancellationToken,
    tasks: Tasks,
}

/// Serves until `stop`. The returned tasks end with the last connection.
pub(crate) fn serve(
    internals: Internals,
    services: Services,
    listeners: Vec<Listener>,
    tls: Option<Arc<Reloading<ServerConfig>>>,
    stop: CancellationToken,
) -> Tasks {
    let server = Arc::new(Server {
        builder: builder(&internals.context.config),
        certificate_users: internals
            .context
            .config
            .client_tls
            .as_ref()
            .is_some_and(|tls| tls.client_cert_auth),
        http: HttpService::new(internals.clone(), services.clone()),
        tasks: internals.context.tasks.group(),
        context: internals.context,
        services,
        tls,
        handshakes: Handshakes::new(HANDSHAKES_MAX),
        connections: AtomicU64::new(0),
        polling: Polling::default(),
        stop: stop.clone(),
    });
    // A simulation has no listeners, and must not depend on the machine's processors.
    if !listeners.is_empty()
        && let Some(backoff) = PollBackoff::if_useful()
    {
        let polled = server.clone();
        server.tasks.spawn("polling", async move {
            stop.run_until_cancelled(polled.polling.run(backoff)).await;
        });
    }
    for listener in listeners {
        server.tasks.spawn_until("client port", &server.stop, accept(server.clone(), listener));
    }
    server.tasks.clone()
}

fn builder(config: &Config) -> auto::Builder<TokioExecutor> {
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder
        .http2()
        .timer(TokioTimer::new())
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_concurrent_streams(config.concurrent_streams_max)
        .max_pending_accept_reset_streams(RESET_STREAMS_MAX)
        .keep_alive_interval(config.keepalive_interval)
        .keep_alive_timeout(config.keepalive_timeout);
    builder.http1().timer(TokioTimer::new()).header_read_timeout(HEADER_TIME_MAX);
    builder
}

async fn accept(server: Arc<Server>, listener: Listener) {
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = server.stop.cancelled() => return,
        };
        match accepted {
            Ok((stream, peer)) => {
                let (security, scope) = (listener.security, listener.scope);
                let slot = match security {
                    Security::Plain => None,
                    Security::Tls | Security::Both => tokio::select! {
                        slot = server.handshakes.begin() => slot,
                        () = server.stop.cancelled() => return,
                    },
                };
                server.tasks.spawn_isolated(
                    "connection",
                    connection(server.clone(), (stream, peer), slot, security, scope),
                );
            }
            Err(error) => {
                tracing::warn!(%error, url = %listener.urls[0], "connection not accepted");
                time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

async fn connection(
    server: Arc<Server>,
    (stream, peer): (Stream, String),
    slot: Option<Slot>,
    security: Security,
    scope: Scope,
) {
    if let Err(error) = stream.prepare() {
        tracing::debug!(%error, %peer, "cannot set socket options");
    }
    let evicted = async {
        match &slot {
            Some(slot) => slot.evicted().await,
            None => std::future::pending().await,
        }
    };
    let accepted = tokio::select! {
        accepted = time::timeout(HANDSHAKE_TIME_MAX, handshake(&server, stream, security)) => {
            accepted.unwrap_or_else(|_| Err("TLS handshake took too long".to_owned()))
        }
        () = evicted => Err("too many TLS handshakes at once".to_owned()),
    };
    drop(slot);
    match accepted {
        Ok(Accepted::Plain(stream)) => exchange(server, stream, peer, Encryption::Plaintext, scope).await,
        Ok(Accepted::Tls(stream)) => {
            let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
            let user = certificate.filter(|_| server.certificate_users).and_then(tls::common_name);
            let user = user.map(|name| CertificateUser(name.into()));
            exchange(server, *stream, peer, Encryption::Tls(user), scope).await;
        }
        Ok(Accepted::Closed) => {}
        Err(error) => tracing::warn!(error, %peer, "rejected connection on client endpoint"),
    }
}

/// A connection after the TLS handshake, if there was one.
enum Accepted {
    Plain(Metered<Stream>),
    Tls(Box<TlsStream<Metered<Stream>>>),
    /// The client disconnected without sending anything.
    Closed,
}

async fn handshake(server: &Server, stream: Stream, security: Security) -> Result<Accepted, String> {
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
    Ok(Accepted::Tls(Box::new(accepted.map_err(|error| wire::tls_failure(&error))?)))
}

/// Serves a client until it disconnects, or until shutdown.
async fn exchange<S>(server: Arc<Server>, mut stream: S, peer: String, encryption: Encryption, scope: Scope)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let number = Connection(server.connections.fetch_add(1, Ordering::Relaxed) + 1);
    let protocol = tokio::select! {
        protocol = http2::detect_protocol(&mut stream) => protocol,
        () = server.stop.cancelled() => return,
    };
    let served = match protocol {
        Ok(Protocol::Http2) => {
            let (general, pipe) = tokio::io::duplex(http2::PIPE_SIZE_BYTES);
            let serving = exchange_generally(server.clone(), pipe, number, encryption.clone(), scope);
            let serving = server.tasks.spawn_with_result("connection", serving);
            // Its pings notice a client that is gone while answers wait for it.
            let failed = async {
                match serving.await {
                    Ok(Err(error)) => error,
                    _ => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                served = exchange_http2(server, stream, general, number, encryption, scope) => {
                    served.map_err(Into::into)
                }
                error = failed => Err(error),
            }
        }
        Ok(Protocol::Other(prefix)) => {
            exchange_generally(server, Rewind::new(prefix, stream), number, encryption, scope).await
        }
        Err(error) => Err(error.into()),
    };
    if let Err(error) = served {
        tracing::debug!(%error, %peer, "connection ended");
    }
}

/// Serves the most frequent calls, and passes on all others.
async fn exchange_http2<S>(
    server: Arc<Server>,
    stream: S,
    general: DuplexStream,
    number: Connection,
    encryption: Encryption,
    scope: Scope,
) -> io::Result<()>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let config = &server.context.config;
    let limits = Limits {
        message_size_bytes_max: server.services.message_size_bytes_max(),
        streams_max: config.concurrent_streams_max as usize,
        // etcd limits pings only without TLS, where its gRPC library reads the socket itself.
        ping_time_min: match &encryption {
            Encryption::Plaintext => Some(config.keepalive_min_time),
            Encryption::Tls(_) => None,
        },
    };
    let user = match encryption {
        Encryption::Tls(user) => user,
        Encryption::Plaintext => None,
    };
    let client = Arc::new(Client { connection: number, user });
    let (services, polling) = (&server.services, &server.polling);
    let serve = (scope == Scope::Everything).then_some(move |stream: u32, call: Arc<Call>, body: Bytes| {
        let client = client.clone();
        async move {
            polling.begin_call();
            let answer = services.serve(&call, &client, body).await;
            polling.end_call();
            (stream, answer)
        }
    });
    http2::serve(stream, general, limits, serve).await
}

/// Serves all of HTTP until the client disconnects, or gracefully ends the connection at shutdown.
async fn exchange_generally<S>(
    server: Arc<Server>,
    stream: S,
    number: Connection,
    encryption: Encryption,
    scope: Scope,
) -> Result<(), Box<dyn std::error::Error + Send + Sync>>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let handler = server.clone();
    let service = service_fn(move |mut request: Request<Incoming>| {
        let (server, encryption) = (handler.clone(), encryption.clone());
        request.extensions_mut().insert(number);
        async move { Ok::<_, Infallible>(server.answer(request, encryption, scope).await) }
    });
    let connection = server.builder.serve_connection_with_upgrades(TokioIo::new(stream), service);
    tokio::pin!(connection);
    tokio::select! {
        ended = &mut connection => ended,
        () = server.stop.cancelled() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    }
}

impl Server {
    async fn answer(
        &self,
        mut request: Request<Incoming>,
        encryption: Encryption,
        scope: Scope,
    ) -> Response<Body> {
        let kind = request.headers().get(CONTENT_TYPE);
        let grpc = request.version() == Version::HTTP_2
            && kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"));
        if grpc && scope == Scope::Everything {
            if let Encryption::Tls(Some(user)) = encryption {
                request.extensions_mut().insert(user);
            }
            if inflated::announced(request.headers_mut()) {
                let limit = self.services.message_size_bytes_max();
                return self.services.call(request.map(|body| Body::new(Inflated::new(body, limit)))).await;
            }
            return self.services.call(request).await;
        }
        self.http.answer(request, &encryption, scope).await
    }
}
