//! Sends HTTP requests over sockets to one of several servers, or to a service in this process.
//!
//! If a server cannot be reached, the next one is tried and stays preferred. Not here: URLs of resources, retries of
//! responses (client.rs).

mod connector;
mod exec;
mod identity;
mod remote;
mod tls;

use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use http::{Request, Response, StatusCode};
use monitoring::ClientRequests;
use tokio::time::Instant;
use tower::util::BoxCloneSyncService;
use tower::{Service, ServiceExt};

use crate::{Body, BoxError};

pub use exec::ExecError;
pub use kubeconfig::{Endpoint, ExecPlugin, ExecVariable};
pub use tls::EndpointError;

/// A service in this process, for example the API server acting for one user.
pub type LocalService = BoxCloneSyncService<Request<Body>, Response<Body>, BoxError>;

#[derive(Debug, thiserror::Error)]
pub enum TransportError {
    /// Nothing was sent.
    #[error("cannot reach {server}: {source}")]
    Unreachable { server: String, source: BoxError },
    /// Nothing was sent.
    #[error("cannot get credentials: {0}")]
    Credentials(#[source] BoxError),
    /// The request may have been sent.
    #[error("connection broke: {0}")]
    Broken(#[source] BoxError),
}

/// Cheap to clone; clones share connections.
#[derive(Clone)]
pub struct Transport {
    inner: BoxCloneSyncService<Request<Body>, Response<Body>, TransportError>,
    /// `None` in process.
    remote: Option<Arc<remote::Remote>>,
    /// With the server's name in the metrics.
    counter: Option<(ClientRequests, Arc<str>)>,
}

impl Transport {
    /// Connects at the first request, which also reports network errors.
    pub fn connect(endpoint: Endpoint) -> Result<Transport, EndpointError> {
        remote::Remote::new(endpoint, dialer::Route::Direct).map(Transport::of_remote)
    }

    /// Like `connect`, but follows `HTTPS_PROXY` and `NO_PROXY`. This is for commands, not for members and nodes.
    #[doc(hidden)]
    pub fn connect_like_kubectl(endpoint: Endpoint) -> Result<Transport, EndpointError> {
        remote::Remote::new(endpoint, dialer::Route::Environment).map(Transport::of_remote)
    }

    fn of_remote(remote: remote::Remote) -> Transport {
        Transport {
            inner: BoxCloneSyncService::new(remote.clone()),
            remote: Some(Arc::new(remote)),
            counter: None,
        }
    }

    /// The same servers without token and client certificate. A service in this process has neither.
    pub(crate) fn without_credentials(&self) -> Transport {
        let Some(remote) = &self.remote else { return self.clone() };
        let anonymous = Transport::of_remote(remote.without_credentials());
        match &self.counter {
            Some((requests, server)) => anonymous.counted(requests, server),
            None => anonymous,
        }
    }

    /// A transport whose requests are counted under the host of `server`.
    #[doc(hidden)]
    pub fn counted(&self, requests: &ClientRequests, server: &str) -> Transport {
        let host: Arc<str> = server.split_once("://").map_or(server, |(_, host)| host).into();
        let counter = Some((requests.clone(), host.clone()));

        let (transport, requests) = (self.clone(), requests.clone());
        let counted = self.wrapped(move |request| {
            let (requests, host, method) = (requests.clone(), host.clone(), request.method().clone());
            let response = transport.send(request);
            Box::pin(async move {
                let sent = Instant::now();
                let response = response.await;
                let code = response.as_ref().ok().map(Response::status);
                requests.observe(
                    &host,
                    method.as_str(),
                    code.as_ref().map(StatusCode::as_str),
                    sent.elapsed(),
                );
                response
            })
        });
        Transport { counter, ..counted }
    }

    /// A transport whose requests go to `send`, which passes them on to this one.
    pub(crate) fn wrapped(
        &self,
        send: impl Fn(Request<Body>) -> <Transport as Service<Request<Body>>>::Future
        + Clone
        + Send
        + Sync
        + 'static,
    ) -> Transport {
        Transport {
            inner: BoxCloneSyncService::new(tower::service_fn(send)),
            remote: self.remote.clone(),
            counter: self.counter.clone(),
        }
    }

    /// Calls the service directly. Requests have a path and query but no authority.
    pub fn local(service: LocalService) -> Transport {
        let service = service.map_err(TransportError::Broken);
        Transport { inner: BoxCloneSyncService::new(service), remote: None, counter: None }
    }

    /// Sends later requests to the next server.
    pub(crate) fn avoid_current(&self) {
        if let Some(remote) = &self.remote {
            remote.preferred().avoid_current();
        }
    }

    /// Boxed here, where the types are concrete, because the compiler cannot prove inside an async function that the
    /// future is `Send`.
    pub(crate) fn send(
        &self,
        request: Request<Body>,
    ) -> BoxFuture<'static, Result<Response<Body>, TransportError>> {
        Box::pin(self.inner.clone().oneshot(request))
    }
}

impl Service<Request<Body>> for Transport {
    type Response = Response<Body>;
    type Error = TransportError;
    type Future = BoxFuture<'static, Result<Response<Body>, TransportError>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), TransportError>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        self.inner.call(request)
    }
}

impl std::fmt::Debug for Transport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Transport")
    }
}

#[cfg(test)]
mod tests;
