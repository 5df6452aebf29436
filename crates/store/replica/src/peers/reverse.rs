//! Reverse connections: two members work together as long as one of them can connect to the other.
//!
//! Otherwise a leader behind a closed port would keep its followers, which could neither forward writes nor read.
//!
//! Each member keeps an *offer* open at each peer: a call for a ticket that the peer answers only when it fails to
//! connect. The member then opens a connection with that ticket, and serves it as if it had accepted it.
//!
//! Invariant: a reverse connection replaces only the socket. TLS and all checks run inside it as on any other.
//! Not here: making the offers (../peer_server/offers.rs).

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep};

use super::Link;
use super::connect::Metered;
use super::direct::{self, Content};
use crate::environment::Stream;
use crate::metrics::InFlight;

/// Pause between attempts to connect while a reverse connection is awaited; the peer may just be restarting.
const REDIAL_PAUSE: Duration = Duration::from_millis(50);

/// This member's requests for reverse connections from one peer.
#[derive(Default)]
pub(crate) struct ReverseRequests {
    /// At most one for each connection of the link.
    waiting: Mutex<VecDeque<Request>>,
    added: Notify,
    open_offers: AtomicU64,
    last_offer_taken: Mutex<Option<Instant>>,
    /// Whether the last connection was a reverse one.
    is_in_use: AtomicBool,
}

struct Request {
    reply: oneshot::Sender<Stream>,
    is_sent: bool,
}

impl ReverseRequests {
    /// A socket from `dial`, or else from the peer. Fails as soon as `dial` does if the peer makes no offers.
    pub(super) async fn dial_or_request<F>(
        &self,
        dial: impl Fn() -> F,
        dead_after: Duration,
    ) -> io::Result<Stream>
    where
        F: Future<Output = io::Result<Stream>>,
    {
        let dialing = async {
            loop {
                match dial().await {
                    Err(_) if self.is_offered(dead_after) => sleep(REDIAL_PAUSE).await,
                    dialed => return dialed,
                }
            }
        };
        let requesting = async {
            if !self.is_in_use.load(Ordering::Relaxed) {
                // The longest round trip at which a cluster works.
                sleep(dead_after / 2).await;
            }
            self.request().await
        };

        tokio::select! {
            biased;
            dialed = dialing => {
                self.is_in_use.store(false, Ordering::Relaxed);
                dialed
            }
            Ok(socket) = requesting => Ok(socket),
        }
    }

    /// After an offer is taken, the peer needs a few round trips to make the next one.
    fn is_offered(&self, dead_after: Duration) -> bool {
        self.open_offers.load(Ordering::Relaxed) > 0
            || self.last_offer_taken.lock().is_some_and(|at| at.elapsed() < 2 * dead_after)
    }

    fn request(&self) -> oneshot::Receiver<Stream> {
        let (reply, socket) = oneshot::channel();
        let mut waiting = self.waiting.lock();
        waiting.retain(|request| !request.reply.is_closed());
        waiting.push_back(Request { reply, is_sent: false });
        self.added.notify_waiters();
        socket
    }

    /// Holds an offer of the peer until there is a request for it.
    pub(crate) async fn next(&self) {
        let _open = InFlight::begin(&self.open_offers);
        loop {
            let added = self.added.notified();
            let is_due = |request: &&mut Request| !request.is_sent && !request.reply.is_closed();
            if let Some(request) = self.waiting.lock().iter_mut().find(is_due) {
                request.is_sent = true;
                break;
            }
            added.await;
        }
        *self.last_offer_taken.lock() = Some(Instant::now());
    }

    /// Gives a connection of the member `from` to the oldest request, or closes it.
    pub(crate) fn deliver(&self, from: u64, connection: Metered) {
        let mut waiting = self.waiting.lock();
        waiting.retain(|request| !request.reply.is_closed());
        let Some(request) = waiting.pop_front() else { return };

        let is_taken = request.reply.send(Stream::new(connection)).is_ok();
        if is_taken && !self.is_in_use.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                member = format!("{from:x}"),
                "failed to connect to a member's peer URL, using connections that it opens; check the URL and the firewall"
            );
        }
    }
}

impl Link {
    /// Waits until the member wants a reverse connection, and opens it. `None` if that fails, or its build has none.
    pub(crate) async fn offer_reverse(&self) -> Option<Stream> {
        let ticket = self.ticket(Content::Reverse).await.ok()??;
        let connection = self.connector.dial_again().await.ok()?;
        direct::present(connection, ticket.number, self.connector.dead_after()).await.ok().map(Stream::new)
    }
}
