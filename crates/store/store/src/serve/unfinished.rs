//! Limits the memory and the time that requests take before they have arrived completely.
//!
//! Clients interleave their streams, so a burst of large requests is unfinished all at once. Letting some of them wait
//! would fill the connection's window and stop the others too, so requests above the limit are refused.
//!
//! Invariants: a request that is complete when it is first read is never counted or refused. A connection that holds
//! little is not refused because of the others. Not here: the limit of one message (services.rs).

use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use tokio::time::{self, Sleep};
use tonic::Status;

use super::Failure;
use crate::status::Refusal;

/// As much as may wait in the queue of writes, so that a burst which fits there is not refused here. With little
/// memory, it is a quarter of the memory budget.
const CONNECTION_SIZE_BYTES_MAX: usize = 256 * 1024 * 1024;
/// What each connection may hold, whatever the others do.
const CONNECTION_SIZE_BYTES_MIN: usize = 64 * 1024;
/// About what a request takes beside its body.
const REQUEST_OVERHEAD_BYTES: usize = 4 * 1024;
/// Longest time without a byte of an unfinished request.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// Before each message of gRPC: a compression flag and the length.
const PREFIX_BYTES: usize = 5;

/// The unfinished requests of one connection.
pub(super) struct Unfinished {
    size_bytes: AtomicUsize,
    size_bytes_max: usize,
    /// Of all connections. Its limit is one and a half times that of one.
    total_bytes: Arc<AtomicUsize>,
}

/// When the reader of a body lets go of what it has read.
#[derive(Clone, Copy)]
pub(super) enum Held {
    UntilEndOfBody,
    UntilEndOfMessage,
}

/// A request body whose bytes count as unfinished while its reader waits for more.
pub(super) struct Limited<B> {
    body: B,
    unfinished: Arc<Unfinished>,
    held: Held,
    /// Of the current message.
    prefix: [u8; PREFIX_BYTES],
    held_bytes: usize,
    counted_bytes: usize,
    deadline: Option<Pin<Box<Sleep>>>,
}

impl Unfinished {
    pub(super) fn new(
        total_bytes: Arc<AtomicUsize>,
        message_size_bytes_max: usize,
        budget_bytes: usize,
    ) -> Arc<Unfinished> {
        // The gateway's JSON may be twice as long as a message.
        let size_bytes_max =
            CONNECTION_SIZE_BYTES_MAX.min(budget_bytes / 4).max(message_size_bytes_max.saturating_mul(2));
        Arc::new(Unfinished { size_bytes: AtomicUsize::new(0), size_bytes_max, total_bytes })
    }

    pub(super) fn limit<B>(self: &Arc<Self>, body: B, held: Held) -> Limited<B> {
        let unfinished = self.clone();
        Limited { body, unfinished, held, prefix: [0; _], held_bytes: 0, counted_bytes: 0, deadline: None }
    }

    fn is_exceeded(&self) -> bool {
        let size_bytes = self.size_bytes.load(Relaxed);
        let is_member_full = self.total_bytes.load(Relaxed) / 3 > self.size_bytes_max / 2;
        size_bytes > if is_member_full { CONNECTION_SIZE_BYTES_MIN } else { self.size_bytes_max }
    }
}

impl<B> Limited<B> {
    fn receive(&mut self, mut bytes: &[u8]) {
        if let Held::UntilEndOfBody = self.held {
            self.held_bytes += bytes.len();
            return;
        }
        while let Some(first) = bytes.first() {
            let taken_bytes = match self.prefix.get_mut(self.held_bytes) {
                Some(byte) => {
                    *byte = *first;
                    1
                }
                None => bytes.len().min(self.message_size_bytes() - self.held_bytes),
            };
            bytes = &bytes[taken_bytes..];
            self.held_bytes += taken_bytes;
            if self.held_bytes == self.message_size_bytes() {
                self.held_bytes = 0;
            }
        }
    }

    fn message_size_bytes(&self) -> usize {
        let [_compressed, length @ ..] = self.prefix;
        PREFIX_BYTES + u32::from_be_bytes(length) as usize
    }

    fn count(&mut self, size_bytes: usize) {
        if size_bytes != self.counted_bytes {
            for sum in [&self.unfinished.size_bytes, &*self.unfinished.total_bytes] {
                sum.fetch_add(size_bytes, Relaxed);
                sum.fetch_sub(self.counted_bytes, Relaxed);
            }
            self.counted_bytes = size_bytes;
        }
    }

    /// Called when the reader must wait. Resolves if the request is refused.
    fn poll_refusal(&mut self, context: &mut Context<'_>) -> Poll<Status> {
        if let (Held::UntilEndOfMessage, 0) = (self.held, self.held_bytes) {
            self.count(0);
            return Poll::Pending;
        }
        let has_grown = self.held_bytes + REQUEST_OVERHEAD_BYTES > self.counted_bytes;
        self.count(self.held_bytes + REQUEST_OVERHEAD_BYTES);
        if has_grown && self.unfinished.is_exceeded() {
            return Poll::Ready(Refusal::TooManyRequests.into());
        }
        ready!(
            self.deadline.get_or_insert_with(|| Box::pin(time::sleep(SILENCE_MAX))).as_mut().poll(context)
        );
        let text = format!("the rest of the request did not arrive within {} s", SILENCE_MAX.as_secs());
        Poll::Ready(Status::deadline_exceeded(text))
    }
}

impl<B> Body for Limited<B>
where
    B: Body<Data = Bytes, Error: Into<Failure>> + Unpin,
{
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        let frame = match Pin::new(&mut this.body).poll_frame(context) {
            Poll::Ready(frame) => frame.map(|frame| frame.map_err(|error| Status::from_error(error.into()))),
            Poll::Pending => Some(Err(ready!(this.poll_refusal(context)))),
        };
        this.deadline = None;
        match frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref()) {
            Some(bytes) => this.receive(bytes),
            None => this.count(0),
        }
        Poll::Ready(frame)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl<B> Drop for Limited<B> {
    fn drop(&mut self) {
        self.count(0);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt as _, StreamExt as _, stream};
    use http_body_util::{BodyExt as _, StreamBody};
    use tonic::Code;

    use super::*;

    type Stalled = Limited<tonic::body::Body>;

    /// A request of which these pieces have arrived and were read.
    fn stall(connection: &Arc<Unfinished>, held: Held, pieces: Vec<Bytes>) -> Result<Stalled, Status> {
        let frames = stream::iter(pieces).map(|piece| Ok::<_, Status>(Frame::data(piece)));
        let body = tonic::body::Body::new(StreamBody::new(frames.chain(stream::pending())));
        let mut body = connection.limit(body, held);
        while let Some(frame) = body.frame().now_or_never() {
            frame.unwrap()?;
        }
        Ok(body)
    }

    #[tokio::test]
    async fn unfinished_requests_are_limited_per_connection_and_in_total() {
        let total = Arc::new(AtomicUsize::new(0));
        let [first, second, third] = [(); 3].map(|()| Unfinished::new(total.clone(), 1000, usize::MAX));
        let mebibyte = Bytes::from(vec![0; (1 << 20) - REQUEST_OVERHEAD_BYTES]);
        let fill = |connection| -> Vec<Stalled> {
            std::iter::from_fn(|| stall(connection, Held::UntilEndOfBody, vec![mebibyte.clone()]).ok())
                .collect()
        };
        let held = [fill(&first), fill(&second), fill(&third)];
        assert_eq!(held.each_ref().map(Vec::len), [256, 128, 0]);
        assert!(stall(&third, Held::UntilEndOfBody, vec![vec![0; 50_000].into()]).is_ok());
        drop(held);
        assert_eq!(total.load(Relaxed), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_may_be_silent_between_messages_but_not_within_one() {
        let connection = Unfinished::new(Arc::default(), 1000, usize::MAX);
        let messages = b"\0\0\0\0\x03one\0\0\0\0\0\0\0\0\0\x02ab";
        for end in 0..=messages.len() {
            let pieces = messages[..end].chunks(3).map(Bytes::copy_from_slice).collect();
            let mut body = stall(&connection, Held::UntilEndOfMessage, pieces).unwrap();
            let ended = time::timeout(2 * SILENCE_MAX, body.frame()).await.ok();
            let code = ended.map(|frame| frame.unwrap().unwrap_err().code());
            assert_eq!(code, (![0, 8, 13, 20].contains(&end)).then_some(Code::DeadlineExceeded), "{end}");
            assert_eq!(connection.size_bytes.load(Relaxed), 0);
        }
    }
}
