//! Clients, lease holders, a compactor and watchers. Each talks to one member over simulated sockets.
//!
//! Invariants: a client sends one request after the other. Every value is written once. Each change has its own
//! revision, because every operation changes one key and a lease has one key. Not here: the checks (checks.rs).

mod answers;
mod clients;
mod lease_holders;
mod shared;
mod upkeep;
mod watchers;
pub(crate) mod weather;

use std::sync::Arc;

use faults::history::Key;
use wal::sim_disk::crash::Random;

pub(crate) use answers::{change, entry, failed, found, is_about_users, key_bytes, revision};
pub(crate) use shared::{HeldLease, LocalRead, Recorded, Shared, now_ns};
pub(crate) use upkeep::hands_over;

use crate::observers;
use crate::users;

pub(crate) const PREFIX: &str = "k/";
/// Keys from this number on belong to leases, one key each.
pub(crate) const LEASE_KEYS: Key = faults::history::LEASED;
const PAUSE_AFTER_ERROR_MS: u64 = 20;

/// The clients of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Load {
    pub clients: usize,
    pub keys: Key,
    /// Longest pause between two operations of a client.
    pub pause_ms_max: u64,
    pub timeout_ms: u64,
    pub lease_holders: usize,
    /// Holders renew their leases late, and again at once after a failure, instead of three times per TTL.
    pub lazy_holders: bool,
    pub compactions: bool,
    /// Clients mostly create and delete keys, and rarely change them.
    pub short_lives: bool,
    /// Watchers that connect for a limited time.
    pub observers: usize,
    /// Also send transactions with many keys.
    pub batches: bool,
    /// Some of these transactions are refused because of one of their operations.
    pub refusals: bool,
    /// Number of clients with a user, whose permissions change during the run. With 0, authentication stays off.
    pub users: usize,
    /// Each client writes and reads in turns, and the clients spread over all voters.
    pub in_turns: bool,
}

/// Starts all clients of a host and never returns. The run decides when to stop.
pub(crate) async fn spawn(shared: &Arc<Shared>, seed: u64, members: usize) {
    let mut seeds = Random(seed ^ 0xc11e_u64);
    for member in 0..members {
        tokio::spawn(watchers::watcher(member, shared.clone()));
    }
    for number in 0..shared.load.clients {
        tokio::spawn(clients::client(number, number % members, seeds.number(), shared.clone()));
    }
    for number in 0..shared.load.lease_holders {
        let member = number % members;
        tokio::spawn(lease_holders::lease_holder(100 + number, member, seeds.number(), shared.clone()));
    }
    for number in 0..shared.load.observers {
        tokio::spawn(observers::observer(seeds.number() ^ number as u64, members, shared.clone()));
    }
    for number in 0..shared.load.users {
        tokio::spawn(users::user(number, number % members, seed ^ number as u64, shared.clone()));
    }
    if shared.load.batches {
        tokio::spawn(observers::batcher(200, members - 1, seeds.number(), shared.clone()));
    }
    if shared.load.compactions {
        tokio::spawn(upkeep::compactor(seeds.number(), shared.clone(), members));
    }
    std::future::pending::<()>().await;
}
