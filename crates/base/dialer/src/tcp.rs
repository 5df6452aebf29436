//! Opens a TCP connection to the first address of a host that answers.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpStream, ToSocketAddrs};

/// How long an address is tried alone. Source: RFC 8305, section 8.
const NEXT_ADDRESS_AFTER: Duration = Duration::from_millis(250);
/// Addresses of one host that are tried.
const ADDRESSES_MAX: usize = 16;
/// client-go and etcd set the idle time. The other values are Go's defaults.
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(30))
    .with_interval(Duration::from_secs(15))
    .with_retries(9);

#[derive(Debug)]
pub enum DialError {
    Lookup(io::Error),
    Connect(SocketAddr, io::Error),
}

impl From<DialError> for io::Error {
    fn from((DialError::Lookup(cause) | DialError::Connect(_, cause)): DialError) -> io::Error {
        cause
    }
}

pub async fn dial(server: impl ToSocketAddrs) -> Result<TcpStream, DialError> {
    let addresses = tokio::net::lookup_host(server).await.map_err(DialError::Lookup)?.collect();
    let connected = first_of(alternating(addresses)).await;
    connected.unwrap_or_else(|| Err(DialError::Lookup(io::Error::other("the host has no address"))))
}

/// Puts IPv6 and IPv4 addresses by turns, because often only one of the protocols works.
fn alternating(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let first_is_ipv4 = addresses.first().is_some_and(SocketAddr::is_ipv4);
    let (preferred, others): (Vec<_>, Vec<_>) =
        addresses.into_iter().partition(|address| address.is_ipv4() == first_is_ipv4);
    let (mut preferred, mut others) = (preferred.into_iter(), others.into_iter());
    let mut order = Vec::new();
    while order.len() < ADDRESSES_MAX {
        let before = order.len();
        order.extend(preferred.next());
        order.extend(others.next());
        if order.len() == before {
            break;
        }
    }
    order
}

/// Returns the first connection that is established. The next address is tried when one has failed, and in parallel to
/// those that have not answered after `NEXT_ADDRESS_AFTER`. The error is that of the first address that failed; `None`
/// means that there are no addresses.
async fn first_of(addresses: Vec<SocketAddr>) -> Option<Result<TcpStream, DialError>> {
    let mut waiting = addresses.into_iter();
    let mut attempts = FuturesUnordered::new();
    let mut failure = None;
    loop {
        attempts.extend(waiting.next().map(connect));
        let next_is_due = async {
            match waiting.len() {
                0 => std::future::pending().await,
                _ => tokio::time::sleep(NEXT_ADDRESS_AFTER).await,
            }
        };
        tokio::select! {
            ended = attempts.next() => match ended {
                Some(Ok(stream)) => return Some(Ok(stream)),
                Some(Err(error)) => _ = failure.get_or_insert(error),
                None => return failure.map(Err),
            },
            () = next_is_due => {}
        }
    }
}

async fn connect(address: SocketAddr) -> Result<TcpStream, DialError> {
    let stream = TcpStream::connect(address).await.map_err(|error| DialError::Connect(address, error))?;
    // The connection also works without these options.
    _ = stream.set_nodelay(true).and(SockRef::from(&stream).set_tcp_keepalive(&KEEPALIVE));
    Ok(stream)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::{TcpListener, TcpSocket};

    #[tokio::test]
    async fn an_address_that_does_not_answer_holds_nobody_up() {
        // The kernel answers no second connection while nobody accepts the first one.
        let silent = TcpSocket::new_v4().unwrap();
        silent.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let silent = silent.listen(0).unwrap();
        let full = silent.local_addr().unwrap();
        let _first = TcpStream::connect(full).await.unwrap();
        let closed = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
        let live = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let live = live.local_addr().map(|address| (live, address)).unwrap();
        let connected =
            tokio::time::timeout(Duration::from_secs(10), first_of(vec![full, closed, live.1])).await;
        let stream = connected.expect("waits for the first address").unwrap().unwrap();
        assert_eq!(stream.peer_addr().unwrap(), live.1);
        let refused = first_of(vec![closed]).await.unwrap().unwrap_err();
        assert!(matches!(refused, DialError::Connect(address, _) if address == closed));
        assert!(first_of(Vec::new()).await.is_none());
    }

    #[test]
    fn both_families_are_tried_early() {
        let addresses =
            |text: &[&str]| text.iter().map(|text| text.parse().unwrap()).collect::<Vec<SocketAddr>>();
        let found = addresses(&["[::1]:1", "[::2]:1", "[::3]:1", "10.0.0.1:1", "10.0.0.2:1"]);
        let order = addresses(&["[::1]:1", "10.0.0.1:1", "[::2]:1", "10.0.0.2:1", "[::3]:1"]);
        assert_eq!(alternating(found), order);
        assert_eq!(alternating(addresses(&["10.0.0.1:1"; 99])).len(), ADDRESSES_MAX);
    }
}
