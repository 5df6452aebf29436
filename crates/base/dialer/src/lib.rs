//! Opens the connections of our clients, directly or through a proxy, by the conventions of Go's `net/http`.
//!
//! Invariants: if a proxy fails, the connection fails; it is never made directly instead. No error shows a proxy's
//! credentials. Not here: TLS with the server, timeouts, and which clients use a proxy (`docs/guides/http-proxy.md`).

// Only for the crates of this workspace.
#![doc(hidden)]

mod proxy;
mod route;
mod stream;
mod tcp;

pub use proxy::{InvalidProxy, Proxy, request_tunnel};
pub use route::Route;
pub use stream::{HttpStream, Io};
pub use tcp::{DialError, dial};
