//! Starts a member: opens its directory (open.rs), recovers its state (recover.rs), connects it (assemble.rs).
//!
//! Order: lock, identity, state file, log, questions to the other members if state and log are empty, peer port, replay
//! of entries known to be committed, Raft, services. Nothing is served before the state from the last stop is restored.
//! The port opens after the questions, so that members that start together do not wait for each other's answers.

mod alone;
mod assemble;
mod open;
mod recover;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio_util::sync::CancellationToken;

use crate::config::{Config, PeerTls};
use crate::data_dir::Mark;
use crate::environment::{self, Listener, Network};
use crate::handle::Handle;
use crate::start_error::StartError;
pub use alone::{Recovery, recover_alone};
use open::Purpose;
pub(crate) use open::{first_entry, first_membership};
pub(crate) use recover::{RecoveredMember, recover};

/// A port is free once the task that accepts on it has seen that it is closed.
const REBIND_PAUSE: Duration = Duration::from_millis(10);
const REBIND_ATTEMPTS_MAX: usize = 300;

/// Starts a member. Returns when it serves its peers; the election of a leader may take longer.
pub fn start(config: Config, shutdown: CancellationToken) -> BoxFuture<'static, Result<Handle, StartError>> {
    // Boxed, so that it is compiled once, with this crate.
    Box::pin(start_unboxed(config, shutdown))
}

async fn start_unboxed(config: Config, shutdown: CancellationToken) -> Result<Handle, StartError> {
    check(&config)?;
    let data_dir = Arc::new(open::lock(&config).await?);
    open::check_identity(&data_dir, config.identity)?;
    // A member with a log listens before it opens its files, which may take long, so that a member that lost its log
    // gets an answer soon. A member without a log does not listen yet, so that the members of a new cluster do not wait
    // for it.
    let (listeners, opened) = if data_dir.has_log() {
        let listeners = listen(&config).await?;
        (listeners, open::open(&config, &data_dir, Purpose::Serve).await?)
    } else {
        let opened = open::open(&config, &data_dir, Purpose::Serve).await?;
        match listen(&config).await {
            Ok(listeners) => (listeners, opened),
            Err(error) => {
                // The log's thread closes its directory before the error is returned.
                let wal = opened.log.wal.clone();
                drop(opened);
                let closed = config.surroundings.blocking(move || wal.close()).await;
                return Err(closed.map_or_else(|panic| StartError::Raft(panic.to_string()), |()| error));
            }
        }
    };
    let recovered = recover::recover_opened(&config, data_dir.clone(), opened).await?;
    data_dir.set(Mark::Forced, config.force_new_cluster)?;
    assemble::assemble(config, data_dir, listeners, recovered, shutdown.child_token()).await
}

/// Closes the peer ports and listens on `addresses` instead. For a member without peers: its links are not made again.
/// It must be called on the member's runtime.
pub async fn reopen_peer_ports(
    member: &Handle,
    addresses: &[SocketAddr],
    tls: Option<PeerTls>,
) -> Result<(), StartError> {
    let parts = member.parts();
    let next = parts.lifetime.shutdown.child_token();
    std::mem::replace(&mut *parts.lifetime.peer_ports.lock(), next).cancel();
    let mut attempts = 0;
    let listeners = loop {
        tokio::time::sleep(REBIND_PAUSE).await;
        attempts += 1;
        match bind(&*parts.cluster.config.surroundings.network, addresses).await {
            Err(StartError::PortInUse { .. }) if attempts < REBIND_ATTEMPTS_MAX => {}
            bound => break bound?,
        }
    };
    *parts.cluster.peers.tls.lock() = tls;
    assemble::serve_peers(parts, listeners, Arc::default());
    Ok(())
}

async fn listen(config: &Config) -> Result<Vec<Box<dyn Listener>>, StartError> {
    let mut listeners = bind(&*config.surroundings.network, &config.listen_peer_urls).await?;
    for path in &config.listen_peer_files {
        let failed = |source| StartError::ListenFile { path: path.clone(), source };
        listeners.push(environment::listen_file(path).await.map_err(failed)?);
    }
    Ok(listeners)
}

fn check(config: &Config) -> Result<(), StartError> {
    if config.heartbeat_interval_ms == 0 || config.election_timeout_ms < 5 * config.heartbeat_interval_ms {
        return Err(StartError::Config(format!(
            "--election-timeout[{}ms] should be at least as 5 times as --heartbeat-interval[{}ms]",
            config.election_timeout_ms, config.heartbeat_interval_ms
        )));
    }
    Ok(())
}

async fn bind(network: &dyn Network, addresses: &[SocketAddr]) -> Result<Vec<Box<dyn Listener>>, StartError> {
    let mut listeners = Vec::with_capacity(addresses.len());
    for addr in addresses {
        match network.listen(*addr).await {
            Ok(listener) => listeners.push(listener),
            Err(error) if error.kind() == std::io::ErrorKind::AddrInUse => {
                return Err(StartError::PortInUse { addr: *addr });
            }
            Err(source) => return Err(StartError::Listen { addr: *addr, source }),
        }
    }
    Ok(listeners)
}

#[cfg(test)]
mod tests;
