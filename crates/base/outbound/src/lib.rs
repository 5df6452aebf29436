//! HTTP from this server to others: webhooks, aggregated API servers, kubelets, pods.
//!
//! An [`Endpoint`] is one server with its address, the certificates that it may show, and our credentials. It keeps
//! connections open; clones share them. It is created from
//! - the `clientConfig` of a webhook: [`Webhooks::endpoint`], which also keeps the endpoint for the next call;
//! - a kubeconfig, as flags like `--authorization-webhook-config-file` name one: [`Endpoint::from_kubeconfig`];
//! - [`Options`], for everything else.
//!
//! ```no_run
//! # use outbound::{Error, Webhooks};
//! # async fn example(webhooks: &Webhooks, client_config: &serde_json::Value) -> Result<(), Error> {
//! let endpoint = webhooks.endpoint(client_config)?;
//! let review = serde_json::json!({"kind": "AdmissionReview"});
//! let answer = endpoint.call_json(&review, std::time::Duration::from_secs(10)).await?;
//! # Ok(())
//! # }
//! ```
//!
//! [`Endpoint::call_json`] posts JSON and reads JSON, with a deadline and a limit on the answer's size.
//! [`Endpoint::send`] streams any request and its answer, also one that upgrades the connection ([`upgraded`]).
//!
//! Invariants: redirects are not followed. Services, pods and kubelets are never called through a proxy of the
//! environment. Errors read like those of Go's client, which people search for, and contain no secrets.
//! Not here: which server is behind a Service (the caller gives a [`Resolver`]), and what requests mean.

mod client;
mod connector;
mod endpoint;
mod error;
mod grpc;
mod konnectivity;
mod kubeconfig;
mod options;
mod proxy;
mod tls;
mod webhooks;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use bytes::Bytes;
use http::Response;
use http_body_util::BodyExt;
use http_body_util::combinators::UnsyncBoxBody;

pub use client::collect;
pub use endpoint::{ANSWER_BYTES_MAX, Endpoint};
pub use error::{ConfigError, Error};
pub use grpc::{call_unary, unix_channel};
pub use hyper::upgrade::Upgraded;
pub use options::{Authorization, Options};
pub use proxy::Proxy;
pub use tls::{Identity, Trust};
pub use webhooks::Webhooks;

pub type BoxError = Box<dyn std::error::Error + Send + Sync>;
/// The body type of the API server, so that a proxied request needs no conversion.
pub type Body = UnsyncBoxBody<Bytes, BoxError>;

/// A port of a Service.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Service {
    pub namespace: String,
    pub name: String,
    pub port: u16,
}

impl Service {
    /// The Service that a webhook's `clientConfig` names.
    pub fn of_client_config(config: &serde_json::Value) -> Option<Service> {
        let reference = Some(&config["service"]).filter(|reference| reference.is_object())?;
        let text = |field: &str| reference[field].as_str().unwrap_or_default().to_owned();
        let port = reference["port"].as_u64().and_then(|port| u16::try_from(port).ok()).unwrap_or(443);
        Some(Service { namespace: text("namespace"), name: text("name"), port })
    }
}

/// Finds a server behind a Service: host or address, and port. Called for each new connection. The error says why there
/// is none, for example `no endpoints available for service "NAME"`.
pub type Resolver = Arc<dyn Fn(&Service) -> Result<(String, u16), String> + Send + Sync>;

/// Finds every Service at one address.
pub fn resolve_to(address: std::net::SocketAddr) -> Resolver {
    Arc::new(move |_| Ok((address.ip().to_string(), address.port())))
}

pub fn full_body(bytes: impl Into<Bytes>) -> Body {
    http_body_util::Full::new(bytes.into()).map_err(|never| match never {}).boxed_unsync()
}

/// The raw connection after a response with status 101 to a request with an `Upgrade` header.
pub async fn upgraded(answer: &mut Response<Body>) -> Result<Upgraded, BoxError> {
    Ok(hyper::upgrade::on(answer).await?)
}
