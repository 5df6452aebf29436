//! The status page: one HTML file that shows members, nodes, pods and changes live, for a browser on this machine.
//!
//! The page asks the API server through this server, which forwards reads only. Invariants: every request for data
//! carries a token. The page's own token stands for the credentials in [`Config::api`]; any other one goes to the API
//! server unchanged, so that each viewer has the rights of their own user. Secrets are never forwarded for the page's
//! own token. Not here: what is drawn (page.html, page/), which requests are reads (reads.rs).

mod explain;
mod members;
mod reads;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, ready};
use futures_util::{FutureExt as _, TryFutureExt as _};
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HeaderValue};
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use hyper_util::rt::{TokioIo, TokioTimer};
use kubeclient::{Body, BoxError, Endpoint, EndpointError, Transport, full_body};
use listener::{Acceptor, KeepAlive, SocketPurpose};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use supervise::Tasks;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt as _;

pub use explain::Connect;
pub use members::{MEMBERS_PATH, Members};

const JSON: &str = "application/json";
const PAGE: &str = concat!(
    include_str!("page.html"),
    "<script>",
    include_str!("page/nodes.js"),
    include_str!("page/plots.js"),
    "</script>\n"
);
const CONNECTIONS_MAX: usize = 256;
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// The largest request is an access review.
const BODY_BYTES_MAX: usize = 64 * 1024;

/// What the page shows, and to whom.
pub struct Config {
    /// The API servers, with the credentials that the page's own token stands for.
    pub api: Endpoint,
    /// Client URLs of the store's members. Empty: the API server is asked for them.
    pub store: Vec<String>,
    /// The page's own token, as made by [`new_token`].
    pub token: String,
}

/// A token that cannot be guessed.
pub fn new_token() -> String {
    (0..16).map(|_| format!("{:02x}", rand::random::<u8>())).collect()
}

struct Server {
    /// Of the cluster.
    name: String,
    /// Uses the page's own credentials.
    own: Transport,
    /// Has no credentials; the viewer's are forwarded.
    viewers: Transport,
    token: [u8; 32],
    members: Option<Members>,
    explainer: explain::Explainer,
}

/// Serves until `shutdown`.
pub fn serve(
    listener: TcpListener,
    config: Config,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Result<(), EndpointError>> {
    let name = config.api.servers.first().cloned().unwrap_or_default();
    serve_named(listener, config, name, Transport::connect, shutdown)
}

/// The page shows `name` for the cluster, in place of the address of its server.
#[doc(hidden)]
pub fn serve_named(
    listener: TcpListener,
    config: Config,
    name: String,
    connect: Connect,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Result<(), EndpointError>> {
    // Boxed, so that it is compiled once, with this crate.
    Box::pin(serve_unboxed(listener, config, name, connect, shutdown))
}

async fn serve_unboxed(
    listener: TcpListener,
    config: Config,
    name: String,
    connect: Connect,
    shutdown: CancellationToken,
) -> Result<(), EndpointError> {
    let without_credentials = Endpoint {
        servers: config.api.servers.clone(),
        ca_pem: config.api.ca_pem.clone(),
        tls_server_name: config.api.tls_server_name.clone(),
        insecure_skip_tls_verify: config.api.insecure_skip_tls_verify,
        proxy_url: config.api.proxy_url.clone(),
        ..Endpoint::default()
    };
    let server = Arc::new(Server {
        name,
        own: connect(config.api)?,
        viewers: connect(without_credentials.clone())?,
        explainer: explain::Explainer::new(without_credentials, connect),
        token: Sha256::digest(config.token.as_bytes()).into(),
        members: (!config.store.is_empty()).then(|| Members::new(config.store)),
    });
    let (places, tasks) = (Arc::new(Semaphore::new(CONNECTIONS_MAX)), Tasks::new("status page"));
    loop {
        let Ok(place) = places.clone().acquire_owned().await else { return Ok(()) };
        let acceptor = Acceptor { purpose: SocketPurpose::Client, keepalive: KeepAlive::GO };
        let accepted = shutdown.run_until_cancelled(acceptor.accept(&listener)).await;
        let Some((stream, _)) = accepted else { return Ok(()) };
        let connection = connection(server.clone(), stream);
        let shutdown = shutdown.clone();
        tasks.spawn_isolated("connection", async move {
            let _place = place;
            shutdown.run_until_cancelled(connection).await;
        });
    }
}

/// Answers the requests of one connection until it ends. Errors are ignored: they mean that the browser disconnected.
fn connection(server: Arc<Server>, stream: TcpStream) -> BoxFuture<'static, ()> {
    let service = hyper::service::service_fn(move |request| {
        let server = server.clone();
        async move { Ok::<_, Infallible>(server.answer(request).await) }
    });
    let connection = hyper::server::conn::http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .serve_connection(TokioIo::new(stream), service);
    Box::pin(connection.map(drop))
}

impl Server {
    async fn answer(&self, request: Request<Incoming>) -> Response<Body> {
        let path = request.uri().path();
        if path == "/" && request.method() == Method::GET {
            return page();
        }
        let Some(authorization) = request.headers().get(AUTHORIZATION).cloned() else {
            return refusal(
                StatusCode::UNAUTHORIZED,
                "the address of this page ends in #token=...; it is missing",
            );
        };
        let is_own = self.is_own(&authorization);
        if path == "/cluster" && request.method() == Method::GET {
            let is_known = is_own
                || self
                    .forward(false, &authorization, Method::GET, "/version", Bytes::new())
                    .await
                    .status()
                    .is_success();
            return json_answer(StatusCode::OK, &json!({"name": is_known.then_some(&self.name)}));
        }
        if path == "/members" && request.method() == Method::GET {
            return match self.may_see_members(is_own, &authorization).await {
                true => json_answer(StatusCode::OK, &self.members(&authorization).await),
                false => {
                    refusal(StatusCode::FORBIDDEN, "this user may not read /metrics, which shows the members")
                }
            };
        }
        if let Some(pod) = path.strip_prefix("/explain/").filter(|_| request.method() == Method::GET) {
            let own = is_own.then(|| self.own.clone());
            return match self.explainer.explain(own, &authorization, pod).await {
                Ok(answer) => json_answer(StatusCode::OK, &answer),
                Err(error) => refusal(error.code(), &error.to_string()),
            };
        }
        if let Err(why) = reads::check(request.method(), path, is_own) {
            return refusal(StatusCode::FORBIDDEN, why);
        }
        let (parts, body) = request.into_parts();
        let Ok(body) = read(received(body)).await else {
            return refusal(StatusCode::PAYLOAD_TOO_LARGE, "the request is too large");
        };
        let target = parts.uri.path_and_query().map_or("/", |target| target.as_str());
        self.forward(is_own, &authorization, parts.method, target, body).await
    }

    async fn members(&self, authorization: &HeaderValue) -> Value {
        if let Some(members) = &self.members {
            return members.describe().await;
        }
        let answer = self.forward(true, authorization, Method::GET, MEMBERS_PATH, Bytes::new()).await;
        let is_served = answer.status().is_success();
        let body = read(answer.into_body()).await.ok().filter(|_| is_served);
        // Another API server may have anything at this path.
        let is_description = |value: &Value| value["members"].is_array() || value["error"].is_string();
        let described = body.and_then(|body| serde_json::from_slice(&body).ok()).filter(is_description);
        described.unwrap_or_else(|| json!({"members": []}))
    }

    /// Whether a request carries the page's own token. Digests are compared, so the time tells nothing about it.
    fn is_own(&self, authorization: &HeaderValue) -> bool {
        let token = authorization.as_bytes().strip_prefix(b"Bearer ").unwrap_or_default();
        <[u8; 32]>::from(Sha256::digest(token)) == self.token
    }

    fn forward(
        &self,
        is_own: bool,
        authorization: &HeaderValue,
        method: Method,
        target: &str,
        body: Bytes,
    ) -> BoxFuture<'static, Response<Body>> {
        let mut request = Request::builder().method(method).uri(target).header(ACCEPT, JSON);
        if !body.is_empty() {
            request = request.header(CONTENT_TYPE, JSON);
        }
        if !is_own {
            request = request.header(AUTHORIZATION, authorization);
        }
        let sent = match request.body(full_body(body)) {
            Ok(request) => (if is_own { &self.own } else { &self.viewers }).clone().oneshot(request),
            Err(error) => return Box::pin(ready(refusal(StatusCode::BAD_REQUEST, &error.to_string()))),
        };
        Box::pin(sent.map(|answer| match answer {
            Ok(answer) => {
                let (parts, body) = answer.into_parts();
                let mut answer = Response::new(body);
                *answer.status_mut() = parts.status;
                if let Some(media_type) = parts.headers.get(CONTENT_TYPE) {
                    answer.headers_mut().insert(CONTENT_TYPE, media_type.clone());
                }
                guarded(answer)
            }
            Err(error) => refusal(StatusCode::BAD_GATEWAY, &error.to_string()),
        }))
    }

    /// Only users who may read the API server's metrics see the members.
    async fn may_see_members(&self, is_own: bool, authorization: &HeaderValue) -> bool {
        let review = json!({
            "apiVersion": "authorization.k8s.io/v1",
            "kind": "SelfSubjectAccessReview",
            "spec": {"nonResourceAttributes": {"path": "/metrics", "verb": "get"}},
        });
        let path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
        let body = review.to_string().into();
        let answer = self.forward(is_own, authorization, Method::POST, path, body).await;
        let Ok(answer) = read(answer.into_body()).await else { return false };
        let answer: Value = serde_json::from_slice(&answer).unwrap_or_default();
        answer["status"]["allowed"] == Value::Bool(true)
    }
}

fn received(body: Incoming) -> Body {
    body.map_err(|error| -> BoxError { Box::new(error) }).boxed_unsync()
}

/// Boxed outside of async functions: the compiler cannot prove inside them that the future is `Send`.
fn read(body: Body) -> BoxFuture<'static, Result<Bytes, BoxError>> {
    Box::pin(Limited::new(body, BODY_BYTES_MAX).collect().map_ok(|read| read.to_bytes()))
}

fn page() -> Response<Body> {
    let mut answer = Response::new(full_body(PAGE));
    answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
    guarded(answer)
}

fn json_answer(status: StatusCode, value: &Value) -> Response<Body> {
    let mut answer = Response::new(full_body(value.to_string()));
    *answer.status_mut() = status;
    answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(JSON));
    guarded(answer)
}

fn refusal(status: StatusCode, why: &str) -> Response<Body> {
    json_answer(
        status,
        &json!({"kind": "Status", "status": "Failure", "code": status.as_u16(), "message": why}),
    )
}

/// Other sites can neither frame the page nor read its answers, and the page loads nothing from elsewhere.
fn guarded(mut answer: Response<Body>) -> Response<Body> {
    for (name, value) in [
        (
            "content-security-policy",
            "default-src 'none'; script-src 'unsafe-inline'; style-src 'unsafe-inline'; connect-src 'self'; \
             img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
        ),
        ("x-content-type-options", "nosniff"),
        ("referrer-policy", "no-referrer"),
        ("cache-control", "no-store"),
    ] {
        answer.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    answer
}
