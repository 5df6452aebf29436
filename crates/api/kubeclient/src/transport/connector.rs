//! Opens connections: TCP, then TLS for https, with HTTP/2 if the server supports it.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::Uri;
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::client::legacy::connect::proxy::{SocksV5, Tunnel};
use hyper_util::client::legacy::connect::{Connected, Connection, HttpConnector};
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tower::Service;

use crate::BoxError;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub(super) struct Connector {
    pub(super) tls: Option<Arc<ClientConfig>>,
    pub(super) server_name: Option<ServerName<'static>>,
    pub(super) proxy: Option<Uri>,
}

pub(super) enum Stream {
    Plain(TokioIo<TcpStream>),
    Tls(Box<TokioIo<TlsStream<TcpStream>>>),
}

#[derive(Debug)]
struct NoCertificate;

impl rustls::client::ResolvesClientCert for NoCertificate {
    fn resolve(&self, _: &[&[u8]], _: &[rustls::SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        None
    }

    fn has_certs(&self) -> bool {
        false
    }
}

impl Connector {
    pub(super) fn with_certificate(&self, certificate: Option<&Arc<CertifiedKey>>) -> Connector {
        let mut connector = self.clone();
        if let (Some(config), Some(certificate)) = (&mut connector.tls, certificate) {
            let config = Arc::make_mut(config);
            config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(certificate.clone()));
            config.resumption = Resumption::default(); // a resumed session would keep the previous identity
        }
        connector
    }

    pub(super) fn without_certificate(&self) -> Connector {
        let mut connector = self.clone();
        if let Some(config) = connector.tls.as_mut().map(Arc::make_mut) {
            config.client_auth_cert_resolver = Arc::new(NoCertificate);
            config.resumption = Resumption::default();
        }
        connector
    }

    /// Opens the TCP connection, through the proxy if there is one.
    async fn open(&self, uri: &Uri, host: &str, port: u16) -> Result<TcpStream, BoxError> {
        let Some(proxy) = &self.proxy else { return Ok(TcpStream::connect((host, port)).await?) };
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        let stream = match proxy.scheme_str() {
            Some("socks5") => SocksV5::new(proxy.clone(), tcp).call(uri.clone()).await?,
            _ => Tunnel::new(proxy.clone(), tcp).call(uri.clone()).await?,
        };
        Ok(stream.into_inner())
    }

    async fn connect(self, uri: Uri) -> io::Result<Stream> {
        let open = async {
            let secure = uri.scheme_str() == Some("https");
            let host = uri.host().unwrap_or_default().trim_start_matches('[').trim_end_matches(']');
            let port = uri.port_u16().unwrap_or(if secure { 443 } else { 80 });
            let tcp = self.open(&uri, host, port).await.map_err(io::Error::other)?;
            tcp.set_nodelay(true)?;
            let config = match self.tls {
                Some(config) if secure => config,
                _ => return Ok(Stream::Plain(TokioIo::new(tcp))),
            };
            let name = match self.server_name {
                Some(name) => name,
                None => ServerName::try_from(host.to_owned()).map_err(io::Error::other)?,
            };
            let tls = TlsConnector::from(config).connect(name, tcp).await?;
            Ok(Stream::Tls(Box::new(TokioIo::new(tls))))
        };
        match tokio::time::timeout(CONNECT_TIMEOUT, open).await {
            Ok(result) => result,
            Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "connecting took too long")),
        }
    }
}

impl Service<Uri> for Connector {
    type Response = Stream;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Stream>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        Box::pin(self.clone().connect(uri))
    }
}

impl Connection for Stream {
    fn connected(&self) -> Connected {
        match self {
            Stream::Plain(_) => Connected::new(),
            Stream::Tls(stream) if stream.inner().get_ref().1.alpn_protocol() == Some(b"h2") => {
                Connected::new().negotiated_h2()
            }
            Stream::Tls(_) => Connected::new(),
        }
    }
}

impl Read for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Stream::Plain(stream) => Pin::new(stream).poll_read(context, buffer),
            Stream::Tls(stream) => Pin::new(stream.as_mut()).poll_read(context, buffer),
        }
    }
}

impl Write for Stream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Stream::Plain(stream) => Pin::new(stream).poll_write(context, buffer),
            Stream::Tls(stream) => Pin::new(stream.as_mut()).poll_write(context, buffer),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Stream::Plain(stream) => Pin::new(stream).poll_flush(context),
            Stream::Tls(stream) => Pin::new(stream.as_mut()).poll_flush(context),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Stream::Plain(stream) => Pin::new(stream).poll_shutdown(context),
            Stream::Tls(stream) => Pin::new(stream.as_mut()).poll_shutdown(context),
        }
    }
}
