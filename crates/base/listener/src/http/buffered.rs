//! Collects what a connection writes, and sends it at once.
//!
//! hyper flushes the stream after each DATA frame of HTTP/2. With TLS, each flush costs a record and a system call,
//! which is more than the rest of a small response or of a watch event. Here a flush does nothing: after hyper has done
//! all that it can do for now, the connection's task sends everything together. Invariants: at most `WAITING_BYTES_MAX`
//! and one write of hyper wait; above this hyper waits for the client. After an upgrade of the protocol, writes are
//! sent as they come.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

const WAITING_BYTES_MAX: usize = 64 * 1024;
/// Larger writes are not copied if nothing waits before them.
const COPIED_BYTES_MAX: usize = 32 * 1024;
/// Most responses fit into it.
const BUFFER_BYTES_MIN: usize = 8 * 1024;

/// The stream for hyper.
pub(super) struct Buffered<S>(Arc<Mutex<Inner<S>>>);

/// Sends what hyper has written.
pub(super) struct Sender<S>(Arc<Mutex<Inner<S>>>);

struct Inner<S> {
    stream: S,
    waiting: Vec<u8>,
    /// How much of `waiting` was sent.
    sent: usize,
    is_buffering: bool,
    /// Whether the client has not taken all output.
    is_blocked: bool,
}

pub(super) fn buffered<S>(stream: S) -> (Buffered<S>, Sender<S>) {
    let inner = Inner { stream, waiting: Vec::new(), sent: 0, is_buffering: true, is_blocked: false };
    let inner = Arc::new(Mutex::new(inner));
    (Buffered(inner.clone()), Sender(inner))
}

impl<S: AsyncWrite + Unpin> Sender<S> {
    /// Call it after each poll of hyper's connection. Pending: the task is woken when the client takes more.
    pub(super) fn poll_send(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut inner = self.0.lock();
        let sent = inner.poll_flush(context);
        inner.is_blocked = sent.is_pending();
        sent
    }

    /// Call it after hyper has returned. From then on only the users of an upgraded protocol write to the stream.
    pub(super) fn release(&self) {
        self.0.lock().is_buffering = false;
    }

    pub(super) fn is_blocked(&self) -> bool {
        self.0.lock().is_blocked
    }

    /// Returns the stream, unless hyper has passed it on.
    pub(super) fn into_stream(self) -> Option<Buffered<S>> {
        (Arc::strong_count(&self.0) == 1).then_some(Buffered(self.0))
    }
}

impl<S: AsyncWrite + Unpin> Inner<S> {
    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.sent < self.waiting.len() {
            match ready!(Pin::new(&mut self.stream).poll_write(context, &self.waiting[self.sent..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => self.sent += count,
            }
        }
        // An idle connection keeps no buffer.
        (self.waiting, self.sent) = (Vec::new(), 0);
        Poll::Ready(Ok(()))
    }

    fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send(context))?;
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_write(&mut self, context: &mut Context<'_>, parts: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        let size_bytes: usize = parts.iter().map(|part| part.len()).sum();
        if !self.is_buffering || self.waiting.len() >= WAITING_BYTES_MAX {
            ready!(self.poll_send(context))?;
        }
        if !self.is_buffering || size_bytes > COPIED_BYTES_MAX && self.waiting.is_empty() {
            return Pin::new(&mut self.stream).poll_write_vectored(context, parts);
        }
        self.waiting.reserve(size_bytes.max(BUFFER_BYTES_MIN));
        parts.iter().for_each(|part| self.waiting.extend_from_slice(part));
        Poll::Ready(Ok(size_bytes))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Buffered<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.0.lock().poll_write(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.0.lock().poll_write(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut inner = self.0.lock();
        if inner.is_buffering { Poll::Ready(Ok(())) } else { inner.poll_flush(context) }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut inner = self.0.lock();
        ready!(inner.poll_flush(context))?;
        Pin::new(&mut inner.stream).poll_shutdown(context)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Buffered<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut inner = self.0.lock();
        if !inner.is_buffering && !inner.waiting.is_empty() {
            // The client answers to what waits. If it does not take it yet, its next bytes can still be read.
            let _ = inner.poll_flush(context)?;
        }
        Pin::new(&mut inner.stream).poll_read(context, buffer)
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};

    use super::*;

    async fn sent(sender: &Sender<DuplexStream>) {
        poll_fn(|context| sender.poll_send(context)).await.unwrap();
    }

    #[tokio::test]
    async fn writes_are_sent_together_in_their_order() {
        let (ours, mut client) = tokio::io::duplex(1 << 20);
        let (mut stream, sender) = buffered(ours);
        let mut expected = Vec::new();
        for (byte, length) in [(b'a', 10), (b'b', 1), (b'c', COPIED_BYTES_MAX + 1), (b'd', 3)] {
            let part = vec![byte; length];
            stream.write_all(&part).await.unwrap();
            stream.flush().await.unwrap();
            expected.extend(part);
        }
        let mut received = vec![0; expected.len()];
        let nothing = tokio::time::timeout(std::time::Duration::ZERO, client.read(&mut received)).await;
        assert!(nothing.is_err(), "nothing is sent before the task says so");
        sent(&sender).await;
        client.read_exact(&mut received).await.unwrap();
        assert!(received == expected);
        assert_eq!(sender.0.lock().waiting.capacity(), 0);
    }

    #[tokio::test]
    async fn a_client_that_does_not_read_stops_the_writer() {
        let (ours, mut client) = tokio::io::duplex(100);
        let (mut stream, sender) = buffered(ours);
        let part = vec![7; 1_000];
        let mut written = 0;
        while let Poll::Ready(count) = futures_util::poll!(Box::pin(stream.write(&part))) {
            written += count.unwrap();
            assert!(written <= 2 * WAITING_BYTES_MAX);
        }
        assert!(written >= WAITING_BYTES_MAX);
        let reading = tokio::spawn(async move {
            let mut received = vec![0; written];
            client.read_exact(&mut received).await.map(|_| received)
        });
        sent(&sender).await;
        assert!(reading.await.unwrap().unwrap().iter().all(|byte| *byte == 7));
    }

    #[tokio::test]
    async fn after_an_upgrade_nothing_waits_for_the_connection() {
        let (ours, mut client) = tokio::io::duplex(100);
        let (mut stream, sender) = buffered(ours);
        stream.write_all(b"switching").await.unwrap();
        sender.release();
        stream.write_all(b", hello").await.unwrap();
        stream.flush().await.unwrap();
        let mut received = [0; 16];
        client.read_exact(&mut received).await.unwrap();
        assert_eq!(&received, b"switching, hello");
    }
}
