//! The unary calls of the KV service, which are most of what clients send, without tonic's codec.
//!
//! The codec allocates two buffers for each call, and cannot decode deeply nested transactions.
//!
//! Invariant: a request that is not exactly one valid message goes to the codec after all, so refusals and their texts
//! exist once.

use std::future::ready;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, header::CONTENT_TYPE};
use http_body_util::{BodyExt as _, Full};
use prost::Message;
use tonic::{Status, body::Body, metadata::MetadataMap};
use wire::etcdserverpb::kv_server::Kv as _;

use super::Services;
use crate::{
    long,
    nested::{self, NestedError},
};

/// Before each message: a compression flag and the length.
const PREFIX_BYTES: usize = 5;
const ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");
const STATUS: HeaderName = HeaderName::from_static("grpc-status");

#[derive(Debug, Clone, Copy)]
pub(crate) enum KvMethod {
    Range,
    Put,
    DeleteRange,
    Txn,
}

impl KvMethod {
    pub(crate) fn of(path: &str) -> Option<KvMethod> {
        match path.strip_prefix("/etcdserverpb.KV/")? {
            "Range" => Some(KvMethod::Range),
            "Put" => Some(KvMethod::Put),
            "DeleteRange" => Some(KvMethod::DeleteRange),
            "Txn" => Some(KvMethod::Txn),
            _ => None,
        }
    }
}

impl Services {
    pub(super) async fn call_kv(
        &self,
        method: KvMethod,
        request: Request<Body>,
    ) -> Result<Response<Body>, Status> {
        let limit = self.message_size_bytes_max();
        let (head, body) = request.into_parts();
        let body = collect(body, limit).await?;
        let is_plain = head.headers.get(ENCODING).is_none_or(|encoding| encoding == "identity");
        if is_plain && let Some(message) = only_message(&body, limit) {
            let kv = self.kv();
            macro_rules! serve {
                ($method:ident, $decoded:expr) => {
                    if let Ok(message) = $decoded {
                        let metadata = MetadataMap::from_headers(head.headers);
                        let request = tonic::Request::from_parts(metadata, head.extensions, message);
                        return respond(kv.$method(request).await?);
                    }
                };
            }
            match method {
                KvMethod::Range => serve!(range, Message::decode(message)),
                KvMethod::Put => serve!(put, Message::decode(message)),
                KvMethod::DeleteRange => serve!(delete_range, Message::decode(message)),
                KvMethod::Txn => match nested::txn_request(message) {
                    Err(error @ NestedError::TooDeep) => return Err(error.into()),
                    decoded => serve!(txn, decoded),
                },
            }
        }
        Ok(self.call_codec(Request::from_parts(head, Body::new(Full::new(body)))).await)
    }
}

/// Reads a body to its end, or until it is clear that it is too long. The copy keeps keys and values from holding on to
/// the connection's buffers.
async fn collect(mut body: Body, message_size_bytes_max: usize) -> Result<Bytes, Status> {
    let mut bytes = Vec::new();
    while let Some(frame) = body.frame().await {
        bytes.extend_from_slice(&frame?.into_data().unwrap_or_default());
        if announced_bytes(&bytes) > Some(message_size_bytes_max) || bytes.len() / 2 > message_size_bytes_max
        {
            break;
        }
    }
    Ok(bytes.into())
}

fn announced_bytes(body: &[u8]) -> Option<usize> {
    let [_compressed, length @ ..] = *body.first_chunk::<PREFIX_BYTES>()?;
    Some(u32::from_be_bytes(length) as usize)
}

/// The message of a body, if it is alone, complete and not compressed.
fn only_message(body: &Bytes, size_bytes_max: usize) -> Option<Bytes> {
    let size_bytes = announced_bytes(body)?;
    let is_valid = body[0] == 0 && size_bytes <= size_bytes_max && body.len() == PREFIX_BYTES + size_bytes;
    is_valid.then(|| body.slice(PREFIX_BYTES..))
}

fn respond<M: Message>(answer: tonic::Response<M>) -> Result<Response<Body>, Status> {
    let trailers = HeaderMap::from_iter([(STATUS, HeaderValue::from_static("0"))]);
    let body = Full::new(long::framed(&answer)?).with_trailers(ready(Some(Ok(trailers))));
    let mut response = Response::new(Body::new(body));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    *response.extensions_mut() = answer.into_parts().2;
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_must_be_alone_and_complete() {
        let message = |body: &'static [u8]| only_message(&body.into(), 4);
        assert_eq!(message(b"\0\0\0\0\x03abc"), Some("abc".into()));
        for refused in [
            &b""[..],
            b"\0\0\0\0",
            b"\x01\0\0\0\x01a",
            b"\0\0\0\0\x02a",
            b"\0\0\0\0\x01ab",
            b"\0\0\0\0\x05abcde",
        ] {
            assert_eq!(message(refused), None, "{refused:?}");
        }
    }
}
