//! Admission webhooks: servers, configured by objects of the cluster, that may change or refuse writes.
//!
//! The feed updates the configurations, and they are indexed by resource, so a request without webhooks costs one
//! look-up. Mutating webhooks are called one after the other, validating ones concurrently. No webhook is called for
//! the objects that configure admission, nor for the server's own writes. Source: apiserver
//! `pkg/admission/plugin/webhook`.
//! Not here: connecting to a webhook (outbound), the content of a review (webhooks/review.rs).

mod mutating;
mod review;
mod validating;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use apimachinery::Value;
use apimachinery::kinds::Resource;
use apimachinery::status::{Status, quote};
use apimachinery::views::admissionregistrationv1::{
    FailurePolicyType, MutatingWebhook, MutatingWebhookConfiguration, ReinvocationPolicyType,
    SideEffectClass, WebhookClientConfig, WebhookClientConfigMut,
};
use apimachinery::views::{View, ViewMut};
use cel::policies::Variables;
use parking_lot::{Mutex, RwLock};
use storage::feed::{Change, Reader};
use storage::object::Object;
use storage::resources::{MUTATING_WEBHOOKS, ResourceId, VALIDATING_WEBHOOKS};
use storage::watch_cache::WatchCache;
use tokio::time::Instant;

use crate::Attributes;
use crate::policies::activation::{Activation, MatchConditions};
use crate::policies::authorizer::CachingAuthorizer;
use crate::policies::matching::{Constraints, Table};
use crate::policies::versioned_attributes::VersionedAttributes;
use crate::policies::{self, GROUP};

/// Source: admissionregistration v1 defaults.
const TIMEOUT_S: u64 = 10;

#[derive(Default)]
pub(crate) struct Webhooks {
    mutating: Registered,
    validating: Registered,
}

/// Mutating or validating webhooks.
#[derive(Default)]
struct Registered {
    state: Mutex<State>,
    table: RwLock<Arc<Table<Webhook>>>,
}

#[derive(Default)]
struct State {
    configurations: BTreeMap<String, Arc<Object>>,
    changed: bool,
}

struct Webhook {
    /// Name of the configuration object
    configuration: String,
    name: String,
    /// Position among all webhooks of its type
    index: usize,
    constraints: Constraints,
    /// `clientConfig`
    client: Value,
    /// The first of `admissionReviewVersions` that this server knows
    review_version: Option<&'static str>,
    timeout: Duration,
    fails_closed: bool,
    /// Whether it must not be called for a dry run
    has_side_effects: bool,
    reinvoke_if_needed: bool,
    /// `matchConditions`, null if there are none; compiled at the first use
    conditions: Value,
    compiled: OnceLock<(Variables, MatchConditions)>,
}

/// Why a webhook did not admit a request.
enum Refusal {
    /// The call failed or the response is invalid; the failure policy decides.
    Failure(CallError),
    Final(Box<Status>),
}

#[derive(Debug, thiserror::Error)]
enum CallError {
    #[error(
        "could not create admission objects: webhook does not accept known AdmissionReview versions (v1, v1beta1)"
    )]
    NoKnownVersion,
    #[error("could not get REST client: {0}")]
    Client(#[from] outbound::ConfigError),
    #[error("failed to call webhook: {0}")]
    Call(#[from] outbound::Error),
    #[error("received invalid webhook response: {0}")]
    Response(#[from] review::ResponseError),
    #[error("received undecodable patch in webhook response: {0}")]
    Patch(#[from] serde_json::Error),
    #[error("unsupported patch type {}", quote(.0))]
    PatchType(String),
}

impl From<CallError> for Refusal {
    fn from(error: CallError) -> Refusal {
        Refusal::Failure(error)
    }
}

impl From<Status> for Refusal {
    fn from(status: Status) -> Refusal {
        Refusal::Final(Box::new(status))
    }
}

impl Reader for Webhooks {
    fn observe(&self, change: &Change) {
        match change.resource.as_deref().map(ResourceId::of) {
            Some(MUTATING_WEBHOOKS) => self.mutating.observe(change),
            Some(VALIDATING_WEBHOOKS) => self.validating.observe(change),
            _ => {}
        }
    }

    fn settled(&self, _: &WatchCache) {
        self.mutating.settle();
        self.validating.settle();
    }
}

impl Registered {
    fn observe(&self, change: &Change) {
        let mut state = self.state.lock();
        state.changed = true;
        match &change.new {
            Some(new) => state.configurations.insert(change.name.clone(), new.clone()),
            None => state.configurations.remove(&change.name),
        };
    }

    fn settle(&self) {
        let mut state = self.state.lock();
        if !std::mem::take(&mut state.changed) {
            return;
        }
        let all = state.configurations.iter().flat_map(|(name, object)| {
            // A validating webhook has the fields of a mutating one, without `reinvocationPolicy`.
            MutatingWebhookConfiguration::of(object.value())
                .webhooks()
                .iter()
                .map(move |webhook| (name, webhook))
        });
        let webhooks = all.enumerate().map(|(index, (name, webhook))| Webhook::read(name, index, webhook));
        let table = Table::new(webhooks, |webhook| &webhook.constraints);
        *self.table.write() = Arc::new(table);
    }

    /// Webhooks that may apply to a resource, ordered by the names of their configurations.
    fn about(&self, resource: &Resource) -> Vec<Arc<Webhook>> {
        self.table.read().of(resource).to_vec()
    }
}

/// Whether webhooks apply to a request. They never see the objects that configure admission, and from 1.37 on
/// no reviews.
pub(crate) fn apply_to(attributes: &Attributes<'_>) -> bool {
    let is_exempt =
        attributes.resource.group == GROUP || (attributes.is_since(37) && policies::is_review(attributes));
    !is_exempt && policies::is_from_client(attributes)
}

/// A `clientConfig` whose path is normalized like in upstream's client: single slashes, none at the end.
fn address(client: WebhookClientConfig<'_>) -> Value {
    let clean = |path: &str| {
        let parts = path.split('/').filter(|part| !part.is_empty());
        parts.flat_map(|part| ["/", part]).collect::<String>()
    };
    let mut cleaned = client.json().clone();
    if let Some(url) = client.url() {
        let begin = url.find("://").map_or(0, |at| at + 3);
        let (host, path) = url.split_at(url[begin..].find('/').map_or(url.len(), |at| begin + at));
        WebhookClientConfigMut::of(&mut cleaned).url().set(format!("{host}{}", clean(path)));
    } else if let Some(path) = client.service().path() {
        WebhookClientConfigMut::of(&mut cleaned).service().path().set(clean(path));
    }
    cleaned
}

impl Webhook {
    fn read(configuration: &str, index: usize, webhook: MutatingWebhook<'_>) -> Webhook {
        let timeout_s = webhook.timeout_seconds().and_then(|seconds| u64::try_from(seconds).ok());
        let conditions = webhook.match_conditions();
        Webhook {
            configuration: configuration.to_owned(),
            name: webhook.name().to_owned(),
            index,
            constraints: Constraints::of_webhook(webhook),
            client: address(webhook.client_config()),
            review_version: review::first_known_version(webhook.admission_review_versions()),
            timeout: Duration::from_secs(timeout_s.unwrap_or(TIMEOUT_S)),
            fails_closed: webhook.failure_policy_enum() != FailurePolicyType::Ignore,
            has_side_effects: !matches!(
                webhook.side_effects_enum(),
                SideEffectClass::None | SideEffectClass::NoneOnDryRun
            ),
            reinvoke_if_needed: webhook.reinvocation_policy_enum() == ReinvocationPolicyType::IfNeeded,
            conditions: if conditions.is_empty() { Value::Null } else { conditions.json().clone() },
            compiled: OnceLock::new(),
        }
    }

    /// The version in which the webhook wants the object, or `None` if it does not apply.
    async fn matched(
        self: &Arc<Webhook>,
        versioned: &VersionedAttributes<'_>,
        object: Option<&Value>,
    ) -> Result<Option<Arc<Resource>>, Status> {
        let Some(matched) = self.constraints.matches(versioned, object)? else { return Ok(None) };
        if self.conditions.is_null() {
            return Ok(Some(matched));
        }
        let activation =
            Activation::new(versioned, &CachingAuthorizer::new(versioned), &matched, object).await?;
        let webhook = self.clone();
        let held = versioned.attributes.environment.pool.run(move || {
            let (variables, conditions) = webhook.compiled.get_or_init(|| {
                let variables = Variables::new(false);
                let conditions =
                    MatchConditions::compile(View::of(&webhook.conditions), &variables, webhook.fails_closed);
                (variables, conditions)
            });
            conditions.hold(variables, &activation, None)
        });
        match held.await? {
            Ok(holds) => Ok(holds.then_some(matched)),
            Err(why) => Err(versioned.attributes.forbidden(why)),
        }
    }

    /// Calls the webhook and returns its patch. `object` is in the version returned by `matched`.
    async fn call(
        &self,
        versioned: &VersionedAttributes<'_>,
        matched: &Arc<Resource>,
        object: Option<&Value>,
        may_patch: bool,
    ) -> Result<Option<Value>, Refusal> {
        let attributes = versioned.attributes;
        if attributes.options.dry_run && self.has_side_effects {
            let why = format!("admission webhook {} does not support dry run", quote(&self.name));
            return Err(Status::bad_request(why).into());
        }
        if let Some(why) = attributes.cacher().webhooks().skips(&self.client) {
            attributes.warn(format!("skipped the webhook {}: {why}", quote(&self.name)));
            return Ok(None);
        }
        let old = versioned.old(matched).await?;
        let version = self.review_version.ok_or(CallError::NoKnownVersion)?;
        let request = review::Request::new(version, versioned.request(matched, object), object, old);
        let endpoint = attributes.cacher().webhooks().endpoint(&self.client).map_err(CallError::Client)?;
        let left = attributes.deadline.saturating_duration_since(Instant::now());
        let response =
            endpoint.call_json(&request.review, self.timeout.min(left)).await.map_err(CallError::Call)?;
        let response = request.verify_response(&response, may_patch).map_err(CallError::Response)?;
        for (key, value) in &response.annotations {
            attributes.annotate(&format!("{}/{key}", self.name), value.as_str());
        }
        response.warnings.iter().for_each(|warning| attributes.warn(warning.as_str()));
        if !response.allowed {
            return Err(review::denial(&self.name, response.result).into());
        }
        let Some(patch) = response.patch else { return Ok(None) };
        let operations: Option<Vec<Value>> = serde_json::from_slice(&patch).map_err(CallError::Patch)?;
        match operations.filter(|operations| !operations.is_empty()) {
            Some(_) if response.patch_type != review::JSON_PATCH => {
                Err(CallError::PatchType(response.patch_type).into())
            }
            operations => Ok(operations.map(Value::Array)),
        }
    }

    /// Converts a refusal to an error, unless the failure policy ignores it.
    fn apply_failure_policy(
        &self,
        attributes: &Attributes<'_>,
        refusal: Refusal,
        annotation: &str,
    ) -> Result<(), Status> {
        let why = match refusal {
            Refusal::Final(status) => return Err(*status),
            Refusal::Failure(why) => format!("failed calling webhook {}: {why}", quote(&self.name)),
        };
        if self.fails_closed {
            return Err(Status::internal(why));
        }
        tracing::warn!(configuration = self.configuration, why, "failed calling webhook, failing open");
        attributes.annotate(annotation, self.name.as_str());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn paths_are_written_as_clients_of_go_send_them() {
        for (url, expected) in [
            ("https://127.0.0.1:9443//mutate-x", "https://127.0.0.1:9443/mutate-x"),
            ("https://a.example/b//c/", "https://a.example/b/c"),
            ("https://a.example", "https://a.example"),
        ] {
            assert_eq!(address(View::of(&json!({"url": url}))), json!({"url": expected}));
        }
        let service = |path: &str| json!({"service": {"name": "a", "path": path}});
        assert_eq!(address(View::of(&service("//x/"))), service("/x"));
    }
}
