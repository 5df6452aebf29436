//! Configuration of a connection: servers, CA and client credentials.
//!
//! `Debug` and errors never contain secrets.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use certificates::{AcceptAny, Anchors, ServerVerifier, Unusable};
use http::Uri;
use http::header::{HeaderValue, InvalidHeaderValue};
use rustls::ClientConfig;
use rustls::client::VerifierBuilderError;
use rustls::pki_types::ServerName;
use rustls::sign::SingleCertAndKey;

use super::exec::{ExecError, ExecPlugin};
use super::identity::{Identity, RequestAuth};

/// The servers of one cluster, their CA, and the client's credentials.
#[derive(Clone, Default)]
pub struct Endpoint {
    /// `https://host:port`. Tried in order; the last one that worked is preferred.
    pub servers: Vec<String>,
    pub ca_pem: Option<Vec<u8>>,
    /// Certificate chain and key.
    pub client_identity_pem: Option<(Vec<u8>, Vec<u8>)>,
    pub bearer_token: Option<String>,
    /// A file with a bearer token, read again from time to time. Takes precedence over `bearer_token`.
    pub token_file: Option<PathBuf>,
    /// A program that prints a token or a certificate. Used only if no other credentials are set.
    pub exec: Option<ExecPlugin>,
    /// User and password.
    pub basic: Option<(String, String)>,
    /// Host name expected in the server's certificate, instead of the one in the URL.
    pub tls_server_name: Option<String>,
    /// Accept any server certificate. Logs a warning.
    pub insecure_skip_tls_verify: bool,
    /// `http://` (CONNECT) or `socks5://` proxy.
    pub proxy_url: Option<String>,
}

#[derive(Debug, thiserror::Error)]
pub enum EndpointError {
    #[error("no server is given")]
    NoServer,
    #[error("server {url:?} is not an http or https URL")]
    Url { url: String },
    #[error("a CA certificate is needed to verify {url}")]
    NoCa { url: String },
    #[error("the {what} {source}")]
    Pem { what: &'static str, source: Unusable },
    #[error("cannot trust the CA certificate: {0}")]
    Authority(#[from] VerifierBuilderError),
    #[error("the {what} has characters that cannot be sent")]
    Header { what: &'static str, source: InvalidHeaderValue },
    #[error("TLS server name {name:?} is not a DNS name or an address")]
    ServerName { name: String },
    #[error("proxy {url:?} is not an http:// or socks5:// URL")]
    Proxy { url: String },
    #[error(transparent)]
    Exec(#[from] ExecError),
    #[error("cannot set up TLS: {0}")]
    Tls(#[from] rustls::Error),
}

impl Endpoint {
    /// Base URLs with scheme and authority; at least one.
    pub(super) fn parse_servers(&self) -> Result<Vec<Uri>, EndpointError> {
        let servers: Vec<Uri> = self.servers.iter().map(|url| parse_server(url)).collect::<Result<_, _>>()?;
        if servers.is_empty() { Err(EndpointError::NoServer) } else { Ok(servers) }
    }

    pub(super) fn identity(&self) -> Result<Identity, EndpointError> {
        use base64::Engine;
        if let Some(path) = &self.token_file {
            return Ok(Identity::TokenFile { path: Arc::new(path.clone()), cached: Arc::default() });
        }
        let authorization = if let Some(token) = &self.bearer_token {
            Some(secret("bearer token", &format!("Bearer {}", token.trim()))?)
        } else if let Some((user, password)) = &self.basic {
            let pair = base64::engine::general_purpose::STANDARD.encode(format!("{user}:{password}"));
            Some(secret("password", &format!("Basic {pair}"))?)
        } else {
            None
        };
        match &self.exec {
            Some(plugin) if authorization.is_none() && self.client_identity_pem.is_none() => {
                plugin.check()?;
                Ok(Identity::Exec { plugin: Arc::new(plugin.clone()), cached: Arc::default() })
            }
            _ => Ok(Identity::Fixed(Arc::new(RequestAuth { authorization, ..RequestAuth::default() }))),
        }
    }

    pub(super) fn proxy(&self) -> Result<Option<Uri>, EndpointError> {
        let Some(url) = &self.proxy_url else { return Ok(None) };
        let uri: Option<Uri> = url.parse().ok();
        let known =
            uri.filter(|uri| matches!(uri.scheme_str(), Some("http" | "socks5")) && uri.host().is_some());
        known.map(Some).ok_or_else(|| EndpointError::Proxy { url: url.clone() })
    }

    pub(super) fn server_name(&self) -> Result<Option<ServerName<'static>>, EndpointError> {
        let Some(name) = &self.tls_server_name else { return Ok(None) };
        let parsed = ServerName::try_from(name.clone());
        parsed.map(Some).map_err(|_| EndpointError::ServerName { name: name.clone() })
    }

    /// `None` when every server is plain http.
    pub(super) fn tls(&self, servers: &[Uri]) -> Result<Option<Arc<ClientConfig>>, EndpointError> {
        let Some(secure) = servers.iter().find(|server| server.scheme_str() == Some("https")) else {
            return Ok(None);
        };
        let of = |what| move |source| EndpointError::Pem { what, source };
        let provider = Arc::new(certificates::provider());
        let builder = ClientConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()?
            .dangerous();
        let builder = if self.insecure_skip_tls_verify {
            tracing::warn!(server = %secure, "insecure-skip-tls-verify: the server's certificate is not checked");
            builder.with_custom_certificate_verifier(Arc::new(AcceptAny::new(provider.clone())))
        } else {
            let ca = self.ca_pem.as_deref().ok_or_else(|| EndpointError::NoCa { url: secure.to_string() })?;
            let anchors = Anchors::new(certificates::certificates(ca).map_err(of("CA certificate"))?);
            let roots = anchors.roots()?;
            builder.with_custom_certificate_verifier(ServerVerifier::new(anchors, roots, provider.clone())?)
        };
        let mut config = match &self.client_identity_pem {
            Some((chain, key)) => {
                let chain = certificates::certificates(chain).map_err(of("client certificate"))?;
                let key = certificates::private_key(key).map_err(of("client key"))?;
                let pair = certificates::key_pair(chain, key, &provider).map_err(of("client key"))?;
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(pair)))
            }
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok(Some(Arc::new(config)))
    }
}

/// Value of an `Authorization` header, marked as sensitive so that it is not logged.
pub(super) fn secret(what: &'static str, text: &str) -> Result<HeaderValue, EndpointError> {
    let mut value = HeaderValue::from_str(text).map_err(|source| EndpointError::Header { what, source })?;
    value.set_sensitive(true);
    Ok(value)
}

fn parse_server(url: &str) -> Result<Uri, EndpointError> {
    let bad = || EndpointError::Url { url: url.to_owned() };
    let uri: Uri = url.trim_end_matches('/').parse().map_err(|_| bad())?;
    let known =
        matches!(uri.scheme_str(), Some("http" | "https")) && uri.host().is_some_and(|host| !host.is_empty());
    if known { Ok(uri) } else { Err(bad()) }
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Endpoint").field("servers", &self.servers).finish_non_exhaustive()
    }
}
