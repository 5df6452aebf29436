//! Direct streams: frames between two members on a connection of their own, without gRPC.
//!
//! Every write waits for log entries, their acknowledgements and forwarded proposals. Here the task that makes a
//! message also writes it to the socket, and the task that needs it reads it. HTTP/2 has a task of its own in between.
//! A member asks its peer for a stream by the gRPC call `Direct`. If the peer's build does not know this call, the two
//! members use gRPC streams.
//!
//! Not here: what the frames contain (codec.rs), which members may open a stream (peer_server/checks.rs).

use std::collections::BTreeMap;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{FutureExt as _, SinkExt, Stream, StreamExt as _, stream};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::{Instant, MissedTickBehavior, interval_at, timeout};
use tokio_util::codec::{FramedRead, FramedWrite, LengthDelimitedCodec};

use super::connect::{Connector, Metered};
use crate::codec::FRAME_SIZE_BYTES_MAX;
use crate::planted::{self, Bug};

/// The first bytes of the connection, before the stream's ticket. HTTP/2 begins otherwise.
pub(crate) const GREETING: &[u8; 8] = b"binnacle";
/// Frames are collected up to this size before they are written.
const WRITE_SIZE_BYTES: usize = 64 * 1024;
/// Time between empty frames. It is below every `dead_after`, as members may have different election timeouts.
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(500);
/// A peer connects at once after it got its ticket.
const TICKET_TIME_MAX: Duration = Duration::from_secs(10);
const TICKETS_MAX: usize = 1024;
/// Shows that a ticket was accepted and, later, that the connection works.
const EMPTY_FRAME: [u8; 4] = [0; 4];

/// What the member that opens a stream sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Content {
    /// A leader's append requests.
    Entries,
    /// Proposals of a follower's clients.
    Proposals,
    /// A leader's snapshot (snapshot.rs).
    Snapshot,
    /// Nothing: the other member uses the connection as if it had opened it (reverse.rs).
    Reverse,
}

impl Content {
    pub(crate) fn bytes(self) -> Bytes {
        Bytes::from_static(match self {
            Content::Entries => &[0],
            Content::Proposals => &[1],
            Content::Snapshot => &[2],
            Content::Reverse => &[3],
        })
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Option<Content> {
        match bytes {
            [0] => Some(Content::Entries),
            [1] => Some(Content::Proposals),
            [2] => Some(Content::Snapshot),
            [3] => Some(Content::Reverse),
            _ => None,
        }
    }
}

/// The streams that this member expects, by ticket.
#[derive(Default)]
pub(crate) struct Tickets {
    issued: Mutex<BTreeMap<u64, Ticket>>,
}

pub(crate) struct Ticket {
    pub from: u64,
    pub content: Content,
    at: Instant,
}

impl Tickets {
    /// `None` if too many peers have asked for streams without opening them.
    pub(crate) fn issue(&self, from: u64, content: Content) -> Option<u64> {
        let mut issued = self.issued.lock();
        issued.retain(|_, ticket| ticket.at.elapsed() < TICKET_TIME_MAX);
        if issued.len() >= TICKETS_MAX {
            return None;
        }
        let number = rand::random();
        issued.insert(number, Ticket { from, content, at: Instant::now() });
        Some(number)
    }

    fn take(&self, number: u64) -> Option<Ticket> {
        self.issued.lock().remove(&number).filter(|ticket| ticket.at.elapsed() < TICKET_TIME_MAX)
    }

    /// Reads and answers the ticket of a stream that a peer has opened.
    pub(crate) async fn receive(&self, stream: &mut Metered) -> Option<Ticket> {
        let number = timeout(TICKET_TIME_MAX, stream.read_u64_le()).await.ok()?.ok()?;
        let ticket = self.take(number)?;
        stream.write_all(&EMPTY_FRAME).await.ok()?;
        Some(ticket)
    }
}

/// Connects for the stream with this ticket.
pub(crate) async fn open(connector: &Connector, ticket: u64) -> io::Result<Metered> {
    present(connector.connect_again().await?, ticket, connector.dead_after()).await
}

/// Presents the ticket on a new connection.
pub(super) async fn present(mut stream: Metered, ticket: u64, dead_after: Duration) -> io::Result<Metered> {
    stream.write_all(&begin(ticket)).await?;
    let mut answer = EMPTY_FRAME;
    timeout(dead_after, stream.read_exact(&mut answer)).await??;
    if answer != EMPTY_FRAME {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "the ticket was not accepted"));
    }
    Ok(stream)
}

fn begin(ticket: u64) -> [u8; 16] {
    let mut bytes = [0; 16];
    bytes[..8].copy_from_slice(GREETING);
    bytes[8..].copy_from_slice(&ticket.to_le_bytes());
    bytes
}

fn codec() -> LengthDelimitedCodec {
    LengthDelimitedCodec::builder().little_endian().max_frame_length(FRAME_SIZE_BYTES_MAX).new_codec()
}

/// Sends until `payloads` ends. In between it sends empty frames, so that the peer knows that the connection works.
pub(crate) async fn send_all(
    half: impl AsyncWrite + Unpin,
    payloads: impl Stream<Item = Bytes>,
) -> io::Result<()> {
    let mut out = FramedWrite::new(half, codec());
    out.set_backpressure_boundary(WRITE_SIZE_BYTES);
    let mut payloads = pin!(payloads.fuse());
    let mut ticks = interval_at(Instant::now() + KEEPALIVE_INTERVAL, KEEPALIVE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let next = tokio::select! {
            biased;
            next = payloads.next() => next,
            _ = ticks.tick() => Some(Bytes::new()),
        };
        let Some(next) = next else { return SinkExt::<Bytes>::close(&mut out).await };
        out.feed(next).await?;
        while let Some(Some(next)) = payloads.next().now_or_never() {
            out.feed(next).await?;
        }
        SinkExt::<Bytes>::flush(&mut out).await?;
    }
}

/// The payloads that arrive until the peer closes the stream. It is an error if no byte arrives for too long; a
/// frame may take any time.
pub(crate) fn receive(
    half: impl AsyncRead + Unpin + Send,
    dead_after: Duration,
) -> impl Stream<Item = io::Result<Bytes>> + Unpin + Send {
    let payloads = stream::unfold(FramedRead::new(half, codec()), move |mut frames| async move {
        let payload = loop {
            let received = frames.read_buffer().len();
            match timeout(dead_after * 3 / 2, frames.next()).await {
                Ok(Some(Ok(payload))) if payload.is_empty() => {}
                Ok(payload) => break payload?.map(bytes::BytesMut::freeze),
                Err(_) if frames.read_buffer().len() != received && !planted::is(Bug::WholeFrameTimesOut) => {
                }
                Err(_) => break Err(io::Error::new(io::ErrorKind::TimedOut, "the peer is silent")),
            }
        };
        Some((payload, frames))
    });
    Box::pin(payloads.fuse())
}

/// Sends `payloads` and returns what arrives, both in the caller's task. It is an error if the peer closes the stream
/// before all is sent.
pub(crate) fn exchange(
    stream: Metered,
    payloads: impl Stream<Item = Bytes> + Send,
    dead_after: Duration,
) -> impl Stream<Item = io::Result<Bytes>> + Send {
    let (reading, writing) = tokio::io::split(stream);
    let all_sent = Arc::new(AtomicBool::new(false));
    let at_end = all_sent.clone();
    let sending = stream::once(async move {
        let sent = send_all(writing, payloads).await;
        all_sent.store(sent.is_ok(), Ordering::Relaxed);
        sent
    });
    let closed = stream::once(async move {
        let early = io::Error::new(io::ErrorKind::UnexpectedEof, "the peer closed the connection");
        if at_end.load(Ordering::Relaxed) { Ok(()) } else { Err(early) }
    });
    let failures = |end: io::Result<()>| std::future::ready(end.err().map(Err));
    let received = receive(reading, dead_after).chain(closed.filter_map(failures));
    stream::select(sending.filter_map(failures), received)
}

#[cfg(test)]
mod tests {
    use tokio::io::DuplexStream;
    use tokio::time::sleep;

    use super::*;
    use crate::environment::Stream as Socket;

    const DEAD_AFTER: Duration = Duration::from_secs(1);

    fn pair() -> (Metered, DuplexStream) {
        let (here, there) = tokio::io::duplex(1024);
        (Metered::new(Socket::new(here), Arc::default()), there)
    }

    fn payloads(texts: &[&'static str]) -> impl Stream<Item = Bytes> + Send + use<> {
        stream::iter(texts.iter().map(|text| Bytes::from_static(text.as_bytes())).collect::<Vec<_>>())
    }

    /// Payloads until the end, and the kind of the error.
    async fn texts(received: impl Stream<Item = io::Result<Bytes>>) -> (Vec<String>, Option<io::ErrorKind>) {
        let mut received = pin!(received);
        let mut texts = Vec::new();
        while let Some(payload) = received.next().await {
            match payload {
                Ok(payload) => texts.push(String::from_utf8(payload.to_vec()).unwrap()),
                Err(error) => return (texts, Some(error.kind())),
            }
        }
        (texts, None)
    }

    /// docs/internals/formats.md, `## Peer messages`.
    #[tokio::test(start_paused = true)]
    async fn a_stream_has_the_documented_bytes() {
        let mut sent = Vec::new();
        send_all(&mut sent, payloads(&["ab", "c"])).await.unwrap();
        assert_eq!(sent, b"\x02\0\0\0ab\x01\0\0\0c");
        assert_eq!(begin(0x0102), *b"binnacle\x02\x01\0\0\0\0\0\0");
        assert_eq!([Content::Entries.bytes(), Content::Proposals.bytes()], [&b"\0"[..], b"\x01"]);
    }

    #[tokio::test(start_paused = true)]
    async fn both_members_send_and_receive_until_all_is_sent() {
        let (here, there) = pair();
        let long: &'static str = "x".repeat(100_000).leak();
        let asked = exchange(here, payloads(&["a", "b", long]), DEAD_AFTER);
        let serving = tokio::spawn(async move {
            let (reading, writing) = tokio::io::split(there);
            let answers = receive(reading, DEAD_AFTER).map(|payload| payload.unwrap().slice(..1));
            send_all(writing, answers).await
        });
        assert_eq!(texts(asked).await, (vec!["a".to_owned(), "b".to_owned(), "x".to_owned()], None));
        serving.await.unwrap().unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_quiet_stream_stays_open_but_a_silent_peer_ends_it() {
        let (here, there) = pair();
        let asked = tokio::spawn(texts(exchange(here, stream::pending(), DEAD_AFTER)));
        let (reading, writing) = tokio::io::split(there);
        let quiet = tokio::spawn(send_all(writing, stream::pending()));
        sleep(60 * DEAD_AFTER).await;
        assert!(!asked.is_finished());
        quiet.abort();
        let begin = Instant::now();
        assert_eq!(asked.await.unwrap(), (Vec::new(), Some(io::ErrorKind::TimedOut)));
        assert!(begin.elapsed() <= 2 * DEAD_AFTER);
        drop(reading);
    }

    #[tokio::test(start_paused = true)]
    async fn a_frame_may_take_long_while_its_bytes_arrive() {
        let (here, mut there) = pair();
        let received = tokio::spawn(texts(receive(here, DEAD_AFTER)));
        for byte in b"\x0a\0\0\0slow frame\x02\0\0\0a" {
            there.write_u8(*byte).await.unwrap();
            sleep(DEAD_AFTER).await;
        }
        assert_eq!(received.await.unwrap(), (vec!["slow frame".to_owned()], Some(io::ErrorKind::TimedOut)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_peer_that_closes_the_stream_early_causes_an_error() {
        let (here, there) = pair();
        let asked = exchange(here, stream::pending(), DEAD_AFTER);
        send_all(there, payloads(&["a"])).await.unwrap();
        assert_eq!(texts(asked).await, (vec!["a".to_owned()], Some(io::ErrorKind::UnexpectedEof)));
    }

    fn connector(addresses: &[std::net::SocketAddr]) -> Arc<Connector> {
        let urls: Vec<_> = addresses.iter().map(|address| format!("http://{address}")).collect();
        let network = crate::environment::Environment::system().network;
        Connector::new(&network, &urls, None, DEAD_AFTER, Arc::default(), Arc::default()).unwrap()
    }

    #[tokio::test]
    async fn a_stream_is_open_only_after_the_ticket_is_accepted() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let connector = connector(&[listener.local_addr().unwrap()]);
        let proxy = b"HTTP/1.1 400 Bad Request\r\n\r\n";
        for (answer, expected) in [(&EMPTY_FRAME[..], None), (proxy, Some(io::ErrorKind::InvalidData))] {
            let opening = open(&connector, 7);
            let accepting = async {
                let (mut socket, _) = listener.accept().await.unwrap();
                let mut received = [0; 16];
                socket.read_exact(&mut received).await.unwrap();
                assert_eq!(received, begin(7));
                socket.write_all(answer).await.unwrap();
                socket
            };
            let (opened, _socket) = tokio::join!(opening, accepting);
            assert_eq!(opened.err().map(|error| error.kind()), expected);
        }
    }

    #[tokio::test]
    async fn a_stream_goes_to_the_url_that_answered_the_call() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let live = listener.local_addr().unwrap();
        let closed = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
        let connector = connector(&[closed, live, closed]);
        let mut reached = Vec::new();
        for _ in 0..4 {
            reached.push(connector.connect().await.is_ok());
        }
        assert_eq!(reached, [false, true, false, false]);
        assert!(connector.connect_again().await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn a_ticket_opens_one_stream_for_a_short_time() {
        let tickets = Tickets::default();
        let number = tickets.issue(7, Content::Proposals).unwrap();
        assert!(tickets.take(number.wrapping_add(1)).is_none());
        let ticket = tickets.take(number).unwrap();
        assert_eq!((ticket.from, ticket.content), (7, Content::Proposals));
        assert!(tickets.take(number).is_none(), "used");
        let late = tickets.issue(7, Content::Entries).unwrap();
        sleep(TICKET_TIME_MAX).await;
        assert!(tickets.take(late).is_none());
        for _ in 0..TICKETS_MAX {
            tickets.issue(7, Content::Entries).unwrap();
        }
        assert!(tickets.issue(7, Content::Entries).is_none());
        sleep(TICKET_TIME_MAX).await;
        assert!(tickets.issue(7, Content::Entries).is_some());
    }
}
