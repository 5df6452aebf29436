//! Opens connections: resolves the address, connects, and performs the TLS handshake.
//!
//! Errors have the texts of Go's `net`, `crypto/tls` and `crypto/x509`.

use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use dialer::{DialError, HttpStream, Io, Route};
use futures_util::future::BoxFuture;
use http::Uri;
use hyper_util::client::legacy::Client;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use platform::SocketPurpose;
use rustls::pki_types::ServerName;
use rustls::{CertificateError, ClientConfig};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::{Body, Resolver, Service};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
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
    pub(crate) route: Route,
}

/// Why no connection was opened. Nothing was sent.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct NotConnected(pub(crate) String);

pub(crate) type Pool = Client<Connector, Body>;

pub(crate) fn pool(connector: Connector) -> Pool {
    Client::builder(TokioExecutor::new())
        .pool_timer(TokioTimer::new())
        .pool_idle_timeout(IDLE_TIMEOUT)
        .pool_max_idle_per_host(IDLE_CONNECTIONS_MAX)
        .build(connector)
}

impl Connector {
    pub(crate) async fn connect(self, url: Uri) -> Result<HttpStream, NotConnected> {
        let secure = url.scheme_str() == Some("https");
        let host = url.host().unwrap_or_default().trim_start_matches('[').trim_end_matches(']').to_owned();
        let (to_host, to_port) = match &self.service {
            Some((service, resolver)) => resolver(service).map_err(NotConnected)?,
            None => (host.clone(), url.port_u16().unwrap_or(if secure { 443 } else { 80 })),
        };
        let proxy_failed = |error: io::Error| NotConnected(error.to_string());
        let proxy = self.route.choose_proxy(&url).map_err(proxy_failed)?;
        let opened = async {
            let tcp = match (&self.tunnel, &proxy) {
                (Some(tunnel), _) => HttpStream::new(tunnel(&to_host, to_port).await?),
                (None, Some(proxy)) => {
                    proxy.connect(&url, self.tls.as_deref()).await.map_err(proxy_failed)?
                }
                (None, None) => HttpStream::new(Box::new(dial(&to_host, to_port).await?)),
            };
            if !secure {
                return Ok(tcp);
            }
            let config = self.tls.ok_or_else(|| NotConnected("TLS is not configured".to_owned()))?;
            let name = match self.server_name {
                Some(name) => name,
                None => ServerName::try_from(host).map_err(|error| NotConnected(error.to_string()))?,
            };
            let tls = TlsConnector::from(config)
                .connect(name, tcp.into_inner())
                .await
                .map_err(|error| tls_error(&error))?;
            Ok(HttpStream::new(Box::new(tls)))
        };
        match tokio::time::timeout(CONNECT_TIMEOUT, opened).await {
            Ok(result) => result,
            Err(_) => {
                let through = proxy.map(|proxy| format!(" through {proxy}")).unwrap_or_default();
                Err(NotConnected(format!("dial tcp {to_host}:{to_port}{through}: i/o timeout")))
            }
        }
    }
}

async fn dial(host: &str, port: u16) -> Result<TcpStream, NotConnected> {
    Err(NotConnected(match dialer::dial((host, port)).await {
        // One HTTP/2 client can cause hundreds of these connections, for example by following logs.
        Ok(stream) if SocketPurpose::Support.fits_file_budget(&stream) => return Ok(stream),
        Ok(_) => format!("dial tcp {host}:{port}: socket: too many open files"),
        Err(DialError::Lookup(_)) => format!("dial tcp: lookup {host}: no such host"),
        Err(DialError::Connect(address, error)) => {
            format!("dial tcp {address}: connect: {}", go_text(&error))
        }
    }))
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
    type Response = HttpStream;
    type Error = NotConnected;
    type Future = BoxFuture<'static, Result<HttpStream, NotConnected>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), NotConnected>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, url: Uri) -> Self::Future {
        Box::pin(self.clone().connect(url))
    }
}
