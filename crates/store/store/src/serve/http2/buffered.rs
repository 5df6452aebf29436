//! The socket as `h2` sees it: two buffers, which the connection's task fills and drains.
//!
//! `h2` alone would make a system call for every large frame, and read without end while its output is stuck.
//!
//! Invariants: the reads and writes of `h2` never touch the socket and register no waker, so the task must poll `h2`
//! again whenever `receive` or `send` returns true. An idle connection holds no large buffer.

use std::{
    future::poll_fn,
    io,
    mem::MaybeUninit,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll, ready},
};

use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::Instant,
};

use super::input::Input;

const READ_SIZE_BYTES: usize = 64 * 1024;
/// With this much output, `h2` waits until all of it is written.
const OUTPUT_SIZE_BYTES_MAX: usize = 128 * 1024;
/// A larger output buffer is freed after use.
const KEPT_SIZE_BYTES_MAX: usize = 4 * 1024;
/// The header of a GOAWAY without debug data. Its eight bytes of payload follow.
const GOAWAY_HEADER: [u8; 9] = [0, 0, 8, 7, 0, 0, 0, 0, 0];

/// One clone belongs to `h2`, the others to the task that polls it.
pub(super) struct Buffered<S>(Arc<Mutex<Buffers<S>>>);

struct Buffers<S> {
    socket: S,
    input: Input,
    received_at: Instant,
    is_at_end: bool,
    output: Vec<u8>,
    written_bytes: usize,
    goaway_text: Option<&'static str>,
}

impl<S> Clone for Buffered<S> {
    fn clone(&self) -> Buffered<S> {
        Buffered(self.0.clone())
    }
}

impl<S> Buffered<S> {
    /// The client's preface has been read from `socket`.
    pub(super) fn new(socket: S) -> Buffered<S> {
        Buffered(Arc::new(Mutex::new(Buffers {
            socket,
            input: Input::after_preface(),
            received_at: Instant::now(),
            is_at_end: false,
            output: Vec::new(),
            written_bytes: 0,
            goaway_text: None,
        })))
    }

    /// When the client last sent anything.
    pub(super) fn received_at(&self) -> Instant {
        self.0.lock().received_at
    }

    /// The client's pings since the last call.
    pub(super) fn take_pings(&self) -> usize {
        self.0.lock().input.take_pings()
    }

    /// Gives debug data to the GOAWAY with which `h2` ends the connection. `h2` has no way to set it.
    pub(super) fn explain_goaway(&self, text: &'static str) {
        self.0.lock().goaway_text = Some(text);
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Buffered<S> {
    /// Reads from the socket at most once. Returns whether `h2` has input that it can process.
    pub(super) fn receive(&self, context: &mut Context<'_>) -> io::Result<bool> {
        let buffers = &mut *self.0.lock();
        if buffers.is_full() {
            return Ok(false);
        }
        if !buffers.input.ready().is_empty() || buffers.is_at_end {
            return Ok(true);
        }
        let mut space = [const { MaybeUninit::uninit() }; READ_SIZE_BYTES];
        let mut read = ReadBuf::uninit(&mut space);
        if Pin::new(&mut buffers.socket).poll_read(context, &mut read)?.is_pending() {
            return Ok(false);
        }
        buffers.received_at = Instant::now();
        buffers.is_at_end = read.filled().is_empty();
        buffers.input.push(read.filled());
        Ok(true)
    }

    /// Writes the output to the socket. Returns whether `h2` was waiting for that.
    pub(super) fn send(&self, context: &mut Context<'_>) -> io::Result<bool> {
        let buffers = &mut *self.0.lock();
        let was_full = buffers.is_full();
        // Many calls can use up the task's budget of tokio operations. Their answers must not wait because of that.
        let writing = tokio::task::unconstrained(poll_fn(|context| buffers.poll_write(context)));
        let is_written = pin!(writing).poll(context)?.is_ready();
        if is_written && !was_full && buffers.output.capacity() > KEPT_SIZE_BYTES_MAX {
            buffers.output = Vec::new();
        }
        Ok(was_full && is_written)
    }

    /// Writes what `h2` has left when it ended, and closes the socket's sending side.
    pub(super) fn poll_close(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let buffers = &mut *self.0.lock();
        if let Some(text) = buffers.goaway_text.take()
            && let Some(goaway) = buffers.output[buffers.written_bytes..].last_chunk_mut::<17>()
            && goaway.starts_with(&GOAWAY_HEADER)
        {
            goaway[..3].copy_from_slice(&(8 + text.len() as u32).to_be_bytes()[1..]);
            buffers.output.extend_from_slice(text.as_bytes());
        }
        ready!(buffers.poll_write(context))?;
        Pin::new(&mut buffers.socket).poll_shutdown(context)
    }
}

impl<S> Buffers<S> {
    fn is_full(&self) -> bool {
        self.output.len() >= OUTPUT_SIZE_BYTES_MAX
    }
}

impl<S: AsyncWrite + Unpin> Buffers<S> {
    fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.output.is_empty() {
            return Poll::Ready(Ok(()));
        }
        while self.written_bytes < self.output.len() {
            let unwritten = &self.output[self.written_bytes..];
            match ready!(Pin::new(&mut self.socket).poll_write(context, unwritten))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written_bytes => self.written_bytes += written_bytes,
            }
        }
        ready!(Pin::new(&mut self.socket).poll_flush(context))?;
        self.output.clear();
        self.written_bytes = 0;
        Poll::Ready(Ok(()))
    }
}

impl<S> AsyncRead for Buffered<S> {
    fn poll_read(self: Pin<&mut Self>, _: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let buffers = &mut *self.0.lock();
        let ready = buffers.input.ready();
        if ready.is_empty() && !buffers.is_at_end {
            return Poll::Pending;
        }
        let size_bytes = ready.len().min(into.remaining());
        into.put_slice(&ready[..size_bytes]);
        buffers.input.consume(size_bytes);
        Poll::Ready(Ok(()))
    }
}

impl<S> AsyncWrite for Buffered<S> {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let buffers = &mut *self.0.lock();
        if buffers.is_full() {
            return Poll::Pending;
        }
        let size_bytes = bytes.len().min(OUTPUT_SIZE_BYTES_MAX);
        buffers.output.extend_from_slice(&bytes[..size_bytes]);
        Poll::Ready(Ok(size_bytes))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
