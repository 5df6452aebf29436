//! HTTP requests over sockets, with connection pools and failover between servers.
//!
//! A request is sent to the next server only if the connection could not be opened, because then nothing was sent. If
//! a connection breaks later, or the server answers 503 or 504, the caller gets the error and the next request goes
//! to the next server.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use dialer::Route;
use futures_util::future::BoxFuture;
use http::header::AUTHORIZATION;
use http::{Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt, Full};
use hyper_util::client::legacy::Client;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use rustls::sign::CertifiedKey;
use tower::Service;

use super::connector::Connector;
use super::identity::{Identity, RequestAuth};
use super::tls::{self, EndpointError};
use super::{Endpoint, TransportError};
use crate::{Body, BoxError};

/// A dead server is detected within the sum of both, also under an idle watch.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Responses that nobody reads yet, for example of a watch, must not hold up the others of their connection. Source:
/// golang.org/x/net/http2 `transportDefaultStreamFlow` and `transportDefaultConnFlow`.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 1 << 30;

#[derive(Clone)]
pub(super) struct Remote {
    connections: Arc<Connections>,
    servers: Arc<[Uri]>,
    preferred: Preferred,
    identity: Identity,
}

/// A connection pool for one client certificate. A new certificate gets a new pool.
struct Connections {
    connector: Connector,
    pool: Mutex<(Option<Arc<CertifiedKey>>, Client<Connector, Full<Bytes>>)>,
}

impl Connections {
    fn new(connector: Connector) -> Connections {
        Connections { pool: Mutex::new((None, pool(connector.clone()))), connector }
    }

    fn of(&self, auth: &RequestAuth) -> Client<Connector, Full<Bytes>> {
        let mut pool_of = self.pool.lock().unwrap_or_else(PoisonError::into_inner);
        let same = match (&pool_of.0, &auth.certificate) {
            (Some(old), Some(new)) => Arc::ptr_eq(old, new),
            (old, new) => old.is_none() && new.is_none(),
        };
        if !same {
            *pool_of =
                (auth.certificate.clone(), pool(self.connector.with_certificate(auth.certificate.as_ref())));
        }
        pool_of.1.clone()
    }
}

fn pool(connector: Connector) -> Client<Connector, Full<Bytes>> {
    Client::builder(TokioExecutor::new())
        .pool_timer(TokioTimer::new())
        .timer(TokioTimer::new())
        .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .http2_keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .http2_keep_alive_while_idle(true)
        .http2_initial_stream_window_size(STREAM_WINDOW_BYTES)
        .http2_initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .build(connector)
}

/// Index of the server for the next request, shared by all clones of a transport.
#[derive(Clone)]
pub(super) struct Preferred {
    index: Arc<AtomicUsize>,
    servers: usize,
}

impl Preferred {
    fn get(&self) -> usize {
        self.index.load(Ordering::Relaxed)
    }

    fn set(&self, index: usize) {
        self.index.store(index, Ordering::Relaxed);
    }

    /// Switches to the next server, unless another request has already switched.
    fn avoid(&self, index: usize) {
        let next = (index + 1) % self.servers;
        let _ = self.index.compare_exchange(index, next, Ordering::Relaxed, Ordering::Relaxed);
    }

    pub(super) fn avoid_current(&self) {
        self.avoid(self.get());
    }
}

impl Remote {
    pub(super) fn preferred(&self) -> Preferred {
        self.preferred.clone()
    }

    pub(super) fn without_credentials(&self) -> Remote {
        let connections = Arc::new(Connections::new(self.connections.connector.without_certificate()));
        Remote { connections, identity: Identity::Fixed(Arc::default()), ..self.clone() }
    }

    pub(super) fn new(endpoint: Endpoint, route: Route) -> Result<Remote, EndpointError> {
        let servers = tls::parse_servers(&endpoint)?;
        let connector = Connector {
            tls: tls::client_config(&endpoint, &servers)?,
            server_name: tls::server_name(&endpoint)?,
            route: route
                .override_with(endpoint.proxy_url.as_deref())
                .map_err(|error| EndpointError::Proxy { url: error.url })?,
        };
        Ok(Remote {
            connections: Arc::new(Connections::new(connector)),
            preferred: Preferred { index: Arc::default(), servers: servers.len() },
            servers: servers.into(),
            identity: tls::identity(&endpoint)?,
        })
    }

    async fn send(self, request: Request<Body>) -> Result<Response<Body>, TransportError> {
        let (parts, body) = request.into_parts();
        let body = body.collect().await.map_err(TransportError::Broken)?.to_bytes();
        let auth = self.identity.auth(None).await.map_err(TransportError::Credentials)?;
        let response = self.send_as(&auth, parts.clone(), body.clone()).await?;
        if response.status() != StatusCode::UNAUTHORIZED || !self.identity.can_change() {
            return Ok(response);
        }
        // A 401 response means that the request was not executed, so it can be sent again with renewed credentials.
        match self.identity.auth(Some(&auth)).await {
            Ok(renewed) => self.send_as(&renewed, parts, body).await,
            Err(error) => {
                tracing::warn!(%error, "cannot renew the credentials that the server refused");
                Ok(response)
            }
        }
    }

    async fn send_as(
        &self,
        auth: &RequestAuth,
        mut parts: http::request::Parts,
        body: Bytes,
    ) -> Result<Response<Body>, TransportError> {
        if let Some(authorization) = &auth.authorization {
            parts.headers.insert(AUTHORIZATION, authorization.clone());
        }
        let client = self.connections.of(auth);
        let first = self.preferred.get();
        let mut last_error = None;
        for attempt in 0..self.servers.len() {
            let index = (first + attempt) % self.servers.len();
            let Some(server) = self.servers.get(index) else { break };
            parts.uri = absolute(server, &parts.uri).map_err(|error| TransportError::Broken(error.into()))?;
            let mut request = Request::from_parts(parts.clone(), Full::new(body.clone()));
            self.connections.connector.route.authorize(server, request.headers_mut());
            match client.request(request).await {
                Ok(response) => {
                    if attempt > 0 {
                        self.preferred.set(index);
                    }
                    if matches!(
                        response.status(),
                        StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT
                    ) {
                        self.preferred.avoid(index);
                    }
                    // if the response body breaks (usually a watch), the next request goes to another server
                    let preferred = self.preferred.clone();
                    return Ok(response.map(|body| {
                        body.map_err(move |error| {
                            preferred.avoid(index);
                            BoxError::from(error)
                        })
                        .boxed_unsync()
                    }));
                }
                Err(error) if error.is_connect() => {
                    tracing::debug!(server = %server, error = %describe(&error), "server cannot be reached");
                    last_error = Some(TransportError::Unreachable {
                        server: server.to_string(),
                        source: describe(&error).into(),
                    });
                }
                Err(error) => {
                    self.preferred.avoid(index);
                    return Err(TransportError::Broken(describe(&error).into()));
                }
            }
        }
        Err(last_error.unwrap_or_else(|| TransportError::Broken("no server".into())))
    }
}

/// An error with its causes in one line. hyper's own text is only "client error".
fn describe(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        text.push_str(": ");
        text.push_str(&cause.to_string());
        source = cause.source();
    }
    text
}

/// Appends the request's path and query to the server's base URL.
fn absolute(server: &Uri, target: &Uri) -> Result<Uri, http::Error> {
    let base = server.path().trim_end_matches('/');
    let path = target.path_and_query().map_or("/", |path| path.as_str());
    let mut parts = http::uri::Parts::default();
    parts.scheme = server.scheme().cloned();
    parts.authority = server.authority().cloned();
    parts.path_and_query = Some(format!("{base}{path}").parse()?);
    Ok(Uri::from_parts(parts)?)
}

impl Service<Request<Body>> for Remote {
    type Response = Response<Body>;
    type Error = TransportError;
    type Future = BoxFuture<'static, Result<Response<Body>, TransportError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), TransportError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        Box::pin(self.clone().send(request))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_paths_are_appended_to_the_servers_base_path() {
        let table = [
            ("https://h:1", "/api/v1?x=1", "https://h:1/api/v1?x=1"),
            ("https://h:1/k8s/clusters/c/", "/api/v1", "https://h:1/k8s/clusters/c/api/v1"),
        ];
        for (server, target, result) in table {
            let absolute = absolute(&server.parse().unwrap(), &target.parse().unwrap()).unwrap();
            assert_eq!(absolute.to_string(), result);
        }
    }
}
