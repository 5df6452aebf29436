//! The one answer to "may this member serve?", for the API server's `/readyz` and for `doctor`.
//!
//! A member that cannot write still takes the deletes and compactions that free it; clients should only prefer another.
//! Not here: whether a quorum answers, which takes a linearizable read; etcd's own probes (http/probes.rs), which stay
//! ready on a full disk because kubeadm's startup probe would otherwise kill the member.

use futures_util::FutureExt as _;
use mvcc::AlarmKind;
use replica::FatalReason;

use crate::context::Internals;
use crate::shortage::Shortage;

#[doc(hidden)]
#[derive(Clone)]
pub struct Serving(pub(crate) Internals);

#[derive(Debug, thiserror::Error)]
enum NotServing {
    /// Among these reasons, removal and divergence are recorded on disk and outlast a restart.
    #[error(transparent)]
    Stopping(FatalReason),
    #[error("the disk is stalled")]
    DiskStalled,
    #[error(transparent)]
    Shortage(Shortage),
}

impl Serving {
    /// Fails with the reason why clients should use another member.
    pub fn check(&self) -> Result<(), impl std::error::Error + use<>> {
        let Internals { context, handle } = &self.0;
        if let Some(reason) = handle.fatal().now_or_never() {
            return Err(NotServing::Stopping(reason));
        }
        if handle.is_disk_stalled() {
            return Err(NotServing::DiskStalled);
        }
        let Some(shortage) = context.shortage() else { return Ok(()) };

        // Under the cluster's alarm no member is better, and a load balancer that dropped all would stop deletes too.
        let alarms = handle.read(|store, _| store.alarms());
        let affects_all =
            handle.members().len() > 1 && alarms.iter().any(|alarm| alarm.kind == AlarmKind::NoSpace);
        if affects_all { Ok(()) } else { Err(NotServing::Shortage(shortage)) }
    }
}
