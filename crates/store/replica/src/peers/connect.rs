//! Sockets between members: outgoing connections, and incoming ones with optional TLS.
//!
//! An accepted connection is either HTTP/2 with gRPC calls or a direct stream (direct.rs). Its first bytes tell which.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use hyper_util::rt::TokioIo;
use supervise::Tasks;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tonic::transport::{Channel, Endpoint};

use super::meter::Meter;
use super::reverse::ReverseRequests;
use super::{LinkError, direct};
use crate::config::PeerTls;
use crate::environment::{self, Listener, Network, Stream};

/// Time for TCP's and TLS's handshakes, in answer timeouts.
const CONNECT_TIMEOUTS: u32 = 3;
/// Time for TLS's handshake and the first request, in answer timeouts.
const HANDSHAKE_TIMEOUTS: u32 = 5;
/// Limit of connections that have not sent a request yet or wait to be served.
const HANDSHAKES_MAX: usize = 64;

pub(crate) const STREAM_WINDOW_BYTES: u32 = 8 << 20;
pub(crate) const CONNECTION_WINDOW_BYTES: u32 = 32 << 20;

/// A connection whose bytes are counted.
pub(crate) struct Metered {
    stream: Stream,
    pub meter: Arc<Meter>,
    /// Received already, and read first.
    begin: Bytes,
    /// The member reached over TLS. It may still refuse our certificate: with TLS 1.3 the client finishes its handshake
    /// before the server has checked the client's certificate.
    peer: Option<String>,
}

impl Metered {
    pub(crate) fn new(stream: Stream, meter: Arc<Meter>) -> Metered {
        Metered { stream, meter, begin: Bytes::new(), peer: None }
    }
}

impl AsyncRead for Metered {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.begin.is_empty() {
            let size = self.begin.len().min(buffer.remaining());
            buffer.put_slice(&self.begin[..size]);
            self.begin.advance(size);
            return Poll::Ready(Ok(()));
        }
        let before = buffer.filled().len();
        if let Err(error) = ready!(Pin::new(&mut self.stream).poll_read(cx, buffer)) {
            self.peer.iter().for_each(|peer| log_refused_certificate(&error, peer));
            return Poll::Ready(Err(error));
        }
        self.meter.received(buffer.filled().len() - before);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Metered {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write(cx, bytes))?;
        self.meter.sent(written);
        Poll::Ready(Ok(written))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(cx, slices))?;
        self.meter.sent(written);
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

impl tonic::transport::server::Connected for Metered {
    type ConnectInfo = Arc<Meter>;
    fn connect_info(&self) -> Arc<Meter> {
        self.meter.clone()
    }
}

#[derive(Clone)]
struct Address {
    place: Place,
    secure: bool,
}

#[derive(Clone)]
enum Place {
    Tcp {
        host: String,
        port: u16,
    },
    /// Path of a socket file.
    File(String),
}

fn address(url: &str) -> Result<Address, LinkError> {
    let wrong = |reason| LinkError::Url { url: url.to_owned(), reason };
    for (scheme, secure) in [("unix://", false), ("unixs://", true)] {
        match url.strip_prefix(scheme) {
            Some("") => return Err(wrong("no socket file")),
            Some(path) => return Ok(Address { place: Place::File(path.to_owned()), secure }),
            None => {}
        }
    }
    let uri: http::Uri = url.parse().map_err(|_| wrong("not a URL"))?;
    let secure = match uri.scheme_str() {
        Some("http") => false,
        Some("https") => true,
        _ => return Err(wrong("the scheme must be http, https, unix or unixs")),
    };
    let host = uri.host().ok_or_else(|| wrong("no host"))?;
    let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
    let port = uri.port_u16().ok_or_else(|| wrong("no port"))?;
    Ok(Address { place: Place::Tcp { host, port }, secure })
}

/// Connects to a member.
pub(crate) struct Connector {
    network: Arc<dyn Network>,
    /// Of its URLs.
    addresses: Vec<Address>,
    turn: AtomicUsize,
    /// Index of the address that was connected last.
    reached: AtomicUsize,
    tls: Option<PeerTls>,
    dead_after: Duration,
    meter: Arc<Meter>,
    reverse: Arc<ReverseRequests>,
    /// Attempts to connect since an address last accepted one.
    attempts: AtomicUsize,
}

impl Connector {
    pub(crate) fn new(
        network: &Arc<dyn Network>,
        urls: &[String],
        tls: Option<&PeerTls>,
        dead_after: Duration,
        meter: Arc<Meter>,
        reverse: Arc<ReverseRequests>,
    ) -> Result<Arc<Connector>, LinkError> {
        let addresses = urls.iter().map(|url| address(url)).collect::<Result<Vec<_>, _>>()?;
        if addresses.is_empty() {
            return Err(LinkError::None);
        }
        if tls.is_none() && addresses.iter().any(|address| address.secure) {
            return Err(LinkError::Url { url: urls.join(","), reason: "https needs peer certificates" });
        }
        let (network, tls) = (network.clone(), tls.cloned());
        let (turn, reached) = (AtomicUsize::new(0), AtomicUsize::new(0));
        let dead_after = dead_after.max(Duration::from_secs(1));
        Ok(Arc::new(Connector {
            network,
            addresses,
            turn,
            reached,
            tls,
            dead_after,
            meter,
            reverse,
            attempts: AtomicUsize::new(0),
        }))
    }

    /// Connects to the next address.
    pub(crate) async fn connect(&self) -> io::Result<Metered> {
        let index = self.turn.fetch_add(1, Ordering::Relaxed) % self.addresses.len();
        let stream = self.connect_to(index).await?;
        self.reached.store(index, Ordering::Relaxed);
        Ok(stream)
    }

    /// Connects to the address that was reached last, because others may not answer.
    pub(crate) async fn connect_again(&self) -> io::Result<Metered> {
        self.connect_to(self.reached.load(Ordering::Relaxed)).await
    }

    /// Like `connect_again`, but never by a reverse connection, and without counting its bytes.
    pub(super) async fn dial_again(&self) -> io::Result<Metered> {
        let address = &self.addresses[self.reached.load(Ordering::Relaxed)];
        self.establish(address, self.dial(address), Arc::default()).await
    }

    async fn connect_to(&self, index: usize) -> io::Result<Metered> {
        let address = &self.addresses[index];
        let has_tried_others = self.attempts.fetch_add(1, Ordering::Relaxed) + 1 >= self.addresses.len();
        let socket = async {
            if has_tried_others {
                self.reverse.dial_or_request(|| self.dial(address), self.dead_after).await
            } else {
                self.dial(address).await
            }
        };
        self.establish(address, socket, self.meter.clone()).await
    }

    async fn dial(&self, address: &Address) -> io::Result<Stream> {
        let socket = match &address.place {
            Place::Tcp { host, port } => self.network.connect(host, *port).await?,
            Place::File(path) => environment::connect_file(path).await?,
        };
        self.attempts.store(0, Ordering::Relaxed);
        Ok(socket)
    }

    async fn establish(
        &self,
        address: &Address,
        socket: impl Future<Output = io::Result<Stream>>,
        meter: Arc<Meter>,
    ) -> io::Result<Metered> {
        let tls = self.tls.as_ref().map(|tls| tokio_rustls::TlsConnector::from((tls.client)()));
        let connecting = async { secure(socket.await?, address.clone(), tls, meter).await };
        tokio::time::timeout(CONNECT_TIMEOUTS * self.dead_after, connecting).await?
    }

    /// A member that has been silent for this long counts as unreachable.
    pub(crate) fn dead_after(&self) -> Duration {
        self.dead_after
    }

    /// A gRPC channel that connects on first use.
    pub(crate) fn channel(self: Arc<Connector>) -> Channel {
        let endpoint = Endpoint::from_static("http://peer")
            .http2_keep_alive_interval(self.dead_after / 2)
            .keep_alive_timeout(self.dead_after)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
        endpoint.connect_with_connector_lazy(tower::service_fn(move |_: http::Uri| {
            let connector = self.clone();
            async move { connector.connect().await.map(TokioIo::new) }
        }))
    }
}

/// Adds TLS if the address asks for it.
async fn secure(
    socket: Stream,
    address: Address,
    tls: Option<tokio_rustls::TlsConnector>,
    meter: Arc<Meter>,
) -> io::Result<Metered> {
    let Some(tls) = tls.filter(|_| address.secure) else {
        return Ok(Metered::new(socket, meter));
    };
    let (host, peer) = match address.place {
        Place::Tcp { host, port } => (host.clone(), format!("{host}:{port}")),
        Place::File(path) => ("localhost".to_owned(), path),
    };
    let name = rustls::pki_types::ServerName::try_from(host).map_err(io::Error::other)?;
    let stream =
        tls.connect(name, socket).await.inspect_err(|error| log_refused_certificate(error, &peer))?;
    Ok(Metered { peer: Some(peer), ..Metered::new(Stream::new(stream), meter) })
}

fn log_refused_certificate(error: &io::Error, peer: &str) {
    if wire::is_tls_alert(error) {
        tracing::warn!(error = wire::tls_failure(error), peer, "the peer refused this member's certificate");
    }
}

/// Accepts until `shutdown` and returns the connections with gRPC calls; `serve_direct` gets the others. A slow
/// handshake does not delay other connections.
pub(crate) fn accept<F>(
    mut listener: Box<dyn Listener>,
    tls: Option<&PeerTls>,
    dead_after: Duration,
    tasks: Tasks,
    shutdown: CancellationToken,
    serve_direct: F,
) -> impl futures_util::Stream<Item = io::Result<Metered>> + use<F>
where
    F: Fn(Metered) + Clone + Send + 'static,
{
    let tls = tls.cloned();
    let (sender, receiver) = mpsc::channel(HANDSHAKES_MAX);
    tasks.clone().spawn("peer listener", async move {
        let slots = Arc::new(tokio::sync::Semaphore::new(HANDSHAKES_MAX));
        loop {
            let accepted = tokio::select! {
                accepted = listener.accept() => accepted,
                () = shutdown.cancelled() => return,
            };
            let (socket, peer) = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a peer connection");
                    tokio::time::sleep(Duration::from_millis(50)).await;
                    continue;
                }
            };
            let Ok(slot) = slots.clone().acquire_owned().await else { return };
            let tls = tls.as_ref().map(|tls| tokio_rustls::TlsAcceptor::from((tls.server)()));
            let (sender, serve_direct) = (sender.clone(), serve_direct.clone());
            tasks.spawn_isolated("peer handshake", async move {
                let _slot = slot;
                match tokio::time::timeout(HANDSHAKE_TIMEOUTS * dead_after, handshake(socket, tls)).await {
                    // If the receiver is closed, the server is stopping.
                    Ok(Ok(Accepted::Calls(stream))) => drop(sender.send(Ok(stream)).await),
                    Ok(Ok(Accepted::Direct(stream))) => serve_direct(stream),
                    Ok(Ok(Accepted::Nothing)) => {}
                    Ok(Err(error)) => {
                        let error = wire::tls_failure(&error);
                        tracing::warn!(error, %peer, "rejected connection on peer endpoint");
                    }
                    Err(_) => {
                        let error = "the peer sent no request in time";
                        tracing::warn!(error, %peer, "rejected connection on peer endpoint");
                    }
                }
            });
        }
    });
    tokio_stream::wrappers::ReceiverStream::new(receiver)
}

enum Accepted {
    Calls(Metered),
    Direct(Metered),
    /// The peer closed the connection without a request, as a check of the port does.
    Nothing,
}

async fn handshake(socket: Stream, tls: Option<tokio_rustls::TlsAcceptor>) -> io::Result<Accepted> {
    let stream = match tls {
        None => socket,
        Some(tls) => Stream::new(tls.accept(socket).await?),
    };
    let mut stream = Metered::new(stream, Arc::default());
    let mut begin = [0; direct::GREETING.len()];
    match stream.read_exact(&mut begin).await {
        Ok(_) if begin == *direct::GREETING => Ok(Accepted::Direct(stream)),
        Ok(_) => {
            stream.begin = Bytes::copy_from_slice(&begin);
            Ok(Accepted::Calls(stream))
        }
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(Accepted::Nothing),
        Err(error) => Err(error),
    }
}
