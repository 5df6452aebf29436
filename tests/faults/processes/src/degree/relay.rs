//! A TCP proxy in front of a member's peer port.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

const READ_SIZE_BYTES: usize = 64 << 10;
const READS_UNDER_WAY_MAX: usize = 1_024;

/// What the proxy does to a connection.
#[derive(Clone, Copy)]
pub(super) struct Passage {
    pub one_way: Duration,
    /// Otherwise both directions end when one does, as with many proxies.
    pub passes_half_close: bool,
}

/// Runs until it is dropped, which ends its connections.
pub(super) async fn serve(listener: TcpListener, target: String, passage: Passage) {
    let mut connections = JoinSet::new();
    while let Ok((near, _)) = listener.accept().await {
        connections.spawn(pass(near, target.clone(), passage));
        while connections.try_join_next().is_some() {}
    }
}

async fn pass(near: TcpStream, target: String, passage: Passage) -> io::Result<()> {
    // The round trip of TCP's handshake.
    sleep(2 * passage.one_way).await;
    let far = TcpStream::connect(target).await?;
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    let ((near_reading, near_writing), (far_reading, far_writing)) = (near.into_split(), far.into_split());
    tokio::try_join!(carry(near_reading, far_writing, passage), carry(far_reading, near_writing, passage))?;
    Ok(())
}

/// One direction. An error ends both.
async fn carry(mut reading: OwnedReadHalf, mut writing: OwnedWriteHalf, passage: Passage) -> io::Result<()> {
    let (queue, mut queued) = mpsc::channel(READS_UNDER_WAY_MAX);
    let taking = async move {
        let mut buffer = vec![0; READ_SIZE_BYTES];
        while let Ok(size @ 1..) = reading.read(&mut buffer).await
            && queue.send((Instant::now() + passage.one_way, buffer[..size].to_vec())).await.is_ok()
        {}
        io::Result::Ok(())
    };
    let giving = async {
        while let Some((due, bytes)) = queued.recv().await {
            if !passage.one_way.is_zero() {
                sleep_until(due).await;
            }
            writing.write_all(&bytes).await?;
        }
        if passage.passes_half_close {
            writing.shutdown().await
        } else {
            Err(io::ErrorKind::BrokenPipe.into())
        }
    };
    tokio::try_join!(taking, giving).map(drop)
}
