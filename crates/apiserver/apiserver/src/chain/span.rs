//! The `tracing` span of a request, named as kube-apiserver names it. Source: apiserver endpoints/filters/traces.go.
//!
//! Invariant: it holds no query and no header, which may contain secrets.

use apirequest::user::GROUP_MASTERS;
use apirequest::{RequestInfo, User};
use http::request::Parts;
use http::{HeaderMap, Method, StatusCode};
use tracing::field::Empty;
use tracing::{Span, debug_span};

const GROUP_MONITORING: &str = "system:monitoring";

pub(super) fn open(parts: &Parts, info: &RequestInfo, audit: &audit::Context) -> Span {
    debug_span!(
        target: telemetry::TARGET,
        "request",
        otel.name = name(&parts.method, info),
        otel.kind = "server",
        otel.status_code = Empty,
        http.request.method = parts.method.as_str(),
        http.response.status_code = Empty,
        url.path = parts.uri.path(),
        "audit-id" = audit.id_header().to_str().unwrap_or_default(),
        user.name = Empty,
    )
}

/// Only privileged callers can have their requests sampled.
pub(super) fn set_caller(span: &Span, caller: &User, headers: &HeaderMap) {
    if span.is_disabled() {
        return;
    }
    span.record("user.name", caller.name.as_str());
    match caller.is_in(GROUP_MASTERS) || caller.is_in(GROUP_MONITORING) {
        true => telemetry::continue_trace(span, headers),
        false => telemetry::link_trace(span, headers),
    }
}

pub(super) fn set_code(span: &Span, code: StatusCode) {
    span.record("http.response.status_code", i64::from(code.as_u16()));
    if code.is_server_error() {
        span.record("otel.status_code", "error");
    }
}

/// `GET /apis/apps/v1/namespaces/{:namespace}/deployments/{:name}/scale`
fn name(method: &Method, info: &RequestInfo) -> String {
    if !info.is_resource {
        return method.to_string();
    }
    let parts = [
        if info.api_group.is_empty() { "api" } else { "apis" },
        &info.api_group,
        &info.api_version,
        if info.namespace.is_empty() { "" } else { "namespaces/{:namespace}" },
        &info.resource,
        if info.name.is_empty() { "" } else { "{:name}" },
        &info.subresource,
    ];
    parts.iter().filter(|part| !part.is_empty()).fold(format!("{method} "), |name, part| name + "/" + part)
}
