//! Stops a member once, however many callers ask for it.

use std::sync::Arc;

use parking_lot::Mutex;
use supervise::Tasks;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::{Handle, Parts};
use crate::data_dir::DataDir;
use crate::flusher::Flusher;
use crate::log_owner::LogOwner;
use crate::peer_server::SnapshotReceiver;

/// What must end when a member stops: its tasks, and everything that writes to its data directory.
pub(crate) struct Lifetime {
    pub shutdown: CancellationToken,
    /// A child of `shutdown` that closes the peer ports.
    pub peer_ports: Mutex<CancellationToken>,
    pub tasks: Tasks,
    pub flusher: Flusher,
    pub log_owner: LogOwner,
    pub snapshots: Arc<SnapshotReceiver>,
    pub data_dir: Arc<DataDir>,
    /// Set by the first call that stops the member.
    pub stopping: Mutex<Option<watch::Receiver<bool>>>,
}

impl Handle {
    /// The first caller does the work; the others wait for it.
    pub(super) async fn stop_once(&self, flush: bool) {
        let Parts { cluster, storage, proposer, lifetime, .. } = &*self.parts;
        let (sender, mut done) = watch::channel(false);
        let first = {
            let mut stopping = lifetime.stopping.lock();
            match stopping.as_ref() {
                Some(other) => {
                    done = other.clone();
                    false
                }
                None => {
                    *stopping = Some(done.clone());
                    true
                }
            }
        };
        if !first {
            // An error means that the first caller was dropped; there is nothing to wait for then.
            let _ = done.wait_for(|done| *done).await;
            return;
        }
        lifetime.shutdown.cancel();
        if cluster.raft.shutdown().await.is_err() {
            tracing::warn!("failed to shut down Raft");
        }
        proposer.waiters.stop();
        lifetime.flusher.stop(flush).await;
        let storage = storage.clone();
        let stopped = cluster.config.surroundings.blocking(move || {
            storage.log.wal().close();
            storage.state.with_core(|core| core.file.close());
        });
        if stopped.await.is_err() {
            tracing::error!("panic while closing the WAL and the state file");
        }
        lifetime.log_owner.ended().await;
        lifetime.tasks.abort();
        lifetime.tasks.wait().await;
        lifetime.snapshots.close().await;
        lifetime.data_dir.unlock();
        sender.send_replace(true);
    }
}
