//! A server: its address, accepted certificates, and our credentials.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use dialer::Route;
use http::Uri;
use http::header::HeaderValue;
use monitoring::ClientRequests;
use parking_lot::Mutex;
use rustls::pki_types::ServerName;
use serde_json::Value;

use crate::connector::{Connector, Pool, Tunnel, pool};
use crate::{Authorization, ConfigError, Options, Resolver, Service, Trust, tls};

/// Largest answer that `call_json` reads.
pub const ANSWER_BYTES_MAX: usize = 16 << 20;
/// How long the content of a token file is used. Source: client-go transport/token_source.go.
const TOKEN_FILE_PERIOD: Duration = Duration::from_secs(60);

/// Cheap to clone; clones share connections.
#[derive(Clone)]
pub struct Endpoint {
    pub(crate) url: Uri,
    pub(crate) pool: Pool,
    pub(crate) connector: Connector,
    authorization: Arc<Sent>,
    /// Counts the requests of `call_json`.
    pub(crate) requests: Option<ClientRequests>,
}

/// Credentials in the form in which they are sent.
enum Sent {
    Fixed(Option<HeaderValue>),
    File { path: PathBuf, read: Mutex<Option<(Instant, HeaderValue)>> },
}

impl Endpoint {
    pub fn new(options: Options) -> Result<Endpoint, ConfigError> {
        let url = parse_url(&options.url)?;
        let secure = url.scheme_str() == Some("https");
        let server_name = match options.server_name {
            None => None,
            Some(name) => Some(
                ServerName::try_from(name.clone())
                    .map_err(|_| ConfigError::ServerName { name: name.clone() })?,
            ),
        };
        let connector = Connector {
            tls: if secure { Some(tls::client_config(&options.trust, &options.identity)?) } else { None },
            server_name,
            service: options.service,
            tunnel: None,
            route: Route::Direct,
        };
        let authorization = Arc::new(Sent::new(options.authorization)?);
        Ok(Endpoint { url, pool: pool(connector.clone()), connector, authorization, requests: None })
    }

    /// The server of a webhook's `clientConfig`: `service` or `url`, and `caBundle`. Without a bundle the system's
    /// authorities are trusted. `Webhooks` keeps the endpoint for the next call.
    pub fn from_client_config(config: &Value, resolver: &Resolver) -> Result<Endpoint, ConfigError> {
        Endpoint::trusting(config, Trust::of_bundle(&config["caBundle"])?, resolver)
    }

    pub(crate) fn trusting(
        config: &Value,
        trust: Trust,
        resolver: &Resolver,
    ) -> Result<Endpoint, ConfigError> {
        if let Some(service) = Service::of_client_config(config) {
            let path = config["service"]["path"].as_str().unwrap_or_default();
            return Endpoint::of_service(service, path, resolver, Options { trust, ..Options::default() });
        }
        match config["url"].as_str() {
            Some(url) if url.starts_with("https://") => {
                Endpoint::new(Options { url: url.to_owned(), trust, ..Options::default() })
                    .map(Endpoint::use_environment_proxy)
            }
            Some(_) => Err(ConfigError::NotHttps),
            None => Err(ConfigError::NoAddress),
        }
    }

    /// HTTPS to a Service. Its certificate must be for `NAME.NAMESPACE.svc`.
    pub fn of_service(
        service: Service,
        path: &str,
        resolver: &Resolver,
        options: Options,
    ) -> Result<Endpoint, ConfigError> {
        let Service { name, namespace, port } = &service;
        let slash = if path.is_empty() || path.starts_with('/') { "" } else { "/" };
        let url = format!("https://{name}.{namespace}.svc:{port}{slash}{path}");
        Endpoint::new(Options { url, service: Some((service, resolver.clone())), ..options })
    }

    /// The server of the current context of a parsed kubeconfig. File names in it are relative to `directory`.
    /// Exec plugins are refused.
    pub fn from_kubeconfig(config: &Value, directory: &Path) -> Result<Endpoint, ConfigError> {
        let (options, route) = crate::kubeconfig::options(config, directory)?;
        Ok(Endpoint::new(options)?.with_route(route))
    }

    /// Another server with the same trust and credentials, which shares the pool of connections. `url` as in `Options`.
    pub fn at(&self, url: &str) -> Result<Endpoint, ConfigError> {
        Ok(Endpoint { url: parse_url(url)?, ..self.clone() })
    }

    #[doc(hidden)]
    pub fn counted(self, requests: &ClientRequests) -> Endpoint {
        Endpoint { requests: Some(requests.clone()), ..self }
    }

    /// Follows `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`. This is for servers outside the cluster.
    #[doc(hidden)]
    pub fn use_environment_proxy(self) -> Endpoint {
        self.with_route(Route::Environment)
    }

    fn with_route(self, route: Route) -> Endpoint {
        let connector = Connector { route, ..self.connector };
        Endpoint { pool: pool(connector.clone()), connector, ..self }
    }

    pub(crate) fn with_tunnel(self, tunnel: Tunnel) -> Endpoint {
        let connector = Connector { tunnel: Some(tunnel), route: Route::Direct, ..self.connector };
        Endpoint { pool: pool(connector.clone()), connector, ..self }
    }

    /// `scheme://host:port` of the URL.
    pub fn origin(&self) -> String {
        let authority = self.url.authority().map_or("", |authority| authority.as_str());
        format!("{}://{authority}", self.url.scheme_str().unwrap_or_default())
    }

    /// The URL's host; an IPv6 address without brackets.
    pub fn host(&self) -> &str {
        self.url.host().unwrap_or_default().trim_start_matches('[').trim_end_matches(']')
    }

    /// The header `Authorization`, if there is one.
    pub(crate) fn authorization(&self) -> Result<Option<HeaderValue>, ConfigError> {
        match &*self.authorization {
            Sent::Fixed(value) => Ok(value.clone()),
            Sent::File { path, read } => {
                let mut read = read.lock();
                if let Some((at, value)) = &*read
                    && at.elapsed() < TOKEN_FILE_PERIOD
                {
                    return Ok(Some(value.clone()));
                }
                let token = String::from_utf8_lossy(&tls::read(path)?).trim().to_owned();
                let value = secret("bearer token", &format!("Bearer {token}"))?;
                *read = Some((Instant::now(), value.clone()));
                Ok(Some(value))
            }
        }
    }
}

impl Sent {
    fn new(authorization: Authorization) -> Result<Sent, ConfigError> {
        Ok(match authorization {
            Authorization::None => Sent::Fixed(None),
            Authorization::Bearer(token) => {
                Sent::Fixed(Some(secret("bearer token", &format!("Bearer {}", token.trim()))?))
            }
            Authorization::BearerFile(path) => Sent::File { path, read: Mutex::default() },
            Authorization::Basic { user, password } => {
                let pair = STANDARD.encode(format!("{user}:{password}"));
                Sent::Fixed(Some(secret("password", &format!("Basic {pair}"))?))
            }
        })
    }
}

fn secret(what: &'static str, text: &str) -> Result<HeaderValue, ConfigError> {
    let mut value = HeaderValue::from_str(text).map_err(|_| ConfigError::Header { what })?;
    value.set_sensitive(true);
    Ok(value)
}

fn parse_url(text: &str) -> Result<Uri, ConfigError> {
    let url: Option<Uri> = text.parse().ok();
    let url = url.filter(|url| {
        let host = url.host().unwrap_or_default();
        let no_user = url.authority().is_some_and(|authority| !authority.as_str().contains('@'));
        matches!(url.scheme_str(), Some("http" | "https")) && !host.is_empty() && no_user
    });
    url.ok_or_else(|| {
        // The part before an @ may be a password.
        let shown = text.rsplit_once('@').map_or(text, |(_, host)| host);
        ConfigError::Url { url: shown.to_owned() }
    })
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Endpoint({})", self.url)
    }
}
