//! Webhooks named by kubeconfig files, for authentication, authorization and audit.
//!
//! Invariant: a call is repeated only if the connection broke or the server was overloaded or failed.
//! Not here: HTTP (`outbound`), the content of the calls.

use std::path::{Path, PathBuf};
use std::time::Duration;

use apimachinery::{Value, yaml};
use outbound::{Endpoint, Error};

/// Longest timeout of a webhook during a request. Source: kubeapiserver options `Timeout`.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// Source: apiserver util/webhook `DefaultRetryBackoffWithInitialDelay`.
const ATTEMPTS: u32 = 5;
const FACTOR: f64 = 1.5;
const JITTER: f64 = 0.2;
const PAUSE: Duration = Duration::from_millis(500);

#[derive(Debug, thiserror::Error)]
pub enum KubeconfigError {
    #[error("cannot read {path}: {source}")]
    Read { path: PathBuf, source: std::io::Error },
    #[error("cannot read {path}: {source}")]
    Yaml { path: PathBuf, source: yaml::DecodeError },
    #[error("{path}: {source}")]
    Invalid { path: PathBuf, source: outbound::ConfigError },
}

/// The server of a kubeconfig's current context.
pub fn endpoint(kubeconfig: &Path) -> Result<Endpoint, KubeconfigError> {
    let path = || kubeconfig.to_owned();
    let text = std::fs::read(kubeconfig).map_err(|source| KubeconfigError::Read { path: path(), source })?;
    let (config, _) = yaml::decode(&text).map_err(|source| KubeconfigError::Yaml { path: path(), source })?;
    let directory = kubeconfig.parent().unwrap_or(Path::new(""));
    Endpoint::from_kubeconfig(&config, directory)
        .map_err(|source| KubeconfigError::Invalid { path: path(), source })
}

/// Sends a review and returns the response; `timeout` is for a single attempt.
pub async fn ask(endpoint: &Endpoint, review: &Value, timeout: Duration) -> Result<Value, Error> {
    post(endpoint, review, timeout, PAUSE).await
}

/// `pause` is the time before the second attempt; it increases.
pub async fn post(
    endpoint: &Endpoint,
    review: &Value,
    timeout: Duration,
    mut pause: Duration,
) -> Result<Value, Error> {
    for _ in 1..ATTEMPTS {
        match endpoint.call_json(review, timeout).await {
            Err(error) if is_transient(&error) => {}
            result => return result,
        }
        tokio::time::sleep(pause.mul_f64(1.0 + JITTER * rand::random::<f64>())).await;
        pause = pause.mul_f64(FACTOR);
    }
    endpoint.call_json(review, timeout).await
}

/// Source: apiserver util/webhook `DefaultShouldRetry`.
fn is_transient(error: &Error) -> bool {
    match error {
        Error::Broken { .. } => true,
        Error::Status { code, .. } => matches!(code, 429 | 500 | 504),
        _ => false,
    }
}
