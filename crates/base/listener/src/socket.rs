//! Sockets: binding ports, accepting within the file budget of the process, socket options, and lingering on close.

use std::io;
use std::net::{Ipv6Addr, SocketAddr};
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use platform::SocketPurpose;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::timeout;
use tracing::{debug, warn};

/// The kernel lowers this to `somaxconn`, which is what Go uses.
pub const BACKLOG: u32 = 65_535;
/// Source of both: Go's net/dial.go.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);
const KEEPALIVE_PROBES: u32 = 9;
/// After a failed accept, other connections get this time to end and free their memory.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
const REJECTION_LOG_PAUSE: Duration = Duration::from_secs(10);
/// Source: net/http `rstAvoidanceDelay`.
const LINGER_SILENCE: Duration = Duration::from_millis(500);
const LINGER_TIME_MAX: Duration = Duration::from_secs(5);

/// The idle time before the first TCP keepalive probe.
#[derive(Clone, Copy)]
pub struct KeepAlive(Duration);

impl KeepAlive {
    /// Source: Go's net/dial.go.
    pub const GO: KeepAlive = KeepAlive(Duration::from_secs(15));
    /// Source: etcd client/pkg/transport/keepalive_listener.go.
    pub const ETCD: KeepAlive = KeepAlive(Duration::from_secs(30));
    /// Source: apiserver pkg/server/secure_serving.go.
    pub const KUBERNETES: KeepAlive = KeepAlive(Duration::from_secs(180));
}

/// Listens on a port. As in Go, `0.0.0.0` and `[::]` both mean all IPv4 and IPv6 addresses of the machine.
pub fn bind(address: SocketAddr, shares_port: bool, backlog: u32) -> io::Result<TcpListener> {
    let listen = |socket: TcpSocket, address| {
        // Otherwise a restarted server would have to wait until the system has forgotten its previous connections.
        socket.set_reuseaddr(true)?;
        socket.set_reuseport(shares_port)?;
        socket.bind(address)?;
        socket.listen(backlog)
    };
    if address.ip().is_unspecified() {
        let everywhere = TcpSocket::new_v6().and_then(|socket| {
            SockRef::from(&socket).set_only_v6(false)?;
            listen(socket, SocketAddr::from((Ipv6Addr::UNSPECIFIED, address.port())))
        });
        // The machine may have no IPv6, or another process may already listen there.
        if everywhere.is_ok() || address.is_ipv6() {
            return everywhere;
        }
    }
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() };
    listen(socket?, address)
}

/// Accepts the connections of one server. Its futures may be cancelled without losing a connection.
#[derive(Clone, Copy)]
pub struct Acceptor {
    pub purpose: SocketPurpose,
    pub keepalive: KeepAlive,
}

impl Acceptor {
    /// Returns the next connection and the client's address.
    pub async fn accept(self, listener: &TcpListener) -> (TcpStream, SocketAddr) {
        let (stream, peer) = self.accept_from(|| listener.accept()).await;
        // A dual-stack socket reports IPv4 clients with IPv6 addresses.
        let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());

        let keepalive = TcpKeepalive::new()
            .with_time(self.keepalive.0)
            .with_interval(KEEPALIVE_INTERVAL)
            .with_retries(KEEPALIVE_PROBES);
        if let Err(error) = stream.set_nodelay(true).and(SockRef::from(&stream).set_tcp_keepalive(&keepalive))
        {
            debug!(%peer, %error, "failed to set socket options");
        }
        (stream, peer)
    }

    /// Accepts from any kind of socket. A connection beyond the file budget is closed at once, so that its client or
    /// load balancer tries another member.
    pub async fn accept_from<S: AsFd, A, F>(self, accept: impl Fn() -> F) -> (S, A)
    where
        F: Future<Output = io::Result<(S, A)>>,
    {
        loop {
            match accept().await {
                Ok((stream, peer)) if self.purpose.fits_file_budget(&stream) => return (stream, peer),
                Ok(_) => log_rejection(),
                Err(error) => {
                    warn!(%error, "failed to accept a connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }
}

/// Discards what the client still sends. Closing a socket with unread input resets it, and the response would be lost.
pub(crate) async fn discard_input(stream: &mut (impl AsyncRead + Unpin)) {
    let (mut buffer, began) = (vec![0; 16 * 1024], Instant::now());
    while began.elapsed() < LINGER_TIME_MAX
        && matches!(timeout(LINGER_SILENCE, stream.read(&mut buffer)).await, Ok(Ok(1..)))
    {}
}

fn log_rejection() {
    static LOGGED_AT: Mutex<Option<Instant>> = Mutex::new(None);
    let mut logged_at = LOGGED_AT.lock();
    if logged_at.is_none_or(|at| at.elapsed() > REJECTION_LOG_PAUSE) {
        *logged_at = Some(Instant::now());
        warn!(
            limit = platform::open_files_max(),
            "too many client connections; raise the limit of open files"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn connections_have_the_socket_options_of_go() {
        let listener = bind("127.0.0.1:0".parse().unwrap(), false, BACKLOG).unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let acceptor = Acceptor { purpose: SocketPurpose::Client, keepalive: KeepAlive::KUBERNETES };

        let (stream, peer) = acceptor.accept(&listener).await;

        assert_eq!(peer, client.local_addr().unwrap());
        let socket = SockRef::from(&stream);
        assert!(socket.keepalive().unwrap() && stream.nodelay().unwrap());
        assert_eq!(socket.tcp_keepalive_time().unwrap().as_secs(), 180);
        assert_eq!(socket.tcp_keepalive_interval().unwrap().as_secs(), 15);
        assert_eq!(socket.tcp_keepalive_retries().unwrap(), 9);
    }
}
