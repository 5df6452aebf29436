//! Connects through an HTTP, HTTPS or SOCKS5 proxy.

use std::error::Error;
use std::sync::Arc;
use std::{fmt, io};

use futures_util::future::BoxFuture;
use http::header::{HOST, HeaderValue, PROXY_AUTHORIZATION};
use http::{Request, Uri};
use http_body_util::Empty;
use hyper::body::Bytes;
use hyper_util::client::legacy::connect::proxy::SocksV5;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use hyper_util::rt::TokioIo;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use supervise::Task;
use tokio_rustls::TlsConnector;
use tower::ServiceExt as _;

use crate::{HttpStream, Io, dial};

/// Go accepts more characters in a password than `Uri` does, for example `@`.
const ESCAPED_IN_CREDENTIALS: &AsciiSet = &NON_ALPHANUMERIC.remove(b'%').remove(b':');

/// A proxy's address and credentials. `Display` shows only the address.
#[derive(Clone)]
pub struct Proxy(Intercept);

#[derive(Debug, thiserror::Error)]
#[error("proxy {url:?} is not an http://, https:// or socks5:// URL")]
pub struct InvalidProxy {
    /// The credentials are left out.
    pub url: String,
}

impl Proxy {
    pub fn parse(url: &str) -> Result<Proxy, InvalidProxy> {
        let is_scheme = |text: &str| text.bytes().all(|byte| byte.is_ascii_alphanumeric());
        let (scheme, rest) = match url.trim().split_once("://") {
            Some((scheme, rest)) if is_scheme(scheme) => (format!("{}://", scheme.to_lowercase()), rest),
            _ => (String::new(), url),
        };
        let (credentials, address) = match rest.rsplit_once('@') {
            Some((text, address)) => {
                (format!("{}@", utf8_percent_encode(text, ESCAPED_IN_CREDENTIALS)), address)
            }
            None => (String::new(), rest),
        };

        // If the host was forgotten, what looks like a port is a password.
        let authority = address.split('/').next().unwrap_or_default();
        let has_invalid_port = !authority.ends_with(']')
            && authority.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_err());
        if has_invalid_port {
            let host = authority.split(':').next().unwrap_or_default();
            return Err(InvalidProxy { url: format!("{scheme}{host}:<invalid port>") });
        }

        let is_supported = matches!(&*scheme, "http://" | "https://" | "socks5://" | "socks5h://");
        let matcher = Matcher::builder().all(format!("{scheme}{credentials}{authority}")).build();
        let parsed = matcher.intercept(&Uri::from_static("https://any-server"));
        let parsed = parsed.filter(|proxy| is_supported && proxy.uri().host() != Some(""));
        parsed.map(Proxy).ok_or_else(|| InvalidProxy { url: format!("{scheme}{authority}") })
    }

    pub(crate) fn authorization(&self) -> Option<&HeaderValue> {
        self.0.basic_auth()
    }

    /// Connects for HTTP requests to `url`. The proxy resolves the host name.
    pub fn connect<'a>(
        &'a self,
        url: &'a Uri,
        tls: Option<&'a ClientConfig>,
    ) -> BoxFuture<'a, io::Result<HttpStream>> {
        Box::pin(async move {
            // Go's errors begin with the same word, which users search for.
            let explain = |error: io::Error| format!("proxyconnect {self}: {}", describe(&error));
            self.open(url, tls).await.map_err(|error| io::Error::other(explain(error)))
        })
    }

    async fn open(&self, url: &Uri, tls: Option<&ClientConfig>) -> io::Result<HttpStream> {
        let stream: Box<dyn Io> = match self.0.uri().scheme_str() {
            Some("http") => Box::new(dial(host_and_port(self.0.uri())).await?),
            Some("https") => self.dial_tls(tls).await?,
            _ => return self.open_socks(url).await.map(HttpStream::new),
        };
        if is_https(url) {
            return request_tunnel(stream, &format_address(url), self.authorization())
                .await
                .map(HttpStream::new);
        }
        let mut stream = HttpStream::new(stream);
        stream.is_forwarded = true;
        Ok(stream)
    }

    /// Go verifies the proxy like the server. A proxy whose certificate the system trusts is accepted too.
    async fn dial_tls(&self, tls: Option<&ClientConfig>) -> io::Result<Box<dyn Io>> {
        if let Some(tls) = tls {
            match self.dial_tls_with(tls.clone()).await {
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {}
                result => return result,
            }
        }
        let system = ClientConfig::builder_with_provider(Arc::new(certificates::provider()))
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .with_root_certificates(certificates::load_system_roots())
            .with_no_client_auth();
        self.dial_tls_with(system).await
    }

    async fn dial_tls_with(&self, mut tls: ClientConfig) -> io::Result<Box<dyn Io>> {
        let (host, port) = host_and_port(self.0.uri());
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        tls.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(Box::new(TlsConnector::from(Arc::new(tls)).connect(name, dial((host, port)).await?).await?))
    }

    async fn open_socks(&self, url: &Uri) -> io::Result<Box<dyn Io>> {
        // The library's error would not say why the proxy is unreachable.
        let mut stream = Some(TokioIo::new(dial(host_and_port(self.0.uri())).await?));
        let connector = tower::service_fn(move |_| std::future::ready(stream.take().ok_or(fmt::Error)));
        let mut socks = SocksV5::new(self.0.uri().clone(), connector);
        if let Some((user, password)) = self.0.raw_auth() {
            socks = socks.with_auth(user.to_owned(), password.to_owned());
        }
        let server = format_address(url).parse().map_err(io::Error::other)?;
        Ok(Box::new(socks.oneshot(server).await.map_err(io::Error::other)?.into_inner()))
    }
}

impl fmt::Display for Proxy {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}://{}", self.0.uri().scheme_str().unwrap_or_default(), format_address(self.0.uri()))
    }
}

/// Sends `CONNECT host:port` to a proxy, and returns the tunnel.
pub fn request_tunnel<'a>(
    proxy: Box<dyn Io>,
    address: &'a str,
    authorization: Option<&'a HeaderValue>,
) -> BoxFuture<'a, io::Result<Box<dyn Io>>> {
    Box::pin(async move {
        let mut request = Request::connect(address).header(HOST, address);
        if let Some(credentials) = authorization {
            request = request.header(PROXY_AUTHORIZATION, credentials);
        }
        // The address may come from an object that a client has written.
        let request = request.body(Empty::<Bytes>::new());
        let request =
            request.map_err(|_| io::Error::other("the address has characters that cannot be sent"))?;

        let handshake = hyper::client::conn::http1::Builder::new()
            .title_case_headers(true)
            .handshake(HttpStream::new(proxy));
        let (mut sender, connection) = handshake.await.map_err(io::Error::other)?;
        let _connection = Task::spawn("proxy connection", connection.with_upgrades());
        let response = sender.send_request(request).await.map_err(io::Error::other)?;
        if !response.status().is_success() {
            let (version, status) = (response.version(), response.status());
            return Err(io::Error::other(format!("the proxy answered \"{version:?} {status}\"")));
        }

        let tunnel = hyper::upgrade::on(response).await.map_err(io::Error::other)?;
        Ok(Box::new(TokioIo::new(tunnel)) as Box<dyn Io>)
    })
}

pub(crate) fn is_https(url: &Uri) -> bool {
    url.scheme_str() == Some("https")
}

/// An IPv6 address loses its brackets.
pub(crate) fn host_and_port(url: &Uri) -> (&str, u16) {
    let default_port = match url.scheme_str() {
        Some("https") => 443,
        Some("socks5" | "socks5h") => 1080,
        _ => 80,
    };
    (url.host().unwrap_or_default().trim_matches(['[', ']']), url.port_u16().unwrap_or(default_port))
}

fn format_address(url: &Uri) -> String {
    format!("{}:{}", url.host().unwrap_or_default(), host_and_port(url).1)
}

fn describe(error: &dyn Error) -> String {
    error.source().map_or_else(|| error.to_string(), |cause| format!("{error}: {}", describe(cause)))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};

    use super::*;

    #[test]
    fn a_password_may_hold_any_character() {
        for (typed, meant) in [("p@ss", "p@ss"), ("p%40ss", "p@ss"), ("a:b/c#d?e f", "a:b/c#d?e f")] {
            let proxy = Proxy::parse(&format!("SOCKS5://user:{typed}@[::1]:9/")).unwrap();
            assert_eq!(proxy.0.raw_auth(), Some(("user", meant)));
            assert_eq!(proxy.to_string(), "socks5://[::1]:9");
        }
    }

    #[test]
    fn an_invalid_url_is_reported_without_its_password() {
        for url in [
            "ftp://user:secret@proxy",
            "user:secret@proxy",
            "user:secret://@proxy",
            "http://user:secret",
            "http://user:secret@",
            "http://user:secret@pro xy",
            "http://user:x@secret@proxy:99999",
        ] {
            let error = Proxy::parse(url).err().expect(url).to_string();
            assert!(!error.contains("secret"), "{error}");
        }
    }

    #[tokio::test]
    async fn bytes_that_arrive_with_the_response_belong_to_the_tunnel() {
        let (client, proxy) = tokio::io::duplex(1024);
        let answering = async {
            let mut lines = BufReader::new(proxy).lines();
            assert_eq!(lines.next_line().await.unwrap().unwrap(), "CONNECT server:1 HTTP/1.1");
            lines.get_mut().write_all(b"HTTP/1.0 200 Connection established\r\n\r\nhello").await.unwrap();
        };

        let (tunnel, ()) = tokio::join!(request_tunnel(Box::new(client), "server:1", None), answering);

        let mut received = String::new();
        tunnel.unwrap().read_to_string(&mut received).await.unwrap();
        assert_eq!(received, "hello");
    }
}
