//! Cuts a long `WatchResponse` between its events, so that its line of JSON is made and sent in pieces. Translated as a
//! whole, an event takes more than a kilobyte, and one deletion can have millions.
//!
//! Invariant: `events` is the last field, in protobuf and in JSON.

use bytes::Bytes;
use prost::encoding::{DecodeContext, decode_key, skip_field};

use super::TRANSLATED_HERE_BYTES_MAX;
use crate::budget::{Budget, Reservation};

pub(super) const MESSAGE_NAME: &str = "WatchResponse";
const EVENTS_FIELD: u32 = 11;

pub(super) struct LongAnswer {
    rest: Bytes,
    has_begun: bool,
    _counted_until_sent: Reservation,
}

impl LongAnswer {
    pub(super) fn new(message: Bytes, budget: &Budget) -> LongAnswer {
        LongAnswer {
            _counted_until_sent: budget.charge_events(message.len()),
            rest: message,
            has_begun: false,
        }
    }

    pub(super) fn is_done(&self) -> bool {
        self.rest.is_empty()
    }

    /// A message with the next events. The first one also has the other fields.
    pub(super) fn next_message(&mut self) -> Bytes {
        let mut behind = &self.rest[..];
        while let Ok((field, kind)) = decode_key(&mut behind)
            && skip_field(kind, field, &mut behind, DecodeContext::default()).is_ok()
        {
            let size_bytes = self.rest.len() - behind.len();
            if field == EVENTS_FIELD && size_bytes > TRANSLATED_HERE_BYTES_MAX {
                return self.rest.split_to(size_bytes);
            }
        }
        std::mem::take(&mut self.rest)
    }

    /// The piece of the line for the JSON of the last `next_message`.
    pub(super) fn piece(&mut self, mut json: &str) -> String {
        let mut start = r#"{"result":"#;
        if std::mem::replace(&mut self.has_begun, true) {
            start = ",";
            json = json.strip_prefix(r#"{"events":["#).expect("only events follow an event");
        }

        if self.is_done() {
            return format!("{start}{json}}}\n");
        }
        format!("{start}{}", json.strip_suffix("]}").expect("the message ends with an event"))
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use wire::{etcdserverpb as pb, mvccpb};

    use super::*;
    use crate::http::gateway::{METHODS, to_json};

    #[test]
    fn the_pieces_are_the_line_of_the_whole_answer() {
        for (count, pieces_expected) in [(0, 1), (7, 1), (8, 2), (20, 3)] {
            let kv = mvccpb::KeyValue { key: vec![7; 10_000].into(), ..Default::default() };
            let events = vec![mvccpb::Event { kv: Some(kv), ..Default::default() }; count];
            let answer = pb::WatchResponse { watch_id: 3, fragment: true, events, ..Default::default() };
            let message = Bytes::from(answer.encode_to_vec());
            let json = |message| to_json(METHODS["watch"].output(), message).unwrap();

            let mut long = LongAnswer::new(message.clone(), &Budget::new(0, || 0));
            let mut pieces = Vec::new();
            while !long.is_done() {
                let text = json(long.next_message());
                pieces.push(long.piece(&text));
            }
            assert_eq!(pieces.len(), pieces_expected);
            assert!(pieces.concat() == format!("{{\"result\":{}}}\n", json(message)));
        }
    }
}
