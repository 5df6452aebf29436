//! Errors of configuring and calling a server, with the texts of Go's HTTP client and of client-go where these have
//! one.

use certificates::Unusable;
use http::{Method, StatusCode, Uri};
use serde_json::Value;

/// The configuration of an endpoint cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    #[error("webhook configuration must have either service or URL")]
    NoAddress,
    #[error("the URL of a webhook must begin with https://")]
    NotHttps,
    #[error("{url:?} is not an http or https URL of a host")]
    Url { url: String },
    #[error("the {what} {source}")]
    Pem { what: &'static str, source: Unusable },
    #[error("cannot read {path}: {reason}")]
    File { path: String, reason: String },
    #[error("the {what} is not base64")]
    Base64 { what: &'static str },
    #[error("no CA certificate is configured, and the system has none")]
    NoRoots,
    #[error("cannot set up TLS: {0}")]
    Tls(String),
    #[error("TLS server name {name:?} is not a DNS name or an address")]
    ServerName { name: String },
    #[error("the {what} has characters that cannot be sent")]
    Header { what: &'static str },
    #[error("the kubeconfig {0}")]
    Kubeconfig(String),
}

/// A call failed. `call` is the method and the URL: `Post "https://host:443/path?timeout=10s"`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// Nothing was sent.
    #[error("{call}: {reason}")]
    Unreachable { call: String, reason: String },
    /// The request may have been carried out.
    #[error("{call}: context deadline exceeded")]
    Timeout { call: String },
    /// The connection broke. The request may have been carried out.
    #[error("{call}: {reason}")]
    Broken { call: String, reason: String },
    #[error("{call}: the answer is larger than {limit} bytes")]
    TooLarge { call: String, limit: usize },
    #[error("{call}: the server redirects to {location:?}, which is not followed")]
    Redirect { call: String, location: String },
    /// The server returned an error status.
    #[error("{message}")]
    Status { code: u16, message: String },
    #[error("{call}: the answer is not JSON: {reason}")]
    NotJson { call: String, reason: String },
}

impl Error {
    /// The text without the call.
    pub fn reason(&self) -> String {
        let call = match self {
            Error::Unreachable { call, .. }
            | Error::Timeout { call }
            | Error::Broken { call, .. }
            | Error::TooLarge { call, .. }
            | Error::Redirect { call, .. }
            | Error::NotJson { call, .. } => call.as_str(),
            Error::Config(_) | Error::Status { .. } => "",
        };
        let text = self.to_string();
        text.strip_prefix(call).and_then(|rest| rest.strip_prefix(": ")).unwrap_or(&text).to_owned()
    }
}

/// Go's name of a call in its errors. User information in the URL, which may be a password, is left out.
pub(crate) fn call(method: &Method, url: &Uri) -> String {
    let name = method.as_str();
    let (first, rest) = name.split_at(name.len().min(1));
    let scheme = url.scheme_str().unwrap_or_default();
    let host = url.authority().map_or("", |authority| authority.as_str());
    let host = host.rsplit('@').next().unwrap_or_default();
    let path = url.path_and_query().map_or("", |path| path.as_str());
    format!("{first}{} {:?}", rest.to_ascii_lowercase(), format!("{scheme}://{host}{path}"))
}

/// The error for an answer without success. Source: apimachinery api/errors `NewGenericServerResponse`.
pub(crate) fn status(code: StatusCode, body: &[u8]) -> Error {
    let answer = serde_json::from_slice::<Value>(body).unwrap_or_default();
    let own = answer.get("message").and_then(Value::as_str).filter(|message| !message.is_empty());
    let message = match (answer["kind"] == "Status", own) {
        (true, Some(message)) => message.to_owned(),
        _ => generic_message(code, body),
    };
    Error::Status { code: code.as_u16(), message }
}

fn generic_message(code: StatusCode, body: &[u8]) -> String {
    let text = String::from_utf8_lossy(body);
    let text = match text.trim() {
        "" => "unknown",
        text => text,
    };
    let fixed = match code.as_u16() {
        400 => "the server rejected our request for an unknown reason",
        401 => "the server has asked for the client to provide credentials",
        403 => return text.to_owned(),
        404 => "the server could not find the requested resource",
        405 => "the server does not allow this method on the requested resource",
        409 => "the server reported a conflict",
        422 => "the server rejected our request due to an error in our request",
        429 => "the server has received too many requests and has asked us to try again later",
        503 => "the server is currently unable to handle the request",
        504 => {
            "the server was unable to return a response in the time allotted, but may still be processing the request"
        }
        500.. => {
            return format!("an error on the server ({text:?}) has prevented the request from succeeding");
        }
        code => {
            return format!(
                "the server responded with the status code {code} but did not return more information"
            );
        }
    };
    fixed.to_owned()
}

/// An error with its causes in one line: hyper's own text is only "client error".
pub(crate) fn describe(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        text.push_str(": ");
        text.push_str(&cause.to_string());
        source = cause.source();
    }
    text
}
