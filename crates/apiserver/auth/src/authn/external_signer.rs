//! `--service-account-signing-endpoint`: another program signs the tokens of service accounts and lists their keys.
//!
//! Invariants: the keys are fetched again when they are used after the time that the signer has named, and for an
//! unknown key id, but at most once per `FETCH_PAUSE`. While the signer does not answer, the old keys stay in use.
//! Protocol: k8s.io/externaljwt apis/v1.

use std::sync::Arc;
use std::time::Duration;

use apirequest::BoxError;
use jwt::Token;
use outbound::call_unary;
use parking_lot::Mutex;
use prost::Message;
use serde_json::Value;
use tokio::time::Instant;
use tonic::transport::Channel;
use tracing::warn;

use super::signing_keys::{KeySet, VerifyingKey};

/// How long the server's start waits for the signer.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const FETCH_PAUSE: Duration = Duration::from_secs(1);
const REFRESH_S_MAX: u64 = 24 * 3600;
/// Source: upstream `MinTokenAgeSec`.
const VALID_S_MIN: i64 = 600;

#[derive(Debug, thiserror::Error)]
pub enum SignerError {
    #[error(transparent)]
    Call(BoxError),
    #[error("the signer has named no keys, or no time for their refresh")]
    NoKeys,
    #[error("its tokens are valid for at most {valid_s_max} s, and {needed_s} s are needed")]
    ShortValidity { valid_s_max: i64, needed_s: i64 },
    #[error("the signer's answer lacks the type JWT, a key id or a signature")]
    IncompleteToken,
    #[error("key used for signing JWT (kid: {0}) is excluded from OIDC discovery docs")]
    UnpublishedKey(String),
}

#[derive(Clone, PartialEq, Message)]
struct SignRequest {
    #[prost(string, tag = "1")]
    claims: String,
}

#[derive(Clone, PartialEq, Message)]
struct SignResponse {
    #[prost(string, tag = "1")]
    header: String,
    #[prost(string, tag = "2")]
    signature: String,
}

#[derive(Clone, PartialEq, Message)]
struct FetchKeysResponse {
    #[prost(message, repeated, tag = "1")]
    keys: Vec<Key>,
    #[prost(int64, tag = "3")]
    refresh_hint_s: i64,
}

#[derive(Clone, PartialEq, Message)]
struct Key {
    #[prost(string, tag = "1")]
    id: String,
    #[prost(bytes = "vec", tag = "2")]
    der: Vec<u8>,
    #[prost(bool, tag = "3")]
    excluded_from_discovery: bool,
}

#[derive(Clone, PartialEq, Message)]
struct MetadataResponse {
    #[prost(int64, tag = "1")]
    valid_s_max: i64,
}

pub(super) struct ExternalSigner {
    channel: Channel,
    valid_s_max: i64,
    /// With the time at which they are old.
    keys: Mutex<(Arc<KeySet>, Instant)>,
    /// When the last fetch ended; locked during a fetch.
    fetched: tokio::sync::Mutex<Option<Instant>>,
}

impl ExternalSigner {
    /// `wanted_validity` is `--service-account-max-token-expiration`.
    pub(super) async fn connect(
        socket: &str,
        wanted_validity: Duration,
    ) -> Result<ExternalSigner, SignerError> {
        let channel = outbound::unix_channel(socket);
        let until = Instant::now() + START_TIMEOUT;
        let keys = loop {
            match fetch_keys(&channel).await {
                Ok(keys) => break keys,
                Err(error) if Instant::now() >= until => return Err(error),
                Err(error) => warn!(socket, %error, "waiting for the keys of the external signer"),
            }
            tokio::time::sleep(FETCH_PAUSE).await;
        };
        let MetadataResponse { valid_s_max } = call(&channel, "/v1.ExternalJWTSigner/Metadata", ()).await?;
        let needed_s = i64::try_from(wanted_validity.as_secs()).unwrap_or(i64::MAX).max(VALID_S_MIN);
        if valid_s_max < needed_s {
            return Err(SignerError::ShortValidity { valid_s_max, needed_s });
        }
        Ok(ExternalSigner {
            channel,
            valid_s_max,
            keys: Mutex::new(keys),
            fetched: tokio::sync::Mutex::default(),
        })
    }

    pub(super) fn valid_s_max(&self) -> i64 {
        self.valid_s_max
    }

    pub(super) fn keys(&self) -> Arc<KeySet> {
        self.keys.lock().0.clone()
    }

    /// Fetches the keys if they are old, or lack the one that `token` names.
    pub(super) async fn refresh(&self, token: Option<&str>) {
        let header = token.and_then(header_of).unwrap_or_default();
        let (keys, old_at) = self.keys.lock().clone();
        let fetched = match header["kid"].as_str().is_some_and(|id| keys.is_published(id).is_none()) {
            true => Some(self.fetched.lock().await),
            // While one request renews old keys, the others use them.
            false if Instant::now() >= old_at => self.fetched.try_lock().ok(),
            false => None,
        };
        let Some(mut fetched) = fetched.filter(|at| at.is_none_or(|at| at.elapsed() >= FETCH_PAUSE)) else {
            return;
        };
        match fetch_keys(&self.channel).await {
            Ok(keys) => *self.keys.lock() = keys,
            Err(error) => {
                warn!(%error, "failed to fetch the keys of the external signer, keeping the old ones")
            }
        }
        *fetched = Some(Instant::now());
    }

    /// `header.claims.signature`
    pub(super) async fn token(&self, claims: &Value) -> Result<String, SignerError> {
        let claims = jwt::encode(claims);
        let request = SignRequest { claims: claims.clone() };
        let signed: SignResponse = call(&self.channel, "/v1.ExternalJWTSigner/Sign", request).await?;
        let token = format!("{}.{claims}.{}", signed.header, signed.signature);
        let header =
            header_of(&token).filter(|header| header["typ"] == "JWT" && !signed.signature.is_empty());
        let id = header.as_ref().and_then(|header| header["kid"].as_str());
        let id = id.ok_or(SignerError::IncompleteToken)?;
        self.refresh(Some(&token)).await;
        match self.keys().is_published(id) {
            Some(false) => Err(SignerError::UnpublishedKey(id.to_owned())),
            Some(true) | None => Ok(token),
        }
    }
}

fn header_of(token: &str) -> Option<Value> {
    Token::split(token)?.header()
}

async fn call<Q, A>(channel: &Channel, method: &'static str, request: Q) -> Result<A, SignerError>
where
    Q: Message + 'static,
    A: Message + Default + 'static,
{
    call_unary(channel, method, request, CALL_TIMEOUT).await.map_err(|error| SignerError::Call(error.into()))
}

async fn fetch_keys(channel: &Channel) -> Result<(Arc<KeySet>, Instant), SignerError> {
    let answer: FetchKeysResponse = call(channel, "/v1.ExternalJWTSigner/FetchKeys", ()).await?;
    if answer.keys.is_empty() || answer.refresh_hint_s <= 0 {
        return Err(SignerError::NoKeys);
    }
    let usable = |key: &Key| {
        let read = VerifyingKey::named(&key.der, &key.id, !key.excluded_from_discovery);
        read.inspect_err(
            |error| warn!(key = key.id, %error, "ignoring an unusable key of the external signer"),
        )
        .ok()
    };
    let keys = KeySet::new(answer.keys.iter().filter_map(usable).collect());
    let refresh = Duration::from_secs(answer.refresh_hint_s.unsigned_abs().min(REFRESH_S_MAX));
    Ok((Arc::new(keys), Instant::now() + refresh))
}
