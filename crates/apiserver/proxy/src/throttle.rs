//! `--max-connection-bytes-per-sec`: limits each direction of an upgraded connection.

use std::io;
use std::num::NonZeroU64;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep};

/// The limit is applied to this many parts of a second, so that data flows evenly.
const PARTS_PER_S: u64 = 10;

pub(crate) struct Throttled<S> {
    stream: S,
    reads: Option<Pace>,
    writes: Option<Pace>,
}

struct Pace {
    bytes_per_s: NonZeroU64,
    /// Ends when the bytes so far are within the limit.
    pause: Pin<Box<Sleep>>,
}

impl<S> Throttled<S> {
    pub(crate) fn new(stream: S, bytes_per_s_max: Option<NonZeroU64>) -> Throttled<S> {
        let pace = |bytes_per_s| Pace { bytes_per_s, pause: Box::pin(tokio::time::sleep(Duration::ZERO)) };
        Throttled { stream, reads: bytes_per_s_max.map(pace), writes: bytes_per_s_max.map(pace) }
    }
}

impl Pace {
    /// How many of `wanted` bytes may pass now.
    fn poll_allowed(&mut self, context: &mut Context<'_>, wanted: usize) -> Poll<usize> {
        if self.pause.deadline() > Instant::now() {
            ready!(self.pause.as_mut().poll(context));
        }
        let part = self.bytes_per_s.get().div_ceil(PARTS_PER_S);
        Poll::Ready(wanted.min(usize::try_from(part).unwrap_or(usize::MAX)))
    }

    fn count(&mut self, bytes: usize) {
        let cost = Duration::from_secs_f64(bytes as f64 / self.bytes_per_s.get() as f64);
        // A timer fires late; that time is not lost, up to one part.
        let earliest = Instant::now() - Duration::from_millis(1000 / PARTS_PER_S);
        let due = self.pause.deadline().max(earliest) + cost;
        self.pause.as_mut().reset(due);
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Throttled<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Throttled { stream, reads, .. } = self.get_mut();
        let Some(pace) = reads else { return Pin::new(stream).poll_read(context, buffer) };
        let allowed = ready!(pace.poll_allowed(context, buffer.remaining()));
        let mut part = ReadBuf::new(buffer.initialize_unfilled_to(allowed));
        ready!(Pin::new(stream).poll_read(context, &mut part))?;
        let bytes = part.filled().len();
        buffer.advance(bytes);
        pace.count(bytes);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Throttled<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        let Throttled { stream, writes, .. } = self.get_mut();
        let Some(pace) = writes else { return Pin::new(stream).poll_write(context, data) };
        let allowed = ready!(pace.poll_allowed(context, data.len()));
        let bytes = ready!(Pin::new(stream).poll_write(context, &data[..allowed]))?;
        pace.count(bytes);
        Poll::Ready(Ok(bytes))
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    /// The clock of this test is simulated.
    #[tokio::test(start_paused = true)]
    async fn both_directions_keep_to_the_limit() {
        let (near, mut far) = tokio::io::duplex(1 << 16);
        let mut near = Throttled::new(near, NonZeroU64::new(1000));
        let began = Instant::now();
        near.write_all(&[7; 5500]).await.unwrap();
        assert_eq!(began.elapsed().as_secs(), 5);
        far.write_all(&[8; 3000]).await.unwrap();
        let mut read = [0; 3000];
        near.read_exact(&mut read).await.unwrap();
        assert_eq!((began.elapsed().as_secs(), read), (8, [8; 3000]));
    }
}
