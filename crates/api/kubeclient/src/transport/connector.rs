//! Opens connections: TCP, then TLS for https, with HTTP/2 if the server supports it.

use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use dialer::{HttpStream, Route};
use futures_util::future::BoxFuture;
use http::Uri;
use rustls::ClientConfig;
use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::TlsConnector;
use tower::Service;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub(super) struct Connector {
    pub(super) tls: Option<Arc<ClientConfig>>,
    pub(super) server_name: Option<ServerName<'static>>,
    pub(super) route: Route,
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

    async fn connect(self, uri: Uri) -> io::Result<HttpStream> {
        let open = async {
            let secure = uri.scheme_str() == Some("https");
            let host = uri.host().unwrap_or_default().trim_start_matches('[').trim_end_matches(']');
            let tcp = self.route.connect_http(&uri, self.tls.as_deref()).await?;
            let config = match self.tls {
                Some(config) if secure => config,
                _ => return Ok(tcp),
            };
            let name = match self.server_name {
                Some(name) => name,
                None => ServerName::try_from(host.to_owned()).map_err(io::Error::other)?,
            };
            let tls = TlsConnector::from(config).connect(name, tcp.into_inner()).await?;
            let is_http2 = tls.get_ref().1.alpn_protocol() == Some(b"h2");
            let mut stream = HttpStream::new(Box::new(tls));
            stream.is_http2 = is_http2;
            Ok(stream)
        };
        match tokio::time::timeout(CONNECT_TIMEOUT, open).await {
            Ok(result) => result,
            Err(_) => {
                let through = self.route.choose_proxy(&uri)?.map(|proxy| format!(" through {proxy}"));
                let reason = format!("connecting{} took too long", through.unwrap_or_default());
                Err(io::Error::new(io::ErrorKind::TimedOut, reason))
            }
        }
    }
}

impl Service<Uri> for Connector {
    type Response = HttpStream;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<HttpStream>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        Box::pin(self.clone().connect(uri))
    }
}
