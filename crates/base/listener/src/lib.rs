//! Accepts connections and serves HTTP on them as Go's `net/http` does, for the store, the API server and the others.
//!
//! ```text
//! socket.rs ── tls.rs ── http.rs ── the server's handler
//! ```
//!
//! Each server passes the values of its upstream; `docs/reference/connections.md` lists them.
//! Not here: HTTP/2 of the store, which follows grpc-go.

// Only for the crates of this workspace.
#![doc(hidden)]

mod http;
mod socket;
mod tls;

pub use platform::SocketPurpose;

pub use self::http::{
    Body, BoxError, Connection, HEADER_BYTES_MAX, Handler, Limits, PREFACE, ResponseDeadline, read_prefix,
};
pub use self::socket::{Acceptor, BACKLOG, KeepAlive, bind};
pub use self::tls::{Handshake, HandshakeLimits, Handshakes, TlsStream};

/// A connection over any transport.
pub trait Io: tokio::io::AsyncRead + tokio::io::AsyncWrite + Send + Unpin + 'static {}
impl<T: tokio::io::AsyncRead + tokio::io::AsyncWrite + Send + Unpin + 'static> Io for T {}
