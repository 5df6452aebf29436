//! The body of a list, as JSON or protobuf. It is written in chunks while it is sent, so the memory use does not depend
//! on the length of the list.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use apimachinery::Value;
use apimachinery::protobuf::{self, Writer};
use apimachinery::status::Status;
use apirequest::BoxError;
use apirequest::response::write_json;
use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use storage::record::Record;

use super::content::Content;

/// Minimum size of a chunk, except the last one.
const PIECE_BYTES_MIN: usize = 64 * 1024;

pub(super) struct Head<'a> {
    pub(super) kind: &'a str,
    pub(super) api_version: String,
    pub(super) metadata: Value,
}

pub(super) struct ListBody {
    /// All that comes before the items.
    begin: Vec<u8>,
    items: std::vec::IntoIter<Arc<Record>>,
    content: Content,
    framing: Framing,
    /// Number of bytes that are not sent yet.
    left: usize,
}

enum Framing {
    /// The text around each item's content.
    Json { before: Vec<u8>, after: &'static [u8] },
    /// The field of the items.
    Protobuf { number: u32 },
}

impl ListBody {
    pub(super) fn json(
        head: &Head<'_>,
        items: Vec<Arc<Record>>,
        before: Vec<u8>,
        content: Content,
        after: &'static [u8],
    ) -> Result<ListBody, Status> {
        let mut begin = super::begin(head.kind, &head.api_version);
        begin.extend_from_slice(b"\"metadata\":");
        write_json(&mut begin, &head.metadata);
        begin.extend_from_slice(b",\"items\":[");

        let commas = items.len().saturating_sub(1);
        let mut left = begin.len() + commas + JSON_END.len();
        for record in &items {
            left += before.len() + content.size_bytes(record)? + after.len();
        }
        Ok(ListBody {
            begin,
            items: items.into_iter(),
            content,
            framing: Framing::Json { before, after },
            left,
        })
    }

    pub(super) fn protobuf(
        head: &Head<'_>,
        items: Vec<Arc<Record>>,
        content: Content,
    ) -> Result<ListBody, Status> {
        // Source: apimachinery pkg/apis/meta/v1beta1/generated.proto.
        let (of_metadata, number) = if head.api_version == "meta.k8s.io/v1beta1" { (2, 1) } else { (1, 2) };
        let mut metadata = Writer::with_capacity(64);
        metadata.bytes(
            of_metadata,
            &protobuf::encode("meta.v1.ListMeta", &head.metadata).map_err(Status::internal)?,
        );
        let metadata = metadata.into_bytes();

        let mut items_bytes = 0;
        for record in &items {
            let size_bytes = content.size_bytes(record)?;
            items_bytes += field_head(number, size_bytes).len() + size_bytes;
        }

        let mut begin = Writer::with_capacity(256);
        protobuf::begin_envelope(&mut begin, &head.api_version, head.kind, metadata.len() + items_bytes);
        begin.raw(&metadata);
        let begin = begin.into_bytes();
        let left = begin.len() + items_bytes + protobuf::ENVELOPE_END.len();
        Ok(ListBody { begin, items: items.into_iter(), content, framing: Framing::Protobuf { number }, left })
    }

    fn piece(&mut self) -> Result<Bytes, Status> {
        let mut out = std::mem::take(&mut self.begin);
        out.reserve(self.left.min(PIECE_BYTES_MIN + PIECE_BYTES_MIN / 8));
        while out.len() < PIECE_BYTES_MIN {
            let Some(record) = self.items.next() else {
                let is_json = matches!(self.framing, Framing::Json { .. });
                out.extend_from_slice(if is_json { JSON_END } else { protobuf::ENVELOPE_END });
                break;
            };

            let content = self.content.of(&record)?;
            match &self.framing {
                Framing::Json { before, after } => {
                    let comma: &[u8] = if self.items.len() > 0 { b"," } else { b"" };
                    [&before[..], &content, after, comma].iter().for_each(|part| out.extend_from_slice(part));
                }
                Framing::Protobuf { number } => {
                    out.extend_from_slice(&field_head(*number, content.len()));
                    out.extend_from_slice(&content);
                }
            }
        }
        self.left = self.left.saturating_sub(out.len());
        Ok(Bytes::from(out))
    }

    /// The complete body, for formats that are converted from it.
    pub(super) fn into_bytes(mut self) -> Result<Vec<u8>, Status> {
        let mut out = Vec::with_capacity(self.left);
        while self.left > 0 {
            out.extend_from_slice(&self.piece()?);
        }
        Ok(out)
    }
}

const JSON_END: &[u8] = b"]}";

fn field_head(number: u32, size_bytes: usize) -> Vec<u8> {
    let mut out = Writer::with_capacity(8);
    out.length(number, size_bytes);
    out.into_bytes()
}

impl Body for ListBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let piece = (self.left > 0).then(|| self.piece());
        Poll::Ready(piece.map(|piece| piece.map(Frame::data).map_err(|status| status.message.into())))
    }

    fn is_end_stream(&self) -> bool {
        self.left == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.left as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::super::content::Form;
    use super::*;
    use apimachinery::kinds;
    use serde_json::json;
    use storage::record::Encoded;

    fn whole(body: ListBody) -> Vec<u8> {
        let announced = body.left;
        let bytes = body.into_bytes().unwrap();
        assert_eq!(bytes.len(), announced);
        bytes
    }

    fn content(form: Form) -> Content {
        Content { resource: kinds::find("", "v1", "configmaps").unwrap().clone(), form }
    }

    fn head(kind: &'static str, api_version: &str) -> Head<'static> {
        Head { kind, api_version: api_version.to_owned(), metadata: json!({"resourceVersion": "7"}) }
    }

    #[test]
    fn pieces_make_the_list_that_its_tree_gives() {
        for count in [0, 1, 2, 3_000] {
            let map = |number: usize| json!({"metadata": {"name": number.to_string(), "namespace": "a"}, "data": {"a": "x".repeat(number % 2000)}});
            let maps: Vec<Value> = (0..count).map(map).collect();
            let records: Vec<_> =
                maps.iter().map(|map| Arc::new(Record::new(&Encoded::of(map), 0))).collect();
            let list = |head: &Head<'_>| json!({"kind": head.kind, "apiVersion": head.api_version, "metadata": head.metadata, "items": maps});
            let of_objects = head("ConfigMapList", "v1");
            let of_metadata = head("PartialObjectMetadataList", "meta.k8s.io/v1");
            let check_metadata = || {
                let body = ListBody::protobuf(&of_metadata, records.clone(), content(Form::ProtobufMetadata));
                assert_eq!(whole(body.unwrap()), protobuf::encode_object(&list(&of_metadata)).unwrap());

                let (before, content) = (b"{\"metadata\":".to_vec(), content(Form::JsonMetadata));
                let body = ListBody::json(&of_metadata, records.clone(), before, content, b"}").unwrap();
                let mut expected = list(&of_metadata);
                expected["items"] = maps.iter().map(|map| json!({"metadata": map["metadata"]})).collect();
                assert_eq!(whole(body), expected.to_string().into_bytes());
            };

            let body = ListBody::json(&of_objects, records.clone(), b"{".to_vec(), content(Form::Json), b"")
                .unwrap();
            assert_eq!(whole(body), list(&of_objects).to_string().into_bytes());
            check_metadata();

            let body = ListBody::protobuf(&of_objects, records.clone(), content(Form::Protobuf)).unwrap();
            assert_eq!(whole(body), protobuf::encode_object(&list(&of_objects)).unwrap());
            // Now it is cut out of the whole message.
            check_metadata();
        }
    }
}
