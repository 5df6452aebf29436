//! Processes every request, in this order:
//!
//! panic recovery → request info → deadline (except long-running requests) → CORS → authentication (a 401 is audited) →
//! audit → impersonation → flow control → authorization → endpoint
//!
//! Invariants: the body is read only after an `Authorized` exists. Every response has an audit id and is audited
//! exactly once per stage, also if the handler panics or the client disconnects. Requests in progress at shutdown are
//! finished by their connections (`server.rs`).

mod span;

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use apimachinery::status::Status;
use apirequest::info::{self, PathError};
use apirequest::{Body, RequestInfo, User, compression, metrics, negotiate, response};
use auth::authn::{Origin, Refusal};
use auth::impersonation;
use futures_util::FutureExt;
use http::header::{CACHE_CONTROL, CONTENT_LENGTH, HeaderName, HeaderValue};
use http::request::Parts;
use http::{Method, Request, Response, Version};
use http_body::Body as _;
use supervise::panic_text;
use tokio::time::Instant;
use tracing::{Instrument as _, Span, error};

use crate::endpoints::{self, nonresource, render};
use crate::{ApiServer, cors};

const AUDIT_ID: HeaderName = HeaderName::from_static("audit-id");
const FLOW_SCHEMA: HeaderName = HeaderName::from_static("x-kubernetes-pf-flowschema-uid");
const PRIORITY_LEVEL: HeaderName = HeaderName::from_static("x-kubernetes-pf-prioritylevel-uid");

/// Marks a response with which the server protects itself.
#[derive(Clone)]
struct Terminated;

fn terminated(mut response: Response<Body>) -> Response<Body> {
    response.extensions_mut().insert(Terminated);
    response
}

/// Answers one request, also if a handler panics.
pub(crate) async fn handle(server: &ApiServer, origin: &Origin, request: Request<Body>) -> Response<Body> {
    let started = Instant::now();
    let (parts, body) = request.into_parts();
    let head = Head::read(&parts);
    let parsed = info::parse(&parts.method, parts.uri.path(), parts.uri.query().unwrap_or(""));
    let (info, refused) = match parsed {
        Ok(info) => (Arc::new(info), None),
        Err(error) => (Arc::new(unparsed_info(&parts)), Some(path_status(&error))),
    };
    let audit = server.audit().begin(origin.ip(), &parts, &info);
    let span = span::open(&parts, &info, &audit);
    let cors = server.cors().allowed(&parts);
    let preflight = if cors.is_some() { cors::preflight(&parts) } else { None };
    let scope = metrics::Scope::of(&server.cacher().catalog(), &info, &parts);
    let inflight = server.metrics().request_started(&scope, info.is_long_running());
    let mut response = match (refused, preflight) {
        (Some(status), _) => response::status(&status),
        (None, Some(preflight)) => preflight,
        (None, None) => {
            with_recovery_and_deadline(server, origin, parts, info.clone(), body, &audit)
                .instrument(span.clone())
                .await
        }
    };
    drop(inflight);
    span::set_code(&span, response.status());
    server.metrics().request_finished(&scope, response.status(), started.elapsed());
    if response.extensions().get::<Terminated>().is_some() {
        server.metrics().request_terminated(&scope, response.status());
    }
    if let Some(origin) = cors {
        cors::set_headers(&mut response, &origin);
    }
    head.finish(&mut response, &audit);
    head.maybe_goaway(server, origin);
    let response = audit.note_response(response).await;
    if head.is_head {
        return without_body(audit.finish(response, info.is_long_running()).await);
    }
    let compresses = head.accepts_gzip && server.config().feature_gates.is_on("APIResponseCompression");
    let mut response = audit.finish(compression::gzip(response, compresses), info.is_long_running()).await;
    server.proxies().hand_over_watch(&mut response);
    response
}

/// Catches panics and enforces the deadline around `run_filters`.
async fn with_recovery_and_deadline(
    server: &ApiServer,
    origin: &Origin,
    parts: Parts,
    info: Arc<RequestInfo>,
    body: Body,
    audit: &audit::Context,
) -> Response<Body> {
    let deadline = match deadline(server, &parts, &info) {
        Ok(deadline) => deadline,
        Err(status) => return response::status(&status),
    };
    let uri = parts.uri.clone();
    let errors_in = negotiate::error_format(&parts.headers);
    // Boxed, because otherwise `with_deadline` has room for it twice.
    let filtered = Box::pin(run_filters(server, origin, parts, info, body, audit, deadline));
    let with_deadline = async {
        match deadline {
            None => filtered.await,
            Some(deadline) => tokio::time::timeout_at(deadline, filtered).await.unwrap_or_else(|_| {
                Err(Status::timeout("request did not complete within the allotted timeout", 0))
            }),
        }
    };
    let mut response = match AssertUnwindSafe(with_deadline).catch_unwind().await {
        Ok(Ok(response)) => response,
        Ok(Err(status)) => {
            audit.set_failure(&status);
            let response = negotiate::error(errors_in, &status);
            let is_overdue =
                status.code == 504 && deadline.is_some_and(|deadline| deadline <= Instant::now());
            if is_overdue { terminated(response) } else { response }
        }
        Err(panic) => {
            error!(uri = uri.path(), panic = panic_text(&*panic), "request handler panicked");
            server.metrics().panicked();
            audit.set_panicked();
            response::status(&Status::internal(
                "apiserver panic'd; this is a bug of the server, the request may have taken effect",
            ))
        }
    };
    render::warn(&mut response, &audit.warnings());
    if let (Some(deadline), Origin::Network { .. }) = (deadline, origin) {
        response.extensions_mut().insert(listener::ResponseDeadline(deadline));
    }
    response
}

/// Each step needs the result of the previous one, so the compiler enforces the order.
async fn run_filters(
    server: &ApiServer,
    origin: &Origin,
    mut parts: Parts,
    info: Arc<RequestInfo>,
    body: Body,
    audit: &audit::Context,
    deadline: Option<Instant>,
) -> Result<Response<Body>, Status> {
    let caller = authenticate(server, origin, &parts).await.map_err(|refusal| {
        server.metrics().authentication_failed();
        audit.set_unauthenticated(&refusal.attempted);
        Status::unauthorized()
    })?;
    span::set_caller(&Span::current(), &caller, &parts.headers);
    server.authenticator().forget_credentials(&mut parts.headers);
    audit.set_caller(&caller).await;
    let caller =
        impersonation::apply(server.authorizer(), server.cacher(), caller, &mut parts, &info, audit).await?;
    let seat =
        match server.flow_control().admit(server.cacher(), &caller, &info, &parts, audit, deadline).await {
            Ok(seat) => seat,
            Err(refusal) => return Ok(terminated(refusal)),
        };
    let response = authorize_and_dispatch(server, caller, info.clone(), parts, body, audit, deadline).await;
    drop(seat);
    Ok(server.flow_control().track(&info, response?))
}

async fn authorize_and_dispatch(
    server: &ApiServer,
    caller: Arc<User>,
    info: Arc<RequestInfo>,
    parts: Parts,
    body: Body,
    audit: &audit::Context,
    deadline: Option<Instant>,
) -> Result<Response<Body>, Status> {
    let mut request =
        server.authorizer().authorize(server.cacher(), caller, info, parts, body, audit, deadline).await?;
    if server.aggregation().simulates(&request.info().path) {
        return Box::pin(server.aggregation().simulate_metrics(&request)).await;
    }
    let mut api_service = server.aggregation().find(&request.info().path);
    if api_service.is_none() && request.find_new_kinds(server.cacher()).await {
        api_service = server.aggregation().find(&request.info().path);
    }
    if let Some(service) = api_service {
        return Box::pin(server.aggregation().forward(&service, &request)).await;
    }
    // `/watch/` in the path makes a request of any method a watch, but only GET is allowed.
    if request.info().verb == "watch" && request.parts().method != Method::GET {
        return Err(Status::http_method_not_allowed());
    }
    if nonresource::handles(&request) {
        return Box::pin(nonresource::dispatch(server, request)).await;
    }
    endpoints::dispatch(server, request).await
}

/// If another member has created the service account a moment ago, waits until this server has seen it.
async fn authenticate(server: &ApiServer, origin: &Origin, parts: &Parts) -> Result<Arc<User>, Refusal> {
    if let Origin::Network { certificates, .. } = origin
        && let Some(expires_s) = certificates.expires_s()
    {
        server.metrics().certificate_shown(expires_s - apirequest::now_s());
    }

    let lookup = |plural: &str, item: &str| server.cacher().core_object(plural, item);
    match server.authenticator().authenticate(origin, parts, &lookup).await {
        Err(refusal) if refusal.may_be_early && server.cacher().settle().await => {
            server.authenticator().authenticate(origin, parts, &lookup).await
        }
        outcome => outcome,
    }
}

/// The server's deadline, or the client's `?timeout=` when that is shorter.
fn deadline(server: &ApiServer, parts: &Parts, info: &RequestInfo) -> Result<Option<Instant>, Status> {
    if info.is_long_running() {
        return Ok(None);
    }
    let longest = server.config().request_timeout;
    let asked = info::query_value(parts.uri.query().unwrap_or(""), "timeout").unwrap_or_default();
    let timeout = match asked.as_str() {
        "" => longest,
        text if text.strip_prefix('-').is_some_and(|rest| apiconfig::go_duration(rest).is_ok()) => longest,
        text => match apiconfig::go_duration(text) {
            Ok(Duration::ZERO) => longest,
            Ok(timeout) => timeout.min(longest),
            Err(why) => {
                return Err(Status::bad_request(format!(
                    "invalid timeout specified in the request URL - {why}"
                )));
            }
        },
    };
    Ok(Some(Instant::now() + timeout))
}

/// The parts of the request head that the response depends on.
struct Head {
    is_head: bool,
    is_http2: bool,
    accepts_gzip: bool,
}

impl Head {
    fn read(parts: &Parts) -> Head {
        Head {
            is_head: parts.method == Method::HEAD,
            is_http2: parts.version == Version::HTTP_2,
            accepts_gzip: compression::accepts_gzip(&parts.headers),
        }
    }

    /// Sets the headers of every response.
    fn finish(&self, response: &mut Response<Body>, audit: &audit::Context) {
        let headers = response.headers_mut();
        headers.insert(AUDIT_ID, audit.id_header());
        headers.entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("no-cache, private"));
        if let Some(flow) = audit.flow() {
            headers.insert(FLOW_SCHEMA, flow.schema);
            headers.insert(PRIORITY_LEVEL, flow.level);
        }
    }

    /// Closes an HTTP/2 connection with a small probability, after its current requests. The client reconnects,
    /// possibly to another member.
    fn maybe_goaway(&self, server: &ApiServer, origin: &Origin) {
        let Origin::Network { leave, .. } = origin else { return };
        let chance = server.config().goaway_chance;
        if self.is_http2 && chance > 0.0 && rand::random::<f64>() < chance {
            leave.cancel();
        }
    }
}

/// Request info for a path that cannot be parsed.
fn unparsed_info(parts: &Parts) -> RequestInfo {
    RequestInfo {
        path: parts.uri.path().to_string(),
        verb: parts.method.as_str().to_ascii_lowercase(),
        ..RequestInfo::default()
    }
}

fn path_status(error: &PathError) -> Status {
    match error {
        PathError::Escape => Status::bad_request(error.to_string()),
        PathError::Incomplete(_) => Status::internal(format!("failed to create RequestInfo: {error}")),
    }
}

/// The response to HEAD: the headers of GET, including the length of the body.
fn without_body(response: Response<Body>) -> Response<Body> {
    let (mut parts, body) = response.into_parts();
    if let Some(length) = body.size_hint().exact() {
        parts.headers.insert(CONTENT_LENGTH, HeaderValue::from(length));
    }
    Response::from_parts(parts, response::empty())
}
