//! An issuer's keys, found through its discovery document.
//!
//! Invariants: they are fetched when a token needs them, but at most once per `PAUSE`, even if many tokens wait or name
//! unknown keys. The document must name the issuer itself. Source: go-oidc.
//! Not here: the content of tokens.

use std::sync::Arc;
use std::time::{Duration, Instant};

use apimachinery::status::quote;
use apirequest::BoxError;
use bytes::BytesMut;
use http::header::ACCEPT;
use http::{Request, Uri};
use http_body_util::BodyExt;
use jwt::{Algorithm, Signature};
use outbound::Endpoint;
use parking_lot::RwLock;
use serde_json::Value;
use tokio::sync::Mutex;

use super::keys::Key;

const PAUSE: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(10);
const DOCUMENT_BYTES_MAX: usize = 1 << 20;
const WELL_KNOWN: &str = "/.well-known/openid-configuration";

/// The issuer's keys could not be fetched.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FetchError {
    #[error(transparent)]
    Discovery(#[from] GetError),
    #[error("issuer did not match the issuer returned by provider, expected {} got {}", quote(.expected), quote(.found))]
    OtherIssuer { expected: String, found: String },
    #[error("provider did not return JWKS URL")]
    NoKeysUrl,
    #[error("fetching keys {0}")]
    Keys(GetError),
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum GetError {
    #[error("{url}: {source}")]
    Url { url: String, source: http::uri::InvalidUri },
    #[error(transparent)]
    Endpoint(#[from] outbound::ConfigError),
    #[error(transparent)]
    Request(#[from] http::Error),
    #[error(transparent)]
    Call(#[from] outbound::Error),
    #[error("{url}: {source}")]
    Body { url: String, source: BoxError },
    #[error("{0}: the answer is larger than {DOCUMENT_BYTES_MAX} bytes")]
    TooLarge(String),
    #[error("{url}: {status}")]
    Status { url: String, status: http::StatusCode },
    #[error("{url}: the answer is not JSON: {source}")]
    NotJson { url: String, source: serde_json::Error },
    #[error("{0}: no answer in time")]
    Timeout(String),
}

pub(super) struct Provider {
    issuer: String,
    discovery_url: String,
    client: Endpoint,
    pause: Duration,
    keys: RwLock<Arc<Vec<Key>>>,
    last_fetch: Mutex<LastFetch>,
}

#[derive(Default)]
struct LastFetch {
    keys_url: Option<String>,
    at: Option<Instant>,
    failure: Option<Arc<FetchError>>,
}

impl Provider {
    /// `client` has the TLS settings for the issuer.
    pub(super) fn new(issuer: &str, discovery_url: Option<&str>, client: Endpoint) -> Provider {
        let own = || format!("{}{WELL_KNOWN}", issuer.trim_end_matches('/'));
        Provider {
            issuer: issuer.to_owned(),
            discovery_url: discovery_url.map_or_else(own, str::to_owned),
            client,
            pause: PAUSE,
            keys: RwLock::default(),
            last_fetch: Mutex::default(),
        }
    }

    #[cfg(test)]
    pub(super) fn without_pause(mut self) -> Provider {
        self.pause = Duration::ZERO;
        self
    }

    /// Whether one of the issuer's keys has made the signature.
    pub(super) async fn has_signed(
        &self,
        signature: &Signature<'_>,
        algorithm: Algorithm,
    ) -> Result<bool, Arc<FetchError>> {
        let is_signed = || {
            let keys = self.keys.read().clone();
            keys.iter().any(|key| key.has_signed(signature, algorithm))
        };
        if is_signed() {
            return Ok(true);
        }
        self.refresh().await?;
        Ok(is_signed())
    }

    /// Fetches the keys again, because new ones may have been published.
    async fn refresh(&self) -> Result<(), Arc<FetchError>> {
        let started = Instant::now();
        let mut last_fetch = self.last_fetch.lock().await;
        if last_fetch.at.is_some_and(|at| at > started || at.elapsed() < self.pause) {
            return last_fetch.failure.clone().map_or(Ok(()), Err);
        }
        let outcome = self.fetch(&mut last_fetch.keys_url).await.map_err(Arc::new);
        (last_fetch.at, last_fetch.failure) = (Some(Instant::now()), outcome.clone().err());
        outcome
    }

    async fn fetch(&self, keys_url: &mut Option<String>) -> Result<(), FetchError> {
        let url = match &*keys_url {
            Some(url) => url.clone(),
            None => {
                let document = self.get(&self.discovery_url).await?;
                let found = document["issuer"].as_str().unwrap_or_default();
                if found != self.issuer {
                    return Err(FetchError::OtherIssuer {
                        expected: self.issuer.clone(),
                        found: found.to_owned(),
                    });
                }
                let url = document["jwks_uri"].as_str().ok_or(FetchError::NoKeysUrl)?;
                keys_url.insert(url.to_owned()).clone()
            }
        };
        let published = self.get(&url).await.map_err(FetchError::Keys)?;
        let keys = published["keys"].as_array().into_iter().flatten().filter_map(Key::read).collect();
        *self.keys.write() = Arc::new(keys);
        Ok(())
    }

    async fn get(&self, url: &str) -> Result<Value, GetError> {
        let uri: Uri = url.parse().map_err(|source| GetError::Url { url: url.to_owned(), source })?;
        let (scheme, host) =
            (uri.scheme_str().unwrap_or_default(), uri.authority().map_or("", |host| host.as_str()));
        let endpoint = self.client.at(&format!("{scheme}://{host}"))?;
        let path = uri.path_and_query().map_or("/", |path| path.as_str());
        let request = Request::get(path).header(ACCEPT, "application/json").body(outbound::full_body(""))?;
        let answered = async {
            let answer = endpoint.send(request).await?;
            let status = answer.status();
            let (mut body, mut read) = (answer.into_body(), BytesMut::new());
            while let Some(frame) = body.frame().await {
                let frame = frame.map_err(|source| GetError::Body { url: url.to_owned(), source })?;
                read.extend_from_slice(&frame.into_data().unwrap_or_default());
                if read.len() > DOCUMENT_BYTES_MAX {
                    return Err(GetError::TooLarge(url.to_owned()));
                }
            }
            if !status.is_success() {
                return Err(GetError::Status { url: url.to_owned(), status });
            }
            serde_json::from_slice(&read).map_err(|source| GetError::NotJson { url: url.to_owned(), source })
        };
        tokio::time::timeout(TIMEOUT, answered).await.map_err(|_| GetError::Timeout(url.to_owned()))?
    }
}
