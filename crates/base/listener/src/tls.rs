//! The server's side of TLS handshakes, limited in number and time.

mod hello;
mod order;
mod slots;

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use rustls::ServerConfig;
use rustls::server::Acceptor;
use tokio::io::AsyncWriteExt as _;
use tokio::time::timeout;
use tokio_rustls::LazyConfigAcceptor;

use self::hello::HelloFilter;
use self::order::{Order, Ticket};
use self::slots::{Slot, Slots};
use crate::Io;
use crate::socket::discard_input;

/// client-go gives up after this time, so a later signature would be wasted.
const TURN_TIMEOUT: Duration = Duration::from_secs(10);
/// This is Go's response, which users search for.
const PLAIN_HTTP_RESPONSE: &[u8] =
    b"HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n";

pub type TlsStream<S> = tokio_rustls::server::TlsStream<HelloFilter<S>>;

#[derive(Clone, Copy)]
pub struct HandshakeLimits {
    timeout: Duration,
    /// Each unfinished handshake takes some tens of kilobytes.
    unfinished_max: usize,
    answers_plain_http: bool,
}

impl HandshakeLimits {
    /// Source of the timeout: etcd client/pkg/transport/listener_tls.go.
    pub const ETCD: HandshakeLimits =
        HandshakeLimits { timeout: Duration::from_secs(10), unfinished_max: 1000, answers_plain_http: false };
    /// Go takes the timeout of request headers. All nodes of a large cluster may wait for their turn at once.
    pub const KUBERNETES: HandshakeLimits = HandshakeLimits {
        timeout: Duration::from_secs(32),
        unfinished_max: 50_000,
        answers_plain_http: true,
    };
}

/// The handshakes of one server.
pub struct Handshakes {
    limits: HandshakeLimits,
    slots: Arc<Slots>,
    order: Order,
}

/// The permission for one handshake. Until it is dropped, it counts as a connection of the client's address.
pub struct Handshake {
    limits: HandshakeLimits,
    slot: Option<Slot>,
    ticket: Ticket,
}

impl Handshakes {
    pub fn new(limits: HandshakeLimits) -> Handshakes {
        Handshakes { limits, slots: Slots::new(limits.unfinished_max), order: Order::default() }
    }

    /// Waits while too many handshakes are unfinished.
    pub async fn admit(&self, client: IpAddr, server: Option<IpAddr>) -> Handshake {
        let slot = self.slots.begin().await;
        Handshake { limits: self.limits, slot, ticket: self.order.ticket(client, server) }
    }
}

impl Handshake {
    pub async fn run<S: Io>(&mut self, stream: S, tls: Arc<ServerConfig>) -> io::Result<TlsStream<S>> {
        let slot = self.slot.take();
        // Boxed, so that an established connection does not keep this memory.
        self.enforce_limits(slot.as_ref(), Box::pin(self.exchange_keys(stream, tls))).await
    }

    /// Runs a step that comes before the handshake, under the same limits.
    pub async fn prepare<T>(&self, step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        self.enforce_limits(self.slot.as_ref(), step).await
    }

    async fn enforce_limits<T>(
        &self,
        slot: Option<&Slot>,
        step: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        let evicted = futures_util::future::OptionFuture::from(slot.map(Slot::evicted));
        tokio::select! {
            result = timeout(self.limits.timeout, step) => {
                result.map_err(|_| io::Error::other("TLS handshake took too long"))?
            }
            Some(()) = evicted => Err(io::Error::other("too many TLS handshakes at once")),
        }
    }

    async fn exchange_keys<S: Io>(&self, stream: S, tls: Arc<ServerConfig>) -> io::Result<TlsStream<S>> {
        let mut stream = HelloFilter::new(stream);
        if self.limits.answers_plain_http && stream.is_plain_http().await? {
            stream.write_all(PLAIN_HTTP_RESPONSE).await?;
            stream.shutdown().await?;
            discard_input(&mut stream).await;
            return Err(io::Error::other("client sent an HTTP request to an HTTPS server"));
        }
        let hello = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;

        let turn = timeout(TURN_TIMEOUT, self.ticket.turn()).await?;
        // This call computes the keys and the signature.
        let rest = hello.into_stream(tls);
        drop(turn);

        rest.await
    }
}
