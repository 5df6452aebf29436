//! Request and response bodies in audit events.
//!
//! Invariant: the bytes are kept unchanged and parsed only when an event with them is written. Invalid ones are
//! omitted.
//! Not here: for which requests (`policy.rs`).

use apirequest::{Body, compression, negotiate, response};
use bytes::Bytes;
use http::Response;
use http::header::CONTENT_ENCODING;
use http_body::Body as _;
use http_body_util::BodyExt;
use serde_json::Value;

pub(crate) struct Payload {
    media_type: String,
    bytes: Bytes,
    is_compressed: bool,
}

impl Payload {
    /// `media_type` in lower case and without parameters.
    pub(crate) fn new(media_type: String, bytes: Bytes) -> Payload {
        Payload { media_type, bytes, is_compressed: false }
    }

    /// The body of a complete response, and the response itself. Streams are not recorded.
    pub(crate) async fn of_response(response: Response<Body>) -> (Response<Body>, Option<Payload>) {
        if response.body().size_hint().exact().unwrap_or(0) == 0 {
            return (response, None);
        }
        let (parts, body) = response.into_parts();
        let media_type = negotiate::content_type(&parts.headers);
        let is_compressed = parts.headers.contains_key(CONTENT_ENCODING);
        // An exact size means that the body is in memory.
        let bytes = body.collect().await.map(http_body_util::Collected::to_bytes).unwrap_or_default();
        let payload = Payload { media_type, bytes: bytes.clone(), is_compressed };
        (Response::from_parts(parts, response::full(bytes)), Some(payload))
    }

    pub(crate) fn read(&self, omit_managed_fields: bool) -> Option<Value> {
        let plain = match self.is_compressed {
            true => Bytes::from(compression::decompress(&self.bytes).ok()?),
            false => self.bytes.clone(),
        };
        // Patches are JSON, too, with other media types.
        let media_type = match self.media_type.as_str() {
            negotiate::YAML | "application/apply-patch+yaml" => negotiate::YAML,
            negotiate::PROTOBUF => negotiate::PROTOBUF,
            _ => negotiate::JSON,
        };
        let (mut value, _) = negotiate::decode(media_type, &plain).ok()?;
        if omit_managed_fields {
            remove_managed_fields(&mut value);
            let items = value.get_mut("items").and_then(Value::as_array_mut);
            items.into_iter().flatten().for_each(remove_managed_fields);
        }
        Some(value)
    }
}

fn remove_managed_fields(object: &mut Value) {
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.remove("managedFields");
    }
}
