//! Tells HTTP/2 from HTTP/1.1 by the first bytes of a connection.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};

use super::http2::PREFACE;

pub(super) enum Protocol {
    Http2,
    /// The bytes that were read.
    Other(Vec<u8>),
}

/// Reads until it is clear whether the client speaks HTTP/2.
pub(super) async fn detect(client: &mut (impl AsyncRead + Unpin)) -> io::Result<Protocol> {
    let (mut prefix, mut count) = ([0; PREFACE.len()], 0);
    while count < PREFACE.len() && PREFACE.starts_with(&prefix[..count]) {
        match client.read(&mut prefix[count..]).await? {
            0 => break,
            read => count += read,
        }
    }
    Ok(if prefix == *PREFACE { Protocol::Http2 } else { Protocol::Other(prefix[..count].to_vec()) })
}

/// A connection whose first bytes were read already.
pub(super) struct Rewind<S> {
    pub prefix: Vec<u8>,
    pub stream: S,
    /// Counts the connection as open. It is kept here, because a websocket takes the socket away from the connection's
    /// task.
    pub _place: Option<Arc<()>>,
}

impl<S: AsyncRead + Unpin> AsyncRead for Rewind<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.prefix.is_empty() {
            return Pin::new(&mut self.stream).poll_read(context, buffer);
        }
        let count = self.prefix.len().min(buffer.remaining());
        buffer.put_slice(&self.prefix[..count]);
        self.prefix.drain(..count);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Rewind<S> {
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
