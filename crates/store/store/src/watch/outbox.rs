//! The encoded answers of a watch stream, on their way to the client.
//!
//! Invariants: events are encoded one by one into chunks, so the answer for a large revision is never encoded or
//! copied in one step. The memory budget counts a chunk until it is written. If memory is tight, a stream whose client
//! does not read is ended and its chunks are dropped; the client resumes after the last answer that it has received.
//! Not here: which events a watch gets (delivery.rs).

use std::{collections::VecDeque, sync::Arc};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use prost::Message as _;
use tokio::{
    sync::{mpsc, oneshot},
    time::timeout,
};
use tonic::Status;
use wire::{etcdserverpb as pb, mvccpb};

use crate::{
    budget::{self, Budget},
    long,
    status::Refusal,
};

/// A chunk ends with the first event or answer that reaches this size.
const CHUNK_SIZE_BYTES: usize = 64 * 1024;
/// Chunks that the connection has not taken yet. They stay until it ends.
const CHUNKS_QUEUED_MAX: usize = 4;
/// The number of `WatchResponse.events`. It is the last field, so events can follow the encoding of the others.
const EVENTS_FIELD: u32 = 11;

/// The stream ends, with this status if there is one. `None` if the client has disconnected.
pub(super) struct StreamEnd(pub Option<Status>);

pub(super) struct Outbox {
    budget: Arc<Budget>,
    unsent: Chunks,
    sender: mpsc::Sender<Bytes>,
    /// For the chunks that are left at the end, and the status.
    last: Option<oneshot::Sender<Vec<Result<Bytes, Status>>>>,
}

/// The events of one watch for its next answer, or for several if the client accepts fragments.
#[derive(Default)]
pub(super) struct Events {
    full_fragments: Vec<Chunks>,
    last: Chunks,
    pub count: u64,
    /// About the size of the keys and values.
    pub size_bytes: usize,
    /// That of the last event.
    pub revision: i64,
}

#[derive(Default)]
struct Chunks {
    full: VecDeque<Bytes>,
    open: Vec<u8>,
    full_size_bytes: usize,
}

impl Outbox {
    /// Also returns the response's body.
    pub(super) fn new(budget: Arc<Budget>) -> (Outbox, long::EncodedStream) {
        let (sender, mut receiver) = mpsc::channel(CHUNKS_QUEUED_MAX);
        let (last, ending) = oneshot::channel::<Vec<Result<Bytes, Status>>>();
        let chunks = stream::poll_fn(move |context| receiver.poll_recv(context)).map(Ok);
        let body = chunks.chain(stream::once(ending).flat_map(|last| stream::iter(last.unwrap_or_default())));
        (Outbox { budget, unsent: Chunks::default(), sender, last: Some(last) }, body.boxed())
    }

    /// Resolves when the client has disconnected.
    pub(super) fn closed(&self) -> impl Future<Output = ()> + use<> {
        let sender = self.sender.clone();
        async move { sender.closed().await }
    }

    /// Adds an answer without events.
    pub(super) fn push(&mut self, answer: &pb::WatchResponse) -> Result<(), StreamEnd> {
        self.push_with(answer, Chunks::default())
    }

    /// Adds the answer with these events, or its fragments.
    pub(super) fn push_events(
        &mut self,
        mut head: pb::WatchResponse,
        events: Events,
    ) -> Result<(), StreamEnd> {
        head.fragment = true;
        for fragment in events.full_fragments {
            self.push_with(&head, fragment)?;
        }
        head.fragment = false;
        self.push_with(&head, events.last)
    }

    fn push_with(&mut self, head: &pb::WatchResponse, events: Chunks) -> Result<(), StreamEnd> {
        let unsent = &mut self.unsent;
        let prefix = long::prefix(head.encoded_len() + events.size_bytes());
        unsent.open.extend_from_slice(&prefix.map_err(|status| StreamEnd(Some(status)))?);
        head.encode_raw(&mut unsent.open);
        if !events.full.is_empty() {
            unsent.close_above(0, &self.budget);
            unsent.full.extend(events.full);
        }
        unsent.open.extend_from_slice(&events.open);
        unsent.close_above(CHUNK_SIZE_BYTES, &self.budget);
        Ok(())
    }

    /// Waits until the connection has taken all but the last few chunks.
    pub(super) async fn flush(&mut self) -> Result<(), StreamEnd> {
        self.unsent.close_above(0, &self.budget);
        while !self.unsent.full.is_empty() {
            match timeout(budget::WAIT_MAX, self.sender.reserve()).await {
                Ok(Ok(place)) => place.send(self.unsent.full.pop_front().unwrap_or_default()),
                Ok(Err(_)) => return Err(StreamEnd(None)),
                Err(_) if self.budget.is_tight() => {
                    self.unsent = Chunks::default();
                    return Err(StreamEnd(Some(Refusal::WatchNotRead.into())));
                }
                Err(_) => {}
            }
        }
        Ok(())
    }

    /// Ends the body with the answers that were added, and the status.
    pub(super) fn end(&mut self, status: Status) {
        self.unsent.close_above(0, &self.budget);
        let rest = self.unsent.full.drain(..).map(Ok).chain([Err(status)]).collect();
        if let Some(last) = self.last.take() {
            // If the client has disconnected, the error is lost.
            let _ = last.send(rest);
        }
    }
}

impl Events {
    /// A fragment stays below `fragment_size_bytes`, unless it has only one event.
    pub(super) fn push(&mut self, event: &mvccpb::Event, fragment_size_bytes: usize, budget: &Budget) {
        let (before, size_bytes) = (self.last.size_bytes(), event.encoded_len());
        if before > 0 && before + size_bytes >= fragment_size_bytes {
            self.last.close_above(0, budget);
            self.full_fragments.push(std::mem::take(&mut self.last));
        }
        // With the field's tag and length.
        self.last.open.reserve(size_bytes + 6);
        prost::encoding::message::encode(EVENTS_FIELD, event, &mut self.last.open);
        self.last.close_above(CHUNK_SIZE_BYTES, budget);
        self.count += 1;
    }
}

impl Chunks {
    fn size_bytes(&self) -> usize {
        self.full_size_bytes + self.open.len()
    }

    /// Ends the open chunk if it is larger than this.
    fn close_above(&mut self, size_bytes: usize, budget: &Budget) {
        if self.open.len() > size_bytes {
            let chunk = std::mem::take(&mut self.open);
            self.full_size_bytes += chunk.len();
            self.full.push_back(budget.charge_events(chunk.capacity()).attach(chunk));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(size_bytes: usize) -> mvccpb::Event {
        let kv = mvccpb::KeyValue { value: vec![7; size_bytes].into(), ..Default::default() };
        mvccpb::Event { kv: Some(kv), ..Default::default() }
    }

    /// An outbox with an answer of `count` events of 1000 bytes.
    fn filled(budget: &Arc<Budget>, count: usize) -> (Outbox, long::EncodedStream) {
        let (mut outbox, body) = Outbox::new(budget.clone());
        let mut events = Events::default();
        (0..count).for_each(|_| events.push(&event(1000), usize::MAX, budget));
        assert!(outbox.push_events(pb::WatchResponse { watch_id: 3, ..Default::default() }, events).is_ok());
        (outbox, body)
    }

    #[tokio::test]
    async fn the_chunks_are_the_encoding_of_the_answer_and_the_status_follows_them() {
        for count in [1, 500] {
            let budget = Arc::new(Budget::new(1 << 30, || 0));
            let (mut outbox, body) = filled(&budget, count);
            outbox.end(Refusal::Stopped.into());
            drop(outbox);
            let mut items: Vec<_> = body.collect().await;
            assert_eq!(items.pop().unwrap().unwrap_err().message(), "etcdserver: server stopped");
            assert!(budget.usage().reserved_bytes > count * 1000);
            let bytes = items.into_iter().map(Result::unwrap).collect::<Vec<_>>().concat();
            let whole =
                pb::WatchResponse { watch_id: 3, events: vec![event(1000); count], ..Default::default() };
            assert_eq!(
                bytes,
                [&long::prefix(whole.encoded_len()).unwrap()[..], &whole.encode_to_vec()].concat()
            );
            assert_eq!(budget.usage().reserved_bytes, 0);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_does_not_read_loses_its_stream_only_if_memory_is_tight() {
        let budget = Arc::new(Budget::new(32 << 20, || 0));
        let (mut outbox, _unread) = filled(&budget, 4000);
        assert!(timeout(10 * budget::WAIT_MAX, outbox.flush()).await.is_err());
        let others = budget.charge(15 << 20);
        let Err(StreamEnd(Some(status))) = outbox.flush().await else { panic!("the stream goes on") };
        assert_eq!(status.code(), tonic::Code::Unavailable);
        drop(others);
        assert!(budget.usage().reserved_bytes <= CHUNKS_QUEUED_MAX * 2 * CHUNK_SIZE_BYTES);
    }
}
