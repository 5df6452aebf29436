//! The way of a request from the socket to the endpoint, tested as a client: permissions, the order of checks, audit
//! events, and TLS.
//!
//! No internal API is used. Not here: what endpoints do with objects (`tests/contract`).

#![allow(clippy::unwrap_used, reason = "a test ends where something is not as it must be")]

mod certificates;
#[path = "../contract/fake_etcd.rs"]
#[allow(dead_code, unreachable_pub, reason = "the contract suite uses the rest")]
mod fake_etcd;
mod fixture;

mod access;
mod admission;
mod device_claims;
mod encryption;
mod escalation;
mod external_signer;
mod flags;
mod identities;
mod known_faults;
mod listener_flags;
mod order;
mod plugins;
mod signing_requests;
mod sockets;
mod tokens;
mod unreadable;
