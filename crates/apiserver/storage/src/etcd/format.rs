//! Writes an object of a built-in kind as protobuf if `--storage-media-type` says so, or if its JSON is too large.
//!
//! Not here: reading, which takes both forms (record.rs).

use apiconfig::Config;
use apimachinery::{json, kinds, meta, protobuf};
use bytes::Bytes;

use super::Storage;

/// Near etcd's default `--max-request-bytes`. Escapes and base64 make a valid ConfigMap or Secret larger than this.
const JSON_BYTES_MAX: usize = 1_500_000;

impl Storage {
    pub(crate) fn with_format(self, config: &Config) -> Storage {
        Storage { writes_protobuf: config.stores_protobuf, ..self }
    }

    pub(super) fn in_storage_format(&self, text: Bytes) -> Bytes {
        let wants_protobuf = self.writes_protobuf || text.len() > JSON_BYTES_MAX;
        wants_protobuf.then(|| as_protobuf(&text)).flatten().map_or(text, Bytes::from)
    }
}

/// The size of an object in the store, exact only if it is large.
pub fn stored_size_bytes(text: &[u8]) -> usize {
    (text.len() > JSON_BYTES_MAX).then(|| as_protobuf(text)).flatten().map_or(text.len(), |bytes| bytes.len())
}

/// Custom objects, and values that are no objects, have no such form.
fn as_protobuf(text: &[u8]) -> Option<Vec<u8>> {
    let (value, _) = json::decode(text).ok()?;
    let object = meta::of(&value);
    let resource = kinds::find_kind(object.group(), object.version(), object.kind())
        .filter(|resource| resource.has_protobuf())?;
    // Encoding the text instead of the tree keeps the escapes of embedded JSON.
    let message = protobuf::encode_text(resource.type_name, text).ok()?;
    Some(protobuf::encode_envelope(object.api_version(), object.kind(), &message))
}
