//! Sends an authorized request on to another server: an aggregated API server, a kubelet or a pod.
//!
//! Bodies are streamed in both directions. An upgraded connection (SPDY, websocket) is forwarded unchanged, or
//! translated for kubelets (`websocket.rs`).
//! Invariants: the client's credentials are not forwarded. Redirects are not followed. Upgraded connections have a
//! separate limit, because they outlive their requests.
//! Not here: selecting the server (`pods.rs`, crates/apiserver/aggregation), connecting to it (crates/base/outbound).

use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::sync::Arc;

use apiconfig::Config;
use apimachinery::status::Status;
use apirequest::{Body, response};
use auth::authz::Authorized;
use futures_util::TryFutureExt;
use http::header::{AUTHORIZATION, CONNECTION, HeaderMap, HeaderName, HeaderValue, LOCATION, UPGRADE};
use http::{Method, Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt, BodyStream, StreamBody};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use outbound::{Endpoint, Options, Trust};
use supervise::Tasks;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tracing::debug;

use crate::kubelet::Kubelets;
use crate::links::Rewriter;
use crate::throttle::Throttled;
use crate::websocket::answer::AnswerSession;
use crate::websocket::log::LogSession;
use crate::websocket::watch::WatchSession;
use crate::websocket::{Session, upgrade_of};

/// Limit of upgraded connections.
const UPGRADED_MAX: usize = 2000;
/// Headers that concern only one connection. Source: Go net/http/httputil.
const HOP_BY_HOP: &[&str] = &[
    "connection",
    "proxy-connection",
    "keep-alive",
    "proxy-authenticate",
    "proxy-authorization",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];
const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const CORS: &[&str] = &[
    "access-control-allow-credentials",
    "access-control-allow-headers",
    "access-control-allow-methods",
    "access-control-allow-origin",
];

/// State shared by forwarded requests.
pub struct Proxies {
    pub(crate) kubelets: Kubelets,
    /// For pods and other ports of nodes. As upstream, any certificate of theirs is accepted. Only this setting is
    /// used.
    pub(crate) pods: Endpoint,
    pub(crate) rewriter: Rewriter,
    /// Limits upgraded connections.
    upgrade_slots: Arc<Semaphore>,
    sessions: Tasks,
    bytes_per_s_max: Option<NonZeroU64>,
}

fn upgrade_to_come(request: &Authorized) -> Result<OnUpgrade, Status> {
    let client = request.parts().extensions.get::<OnUpgrade>().cloned();
    client.ok_or_else(|| Status::internal("this connection cannot be upgraded"))
}

impl Proxies {
    pub fn new(config: &Config) -> Result<Proxies, outbound::ConfigError> {
        let url = "https://pod".to_owned();
        Ok(Proxies {
            kubelets: Kubelets::new(config)?,
            pods: Endpoint::new(Options { url, trust: Trust::Anyone, ..Options::default() })?
                .through(config.egress.cluster.as_ref()),
            rewriter: Rewriter::default(),
            bytes_per_s_max: config.serving.upgraded_bytes_per_s_max,
            upgrade_slots: Arc::new(Semaphore::new(UPGRADED_MAX)),
            sessions: Tasks::new("proxies"),
        })
    }

    /// Responds with 101, and sends the log after the upgrade.
    pub(crate) fn send_log(
        &self,
        request: &Authorized,
        session: LogSession,
        log: Body,
    ) -> Result<Response<Body>, Status> {
        let (client, slot, switched) = (upgrade_to_come(request)?, self.slot()?, session.response());
        self.spawn_upgraded(Some(slot), async move { session.run(TokioIo::new(client.await?), log).await });
        Ok(switched)
    }

    /// Responds with 101, and sends the answer after the upgrade.
    pub(crate) fn send_answer(
        &self,
        request: &Authorized,
        session: AnswerSession,
    ) -> Result<Response<Body>, Status> {
        let (client, slot, switched) = (upgrade_to_come(request)?, self.slot()?, session.response());
        self.spawn_upgraded(Some(slot), async move { session.run(TokioIo::new(client.await?)).await });
        Ok(switched)
    }

    /// If the response is a watch over a websocket, sends its events after the upgrade. Like other watches, it takes
    /// no slot.
    #[doc(hidden)]
    pub fn hand_over_watch(&self, response: &mut Response<Body>) {
        if let Some(session) = response.extensions_mut().remove::<WatchSession>() {
            let events = std::mem::replace(response.body_mut(), response::empty());
            self.spawn_upgraded(None, session.run(events));
        }
    }

    fn spawn_upgraded(
        &self,
        slot: Option<OwnedSemaphorePermit>,
        connection: impl Future<Output = Result<(), outbound::BoxError>> + Send + 'static,
    ) {
        self.sessions.spawn_isolated("upgraded connection", async move {
            let _slot = slot;
            if let Err(error) = connection.await {
                debug!(%error, "an upgraded connection ended with an error");
            }
        });
    }

    fn slot(&self) -> Result<OwnedSemaphorePermit, Status> {
        let too_many =
            || Status::too_many_requests("too many upgraded connections, please try again later", 1);
        self.upgrade_slots.clone().try_acquire_owned().map_err(|_| too_many())
    }
}

/// Why the other server did not respond.
pub enum ForwardError {
    Refused(Status),
    Server(outbound::Error),
}

impl From<ForwardError> for Status {
    /// Source: apimachinery util/proxy/transport.go
    fn from(failure: ForwardError) -> Status {
        match failure {
            ForwardError::Refused(status) => status,
            ForwardError::Server(error) => {
                Status::service_unavailable(format!("error trying to reach service: {}", error.reason()))
            }
        }
    }
}

/// A request to be forwarded.
pub struct ForwardedRequest {
    request: Request<Body>,
    /// The client's connection, if it is to be upgraded.
    client: Option<OnUpgrade>,
    /// How to translate the upgraded connection.
    session: Option<Session>,
}

impl ForwardedRequest {
    /// The client's request without its credentials. `target` is the path and query, relative to the other server's
    /// URL.
    pub fn new(request: &Authorized, target: &str) -> Result<ForwardedRequest, Status> {
        let body = request.take_body();
        let parts = request.parts();
        let mut headers = parts.headers.clone();
        let upgrade = upgrade_of(&headers);
        let client = upgrade.as_ref().and_then(|_| parts.extensions.get::<OnUpgrade>().cloned());
        remove_hop_by_hop(&mut headers);
        headers.remove(AUTHORIZATION);
        if let Some(peer) = parts.extensions.get::<SocketAddr>() {
            let known = headers.get(FORWARDED_FOR).and_then(|value| value.to_str().ok());
            let all = known.map_or_else(|| peer.ip().to_string(), |known| format!("{known}, {}", peer.ip()));
            if let Ok(all) = HeaderValue::try_from(all) {
                headers.insert(FORWARDED_FOR, all);
            }
        }
        if let Some(protocol) = upgrade {
            headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
            headers.insert(UPGRADE, protocol);
        }
        let mut outgoing = Request::new(body);
        *outgoing.method_mut() = parts.method.clone();
        *outgoing.uri_mut() = target
            .parse::<Uri>()
            .map_err(|error| Status::bad_request(format!("the path cannot be passed on: {error}")))?;
        *outgoing.headers_mut() = headers;
        Ok(ForwardedRequest { request: outgoing, client, session: None })
    }

    /// Uses SPDY with the other server, while the client uses websocket.
    pub(crate) fn translate(&mut self, session: Session) {
        session.prepare_request(&mut self.request);
        self.session = Some(session);
    }

    pub fn headers(&mut self) -> &mut HeaderMap {
        self.request.headers_mut()
    }

    pub(crate) fn is_upgrade(&self) -> bool {
        self.request.headers().contains_key(UPGRADE)
    }

    /// Sends the request. The response is streamed, and an upgraded connection is served in a new task.
    pub async fn send(self, proxies: &Proxies, endpoint: &Endpoint) -> Result<Response<Body>, ForwardError> {
        let ForwardedRequest { request, client, session } = self;
        let slot = client.as_ref().map(|_| proxies.slot()).transpose().map_err(ForwardError::Refused)?;
        let upgrades = request.headers().contains_key(UPGRADE);
        let response = endpoint.send(request).await.map_err(ForwardError::Server)?;
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            return match client.zip(slot) {
                Some((client, slot)) => Ok(upgrade_connection(proxies, response, client, slot, session)),
                None => Err(ForwardError::Refused(Status::internal("this connection cannot be upgraded"))),
            };
        }
        if upgrades && response.status().as_u16() < 400 {
            // This also means that the other server cannot redirect a session.
            let why = format!("invalid upgrade response: status code {}", response.status().as_u16());
            return Err(ForwardError::Refused(Status::unforeseen(why)));
        }
        let (mut parts, body) = response.into_parts();
        remove_hop_by_hop(&mut parts.headers);
        for name in CORS {
            parts.headers.remove(*name);
        }
        parts.extensions.clear();
        // Removes the size hint, because a body with a known size is assumed to be in memory.
        let body = StreamBody::new(BodyStream::new(body)).boxed_unsync();
        Ok(Response::from_parts(parts, body))
    }
}

/// Responds with 101 and connects both streams after the upgrade.
fn upgrade_connection(
    proxies: &Proxies,
    mut response: Response<Body>,
    client: OnUpgrade,
    slot: OwnedSemaphorePermit,
    session: Option<Session>,
) -> Response<Body> {
    let switched = session.as_ref().map_or_else(
        || {
            let mut switched = Response::new(response::empty());
            *switched.status_mut() = response.status();
            *switched.headers_mut() = response.headers().clone();
            switched
        },
        Session::response,
    );
    let bytes_per_s_max = proxies.bytes_per_s_max;
    proxies.spawn_upgraded(Some(slot), async move {
        let (client, server) =
            tokio::try_join!(client.map_err(outbound::BoxError::from), outbound::upgraded(&mut response))?;
        let (mut client, mut server) =
            (TokioIo::new(client), Throttled::new(TokioIo::new(server), bytes_per_s_max));
        match session {
            Some(session) => session.run(client, server).await,
            None => Ok(tokio::io::copy_bidirectional(&mut client, &mut server).await.map(drop)?),
        }
    });
    switched
}

/// Removes headers that concern only the connection on which the message came, including those named by `Connection`.
fn remove_hop_by_hop(headers: &mut HeaderMap) {
    let named: Vec<HeaderName> = headers
        .get_all(CONNECTION)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .filter_map(|name| name.trim().parse().ok())
        .collect();
    for name in named {
        headers.remove(name);
    }
    for name in HOP_BY_HOP {
        headers.remove(*name);
    }
}

/// Redirects to the path with a trailing slash, which relative links need. Source: apimachinery
/// util/proxy/upgradeaware.go
pub(crate) fn redirect_to_root(request: &Authorized) -> Option<Response<Body>> {
    let parts = request.parts();
    if !matches!(parts.method, Method::GET | Method::HEAD) || upgrade_of(&parts.headers).is_some() {
        return None;
    }
    let query = parts.uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let location = HeaderValue::try_from(format!("{}/{query}", parts.uri.path())).ok()?;
    let mut response = Response::new(response::empty());
    *response.status_mut() = StatusCode::MOVED_PERMANENTLY;
    response.headers_mut().insert(LOCATION, location);
    Some(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_of_the_connection_stay_behind() {
        let mut headers = HeaderMap::new();
        for (name, value) in [
            ("connection", "Upgrade, X-Own"),
            ("upgrade", "SPDY/3.1"),
            ("x-own", "1"),
            ("te", "a"),
            ("accept", "b"),
        ] {
            headers.insert(name, HeaderValue::from_static(value));
        }
        assert_eq!(upgrade_of(&headers), Some(HeaderValue::from_static("SPDY/3.1")));
        remove_hop_by_hop(&mut headers);
        assert_eq!(headers.keys().map(HeaderName::as_str).collect::<Vec<_>>(), ["accept"]);
        assert_eq!(upgrade_of(&headers), None);
    }
}
