//! Encodes an audit event as JSON.
//!
//! Field names and order are those of `audit.k8s.io/v1` `Event`. Invariant: credentials in the query string are masked.
//! Not here: when an event is written (`context.rs`), which parts are recorded (`policy.rs`).

use std::net::IpAddr;
use std::sync::Arc;

use apimachinery::status::Status;
use apirequest::response::write_json;
use apirequest::{RequestInfo, User};
use http::StatusCode;
use http::header::USER_AGENT;
use http::request::Parts;
use jiff::Timestamp;
use jiff::tz::Offset;
use serde_json::Value;

use crate::payload::Payload;
use crate::policy::{Decision, Stage};
use crate::state::State;

/// Source: audit `maxUserAgentLength`.
const USER_AGENT_BYTES_MAX: usize = 1024;
const FORWARDED_MAX: usize = 16;

/// The parts of the request head that events contain.
#[derive(Default)]
pub(crate) struct Request {
    pub(crate) info: Arc<RequestInfo>,
    uri: String,
    source_ips: Vec<String>,
    user_agent: String,
    received: Timestamp,
}

impl Request {
    pub(crate) fn read(peer: IpAddr, parts: &Parts, info: &Arc<RequestInfo>) -> Request {
        let agent = parts.headers.get(USER_AGENT).and_then(|value| value.to_str().ok()).unwrap_or_default();
        Request {
            info: info.clone(),
            uri: masked_uri(parts),
            source_ips: source_ips(peer, parts),
            user_agent: cut(agent, USER_AGENT_BYTES_MAX).to_string(),
            received: Timestamp::now(),
        }
    }
}

/// The event as one line of JSON.
pub(crate) fn event(
    stage: Stage,
    decision: Decision,
    code: Option<StatusCode>,
    id: &str,
    request: &Request,
    state: &State,
) -> Vec<u8> {
    let body =
        |body: &Option<Payload>| body.as_ref().and_then(|body| body.read(decision.omit_managed_fields));
    let (request_body, response_body) = (body(&state.request_body), body(&state.response_body));
    let mut event = Writer { text: Vec::with_capacity(1024) };
    event.text.push(b'{');
    event.put("kind", "Event");
    event.put("apiVersion", "audit.k8s.io/v1");
    event.put("level", decision.level.name());
    event.put("auditID", id);
    event.put("stage", stage.name());
    event.put("requestURI", &request.uri);
    event.put("verb", &request.info.verb);
    event.put_object("user", |event| state.caller.iter().for_each(|caller| user(event, caller)));
    if let Some(impersonated) = &state.impersonated {
        event.put_object("impersonatedUser", |event| user(event, impersonated));
    }
    if let Some(verb) = &state.impersonation_constraint {
        event.put_object("authenticationMetadata", |event| event.put("impersonationConstraint", verb));
    }
    event.put("sourceIPs", &request.source_ips);
    event.put_text("userAgent", &request.user_agent);
    if request.info.is_resource {
        event.put_object("objectRef", |event| {
            object(event, &request.info, state.object_name.as_deref(), request_body.as_ref());
        });
    }
    if stage != Stage::RequestReceived {
        event.put_object("responseStatus", |event| response_status(event, code, state));
    }
    if let Some(request_body) = &request_body {
        event.put("requestObject", request_body);
    }
    if let Some(response_body) = &response_body {
        event.put("responseObject", response_body);
    }
    event.put_time("requestReceivedTimestamp", request.received);
    event.put_time("stageTimestamp", Timestamp::now());
    if !state.annotations.is_empty() {
        event.put("annotations", &state.annotations);
    }
    event.text.push(b'}');
    event.text
}

/// Writes members directly, because a tree for every event would cost more than many requests.
struct Writer {
    text: Vec<u8>,
}

impl Writer {
    fn name(&mut self, name: &str) {
        if self.text.last() != Some(&b'{') {
            self.text.push(b',');
        }
        // Names of fields contain nothing that JSON escapes.
        self.text.push(b'"');
        self.text.extend_from_slice(name.as_bytes());
        self.text.extend_from_slice(b"\":");
    }

    fn put<T: serde::Serialize + ?Sized>(&mut self, name: &str, value: &T) {
        self.name(name);
        write_json(&mut self.text, value);
    }

    /// In microseconds. A general formatter takes more time than the rest of the event.
    fn put_time(&mut self, name: &str, time: Timestamp) {
        self.name(name);
        self.text.push(b'"');
        let at = Offset::UTC.to_datetime(time);
        for (number, digits, end) in [
            (i32::from(at.year()), 4, b'-'),
            (at.month().into(), 2, b'-'),
            (at.day().into(), 2, b'T'),
            (at.hour().into(), 2, b':'),
            (at.minute().into(), 2, b':'),
            (at.second().into(), 2, b'.'),
            (at.subsec_nanosecond() / 1_000, 6, b'Z'),
        ] {
            let digit = |place: u32| b'0' + (number / 10_i32.pow(place) % 10).unsigned_abs() as u8;
            self.text.extend((0..digits).rev().map(digit));
            self.text.push(end);
        }
        self.text.push(b'"');
    }

    /// Writes nothing if the text is empty.
    fn put_text(&mut self, name: &str, text: &str) {
        if !text.is_empty() {
            self.put(name, text);
        }
    }

    fn put_object(&mut self, name: &str, members: impl FnOnce(&mut Writer)) {
        self.name(name);
        self.text.push(b'{');
        members(self);
        self.text.push(b'}');
    }
}

/// Only message, reason and code, because `details` may quote the request.
fn response_status(event: &mut Writer, code: Option<StatusCode>, state: &State) {
    event.put_object("metadata", |_| {});
    let Some(code) = code else {
        return event.put("message", "the client left before there was an answer");
    };
    let failure: Option<&Status> = state.failure.as_ref().filter(|failure| failure.code == code.as_u16());
    let failure = failure.map(Status::to_value).unwrap_or_default();
    let text = |name: &str| failure.get(name).and_then(Value::as_str).unwrap_or_default();
    event.put_text("status", text("status"));
    event.put_text("reason", text("reason"));
    event.put_text("message", state.authentication_failure.as_deref().unwrap_or(text("message")));
    event.put("code", &code.as_u16());
}

fn user(event: &mut Writer, user: &User) {
    event.put("username", &user.name);
    event.put_text("uid", &user.uid);
    if !user.groups.is_empty() {
        event.put("groups", &user.groups);
    }
    if !user.extra.is_empty() {
        event.put("extra", &user.extra);
    }
}

/// `request_body` contains data that is not in the path; `object_name` is the name from a body that is not recorded.
fn object(event: &mut Writer, info: &RequestInfo, object_name: Option<&str>, request_body: Option<&Value>) {
    let of_body = |name: &str| {
        request_body.and_then(|request_body| request_body["metadata"][name].as_str()).unwrap_or_default()
    };
    event.put_text("resource", &info.resource);
    event.put_text(
        "namespace",
        if info.namespace.is_empty() { of_body("namespace") } else { &info.namespace },
    );
    event.put_text(
        "name",
        if info.name.is_empty() { object_name.unwrap_or(of_body("name")) } else { &info.name },
    );
    event.put_text("uid", of_body("uid"));
    event.put_text("apiGroup", &info.api_group);
    event.put_text("apiVersion", &info.api_version);
    event.put_text("resourceVersion", of_body("resourceVersion"));
    event.put_text("subresource", &info.subresource);
}

/// Path and query with the values of credential parameters masked.
fn masked_uri(parts: &Parts) -> String {
    let path = parts.uri.path();
    let Some(query) = parts.uri.query() else { return path.to_string() };
    let mask = |pair: &str| {
        let name = pair.split('=').next().unwrap_or_default();
        let is_secret = ["access_token", "token"].iter().any(|secret| name.eq_ignore_ascii_case(secret));
        if is_secret { format!("{name}=***") } else { pair.to_string() }
    };
    format!("{path}?{}", query.split('&').map(mask).collect::<Vec<_>>().join("&"))
}

/// Forwarded addresses as claimed by the client's proxies, then the address of the connection.
fn source_ips(peer: IpAddr, parts: &Parts) -> Vec<String> {
    let own = peer.to_canonical();
    let forwarded =
        parts.headers.get("x-forwarded-for").and_then(|value| value.to_str().ok()).unwrap_or_default();
    let mut addresses: Vec<String> = forwarded
        .split(',')
        .filter_map(|address| address.trim().parse::<std::net::IpAddr>().ok())
        .take(FORWARDED_MAX)
        .map(|address| address.to_string())
        .collect();
    addresses.push(own.to_string());
    addresses
}

/// At most `bytes_max` bytes, cut at a character.
fn cut(text: &str, bytes_max: usize) -> &str {
    text.get(..text.floor_char_boundary(bytes_max)).unwrap_or(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_have_microseconds() {
        for time in
            ["2026-12-03T04:05:06.000789Z", "1970-01-01T00:00:00.000000Z", "2099-10-20T23:59:59.999999Z"]
        {
            let mut event = Writer { text: b"{".to_vec() };
            event.put_time("t", time.parse().unwrap());
            assert_eq!(event.text, format!("{{\"t\":\"{time}\"").as_bytes());
        }
    }
}
