//! The body of a list as JSON. It is written in chunks while it is sent, so the memory use does not depend on the
//! length of the list.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use apirequest::BoxError;
use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use storage::record::Record;

/// Minimum size of a chunk, except the last one.
const PIECE_BYTES_MIN: usize = 64 * 1024;

pub(super) struct ListBody {
    /// The list up to and including the bracket before the items.
    begin: Vec<u8>,
    /// The first bytes of each item, before the copied text.
    item_begin: Vec<u8>,
    items: std::vec::IntoIter<Arc<Record>>,
    needs_comma: bool,
    /// Number of bytes that are not sent yet.
    left: usize,
}

impl ListBody {
    pub(super) fn new(begin: Vec<u8>, item_begin: Vec<u8>, items: Vec<Arc<Record>>) -> ListBody {
        let size = |record: &Arc<Record>| item_begin.len() + record.tail().len();
        let commas = items.len().saturating_sub(1);
        let left = begin.len() + items.iter().map(size).sum::<usize>() + commas + END.len();
        ListBody { begin, item_begin, items: items.into_iter(), needs_comma: false, left }
    }

    fn piece(&mut self) -> Bytes {
        let mut out = std::mem::take(&mut self.begin);
        out.reserve(self.left.min(PIECE_BYTES_MIN + PIECE_BYTES_MIN / 8));
        while out.len() < PIECE_BYTES_MIN {
            let Some(record) = self.items.next() else {
                out.extend_from_slice(END);
                break;
            };
            if std::mem::replace(&mut self.needs_comma, true) {
                out.push(b',');
            }
            out.extend_from_slice(&self.item_begin);
            out.extend_from_slice(record.tail());
        }
        self.left = self.left.saturating_sub(out.len());
        Bytes::from(out)
    }

    /// The complete text, for formats that are converted from it.
    pub(super) fn into_text(mut self) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.left);
        while self.left > 0 {
            out.extend_from_slice(&self.piece());
        }
        out
    }
}

const END: &[u8] = b"]}";

impl Body for ListBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        Poll::Ready((self.left > 0).then(|| Ok(Frame::data(self.piece()))))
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
    use super::*;
    use apimachinery::Value;
    use serde_json::json;
    use storage::record::Encoded;

    #[test]
    fn pieces_make_a_list_of_the_announced_length() {
        for count in [0, 1, 2, 3_000] {
            let item =
                |number: i32| json!({"metadata": {"name": number.to_string()}, "data": "x".repeat(40)});
            let items =
                (0..count).map(|number| Arc::new(Record::new(&Encoded::of(&item(number)), 0))).collect();
            let body = ListBody::new(b"{\"items\":[".to_vec(), b"{\"kind\":\"A\",".to_vec(), items);
            let expected_size = body.left;
            let text = body.into_text();
            assert_eq!(text.len(), expected_size);
            let list: Value = serde_json::from_slice(&text).unwrap();
            let items = list["items"].as_array().unwrap();
            assert_eq!(items.len(), usize::try_from(count).unwrap());
            for (number, item) in items.iter().enumerate() {
                let name = number.to_string();
                assert_eq!((&item["metadata"]["name"], &item["kind"]), (&json!(name), &json!("A")));
            }
        }
    }
}
