//! Configuration of a connection: servers, CA and client credentials.
//!
//! Errors never contain secrets.

use std::sync::Arc;

use certificates::{AcceptAny, Anchors, ServerVerifier, Unusable};
use http::Uri;
use http::header::{HeaderValue, InvalidHeaderValue};
use kubeconfig::Endpoint;
use rustls::ClientConfig;
use rustls::client::VerifierBuilderError;
use rustls::pki_types::ServerName;
use rustls::sign::SingleCertAndKey;

use super::exec::{self, ExecError};
use super::identity::{Identity, RequestAuth};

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
    #[error("proxy {url:?} is not an http://, https:// or socks5:// URL")]
    Proxy { url: String },
    #[error(transparent)]
    Exec(#[from] ExecError),
    #[error("cannot set up TLS: {0}")]
    Tls(#[from] rustls::Error),
}

/// Base URLs with scheme and authority; at least one.
pub(super) fn parse_servers(endpoint: &Endpoint) -> Result<Vec<Uri>, EndpointError> {
    let servers: Vec<Uri> = endpoint.servers.iter().map(|url| parse_server(url)).collect::<Result<_, _>>()?;
    if servers.is_empty() { Err(EndpointError::NoServer) } else { Ok(servers) }
}

pub(super) fn identity(endpoint: &Endpoint) -> Result<Identity, EndpointError> {
    use base64::Engine;
    if let Some(path) = &endpoint.token_file {
        return Ok(Identity::TokenFile { path: Arc::new(path.clone()), cached: Arc::default() });
    }
    let authorization = if let Some(token) = &endpoint.bearer_token {
        Some(secret("bearer token", &format!("Bearer {}", token.trim()))?)
    } else if let Some((user, password)) = &endpoint.basic {
        let pair = base64::engine::general_purpose::STANDARD.encode(format!("{user}:{password}"));
        Some(secret("password", &format!("Basic {pair}"))?)
    } else {
        None
    };
    match &endpoint.exec {
        Some(plugin) if authorization.is_none() && endpoint.client_identity_pem.is_none() => {
            exec::check(plugin)?;
            Ok(Identity::Exec { plugin: Arc::new(plugin.clone()), cached: Arc::default() })
        }
        _ => Ok(Identity::Fixed(Arc::new(RequestAuth { authorization, ..RequestAuth::default() }))),
    }
}

pub(super) fn server_name(endpoint: &Endpoint) -> Result<Option<ServerName<'static>>, EndpointError> {
    let Some(name) = &endpoint.tls_server_name else { return Ok(None) };
    let parsed = ServerName::try_from(name.clone());
    parsed.map(Some).map_err(|_| EndpointError::ServerName { name: name.clone() })
}

/// `None` when every server is plain http.
pub(super) fn client_config(
    endpoint: &Endpoint,
    servers: &[Uri],
) -> Result<Option<Arc<ClientConfig>>, EndpointError> {
    let Some(secure) = servers.iter().find(|server| server.scheme_str() == Some("https")) else {
        return Ok(None);
    };
    let of = |what| move |source| EndpointError::Pem { what, source };
    let provider = Arc::new(certificates::provider());
    let builder = ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()?
        .dangerous();
    let builder = if endpoint.insecure_skip_tls_verify {
        tracing::warn!(server = %secure, "insecure-skip-tls-verify: the server's certificate is not checked");
        builder.with_custom_certificate_verifier(Arc::new(AcceptAny::new(provider.clone())))
    } else {
        let ca = endpoint.ca_pem.as_deref().ok_or_else(|| EndpointError::NoCa { url: secure.to_string() })?;
        let anchors = Anchors::new(certificates::certificates(ca).map_err(of("CA certificate"))?);
        let roots = anchors.roots()?;
        builder.with_custom_certificate_verifier(ServerVerifier::new(anchors, roots, provider.clone())?)
    };
    let mut config = match &endpoint.client_identity_pem {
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
