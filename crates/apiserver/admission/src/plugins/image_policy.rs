//! ImagePolicyWebhook: a webhook decides which images pods may run.
//!
//! Its responses are cached, so most pods cause no call. Source: upstream plugin/pkg/admission/imagepolicy.
//! Not here: the call itself (outbound).

use std::collections::HashMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use apimachinery::status::Status;
use apimachinery::views::View;
use apimachinery::views::corev1::Pod;
use apimachinery::{Value, yaml};
use outbound::{Endpoint, Error};
use parking_lot::Mutex;
use serde_json::{Map, json};
use storage::resources::PODS;
use tokio::time::Instant;

use super::ConfigError;
use crate::configuration::only_fields;
use crate::{Attributes, Operation};

const ANNOTATIONS: &str = "imagepolicywebhook.image-policy.k8s.io";
/// Limit of cached responses. Source: upstream `responseCache`.
const RESPONSES_MAX: usize = 1_024;
/// Source: apiserver util/webhook `DefaultRetryBackoffWithInitialDelay`.
const CALLS_MAX: u32 = 5;
const BACKOFF_FACTOR: f64 = 1.5;
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The settings of the webhook cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum BackendError {
    #[error("no config specified")]
    NoConfiguration,
    #[error("kubeConfigFile is missing")]
    NoKubeconfig,
    #[error("cannot read {}: {source}", .path.display())]
    Open { path: PathBuf, source: io::Error },
    #[error("{}: {source}", .path.display())]
    Yaml { path: PathBuf, source: yaml::DecodeError },
    #[error("{}: {source}", .path.display())]
    Kubeconfig { path: PathBuf, source: outbound::ConfigError },
    #[error("valid value for {field} is between {unit:?} and {max:?}, got {count}")]
    Duration { field: &'static str, unit: Duration, max: Duration, count: i64 },
}

pub(crate) struct ImagePolicy {
    endpoint: Endpoint,
    allow_ttl: Duration,
    deny_ttl: Duration,
    backoff: Duration,
    /// The result if the webhook cannot be reached.
    default_allow: bool,
    /// By the `spec` of the review.
    responses: Mutex<HashMap<String, CachedResponse>>,
}

struct CachedResponse {
    until: Instant,
    status: Value,
}

/// Parses a configured duration: 0 means the default, -1 means none.
fn duration(
    field: &'static str,
    value: &Value,
    unit: Duration,
    default: Duration,
    max: Duration,
) -> Result<Duration, BackendError> {
    let count = value.as_i64().unwrap_or(0);
    if count == 0 {
        return Ok(default);
    }
    if count == -1 {
        return Ok(Duration::ZERO);
    }
    let duration = u32::try_from(count).ok().and_then(|count| unit.checked_mul(count));
    duration.filter(|duration| *duration <= max).ok_or(BackendError::Duration { field, unit, max, count })
}

impl ImagePolicy {
    pub(crate) fn new(configuration: Option<&Value>) -> Result<ImagePolicy, ConfigError> {
        let configuration = configuration.ok_or(BackendError::NoConfiguration)?;
        only_fields(configuration, &["imagePolicy"])?;
        let policy = &configuration["imagePolicy"];
        only_fields(policy, &["kubeConfigFile", "allowTTL", "denyTTL", "retryBackoff", "defaultAllow"])?;
        let file = policy["kubeConfigFile"].as_str().filter(|file| !file.is_empty());
        let file = Path::new(file.ok_or(BackendError::NoKubeconfig)?);
        let text =
            std::fs::read(file).map_err(|source| BackendError::Open { path: file.to_owned(), source })?;
        let (kubeconfig, _) =
            yaml::decode(&text).map_err(|source| BackendError::Yaml { path: file.to_owned(), source })?;
        let directory = file.parent().unwrap_or(Path::new("."));
        let (second, half_an_hour) = (Duration::from_secs(1), Duration::from_secs(1_800));
        Ok(ImagePolicy {
            endpoint: Endpoint::from_kubeconfig(&kubeconfig, directory)
                .map_err(|source| BackendError::Kubeconfig { path: file.to_owned(), source })?,
            allow_ttl: duration("allowTTL", &policy["allowTTL"], second, 300 * second, half_an_hour)?,
            deny_ttl: duration("denyTTL", &policy["denyTTL"], second, 30 * second, half_an_hour)?,
            backoff: duration(
                "retryBackoff",
                &policy["retryBackoff"],
                Duration::from_millis(1),
                second / 2,
                300 * second,
            )?,
            default_allow: policy["defaultAllow"].as_bool().unwrap_or(false),
            responses: Mutex::default(),
        })
    }

    pub(crate) async fn check(&self, attributes: &Attributes<'_>, pod: &Value) -> Result<(), Status> {
        if attributes.operation == Operation::Delete || !attributes.is_about(PODS) {
            return Ok(());
        }
        let (pod, spec) = (Pod::of(pod), Pod::of(pod).spec());
        let images: Vec<&str> = match attributes.subresource {
            "" => spec
                .containers()
                .iter()
                .chain(spec.init_containers())
                .map(|container| container.image())
                .collect(),
            "ephemeralcontainers" => {
                spec.ephemeral_containers().iter().map(|container| container.image()).collect()
            }
            _ => return Ok(()),
        };
        let status =
            match self.review(&review_spec(pod, &images, attributes.namespace), attributes.deadline).await {
                Ok(status) => status,
                Err(error) if self.default_allow => {
                    tracing::warn!(%error, "failed to call the image policy webhook, failing open");
                    attributes.annotate(&format!("{ANNOTATIONS}/failed-open"), "true");
                    return Ok(());
                }
                Err(error) => return Err(attributes.forbidden(error)),
            };
        for (name, text) in status["auditAnnotations"].as_object().into_iter().flatten() {
            attributes.annotate(&format!("{ANNOTATIONS}/{name}"), text.as_str().unwrap_or_default());
        }
        if status["allowed"] == true {
            return Ok(());
        }
        Err(attributes.forbidden(match status["reason"].as_str().filter(|reason| !reason.is_empty()) {
            Some(reason) => format!("image policy webhook backend denied one or more images: {reason}"),
            None => "one or more images rejected by webhook backend".to_owned(),
        }))
    }

    /// The `status` of the response.
    async fn review(&self, spec: &Value, deadline: Instant) -> Result<Value, Error> {
        let key = spec.to_string();
        let cached = self
            .responses
            .lock()
            .get(&key)
            .filter(|cached| cached.until > Instant::now())
            .map(|cached| cached.status.clone());
        if let Some(status) = cached {
            return Ok(status);
        }
        let review =
            json!({"kind": "ImageReview", "apiVersion": "imagepolicy.k8s.io/v1alpha1", "spec": spec});
        let (mut calls, mut pause) = (1, self.backoff);
        let response = loop {
            let left = deadline.saturating_duration_since(Instant::now()).min(CALL_TIMEOUT);
            match self.endpoint.call_json(&review, left).await {
                Ok(response) => break response,
                Err(error) if calls == CALLS_MAX || !is_retriable(&error) || left <= pause => {
                    return Err(error);
                }
                Err(_) => tokio::time::sleep(pause).await,
            }
            (calls, pause) = (calls + 1, pause.mul_f64(BACKOFF_FACTOR));
        };
        let status = response["status"].clone();
        self.cache(key, &status);
        Ok(status)
    }

    fn cache(&self, key: String, status: &Value) {
        let period = if status["allowed"] == true { self.allow_ttl } else { self.deny_ttl };
        if period.is_zero() {
            return;
        }
        let now = Instant::now();
        let mut responses = self.responses.lock();
        if responses.len() >= RESPONSES_MAX {
            responses.retain(|_, cached| cached.until > now);
        }
        if responses.len() >= RESPONSES_MAX {
            responses.clear();
        }
        responses.insert(key, CachedResponse { until: now + period, status: status.clone() });
    }
}

/// The `spec` of an ImageReview.
fn review_spec(pod: Pod<'_>, images: &[&str], namespace: &str) -> Value {
    let images: Vec<Value> = images.iter().map(|image| json!({"image": image})).collect();
    let annotations = pod.metadata().annotations().filter(|(key, _)| key.contains(".image-policy.k8s.io/"));
    let annotations: Map<String, Value> =
        annotations.map(|(key, value)| (key.to_owned(), value.into())).collect();
    let mut spec = json!({"containers": images, "namespace": namespace});
    if !annotations.is_empty() {
        spec["annotations"] = Value::Object(annotations);
    }
    spec
}

/// Whether another call may succeed. Source: apiserver util/webhook `DefaultShouldRetry`.
fn is_retriable(error: &Error) -> bool {
    match error {
        Error::Broken { .. } => true,
        Error::Status { code, .. } => matches!(code, 429 | 500 | 504),
        _ => false,
    }
}
