//! JSON Web Tokens of external issuers, mainly OpenID Connect providers.
//!
//! Invariants: a token is valid if a configured issuer has signed it for one of our audiences and it has not expired.
//! Its header can only choose among allowed algorithms. The result is cached by the token's digest for `CACHE_TTL`,
//! but not beyond the token's expiry. Source: plugin/pkg/authenticator/token/oidc, go-oidc. Distributed claims are not
//! supported.
//! Not here: configuration (`configuration.rs`).

mod claims;
mod keys;
mod provider;

use std::sync::Arc;
use std::time::Duration;

use apimachinery::Value;
use apimachinery::status::quote;
use apirequest::User;
use apirequest::digest_cache::{self, DigestCache};
use jwt::{Algorithm, Token};
use outbound::Endpoint;

use claims::MappingError;
use provider::{FetchError, Provider};

pub(super) use claims::{Mapping, Rule, Source};
pub(super) use keys::ALGORITHMS;

/// Source: kubeapiserver options `TokenSuccessCacheTTL`.
const CACHE_TTL: Duration = Duration::from_secs(10);
const USERS_MAX: usize = 10_000;
/// Tolerance for a start time that is in the future according to our clock. Source: go-oidc.
const LEEWAY_S: i64 = 60;

/// A token of this issuer is not accepted.
#[derive(Debug, thiserror::Error)]
pub(super) enum TokenError {
    #[error("oidc: verify token: oidc: {0}")]
    Verify(#[from] VerifyError),
    #[error("oidc: {0}")]
    Mapping(#[from] MappingError),
}

#[derive(Debug, thiserror::Error)]
pub(super) enum VerifyError {
    #[error("expected audience in {expected:?} got {found:?}")]
    Audience { expected: Vec<String>, found: Vec<String> },
    #[error("token is expired (Token Expiry: {until_s})")]
    Expired { until_s: i64 },
    #[error("current time before the nbf (not before) time")]
    NotYetValid,
    #[error("malformed jwt")]
    Malformed,
    #[error("malformed jwt: it has critical extensions")]
    CriticalExtensions,
    #[error("id token signed with unsupported algorithm, expected {expected:?} got {}", quote(.found))]
    Algorithm { expected: Vec<String>, found: String },
    #[error("failed to verify signature: {0}")]
    Keys(#[from] Arc<FetchError>),
    #[error("failed to verify signature: failed to verify id token signature")]
    Signature,
}

pub(super) struct Issuer {
    url: String,
    audiences: Vec<String>,
    algorithms: Vec<String>,
    mapping: Mapping,
    provider: Provider,
    users: DigestCache<User>,
}

impl Issuer {
    pub(super) fn new(
        url: &str,
        discovery_url: Option<&str>,
        audiences: Vec<String>,
        algorithms: Vec<String>,
        mapping: Mapping,
        client: Endpoint,
    ) -> Issuer {
        let provider = Provider::new(url, discovery_url, client);
        Issuer {
            url: url.to_owned(),
            audiences,
            algorithms,
            mapping,
            provider,
            users: DigestCache::new(USERS_MAX),
        }
    }

    /// `None`: the token has another issuer.
    pub(super) async fn user(&self, token: &str, now_s: i64) -> Option<Result<User, TokenError>> {
        let key = digest_cache::key(&[token]);
        if let Some(user) = self.users.get(&key) {
            return Some(Ok(user));
        }
        let token = Token::split(token)?;
        let claims = token.unverified_claims()?;
        // Google's tokens may omit the scheme.
        let issuer = match claims["iss"].as_str()? {
            "accounts.google.com" => "https://accounts.google.com",
            issuer => issuer,
        };
        if issuer != self.url {
            return None;
        }
        let authenticated = async {
            let until_s = self.check(&claims, now_s)?;
            self.verify(token).await?;
            let user = self.mapping.user(&claims)?;
            let left = Duration::from_secs(u64::try_from(until_s - now_s).unwrap_or(0));
            self.users.put(key, user.clone(), left.min(CACHE_TTL));
            Ok(user)
        };
        Some(authenticated.await)
    }

    /// Returns the expiry time of a valid token.
    fn check(&self, claims: &Value, now_s: i64) -> Result<i64, VerifyError> {
        let audiences: Vec<&str> = match &claims["aud"] {
            Value::String(one) => vec![one],
            many => many.as_array().into_iter().flatten().filter_map(Value::as_str).collect(),
        };
        if !audiences.iter().any(|found| self.audiences.iter().any(|own| own == found)) {
            let found = audiences.into_iter().map(str::to_owned).collect();
            return Err(VerifyError::Audience { expected: self.audiences.clone(), found });
        }
        let second = |name: &str| claims[name].as_f64().map(|second| second as i64);
        let until_s = second("exp").unwrap_or(0);
        if until_s <= now_s {
            return Err(VerifyError::Expired { until_s });
        }
        if second("nbf").is_some_and(|from_s| from_s > now_s + LEEWAY_S) {
            return Err(VerifyError::NotYetValid);
        }
        Ok(until_s)
    }

    async fn verify(&self, token: Token<'_>) -> Result<(), VerifyError> {
        let signature = token.signature().ok_or(VerifyError::Malformed)?;
        if signature.header().get("crit").is_some() {
            return Err(VerifyError::CriticalExtensions);
        }
        let name = signature.header()["alg"].as_str().unwrap_or_default();
        let allowed =
            Algorithm::from_name(name).filter(|_| self.algorithms.iter().any(|allowed| allowed == name));
        let Some(algorithm) = allowed else {
            return Err(VerifyError::Algorithm { expected: self.algorithms.clone(), found: name.to_owned() });
        };
        if self.provider.has_signed(&signature, algorithm).await? {
            Ok(())
        } else {
            Err(VerifyError::Signature)
        }
    }
}

#[cfg(test)]
mod tests;
