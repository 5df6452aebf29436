//! Sends one request and reads the response.
//!
//! Every request has a deadline. Only a response with `Retry-After` is retried, a few times. Other failures are
//! returned, so that no write is applied twice. Not here: resource paths (api.rs), watch streams (watch.rs).

use std::time::Duration;

use apimachinery::json;
use apimachinery::status::Status;
use bytes::Bytes;
use futures_util::TryFutureExt;
use futures_util::future::BoxFuture;
use http::header::{ACCEPT, CONTENT_TYPE, HeaderValue, RETRY_AFTER, USER_AGENT, WARNING};
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use texts::Handover;

use crate::body::json_text;
use crate::transport::Transport;
use crate::{Body, BoxError, Error, Value, full_body};

/// Deadline of a request other than a watch, retries included.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
const ANSWER_BYTES_MAX: usize = 512 << 20;
/// Retries of one request whose responses carry `Retry-After`.
const RETRIES_MAX: u32 = 5;
const RETRY_AFTER_S_MAX: u64 = 10;
pub(crate) const JSON: &str = "application/json";

/// Cheap to clone.
#[derive(Clone, Debug)]
pub struct Client {
    transport: Transport,
    user_agent: HeaderValue,
    timeout: Duration,
    logs_warnings: bool,
}

/// A request that has not been sent yet.
pub(crate) struct Call {
    pub(crate) method: Method,
    pub(crate) path: String,
    pub(crate) body: Option<(&'static str, Bytes)>,
    /// Value of the `Accept` header.
    pub(crate) accept: &'static str,
    /// The server may omit the object in its response.
    pub(crate) minimal: bool,
    /// The caller reads only the name and the resource version of the response.
    pub(crate) brief: bool,
}

impl Call {
    fn get(path: &str) -> Call {
        Call {
            method: Method::GET,
            path: path.to_owned(),
            body: None,
            accept: JSON,
            minimal: false,
            brief: false,
        }
    }
}

impl Client {
    /// The server records the part of `user_agent` before the first `/` as field manager.
    pub fn new(transport: Transport, user_agent: &str) -> Client {
        let user_agent = HeaderValue::from_str(user_agent).unwrap_or(HeaderValue::from_static("binnacle"));
        Client { transport, user_agent, timeout: REQUEST_TIMEOUT, logs_warnings: true }
    }

    pub fn with_timeout(mut self, timeout: Duration) -> Client {
        self.timeout = timeout;
        self
    }

    pub(crate) fn transport(&self) -> &Transport {
        &self.transport
    }

    pub(crate) fn with_transport(&self, transport: Transport) -> Client {
        Client { transport, ..self.clone() }
    }

    /// For programs that have to use what the server warns of, such as deprecated kinds.
    pub fn without_warnings(mut self) -> Client {
        self.logs_warnings = false;
        self
    }

    /// Gets any path, for example `/version` or `/healthz`, and returns the raw body.
    pub async fn get_raw(&self, path: &str) -> Result<Bytes, Error> {
        self.within_deadline(Call::get(path)).await.map(|(_, body)| body)
    }

    /// Sends one GET, and returns the status and the headers of any response.
    #[doc(hidden)]
    pub async fn probe(&self, path: &str) -> Result<(StatusCode, HeaderMap), Error> {
        let call = Call::get(path);
        let answered = async {
            let (parts, body) = self.send(&call, None).await?.into_parts();
            read(body, &call.method, path).await?;
            Ok((parts.status, parts.headers))
        };
        tokio::time::timeout(self.timeout, answered).await.map_err(|_| self.too_slow(&call))?
    }

    /// Sends JSON to any path and parses the JSON response.
    pub async fn request(&self, method: Method, path: &str, body: Option<&Value>) -> Result<Value, Error> {
        let body = body.map(|value| (JSON, json_text(value)));
        self.json(Call { method, path: path.to_owned(), body, accept: JSON, minimal: false, brief: false })
            .await
    }

    pub(crate) async fn json(&self, call: Call) -> Result<Value, Error> {
        let (method, path, is_brief) = (call.method.clone(), call.path.clone(), call.brief);
        let (_, body) = self.within_deadline(call).await?;
        if is_brief && let Some(object) = name_and_version(&body) {
            return Ok(object);
        }
        serde_json::from_slice(&body).map_err(|error| Error::Answer {
            method: method.to_string(),
            path,
            detail: error.to_string(),
        })
    }

    /// Sends a write and ignores the body of the response.
    pub(crate) async fn unread(&self, call: Call) -> Result<(), Error> {
        self.within_deadline(Call { minimal: true, ..call }).await.map(drop)
    }

    /// Boxed, so that the crates that call do not compile all of it again.
    fn within_deadline(&self, call: Call) -> BoxFuture<'_, Result<(StatusCode, Bytes), Error>> {
        Box::pin(async move {
            match tokio::time::timeout(self.timeout, self.with_retries(&call)).await {
                Ok(result) => result,
                Err(_) => Err(self.too_slow(&call)),
            }
        })
    }

    fn too_slow(&self, call: &Call) -> Error {
        self.avoid_current_server();
        let source = format!("no answer within {:?}", self.timeout).into();
        Error::broken(&call.method, &call.path, source)
    }

    /// Sends later requests to the next server, if there are several.
    pub(crate) fn avoid_current_server(&self) {
        self.transport.avoid_current();
    }

    async fn with_retries(&self, call: &Call) -> Result<(StatusCode, Bytes), Error> {
        let mut retries = 0;
        loop {
            let response = self.send(call, None).await?;
            let wait = retry_after(response.status(), response.headers());
            let (parts, body) = response.into_parts();
            let body = read(body, &call.method, &call.path).await?;
            if parts.status.is_success() {
                return Ok((parts.status, body));
            }
            match wait {
                Some(wait) if retries < RETRIES_MAX => {
                    retries += 1;
                    tokio::time::sleep(wait).await;
                }
                _ => return Err(Error::Status(error_status(parts.status, &call.method, &body))),
            }
        }
    }

    /// Returns the response body as a stream. An error status becomes an error.
    pub(crate) async fn stream(&self, call: &Call, handover: &Handover) -> Result<Body, Error> {
        let answer = tokio::time::timeout(self.timeout, self.send(call, Some(handover)));
        let response = match answer.await {
            Ok(result) => result?,
            Err(_) => return Err(self.too_slow(call)),
        };
        let (parts, body) = response.into_parts();
        if parts.status.is_success() {
            return Ok(body);
        }
        let body = read(body, &call.method, &call.path).await?;
        Err(Error::Status(error_status(parts.status, &call.method, &body)))
    }

    async fn send(&self, call: &Call, handover: Option<&Handover>) -> Result<Response<Body>, Error> {
        let mut request = Request::builder()
            .method(call.method.clone())
            .uri(call.path.as_str())
            .header(ACCEPT, call.accept)
            .header(USER_AGENT, self.user_agent.clone());
        if let Some((media_type, _)) = &call.body {
            request = request.header(CONTENT_TYPE, *media_type);
        }
        if let Some(handover) = handover {
            request = request.extension(handover.clone());
        }
        if call.minimal {
            request = request.header("prefer", "return=minimal"); // RFC 7240; servers may ignore it
        }
        let body = call.body.as_ref().map(|(_, bytes)| bytes.clone()).unwrap_or_default();
        let request = request.body(full_body(body)).map_err(|error| Error::Request(error.to_string()))?;
        let response = self.transport.send(request).await;
        let response = response.map_err(|error| Error::from_transport(error, &call.method, &call.path))?;
        for warning in response.headers().get_all(WARNING).iter().filter(|_| self.logs_warnings) {
            tracing::warn!(path = %call.path, warning = ?warning, "received a warning from the API server");
        }
        Ok(response)
    }
}

/// `None` if the text lacks one of them, or needs the full parser.
fn name_and_version(object: &[u8]) -> Option<Value> {
    let metadata = json::text::find(object, &["metadata"])?;
    let field = |name| serde_json::from_slice::<Value>(json::text::find(metadata, &[name])?).ok();
    Some(
        serde_json::json!({"metadata": {"name": field("name")?, "resourceVersion": field("resourceVersion")?}}),
    )
}

async fn read(body: Body, method: &Method, path: &str) -> Result<Bytes, Error> {
    collect(body).await.map_err(|error| Error::broken(method, path, error))
}

/// Boxed for the same reason as `Transport::send`.
fn collect(body: Body) -> BoxFuture<'static, Result<Bytes, BoxError>> {
    Box::pin(Limited::new(body, ANSWER_BYTES_MAX).collect().map_ok(|collected| collected.to_bytes()))
}

fn error_status(code: StatusCode, method: &Method, body: &[u8]) -> Status {
    let parsed = serde_json::from_slice(body).ok().and_then(|value| Status::from_value(&value));
    parsed.unwrap_or_else(|| {
        Status::from_http(code.as_u16(), method.as_str(), String::from_utf8_lossy(body).trim())
    })
}

/// The delay in the `Retry-After` header of a 429 or 5xx response.
fn retry_after(code: StatusCode, headers: &HeaderMap) -> Option<Duration> {
    if code != StatusCode::TOO_MANY_REQUESTS && !code.is_server_error() {
        return None;
    }
    let seconds: u64 = headers.get(RETRY_AFTER)?.to_str().ok()?.trim().parse().ok()?;
    Some(Duration::from_secs(seconds.min(RETRY_AFTER_S_MAX)))
}
