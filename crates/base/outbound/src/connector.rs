//! Opens connections: resolves the address, connects, and performs the TLS handshake.
//!
//! Errors have the texts of Go's `net`, `crypto/tls` and `crypto/x509`.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{StreamExt, TryFutureExt};
use http::Uri;
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use rustls::pki_types::ServerName;
use rustls::{CertificateError, ClientConfig};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::{Body, Resolver, Service};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long an address is tried alone. Source: RFC 8305, section 8.
const NEXT_ADDRESS_AFTER: Duration = Duration::from_millis(250);
/// Addresses of one host that are tried. All of them have begun before the timeout.
const ADDRESSES_MAX: usize = 16;
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
/// Source: apimachinery util/net `SetTransportDefaults`, client-go transport cache.
const IDLE_CONNECTIONS_MAX: usize = 25;

/// Opens a connection to a host and port through a proxy (proxy.rs).
pub(crate) type Tunnel =
    Arc<dyn Fn(&str, u16) -> BoxFuture<'static, Result<Box<dyn Io>, NotConnected>> + Send + Sync>;

#[derive(Clone)]
pub(crate) struct Connector {
    pub(crate) tls: Option<Arc<ClientConfig>>,
    /// Name expected in the certificate instead of the URL's host.
    pub(crate) server_name: Option<ServerName<'static>>,
    /// The Service to connect to instead of the URL's host.
    pub(crate) service: Option<(Service, Resolver)>,
    pub(crate) tunnel: Option<Tunnel>,
}

/// Why no connection was opened. Nothing was sent.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct NotConnected(pub(crate) String);

pub(crate) trait Io: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

pub(crate) struct Stream(TokioIo<Box<dyn Io>>);

pub(crate) type Pool = Client<Connector, Body>;

pub(crate) fn pool(connector: Connector) -> Pool {
    Client::builder(TokioExecutor::new())
        .pool_timer(TokioTimer::new())
        .pool_idle_timeout(IDLE_TIMEOUT)
        .pool_max_idle_per_host(IDLE_CONNECTIONS_MAX)
        .build(connector)
}

impl Connector {
    pub(crate) async fn connect(self, url: Uri) -> Result<Box<dyn Io>, NotConnected> {
        let secure = url.scheme_str() == Some("https");
        let host = url.host().unwrap_or_default().trim_start_matches('[').trim_end_matches(']').to_owned();
        let (to_host, to_port) = match &self.service {
            Some((service, resolver)) => resolver(service).map_err(NotConnected)?,
            None => (host.clone(), url.port_u16().unwrap_or(if secure { 443 } else { 80 })),
        };
        let opened = async {
            let tcp: Box<dyn Io> = match &self.tunnel {
                Some(tunnel) => tunnel(&to_host, to_port).await?,
                None => Box::new(dial(&to_host, to_port).await?),
            };
            if !secure {
                return Ok(tcp);
            }
            let config = self.tls.ok_or_else(|| NotConnected("TLS is not configured".to_owned()))?;
            let name = match self.server_name {
                Some(name) => name,
                None => ServerName::try_from(host).map_err(|error| NotConnected(error.to_string()))?,
            };
            let tls =
                TlsConnector::from(config).connect(name, tcp).await.map_err(|error| tls_error(&error))?;
            Ok(Box::new(tls) as Box<dyn Io>)
        };
        match tokio::time::timeout(CONNECT_TIMEOUT, opened).await {
            Ok(result) => result,
            Err(_) => Err(NotConnected(format!("dial tcp {to_host}:{to_port}: i/o timeout"))),
        }
    }
}

async fn dial(host: &str, port: u16) -> Result<TcpStream, NotConnected> {
    let found = tokio::net::lookup_host((host, port)).await;
    let addresses = alternating(found.map(Iterator::collect).unwrap_or_default());
    match first_of(addresses).await {
        Some(result) => result,
        None => Err(NotConnected(format!("dial tcp: lookup {host}: no such host"))),
    }
}

/// Puts IPv6 and IPv4 addresses by turns, because often only one of the protocols works.
fn alternating(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let first_is_ipv4 = addresses.first().is_some_and(SocketAddr::is_ipv4);
    let (preferred, others): (Vec<_>, Vec<_>) =
        addresses.into_iter().partition(|address| address.is_ipv4() == first_is_ipv4);
    let (mut preferred, mut others) = (preferred.into_iter(), others.into_iter());
    let mut order = Vec::new();
    while order.len() < ADDRESSES_MAX {
        let before = order.len();
        order.extend(preferred.next());
        order.extend(others.next());
        if order.len() == before {
            break;
        }
    }
    order
}

/// Returns the first connection that is established. The next address is tried when one has failed, and in parallel to
/// those that have not answered after `NEXT_ADDRESS_AFTER`. The error is that of the first address that failed; `None`
/// means that there are no addresses.
async fn first_of(addresses: Vec<SocketAddr>) -> Option<Result<TcpStream, NotConnected>> {
    let mut waiting = addresses.into_iter();
    let mut attempts = FuturesUnordered::new();
    let mut failure = None;
    loop {
        attempts.extend(waiting.next().map(connect));
        let next_is_due = async {
            match waiting.len() {
                0 => std::future::pending().await,
                _ => tokio::time::sleep(NEXT_ADDRESS_AFTER).await,
            }
        };
        tokio::select! {
            ended = attempts.next() => match ended {
                Some(Ok(stream)) => return Some(Ok(stream)),
                Some(Err(error)) => _ = failure.get_or_insert(error),
                None => return failure.map(Err),
            },
            () = next_is_due => {}
        }
    }
}

async fn connect(address: SocketAddr) -> Result<TcpStream, NotConnected> {
    match TcpStream::connect(address).await {
        Ok(stream) => {
            // If this fails, responses are delayed but correct.
            let _ = stream.set_nodelay(true);
            Ok(stream)
        }
        Err(error) => Err(NotConnected(format!("dial tcp {address}: connect: {}", go_text(&error)))),
    }
}

fn go_text(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::ConnectionRefused => "connection refused".to_owned(),
        io::ErrorKind::ConnectionReset => "connection reset by peer".to_owned(),
        io::ErrorKind::HostUnreachable => "no route to host".to_owned(),
        io::ErrorKind::NetworkUnreachable => "network is unreachable".to_owned(),
        io::ErrorKind::UnexpectedEof => "EOF".to_owned(),
        _ => error.to_string(),
    }
}

fn tls_error(error: &io::Error) -> NotConnected {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>());
    let Some(rustls::Error::InvalidCertificate(reason)) = cause else {
        return NotConnected(match cause {
            Some(cause) => format!("tls: {cause}"),
            None => go_text(error),
        });
    };
    let why = match reason {
        // An invalid signature means that another CA with the same name signed the certificate.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "certificate signed by unknown authority".to_owned()
        }
        CertificateError::Expired
        | CertificateError::ExpiredContext { .. }
        | CertificateError::NotValidYet
        | CertificateError::NotValidYetContext { .. } => {
            "certificate has expired or is not yet valid".to_owned()
        }
        CertificateError::NotValidForNameContext { expected, presented } => {
            let names: Vec<&str> = presented.iter().map(|name| short_name(name)).collect();
            format!("certificate is valid for {}, not {}", names.join(", "), expected.to_str())
        }
        other => other.to_string(),
    };
    NotConnected(format!("tls: failed to verify certificate: x509: {why}"))
}

/// `DnsName("a.b")` and `IpAddress(127.0.0.1)` without the kind.
fn short_name(name: &str) -> &str {
    let inner = name.split_once('(').and_then(|(_, rest)| rest.strip_suffix(')'));
    inner.unwrap_or(name).trim_matches('"')
}

impl tower::Service<Uri> for Connector {
    type Response = Stream;
    type Error = NotConnected;
    type Future = BoxFuture<'static, Result<Stream, NotConnected>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), NotConnected>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, url: Uri) -> Self::Future {
        Box::pin(self.clone().connect(url).map_ok(|stream| Stream(TokioIo::new(stream))))
    }
}

impl Connection for Stream {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

impl Read for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().0).poll_read(context, buffer)
    }
}

impl Write for Stream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().0).poll_write(context, buffer)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().0).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().0).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::{TcpListener, TcpSocket};

    #[tokio::test]
    async fn an_address_that_does_not_answer_holds_nobody_up() {
        // The kernel answers no second connection while nobody accepts the first one.
        let silent = TcpSocket::new_v4().unwrap();
        silent.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let silent = silent.listen(0).unwrap();
        let full = silent.local_addr().unwrap();
        let _first = TcpStream::connect(full).await.unwrap();
        let closed = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
        let live = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let live = live.local_addr().map(|address| (live, address)).unwrap();
        let connected = tokio::time::timeout(CONNECT_TIMEOUT, first_of(vec![full, closed, live.1])).await;
        let stream = connected.expect("waits for the first address").unwrap().unwrap();
        assert_eq!(stream.peer_addr().unwrap(), live.1);
        let refused = first_of(vec![closed]).await.unwrap().unwrap_err().to_string();
        assert_eq!(refused, format!("dial tcp {closed}: connect: connection refused"));
        assert!(first_of(Vec::new()).await.is_none());
    }

    #[test]
    fn both_families_are_tried_early() {
        let addresses =
            |text: &[&str]| text.iter().map(|text| text.parse().unwrap()).collect::<Vec<SocketAddr>>();
        let found = addresses(&["[::1]:1", "[::2]:1", "[::3]:1", "10.0.0.1:1", "10.0.0.2:1"]);
        let order = addresses(&["[::1]:1", "10.0.0.1:1", "[::2]:1", "10.0.0.2:1", "[::3]:1"]);
        assert_eq!(alternating(found), order);
        assert_eq!(alternating(addresses(&["10.0.0.1:1"; 99])).len(), ADDRESSES_MAX);
    }
}
