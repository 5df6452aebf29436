//! Keeps an exchange open until hyper has written the last chunk of its response, not merely queued it.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use http_body::{Frame, SizeHint};

use super::activity::Exchange;
use super::{Body, BoxError};

/// HTTP/2 queues a chunk of any size, and a response that is queued completely can no longer be aborted.
const CHUNK_BYTES_MAX: usize = 256 * 1024;

pub(super) struct TrackedBody {
    body: Body,
    /// This is the rest of a frame that was too large for one chunk.
    rest: Bytes,
    exchange: Arc<Exchange>,
}

pub(super) struct Chunk {
    bytes: Bytes,
    _exchange: Arc<Exchange>,
}

impl TrackedBody {
    pub(super) fn new(body: Body, exchange: Exchange) -> TrackedBody {
        TrackedBody { body, rest: Bytes::new(), exchange: Arc::new(exchange) }
    }

    fn cut_chunk(&mut self, mut bytes: Bytes) -> Chunk {
        if bytes.len() > CHUNK_BYTES_MAX {
            self.rest = bytes.split_off(CHUNK_BYTES_MAX);
        }
        Chunk { bytes, _exchange: self.exchange.clone() }
    }
}

impl http_body::Body for TrackedBody {
    type Data = Chunk;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Chunk>, BoxError>>> {
        let frame = match self.rest.is_empty() {
            true => ready!(Pin::new(&mut self.body).poll_frame(context)?),
            false => Some(Frame::data(std::mem::take(&mut self.rest))),
        };
        Poll::Ready(frame.map(|frame| Ok(frame.map_data(|bytes| self.cut_chunk(bytes)))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let exact = self.body.size_hint().exact();
        exact.map_or_else(SizeHint::new, |bytes| SizeHint::with_exact(bytes + self.rest.len() as u64))
    }
}

impl Buf for Chunk {
    fn remaining(&self) -> usize {
        self.bytes.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.bytes
    }

    fn advance(&mut self, count: usize) {
        self.bytes.advance(count);
    }
}
