//! Authentication webhook: sends tokens in a TokenReview to another server and caches the responses.
//!
//! Invariants: only tokens that no other authenticator accepts are sent; errors are not cached. Source: apiserver
//! plugin/pkg/authenticator/token/webhook.

use std::time::Duration;

use apiconfig::config::TokenWebhookConfig;
use apiconfig::webhook;
use apimachinery::Value;
use apimachinery::views::authenticationv1::{TokenReview, TokenReviewMut};
use apimachinery::views::{View, ViewMut};
use apirequest::digest_cache::{self, DigestCache};
use apirequest::{User, user};
use outbound::Endpoint;
use serde_json::json;
use tracing::error;

const CACHED_MAX: usize = 10_000;

/// The user and the common audiences; `None`: the webhook does not accept the token.
type Identity = Option<(User, Vec<String>)>;

#[derive(Debug, thiserror::Error)]
pub(super) enum ConfigError {
    #[error("unsupported authentication webhook version {0:?}, supported versions are \"v1\", \"v1beta1\"")]
    Version(String),
    #[error(transparent)]
    Kubeconfig(#[from] webhook::KubeconfigError),
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ReviewError {
    #[error(transparent)]
    Call(#[from] outbound::Error),
    #[error("the token webhook answered with something else than a review")]
    NotAReview,
    /// `status.error` of the response
    #[error("{0}")]
    Reported(String),
}

pub(super) struct TokenWebhook {
    endpoint: Endpoint,
    version: String,
    ttl: Duration,
    cache: DigestCache<Identity>,
}

impl TokenWebhook {
    pub(super) fn new(
        config: &TokenWebhookConfig,
        proxy: Option<&outbound::Proxy>,
    ) -> Result<TokenWebhook, ConfigError> {
        if !matches!(config.version.as_str(), "v1" | "v1beta1") {
            return Err(ConfigError::Version(config.version.clone()));
        }
        Ok(TokenWebhook {
            endpoint: webhook::endpoint(&config.kubeconfig)?.through(proxy),
            version: format!("authentication.k8s.io/{}", config.version),
            ttl: config.cache_ttl,
            cache: DigestCache::new(CACHED_MAX),
        })
    }

    /// `wanted`: the token must be for one of these audiences; `own` are the audiences of a token that names none.
    pub(super) async fn user(
        &self,
        token: &str,
        wanted: &[String],
        own: &[String],
    ) -> Result<Identity, ReviewError> {
        let key = digest_cache::key(
            &[&[token][..], &wanted.iter().map(String::as_str).collect::<Vec<_>>()].concat(),
        );
        if let Some(identity) = self.cache.get(&key) {
            return Ok(identity);
        }
        let identity = self.review(token, wanted, own).await.inspect_err(|error| {
            error!(%error, "failed to make webhook authenticator request");
        })?;
        self.cache.put(key, identity.clone(), self.ttl);
        Ok(identity)
    }

    async fn review(&self, token: &str, wanted: &[String], own: &[String]) -> Result<Identity, ReviewError> {
        let mut review = json!({
            "kind": "TokenReview",
            "apiVersion": self.version,
            "metadata": {},
            "spec": {"token": token},
            "status": {"user": {}},
        });
        if !wanted.is_empty() {
            TokenReviewMut::of(&mut review).spec().audiences().set_json(json!(wanted));
        }
        let response = webhook::ask(&self.endpoint, &review, webhook::TIMEOUT).await?;
        let response = TokenReview::of(&response);
        if response.kind() != "TokenReview" || response.api_version() != self.version {
            return Err(ReviewError::NotAReview);
        }
        let status = response.status();
        if !status.authenticated() {
            return match status.error() {
                "" => Ok(None),
                error => Err(ReviewError::Reported(error.to_owned())),
            };
        }
        let found = status.audiences().as_slice().iter().filter_map(Value::as_str);
        let found: Vec<String> = found.map(str::to_owned).collect();
        let found = if found.is_empty() { own } else { &found };
        let common: Vec<String> = wanted.iter().filter(|wanted| found.contains(wanted)).cloned().collect();
        let is_for_us = wanted.is_empty() || !common.is_empty();
        let info = status.user();
        Ok(is_for_us
            .then(|| (user::read_user(info.username(), info.uid(), info.groups(), info.extra()), common)))
    }
}
