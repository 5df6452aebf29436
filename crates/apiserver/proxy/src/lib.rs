//! Forwards requests to kubelets, pods, services and other API servers, upgraded connections included.
//!
//! Not here: whether a client may connect (crates/apiserver/auth, crates/apiserver/admission).

mod forward;
mod kubelet;
mod links;
mod location;
pub mod pods;
mod spdy;
mod throttle;
mod websocket;

pub use forward::{ForwardError, ForwardedRequest, Proxies};
pub use websocket::watch::WatchSession;
