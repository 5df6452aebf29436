//! Body type of all requests and responses, for sockets and in-process calls.

use bytes::Bytes;
use http_body_util::{BodyExt, Empty, Full};

pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The same type as the API server uses, so that an in-process call needs no adapter.
pub type Body = http_body_util::combinators::UnsyncBoxBody<Bytes, BoxError>;

pub fn empty_body() -> Body {
    Empty::new().map_err(|never| match never {}).boxed_unsync()
}

pub fn full_body(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into()).map_err(|never| match never {}).boxed_unsync()
}

/// `to_string` would pass each piece of the text through a formatter.
pub(crate) fn json_text(value: &crate::Value) -> Bytes {
    let mut text = Vec::with_capacity(1024);
    // Cannot fail: a tree has only texts as keys.
    let _ = serde_json::to_writer(&mut text, value);
    text.into()
}
