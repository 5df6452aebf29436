//! Credentials of each request: fixed ones, a token file that another program renews, or an exec plugin.
//!
//! Invariants: after a 401 response, credentials are fetched again once, if they can change. An exec plugin keeps
//! running when the request that started it is cancelled, because a person may be logging in.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::header::HeaderValue;
use kubeconfig::ExecPlugin;
use rustls::sign::CertifiedKey;
use supervise::Tasks;
use tokio::sync::Mutex;

use super::exec;
use crate::BoxError;

/// How long the content of a token file is cached. Source: client-go transport/token_source.go.
const TOKEN_FILE_PERIOD: Duration = Duration::from_secs(60);

/// Credentials sent with one request.
#[derive(Default)]
pub(super) struct RequestAuth {
    pub(super) authorization: Option<HeaderValue>,
    /// A client certificate that is not part of the endpoint.
    pub(super) certificate: Option<Arc<CertifiedKey>>,
    pub(super) expires_s: Option<i64>,
}

#[derive(Clone)]
pub(super) enum Identity {
    Fixed(Arc<RequestAuth>),
    TokenFile { path: Arc<PathBuf>, cached: Arc<Mutex<Option<(Instant, Arc<RequestAuth>)>>> },
    Exec { plugin: Arc<ExecPlugin>, cached: Arc<Mutex<Option<Arc<RequestAuth>>>> },
}

impl Identity {
    pub(super) fn can_change(&self) -> bool {
        !matches!(self, Identity::Fixed(_))
    }

    /// Credentials for the next request. `refused` are those that the server refused; they are replaced if possible.
    pub(super) async fn auth(
        &self,
        refused: Option<&Arc<RequestAuth>>,
    ) -> Result<Arc<RequestAuth>, BoxError> {
        let was_refused = |auth: &Arc<RequestAuth>| refused.is_some_and(|refused| Arc::ptr_eq(refused, auth));
        match self {
            Identity::Fixed(auth) => Ok(auth.clone()),
            Identity::TokenFile { path, cached } => {
                let mut cached = cached.lock().await;
                if let Some((read_at, auth)) = &*cached
                    && read_at.elapsed() < TOKEN_FILE_PERIOD
                    && !was_refused(auth)
                {
                    return Ok(auth.clone());
                }
                let read = tokio::fs::read_to_string(path.as_ref()).await;
                let read =
                    read.map_err(|error| format!("cannot read the token file {}: {error}", path.display()));
                let token = match (read, cached.as_ref().map(|(_, auth)| auth.clone())) {
                    (Ok(token), _) => token,
                    (Err(error), Some(auth)) => {
                        tracing::warn!(error, "cannot read the token file, using the last token");
                        return Ok(auth);
                    }
                    (Err(error), None) => return Err(error.into()),
                };
                let authorization =
                    Some(super::tls::secret("bearer token", &format!("Bearer {}", token.trim()))?);
                let auth = Arc::new(RequestAuth { authorization, ..RequestAuth::default() });
                *cached = Some((Instant::now(), auth.clone()));
                Ok(auth)
            }
            Identity::Exec { plugin, cached } => {
                let (plugin, cached, refused) = (plugin.clone(), cached.clone(), refused.cloned());
                let run = Tasks::new("client").spawn_with_result("exec plugin", async move {
                    let mut cached = cached.lock().await;
                    if let Some(auth) = &*cached
                        && !has_expired(auth)
                        && !refused.is_some_and(|refused| Arc::ptr_eq(&refused, auth))
                    {
                        return Ok(auth.clone());
                    }
                    let auth = Arc::new(exec::run(&plugin).await?);
                    *cached = Some(auth.clone());
                    Ok(auth)
                });
                run.await?
            }
        }
    }
}

fn has_expired(auth: &RequestAuth) -> bool {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    let now_s = now.map_or(0, |now| i64::try_from(now.as_secs()).unwrap_or(i64::MAX));
    auth.expires_s.is_some_and(|expires_s| expires_s <= now_s)
}
