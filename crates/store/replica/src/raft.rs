//! The running openraft instance, and questions about its state.

use openraft::async_runtime::watch::WatchReceiver;

use crate::raft_types::{Node, ServerMetrics, TypeConfig};
use crate::state_machine::StateMachine;

pub(crate) type Raft = openraft::Raft<TypeConfig, StateMachine>;

/// A member as in the newest membership of the log, applied or not.
pub(crate) fn node_of(raft: &Raft, id: u64) -> Option<Node> {
    raft.metrics().borrow_watched().membership_config.get_node(&id).cloned()
}

/// Waits for a state of openraft. Returns `None` when openraft has stopped.
pub(crate) async fn wait_until(raft: &Raft, holds: impl Fn(&ServerMetrics) -> bool) -> Option<()> {
    let mut metrics = raft.server_metrics();
    while !holds(&metrics.borrow_and_update()) {
        metrics.changed().await.ok()?;
    }
    Some(())
}
