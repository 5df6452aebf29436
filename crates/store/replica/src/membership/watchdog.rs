//! The periodic task that finishes interrupted member changes, and ends this member when it was removed.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::MembershipChanges;
use crate::fatal::Fatal;
use crate::leadership::leads_alone;

const INTERVAL: Duration = Duration::from_millis(200);
/// A removed member continues for this long. If it leads, the others learn of the removal from it.
const REMOVAL_GRACE_PERIOD: Duration = Duration::from_secs(1);

impl MembershipChanges {
    pub(crate) async fn watchdog(self: Arc<Self>, fatal: Fatal, shutdown: CancellationToken) {
        let mut removed_since = None;
        let mut changes = self.cluster.raft.server_metrics();
        loop {
            // A member that is alone waits for another one.
            let alone = leads_alone(&changes.borrow_and_update(), *self.cluster.leadership.borrow());
            tokio::select! {
                () = shutdown.cancelled() => return,
                changed = changes.changed(), if alone => if changed.is_err() { return },
                () = tokio::time::sleep(INTERVAL), if !alone => {}
            }
            let is_joint =
                changes.borrow_watched().membership_config.membership().get_joint_config().len() > 1;
            let joint_since = *self.joint_since.lock();
            *self.joint_since.lock() = is_joint.then(|| joint_since.unwrap_or_else(Instant::now));
            if self.cluster.leads() {
                tokio::select! {
                    () = shutdown.cancelled() => return,
                    () = self.continue_changes() => {}
                }
            }
            let removed = self.state.with_core(|core| core.position.removed.contains(&self.cluster.me()));
            if !removed {
                continue;
            }
            let since = *removed_since.get_or_insert_with(Instant::now);
            if since.elapsed() >= REMOVAL_GRACE_PERIOD {
                fatal.set_removed();
                return;
            }
        }
    }
}
