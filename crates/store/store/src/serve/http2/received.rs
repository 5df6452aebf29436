//! The body of a request. The client may send as much again as the server has read of it.
//!
//! `h2` keeps each unread frame apart, and ends a connection with some 30 000 small ones, long before its windows are
//! full. Clients send a frame for each lease renewal and each new watch, and these may have to wait. So the task of the
//! connection moves the frames of such a request into one buffer as they arrive.
//! Invariant: buffered bytes still count against the windows, which therefore limit the buffers.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker, ready},
};

use bytes::Bytes;
use h2::{Reason, RecvStream};
use http_body::Frame;
use parking_lot::Mutex;

use super::STREAM_WINDOW_BYTES;

pub(super) enum Received {
    /// For a call that reads its request at once, in the task of the connection.
    Direct(RecvStream),
    Collected(Arc<Mutex<Buffer>>),
}

/// Fills the buffer of a request until it has ended, or its reader is dropped.
pub(super) struct Collector(Arc<Mutex<Buffer>>);

pub(super) struct Buffer {
    /// `None`: the reader is dropped.
    stream: Option<RecvStream>,
    bytes: Vec<u8>,
    end: Option<Result<(), h2::Error>>,
    reader: Waker,
    collector: Waker,
}

impl Received {
    pub(super) fn collected(stream: RecvStream) -> (Received, Collector) {
        let buffer = Arc::new(Mutex::new(Buffer {
            stream: Some(stream),
            bytes: Vec::new(),
            end: None,
            reader: Waker::noop().clone(),
            collector: Waker::noop().clone(),
        }));
        (Received::Collected(buffer.clone()), Collector(buffer))
    }
}

impl http_body::Body for Received {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        match self.get_mut() {
            Received::Direct(stream) => {
                let Some(bytes) = ready!(stream.poll_data(context)?) else { return Poll::Ready(None) };
                stream.flow_control().release_capacity(bytes.len())?;
                Poll::Ready(Some(Ok(Frame::data(bytes))))
            }
            Received::Collected(buffer) => {
                let mut buffer = buffer.lock();
                if !buffer.bytes.is_empty() {
                    return Poll::Ready(Some(buffer.take().map(Frame::data)));
                }
                if let Some(end) = &mut buffer.end {
                    return Poll::Ready(std::mem::replace(end, Ok(())).err().map(Err));
                }
                buffer.reader.clone_from(context.waker());
                Poll::Pending
            }
        }
    }
}

impl Drop for Received {
    fn drop(&mut self) {
        if let Received::Collected(buffer) = self {
            let mut buffer = buffer.lock();
            // Other streams need the window of the connection.
            let _unread = buffer.take();
            buffer.stream = None;
            buffer.collector.wake_by_ref();
        }
    }
}

impl Buffer {
    fn take(&mut self) -> Result<Bytes, h2::Error> {
        if let Some(stream) = &mut self.stream {
            stream.flow_control().release_capacity(self.bytes.len())?;
        }
        Ok(std::mem::take(&mut self.bytes).into())
    }
}

impl Future for Collector {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let buffer = &mut *self.0.lock();
        let Some(stream) = &mut buffer.stream else { return Poll::Ready(()) };
        buffer.collector.clone_from(context.waker());

        while buffer.end.is_none() {
            match ready!(stream.poll_data(context)) {
                Some(Ok(bytes)) => buffer.bytes.extend_from_slice(&bytes),
                Some(Err(error)) => buffer.end = Some(Err(error)),
                None => buffer.end = Some(Ok(())),
            }
            debug_assert!(buffer.bytes.len() <= STREAM_WINDOW_BYTES as usize, "the window limits the buffer");
            buffer.reader.wake_by_ref();
        }
        Poll::Ready(())
    }
}

impl Drop for Collector {
    fn drop(&mut self) {
        // Without an end, the connection is gone.
        let mut buffer = self.0.lock();
        buffer.end.get_or_insert_with(|| Err(Reason::CONNECT_ERROR.into()));
        buffer.reader.wake_by_ref();
    }
}
