//! Reads a client's first TLS records before rustls does, to recognize plain HTTP and to hide an invalid server name.
//!
//! Invariant: no byte is added or removed, and at most one record is held back.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::Io;

/// Source of these numbers: RFC 8446, section 5.1.
const HEADER_BYTES: usize = 5;
const PAYLOAD_BYTES_MAX: usize = 16 * 1024;
const CHANGE_CIPHER_SPEC: u8 = 20;
const HANDSHAKE: u8 = 22;

pub struct HelloFilter<S> {
    stream: S,
    record: Vec<u8>,
    /// Whether `record` has been inspected and is being passed on.
    is_inspected: bool,
    /// After a HelloRetryRequest, a client sends its invalid name again.
    expects_hello: bool,
}

impl<S: Io> HelloFilter<S> {
    pub(super) fn new(stream: S) -> HelloFilter<S> {
        HelloFilter { stream, record: Vec::new(), is_inspected: false, expects_hello: true }
    }

    pub(super) async fn is_plain_http(&mut self) -> io::Result<bool> {
        poll_fn(|context| self.poll_fill(context, HEADER_BYTES)).await?;
        Ok(self.record.get(..3).is_some_and(|method| method.iter().all(u8::is_ascii_uppercase)))
    }

    /// Reads until `record` has this size or the stream ends.
    fn poll_fill(&mut self, context: &mut Context<'_>, size_bytes: usize) -> Poll<io::Result<()>> {
        while self.record.len() < size_bytes {
            let mut bytes = vec![0; size_bytes - self.record.len()];
            let mut buffer = ReadBuf::new(&mut bytes);
            ready!(Pin::new(&mut self.stream).poll_read(context, &mut buffer))?;
            if buffer.filled().is_empty() {
                break;
            }
            self.record.extend_from_slice(buffer.filled());
        }
        Poll::Ready(Ok(()))
    }

    /// Inspects the next record. Returns whether a ClientHello with an invalid name may follow it.
    fn poll_inspect(&mut self, context: &mut Context<'_>) -> Poll<io::Result<bool>> {
        ready!(self.poll_fill(context, HEADER_BYTES))?;
        let [kind @ (HANDSHAKE | CHANGE_CIPHER_SPEC), 3, _, high, low, ..] = self.record[..] else {
            return Poll::Ready(Ok(false));
        };
        let payload_bytes = usize::from(u16::from_be_bytes([high, low]));
        if payload_bytes > PAYLOAD_BYTES_MAX {
            return Poll::Ready(Ok(false));
        }

        ready!(self.poll_fill(context, HEADER_BYTES + payload_bytes))?;
        let payload = &mut self.record[HEADER_BYTES..];
        Poll::Ready(Ok(kind == CHANGE_CIPHER_SPEC || certificates::hide_invalid_server_name(payload)))
    }
}

impl<S: Io> AsyncRead for HelloFilter<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.is_inspected {
            if !self.expects_hello {
                return Pin::new(&mut self.stream).poll_read(context, buffer);
            }
            self.expects_hello = ready!(self.poll_inspect(context))?;
        }

        let count = self.record.len().min(buffer.remaining());
        buffer.put_slice(&self.record[..count]);
        self.record = self.record[count..].to_vec();
        self.is_inspected = !self.record.is_empty();
        Poll::Ready(Ok(()))
    }
}

impl<S: Io> AsyncWrite for HelloFilter<S> {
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
