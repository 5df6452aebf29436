//! Calls to the store that carry the trace of the current request, if that is sampled.

use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status};
use wire::etcdserverpb as pb;

pub(super) async fn range(
    client: &wire::Client,
    message: pb::RangeRequest,
) -> Result<pb::RangeResponse, Status> {
    let Some(headers) = telemetry::trace_headers() else { return client.range(message).await };
    Box::pin(client.kv.clone().range(request(headers, message))).await.map(Response::into_inner)
}

pub(super) async fn txn(client: &wire::Client, message: pb::TxnRequest) -> Result<pb::TxnResponse, Status> {
    let Some(headers) = telemetry::trace_headers() else { return client.txn(message).await };
    Box::pin(client.kv.clone().txn(request(headers, message))).await.map(Response::into_inner)
}

fn request<T>(headers: http::HeaderMap, message: T) -> Request<T> {
    Request::from_parts(MetadataMap::from_headers(headers), Default::default(), message)
}
