//! W3C Trace Context: the headers `traceparent` and `tracestate`, which join the spans of several programs.

use std::collections::HashMap;

use http::{HeaderMap, HeaderName, HeaderValue};
use opentelemetry::Context;
use opentelemetry::propagation::TextMapPropagator as _;
use opentelemetry::trace::TraceContextExt as _;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use tracing::Span;
use tracing_opentelemetry::OpenTelemetrySpanExt as _;

use crate::exporter::is_exporting;

/// Makes `span` a part of the caller's trace, if it has one. So the caller decides whether it is sampled.
pub fn continue_trace(span: &Span, headers: &HeaderMap) {
    if let Some(parent) = read(headers) {
        // Fails only for a span that is not exported.
        let _ = span.set_parent(parent);
    }
}

/// For callers that may not influence sampling: `span` only refers to their trace.
pub fn link_trace(span: &Span, headers: &HeaderMap) {
    if let Some(other) = read(headers) {
        span.add_link(other.span().span_context().clone());
    }
}

/// The headers for a call on behalf of the current span; `None` unless that is sampled.
pub fn trace_headers() -> Option<HeaderMap> {
    let context = is_exporting().then(|| Span::current().context())?;
    if !context.span().span_context().is_sampled() {
        return None;
    }
    let mut fields = HashMap::new();
    TraceContextPropagator::new().inject_context(&context, &mut fields);
    let header = |(name, value): (String, String)| {
        Some((HeaderName::try_from(name).ok()?, HeaderValue::try_from(value).ok()?))
    };
    Some(fields.into_iter().filter(|(_, value)| !value.is_empty()).filter_map(header).collect())
}

fn read(headers: &HeaderMap) -> Option<Context> {
    if !is_exporting() {
        return None;
    }
    let field = |name: &str| Some((name.to_owned(), headers.get(name)?.to_str().ok()?.to_owned()));
    let fields: HashMap<String, String> =
        ["traceparent", "tracestate"].into_iter().filter_map(field).collect();
    let context = TraceContextPropagator::new().extract_with_context(&Context::new(), &fields);
    context.has_active_span().then_some(context)
}
