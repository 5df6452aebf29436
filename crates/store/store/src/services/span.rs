//! The `tracing` span of a gRPC call, named as etcd names it. It holds no keys and no values.

use http::HeaderMap;
use tonic::Code;
use tracing::field::Empty;
use tracing::{Span, debug_span};

use crate::metrics::Method;

pub(super) fn open(method: &Method, headers: &HeaderMap) -> Span {
    let span = debug_span!(
        target: telemetry::TARGET,
        "call",
        otel.name = format!("{}/{}", method.service, method.name),
        otel.kind = "server",
        otel.status_code = Empty,
        rpc.system = "grpc",
        rpc.service = method.service,
        rpc.method = method.name,
        rpc.grpc.status_code = Empty,
    );
    telemetry::continue_trace(&span, headers);
    span
}

pub(super) fn set_code(span: &Span, code: Code) {
    span.record("rpc.grpc.status_code", i64::from(i32::from(code)));
    // The codes that OpenTelemetry's conventions count as errors of the server.
    if let Code::Unknown
    | Code::DeadlineExceeded
    | Code::Unimplemented
    | Code::Internal
    | Code::Unavailable
    | Code::DataLoss = code
    {
        span.record("otel.status_code", "error");
    }
}
