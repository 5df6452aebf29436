//! Sends requests: JSON with a deadline and a limit, or streams.

use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HOST, HeaderValue, LOCATION};
use http::{Method, Request, Response, StatusCode, Uri, Version};
use http_body_util::BodyExt;
use hyper_util::client::legacy;
use serde_json::Value;

use crate::connector::NotConnected;
use crate::error::{self, describe};
use crate::{ANSWER_BYTES_MAX, Body, BoxError, Endpoint, Error, full_body};

/// Limit of what is read of an error response, for its text.
const REASON_BYTES_MAX: usize = 64 << 10;

impl Endpoint {
    /// Posts `body` to the endpoint's path and returns the response body. The parameter `timeout` tells the server the
    /// timeout, as client-go does. Responses other than 2xx are errors, as are those longer than `ANSWER_BYTES_MAX`.
    pub async fn call_json(&self, body: &Value, timeout: Duration) -> Result<Value, Error> {
        let query = match timeout.subsec_nanos() {
            0 => format!("?timeout={}", go_seconds(timeout.as_secs())),
            _ => format!("?timeout={}ms", timeout.as_millis()),
        };
        let url = target(&self.url, &query)?;
        let call = error::call(&Method::POST, &url);
        let mut request = Request::new(full_body(body.to_string()));
        *request.method_mut() = Method::POST;
        *request.uri_mut() = url;
        let json = HeaderValue::from_static("application/json");
        request.headers_mut().insert(CONTENT_TYPE, json.clone());
        request.headers_mut().insert(ACCEPT, json);

        let (sent, mut code) = (Instant::now(), None);
        let answered = async {
            let answer = self.send_to(request).await?;
            code = Some(answer.status());
            read_json(answer, &call).await
        };
        // Boxed, because callers that rarely call would reserve its memory each time.
        let result = tokio::time::timeout(timeout, Box::pin(answered)).await;

        if let Some(requests) = &self.requests {
            let host = self.url.authority().map_or("", |authority| authority.as_str());
            requests.observe(host, "POST", code.as_ref().map(StatusCode::as_str), sent.elapsed());
        }
        result.unwrap_or(Err(Error::Timeout { call }))
    }

    /// Sends a request and returns the response as soon as its headers have arrived; both bodies are streamed. The
    /// request's path is appended to the endpoint's. There is no deadline. Responses of every status are returned
    /// unchanged, including redirects. The caller removes headers that are not meant for this server; `Host` and our
    /// `Authorization` are set here.
    pub async fn send(&self, mut request: Request<Body>) -> Result<Response<Body>, Error> {
        let path = request.uri().path_and_query().map_or("", |path| path.as_str()).to_owned();
        *request.uri_mut() = target(&self.url, &path)?;
        self.send_to(request).await
    }

    async fn send_to(&self, mut request: Request<Body>) -> Result<Response<Body>, Error> {
        let mut call = error::call(request.method(), request.uri());
        *request.version_mut() = Version::HTTP_11;
        request.headers_mut().remove(HOST);
        if let Some(value) = self.authorization()? {
            request.headers_mut().insert(AUTHORIZATION, value);
        }
        let proxy = self.connector.route.authorize(&request.uri().clone(), request.headers_mut());
        if let Some(proxy) = &proxy {
            call = format!("{call} through the proxy {proxy}");
        }
        match self.pool.request(request).await {
            Ok(answer) if proxy.is_some() && answer.status() == StatusCode::PROXY_AUTHENTICATION_REQUIRED => {
                Err(Error::Unreachable { call, reason: answer.status().to_string() })
            }
            Ok(answer) => Ok(answer.map(|body| body.map_err(BoxError::from).boxed_unsync())),
            Err(error) => Err(failure(call, &error)),
        }
    }
}

fn failure(call: String, error: &legacy::Error) -> Error {
    if !error.is_connect() {
        return Error::Broken { call, reason: describe(error) };
    }
    let mut cause: Option<&(dyn std::error::Error + 'static)> = Some(error);
    while let Some(inner) = cause {
        if let Some(NotConnected(reason)) = inner.downcast_ref() {
            return Error::Unreachable { call, reason: reason.clone() };
        }
        cause = inner.source();
    }
    Error::Unreachable { call, reason: describe(error) }
}

async fn read_json(answer: Response<Body>, call: &str) -> Result<Value, Error> {
    let (head, body) = answer.into_parts();
    if head.status.is_redirection() {
        let location = head.headers.get(LOCATION).and_then(|value| value.to_str().ok()).unwrap_or_default();
        return Err(Error::Redirect { call: call.to_owned(), location: location.to_owned() });
    }
    if !head.status.is_success() {
        return Err(refusal(head.status, body).await);
    }
    let limit = ANSWER_BYTES_MAX;
    let bytes = match collect(body, limit).await {
        Ok((bytes, true)) => bytes,
        Ok((_, false)) => return Err(Error::TooLarge { call: call.to_owned(), limit }),
        Err(error) => {
            return Err(Error::Broken { call: call.to_owned(), reason: describe(&*error) });
        }
    };
    serde_json::from_slice(&bytes)
        .map_err(|error| Error::NotJson { call: call.to_owned(), reason: error.to_string() })
}

/// The server's message in an error response, as far as it can be read.
async fn refusal(code: StatusCode, body: Body) -> Error {
    let reason = collect(body, REASON_BYTES_MAX).await.map(|(bytes, _)| bytes).unwrap_or_default();
    error::status(code, &reason)
}

/// At most `limit` bytes of a body, and whether the body is complete.
pub async fn collect(mut body: Body, limit: usize) -> Result<(Bytes, bool), BoxError> {
    let mut read = BytesMut::new();
    // Frame by frame, because the compiler cannot prove that the future of `Limited` is `Send`.
    while let Some(frame) = body.frame().await {
        let Ok(data) = frame?.into_data() else { continue };
        let room = limit - read.len();
        if data.len() > room {
            read.extend_from_slice(&data[..room]);
            return Ok((read.freeze(), false));
        }
        read.extend_from_slice(&data);
    }
    Ok((read.freeze(), true))
}

/// `base` with a path or a query appended.
fn target(base: &Uri, path: &str) -> Result<Uri, Error> {
    let mut own = base.path();
    if path.starts_with('/') {
        own = own.trim_end_matches('/');
    }
    let mut parts = base.clone().into_parts();
    let bad = |error: &dyn std::fmt::Display| Error::Unreachable {
        call: format!("{base}{path}"),
        reason: format!("the path cannot be sent: {error}"),
    };
    parts.path_and_query = Some(format!("{own}{path}").parse().map_err(|error| bad(&error))?);
    Uri::from_parts(parts).map_err(|error| bad(&error))
}

/// As Go prints a duration of whole seconds.
fn go_seconds(seconds: u64) -> String {
    match (seconds / 3600, seconds / 60 % 60, seconds % 60) {
        (0, 0, s) => format!("{s}s"),
        (0, m, s) => format!("{m}m{s}s"),
        (h, m, s) => format!("{h}h{m}m{s}s"),
    }
}
