//! `GET /explain/NAMESPACE/NAME`: what would have to change for a pod, as `binnacle explain` says it.
//!
//! Invariants: the cluster is read with the viewer's rights. One answer is computed at a time, because each holds all
//! nodes and pods in memory.

use futures_util::future::BoxFuture;
use http::{HeaderValue, StatusCode};
use kubeclient::{Client, Endpoint, EndpointError, Transport};
use serde_json::{Value, json};
use tokio::sync::Mutex;

/// Decides whether the API server is reached through a proxy of the environment.
#[doc(hidden)]
pub type Connect = fn(Endpoint) -> Result<Transport, EndpointError>;

pub(crate) struct Explainer {
    without_credentials: Endpoint,
    connect: Connect,
    turn: Mutex<()>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ExplainError {
    #[error("expected /explain/NAMESPACE/NAME and a bearer token")]
    Request,
    #[error(transparent)]
    Connect(#[from] EndpointError),
    #[error(transparent)]
    Api(#[from] kubeclient::Error),
}

impl ExplainError {
    pub(crate) fn code(&self) -> StatusCode {
        match self {
            ExplainError::Request | ExplainError::Api(kubeclient::Error::Request(_)) => {
                StatusCode::BAD_REQUEST
            }
            ExplainError::Api(kubeclient::Error::Status(status)) => {
                StatusCode::from_u16(status.code).unwrap_or(StatusCode::BAD_GATEWAY)
            }
            ExplainError::Connect(_) | ExplainError::Api(_) => StatusCode::BAD_GATEWAY,
        }
    }
}

impl Explainer {
    pub(crate) fn new(without_credentials: Endpoint, connect: Connect) -> Explainer {
        Explainer { without_credentials, connect, turn: Mutex::new(()) }
    }

    /// `own` is the transport with the page's credentials, if the viewer has the page's own token.
    pub(crate) fn explain<'a>(
        &'a self,
        own: Option<Transport>,
        authorization: &'a HeaderValue,
        pod: &'a str,
    ) -> BoxFuture<'a, Result<Value, ExplainError>> {
        Box::pin(async move {
            let token = authorization.to_str().ok().and_then(|text| text.strip_prefix("Bearer "));
            let names =
                pod.split_once('/').filter(|(namespace, name)| !namespace.is_empty() && !name.is_empty());
            let (token, (namespace, name)) = token.zip(names).ok_or(ExplainError::Request)?;
            let viewer =
                Endpoint { bearer_token: Some(token.to_owned()), ..self.without_credentials.clone() };
            let client = Client::new(own.map_or_else(|| (self.connect)(viewer), Ok)?, "binnacle-status-page");
            let pod = client.api("", "v1", "pods").namespace(namespace).get(name).await?;
            let _turn = self.turn.lock().await;
            let account = scheduler::account::account(&client, &pod, "").await?;
            Ok(
                json!({"held": account.held, "preemption": account.preemption, "remedies": account.remedies()}),
            )
        })
    }
}
