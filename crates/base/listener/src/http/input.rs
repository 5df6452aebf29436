//! Replays the bytes that told the protocol, and reports further input to the connection's `Activity`.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::activity::Activity;
use crate::Io;

pub(super) struct Input {
    stream: Box<dyn Io>,
    prefix: Vec<u8>,
    activity: Arc<Activity>,
}

impl Input {
    pub(super) fn new(stream: Box<dyn Io>, prefix: Vec<u8>, activity: Arc<Activity>) -> Input {
        Input { stream, prefix, activity }
    }
}

impl AsyncRead for Input {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let room = buffer.remaining();
        if !self.prefix.is_empty() {
            let count = self.prefix.len().min(room);
            buffer.put_slice(self.prefix.drain(..count).as_slice());
            return Poll::Ready(Ok(()));
        }

        let result = ready!(Pin::new(&mut self.stream).poll_read(context, buffer));
        if buffer.remaining() < room {
            self.activity.note_input();
        } else if self.activity.defer_end_of_input() {
            // The response or the connection's timer wakes the task.
            return Poll::Pending;
        }
        Poll::Ready(result)
    }
}

impl AsyncWrite for Input {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
