//! The audit context of a request: each step records in it what it has decided, and it emits the events.
//!
//! The policy decides what is recorded; without a policy the level is Metadata. The stages are `RequestReceived`,
//! `ResponseStarted` for long-running requests, and then exactly one of `ResponseComplete` or `Panic`. A 401 is
//! recorded at `ResponseStarted`, as upstream does.
//! Invariants: no credentials, and of the headers only User-Agent; bodies only if the policy requests them. A request
//! that the client abandoned is recorded, too. Successful routine requests of components can be left out. The record
//! also collects the warnings for the response (`warnings.rs`).
//! Not here: outputs (`sinks.rs`), policies (`policy.rs`).

use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context as TaskContext, Poll};

use apiconfig::reloading_file::ReloadingFile;
use apiconfig::{Config, ConfigError};
use apimachinery::status::Status;
use apirequest::{Body, BoxError, RequestInfo, User, metrics};
use bytes::Bytes;
use http::header::HeaderValue;
use http::request::Parts;
use http::{Response, StatusCode};
use http_body::{Body as _, Frame, SizeHint};
use http_body_util::BodyExt;
use parking_lot::Mutex;
use supervise::Tasks;

use crate::payload::Payload;
use crate::policy::{Decision, Level, Policy, Stage};
use crate::sinks::{OpenError, Sinks};
use crate::state::State;
use crate::{Flow, event};

/// Source: apiserver endpoints/filters/request_received_time.go, audit `maxAuditIDLength`.
const AUDIT_ID_BYTES_MAX: usize = 64;

pub struct Audit {
    sinks: Arc<Sinks>,
    policy: Option<ReloadingFile<Policy>>,
    routine: bool,
}

/// The audit record of a request in progress. Clones share it.
#[derive(Clone)]
pub struct Context(Arc<Record>);

/// If nothing closes the record, dropping the last clone does.
struct Record {
    id: HeaderValue,
    request: event::Request,
    state: Mutex<State>,
    sinks: Arc<Sinks>,
    policy: Option<Arc<Policy>>,
    /// A routine request, which is not recorded if it succeeds.
    is_quiet: bool,
    /// Left out if `MANIFESTS` succeeds with it.
    is_quiet_read: bool,
}

impl Audit {
    pub fn open(config: &Config, metrics: metrics::Metrics, tasks: &Tasks) -> Result<Audit, OpenError> {
        let audit = &config.audit;
        let policy = audit.policy_file.clone().map(|path| {
            ReloadingFile::new(vec![path.clone()], move || Policy::read(&path))
                .map_err(|error| ConfigError::Usage(error.to_string()))
        });
        let policy = policy.transpose()?;
        Ok(Audit { sinks: Arc::new(Sinks::open(config, metrics, tasks)?), policy, routine: audit.routine })
    }

    /// Waits until all events so far are in the log.
    pub async fn flush(&self) {
        self.sinks.flush().await;
    }

    pub fn begin(&self, peer: IpAddr, parts: &Parts, info: &Arc<RequestInfo>) -> Context {
        let request = match self.sinks.is_empty() {
            false => event::Request::read(peer, parts, info),
            true => event::Request::default(),
        };
        Context(Arc::new(Record {
            id: audit_id(parts),
            request,
            state: Mutex::default(),
            sinks: self.sinks.clone(),
            policy: self.policy.as_ref().map(ReloadingFile::get),
            is_quiet: !self.routine && is_routine(info),
            is_quiet_read: !self.routine && info.verb == "get",
        }))
    }
}

/// The part of `up` that keeps the objects of the folder `manifests`, and reads each of them again and again.
const MANIFESTS: &str = "system:binnacle:manifests";

/// Requests by which control plane components show that they are alive and what they have done.
fn is_routine(info: &RequestInfo) -> bool {
    let resource = (info.api_group.as_str(), info.resource.as_str(), info.subresource.as_str());
    match resource {
        ("coordination.k8s.io", "leases", "") => matches!(info.verb.as_str(), "get" | "update" | "patch"),
        ("", "nodes", "status") => matches!(info.verb.as_str(), "update" | "patch"),
        ("", "nodes", "") => info.verb == "get",
        ("", "", "") => info.verb == "get" && ["/readyz", "/binnacle/v1/node"].contains(&info.path.as_str()),
        ("" | "events.k8s.io", "events", "") | ("scheduling.binnacle.dev", "decisions", "") => {
            matches!(info.verb.as_str(), "create" | "update" | "patch")
        }
        _ => false,
    }
}

/// Whether only a component of the control plane can be this user.
fn is_component(user: &User) -> bool {
    let prefixes = ["system:node:", "system:kube-", "system:serviceaccount:kube-system:"];
    user.name == "system:apiserver" || prefixes.iter().any(|prefix| user.name.starts_with(prefix))
}

/// The client's audit id if it sent a valid one.
fn audit_id(parts: &Parts) -> HeaderValue {
    let sent = parts.headers.get("audit-id").filter(|value| {
        let bytes = value.as_bytes();
        !bytes.is_empty() && bytes.len() <= AUDIT_ID_BYTES_MAX && bytes.iter().all(u8::is_ascii_graphic)
    });
    match sent {
        Some(value) => value.clone(),
        // Cannot happen: a UUID is always a valid header.
        None => {
            let uuid = uuid::Builder::from_random_bytes(rand::random()).into_uuid();
            let mut id = HeaderValue::try_from(uuid.to_string()).unwrap_or(HeaderValue::from_static("-"));
            // Keeps the HTTP/2 encoder from adding every id to its table, where it would replace reusable headers.
            id.set_sensitive(true);
            id
        }
    }
}

impl Context {
    pub fn id_header(&self) -> HeaderValue {
        self.0.id.clone()
    }

    /// Does nothing if the request is not recorded.
    pub fn annotate(&self, key: &str, value: impl Into<String>) {
        if !self.0.sinks.is_empty() {
            self.0.state.lock().annotations.insert(key.to_string(), value.into());
        }
    }

    /// Whether the policy records request bodies, including the changes by admission.
    pub fn records_bodies(&self) -> bool {
        self.0.level() >= Level::Request
    }

    pub fn records_responses(&self) -> bool {
        self.0.level() >= Level::RequestResponse
    }

    /// Adds a warning for the client, unless it was already added.
    pub fn warn(&self, text: impl Into<String>) {
        self.0.state.lock().warnings.add(text.into());
    }

    /// The warnings for the client, limited by the size of headers.
    pub fn warnings(&self) -> Vec<String> {
        self.0.state.lock().warnings.truncated()
    }

    pub async fn set_caller(&self, caller: &Arc<User>) {
        self.0.state.lock().caller = Some(caller.clone());
        self.emit(Stage::RequestReceived, None).await;
    }

    pub fn set_impersonated(&self, user: &Arc<User>, constraint: Option<String>) {
        let mut state = self.0.state.lock();
        (state.impersonated, state.impersonation_constraint) = (Some(user.clone()), constraint);
    }

    /// Sets the FlowSchema and priority level of the request.
    pub fn set_flow(&self, flow: Flow) {
        self.0.state.lock().flow = Some(flow);
    }

    pub fn flow(&self) -> Option<Flow> {
        self.0.state.lock().flow.clone()
    }

    pub fn set_failure(&self, status: &Status) {
        self.0.state.lock().failure = Some(status.clone());
    }

    pub fn set_panicked(&self) {
        self.0.state.lock().panicked = true;
    }

    pub fn set_unauthenticated(&self, attempted: &[&str]) {
        let message = match attempted {
            [] => "Authentication failed, no credentials provided".to_string(),
            attempted => format!("Authentication failed, attempted: {}", attempted.join(", ")),
        };
        self.0.state.lock().authentication_failure = Some(message);
    }

    /// For a request or a response that holds keys: no policy records their bodies.
    pub fn withhold_bodies(&self) {
        self.0.state.lock().withholds_bodies = true;
    }

    /// Adds the body, if the policy records it.
    pub fn note_body(&self, media_type: impl FnOnce() -> String, bytes: &Bytes) {
        if self.records_bodies() && !self.0.state.lock().withholds_bodies {
            self.0.state.lock().request_body = Some(Payload::new(media_type(), bytes.clone()));
        }
    }

    /// Sets the object's name for a POST.
    pub fn note_name(&self, name: &str) {
        if !self.0.sinks.is_empty() && !name.is_empty() {
            self.0.state.lock().object_name = Some(name.to_owned());
        }
    }

    /// Records the response and returns it unchanged. Call this before the response is compressed.
    pub async fn note_response(&self, response: Response<Body>) -> Response<Body> {
        if !self.records_responses() || self.0.state.lock().withholds_bodies {
            return response;
        }
        let (response, payload) = Payload::of_response(response).await;
        self.0.state.lock().response_body = payload;
        response
    }

    /// Records that the response is sent. A long-running one is recorded again when its body ends.
    pub async fn finish(self, response: Response<Body>, long_running: bool) -> Response<Body> {
        if self.0.sinks.is_empty() {
            return response;
        }
        let code = response.status();
        let (is_refused, is_panicked) = {
            let state = self.0.state.lock();
            (state.authentication_failure.is_some(), state.panicked)
        };
        let streams = long_running
            && code < StatusCode::MULTIPLE_CHOICES
            && response.body().size_hint().exact().is_none();
        if streams {
            self.emit(Stage::ResponseStarted, Some(code)).await;
            return response.map(|inner| AuditedBody { inner, context: self, code }.boxed_unsync());
        }
        let stage = match (is_refused, is_panicked) {
            (true, _) => Stage::ResponseStarted,
            (_, true) => Stage::Panic,
            _ => Stage::ResponseComplete,
        };
        let is_quiet = {
            let mut state = self.0.state.lock();
            state.closed = true;
            let caller = state.caller.as_ref().filter(|_| state.impersonated.is_none() && code.is_success());
            caller.is_some_and(|caller| {
                self.0.is_quiet && is_component(caller) || self.0.is_quiet_read && caller.name == MANIFESTS
            })
        };
        if !is_quiet {
            self.emit(stage, Some(code)).await;
        }
        response
    }

    async fn emit(&self, stage: Stage, code: Option<StatusCode>) {
        if let Some(event) = self.0.event(stage, code) {
            self.0.sinks.write(event).await;
        }
    }
}

impl Record {
    fn decide(&self, state: &mut State) -> Decision {
        let decide = || match &self.policy {
            None => Decision::METADATA,
            Some(policy) => policy.decide(state.caller.as_deref(), &self.request.info),
        };
        let decision = state.decision.unwrap_or_else(decide);
        state.decision = Some(decision);
        decision
    }

    fn level(&self) -> Level {
        if self.sinks.is_empty() { Level::None } else { self.decide(&mut self.state.lock()).level }
    }

    /// Returns `None` if nothing is to be recorded.
    fn event(&self, stage: Stage, code: Option<StatusCode>) -> Option<Vec<u8>> {
        if self.sinks.is_empty() {
            return None;
        }
        let mut state = self.state.lock();
        let decision = self.decide(&mut state);
        let id = self.id.to_str().unwrap_or_default();
        decision.records(stage).then(|| event::event(stage, decision, code, id, &self.request, &state))
    }

    /// Closes the record from code that cannot await.
    fn close(&self, code: Option<StatusCode>) {
        if std::mem::replace(&mut self.state.lock().closed, true) {
            return;
        }
        if let Some(event) = self.event(Stage::ResponseComplete, code) {
            self.sinks.write_now(event);
        }
    }
}

impl Drop for Record {
    /// The client disconnected before there was a response.
    fn drop(&mut self) {
        self.close(None);
    }
}

/// A streamed response. The end of its body closes the record.
struct AuditedBody {
    inner: Body,
    context: Context,
    code: StatusCode,
}

impl http_body::Body for AuditedBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        task: &mut TaskContext<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        Pin::new(&mut self.inner).poll_frame(task)
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

impl Drop for AuditedBody {
    fn drop(&mut self) {
        self.context.0.close(Some(self.code));
    }
}

#[cfg(test)]
mod tests;
