//! Listening sockets (TCP ports and socket files) and their connections.
//!
//! Invariants: each address is bound once. If URLs with and without TLS name the same port, the port serves both: the
//! first byte of a connection shows whether it uses TLS.
//! Not here: the protocols on the connection (serve.rs).

use std::{
    io,
    net::{IpAddr, Ipv4Addr},
    path::Path,
    pin::Pin,
    task::{Context, Poll},
};

use listener::{Acceptor, BACKLOG, KeepAlive, SocketPurpose};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpListener, TcpStream, UnixStream},
};

use wire::SocketFile;

use super::{ListenError, Scope};
use crate::{
    config::SocketOptions,
    url::{Place, Url},
};

/// The first byte of a TLS connection: the record type of a handshake.
const TLS_HANDSHAKE: u8 = 0x16;

/// Kinds of connections that a listener accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Security {
    Plain,
    Tls,
    Both,
}

/// A bound address.
pub(crate) struct Listener {
    /// All URLs of this address. A port of 0 is replaced by the real one.
    pub urls: Vec<Url>,
    socket: Socket,
    pub(super) security: Security,
    pub(super) scope: Scope,
}

enum Socket {
    Tcp(TcpListener),
    File(SocketFile),
}

impl Listener {
    /// Binds each address once, in the order of the URLs.
    pub(crate) async fn bind_all(
        urls: &[Url],
        scope: Scope,
        options: SocketOptions,
    ) -> Result<Vec<Listener>, ListenError> {
        let mut groups: Vec<Vec<Url>> = Vec::new();
        for url in urls {
            // Each port 0 stands for a different port.
            let same = |group: &&mut Vec<Url>| url.port() != Some(0) && group[0].place == url.place;
            match groups.iter_mut().find(same) {
                Some(group) if group.contains(url) => {}
                Some(group) => group.push(url.clone()),
                None => groups.push(vec![url.clone()]),
            }
        }
        let mut listeners = Vec::with_capacity(groups.len());
        for group in groups {
            listeners.push(Listener::bind(group, scope, options).await?);
        }
        Ok(listeners)
    }

    async fn bind(mut urls: Vec<Url>, scope: Scope, options: SocketOptions) -> Result<Listener, ListenError> {
        let url = urls[0].clone();
        let failed = |source: io::Error| match source.kind() {
            io::ErrorKind::AddrInUse => ListenError::InUse { url: url.clone() },
            _ => ListenError::Listen { url: url.clone(), source },
        };
        let socket = match &url.place {
            Place::Tcp { .. } => {
                let address = super::resolve(&url).await?;
                Socket::Tcp(listener::bind(address, options.reuse_port, BACKLOG).map_err(failed)?)
            }
            Place::Socket(path) => Socket::File(SocketFile::bind(Path::new(path)).await.map_err(failed)?),
        };
        if let Socket::Tcp(listener) = &socket {
            let bound = listener.local_addr().map_err(failed)?.port();
            for url in &mut urls {
                if let Place::Tcp { port, .. } = &mut url.place {
                    *port = bound;
                }
            }
        }
        let security = match (urls.iter().any(|url| url.tls), urls.iter().any(|url| !url.tls)) {
            (true, true) => Security::Both,
            (true, false) => Security::Tls,
            (false, _) => Security::Plain,
        };
        Ok(Listener { urls, socket, security, scope })
    }

    /// The next connection and the client's address.
    pub(super) async fn accept(&self) -> (Stream, String) {
        // As in etcd, metrics and health stay reachable on their own port when clients have taken their files.
        let purpose =
            if self.scope == Scope::Everything { SocketPurpose::Client } else { SocketPurpose::Support };
        let acceptor = Acceptor { purpose, keepalive: KeepAlive::ETCD };
        match &self.socket {
            Socket::Tcp(listener) => {
                let (stream, peer) = acceptor.accept(listener).await;
                (Stream::Tcp(stream), peer.to_string())
            }
            Socket::File(file) => {
                let (stream, ()) = acceptor.accept_from(|| async { Ok((file.accept().await?, ())) }).await;
                (Stream::File(stream), "unix".to_owned())
            }
        }
    }
}

/// A connection.
pub(super) enum Stream {
    Tcp(TcpStream),
    File(UnixStream),
}

impl Stream {
    /// Returns the addresses of the client and of this member. A socket file counts as the loopback address.
    pub(super) fn addresses(&self) -> [IpAddr; 2] {
        let loopback = Ipv4Addr::LOCALHOST.into();
        let Stream::Tcp(stream) = self else { return [loopback; 2] };
        [stream.peer_addr(), stream.local_addr()].map(|address| address.map_or(loopback, |found| found.ip()))
    }

    /// Waits for the first byte and returns whether the client uses TLS. Socket files serve one kind only, see
    /// `Config::check`.
    pub(super) async fn begins_with_tls(&self) -> io::Result<bool> {
        let mut first = [0];
        match self {
            Stream::Tcp(stream) => Ok(stream.peek(&mut first).await? == 1 && first[0] == TLS_HANDSHAKE),
            Stream::File(_) => Ok(false),
        }
    }
}

macro_rules! either {
    ($stream:expr, $inner:ident => $call:expr) => {
        match $stream {
            Stream::Tcp($inner) => $call,
            Stream::File($inner) => $call,
        }
    };
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        either!(self.get_mut(), stream => Pin::new(stream).poll_read(context, buffer))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        either!(self.get_mut(), stream => Pin::new(stream).poll_write(context, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        either!(self.get_mut(), stream => Pin::new(stream).poll_write_vectored(context, parts))
    }

    fn is_write_vectored(&self) -> bool {
        either!(self, stream => stream.is_write_vectored())
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        either!(self.get_mut(), stream => Pin::new(stream).poll_flush(context))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        either!(self.get_mut(), stream => Pin::new(stream).poll_shutdown(context))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_unspecified_address_accepts_ipv6_too() {
        let urls: [Url; 1] = ["http://0.0.0.0:0".parse().unwrap()];
        let options = SocketOptions::default();
        let listener = Listener::bind_all(&urls, Scope::Everything, options).await.unwrap().pop().unwrap();
        let port = listener.urls[0].port().unwrap();
        for (host, from) in [("127.0.0.1", "127.0.0.1:"), ("::1", "[::1]:")] {
            if std::net::TcpListener::bind((host, 0)).is_err() {
                continue; // a machine without IPv6
            }
            let _client = TcpStream::connect((host, port)).await.unwrap();
            let (_, peer) = listener.accept().await;
            assert!(peer.starts_with(from), "{peer}");
        }
    }
}
