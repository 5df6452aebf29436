//! The mode Webhook: sends a SubjectAccessReview to another server and caches its decisions.
//!
//! Invariants: only requests that the match conditions select are sent. A failed call is no opinion or a denial, as
//! configured, and always an error. Source: apiserver plugin/pkg/authorizer/webhook.

mod conditions;
mod review;

use std::time::Duration;

use apiconfig::webhook;
use apimachinery::Value;
use apimachinery::views::View;
use apimachinery::views::authorizationv1::SubjectAccessReview;
use apirequest::digest_cache::{self, DigestCache};
use outbound::Endpoint;
use serde_json::json;
use tracing::error;

use super::{Attributes, Decision};

pub(super) use conditions::Conditions;

const CACHED_MAX: usize = 8192;
/// Longer reviews are not cached, because clients could fill the memory with them.
const CACHED_BYTES_MAX: usize = 10_000;

pub(super) struct Webhook {
    pub(super) endpoint: Endpoint,
    /// Of `authorization.k8s.io`.
    pub(super) version: &'static str,
    pub(super) timeout: Duration,
    /// Zero: not cached.
    pub(super) authorized_ttl: Duration,
    pub(super) unauthorized_ttl: Duration,
    pub(super) denies_on_error: bool,
    pub(super) conditions: Conditions,
    pub(super) cache: ResponseCache,
}

#[derive(Debug, thiserror::Error)]
enum ReviewError {
    #[error(transparent)]
    Call(#[from] outbound::Error),
    #[error("the authorization webhook answered with something else than a review")]
    NotAReview,
}

#[derive(Clone)]
struct ReviewStatus {
    allowed: bool,
    denied: bool,
    reason: String,
}

pub(super) struct ResponseCache(DigestCache<ReviewStatus>);

impl Default for ResponseCache {
    fn default() -> ResponseCache {
        ResponseCache(DigestCache::new(CACHED_MAX))
    }
}

impl Webhook {
    pub(super) async fn decide(&self, attributes: &Attributes<'_>) -> Decision {
        let request = review::request(attributes);
        match self.conditions.select(&request) {
            Ok(true) => {}
            Ok(false) => return Decision::NoOpinion(String::new()),
            Err(errors) => {
                let texts: Vec<String> = errors.iter().map(ToString::to_string).collect();
                return self.failed(apiconfig::aggregate(&texts));
            }
        }
        let spec = review::spec(&request, self.version);
        let text = spec.to_string();
        let key = digest_cache::key(&[&text]);
        let status = match self.cache.0.get(&key) {
            Some(status) => status,
            None => match self.review(spec).await {
                Ok(status) => {
                    let ttl = if status.allowed { self.authorized_ttl } else { self.unauthorized_ttl };
                    if text.len() < CACHED_BYTES_MAX {
                        self.cache.0.put(key, status.clone(), ttl);
                    }
                    status
                }
                Err(error) => {
                    error!(%error, "failed to make webhook authorizer request");
                    return self.failed(error.to_string());
                }
            },
        };
        match (status.allowed, status.denied) {
            (true, true) => Decision::FailedClosed(
                "webhook subject access review returned both allow and deny response".to_owned(),
            ),
            (_, true) => Decision::Deny(status.reason),
            (true, _) => Decision::Allow(status.reason),
            _ => Decision::NoOpinion(status.reason),
        }
    }

    async fn review(&self, spec: Value) -> Result<ReviewStatus, ReviewError> {
        let version = format!("authorization.k8s.io/{}", self.version);
        let review = json!({
            "kind": "SubjectAccessReview",
            "apiVersion": version,
            "metadata": {},
            "spec": spec,
            "status": {"allowed": false},
        });
        let response = webhook::ask(&self.endpoint, &review, self.timeout).await?;
        let response = SubjectAccessReview::of(&response);
        if response.kind() != "SubjectAccessReview" || response.api_version() != version {
            return Err(ReviewError::NotAReview);
        }
        let status = response.status();
        Ok(ReviewStatus {
            allowed: status.allowed(),
            denied: status.denied(),
            reason: status.reason().to_owned(),
        })
    }

    fn failed(&self, why: String) -> Decision {
        if self.denies_on_error { Decision::FailedClosed(why) } else { Decision::Failed(why) }
    }
}

#[cfg(test)]
mod tests;
