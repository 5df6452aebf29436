//! The only member of a cluster applies a proposal as soon as it is on its disk.
//!
//! That disk is a majority, so the entry is committed. openraft needs three tasks to find that out; they run after
//! the client has its answer, and the state machine skips what is applied already.
//!
//! Invariants:
//! - Nothing is applied here before its sync, or once another member is in the log (`Inner::decides_alone`).
//! - Changes of the membership, and all entries behind them, are left to openraft.
//! - A read index includes what was applied here (`Told`).
//!
//! `tests/cluster/alone.rs` checks the first two.
//! Not here: the similar rule for two members of three (pair.rs).

use std::io;
use std::sync::Arc;

use openraft::async_runtime::watch::WatchReceiver;
use tokio_util::sync::CancellationToken;

use crate::fatal::FatalReason;
use crate::handle::Inner;
use crate::raft_types::EntryPayload;
use crate::state_machine::StateMachine;

/// With more entries under way, openraft applies them. Its work is then shared by many, and earlier answers would only
/// make the batches of the log smaller.
const ENTRIES_MAX: usize = 4;

pub(crate) async fn run(inner: Arc<Inner>, machine: StateMachine, shutdown: CancellationToken) {
    if let Some(Err(error)) = shutdown.run_until_cancelled(follow_disk(&inner, machine)).await {
        inner.fatal.set(FatalReason::Raft(error.to_string()));
    }
}

/// Ends with openraft.
async fn follow_disk(inner: &Inner, mut machine: StateMachine) -> io::Result<()> {
    let mut raft = inner.raft.server_metrics();
    let mut stored = inner.log.stored_next();
    while stored.changed().await.is_ok() {
        // Read first: a member that is added after the check is behind this index.
        let stored_next = *stored.borrow_and_update();
        if inner.decides_alone() {
            apply(inner, &mut machine, stored_next).await?;
            continue;
        }
        // In a larger cluster, syncs do not wake this task.
        while raft.borrow_and_update().membership_config.nodes().count() > 1 {
            if raft.changed().await.is_err() {
                return Ok(());
            }
        }
    }
    Ok(())
}

async fn apply(inner: &Inner, machine: &mut StateMachine, stored_next: u64) -> io::Result<()> {
    let first = inner.state.applied_next();
    if stored_next > first + ENTRIES_MAX as u64 || inner.proposals.waiters.waiting() > ENTRIES_MAX {
        return Ok(());
    }
    let mut entries = inner.log.read(first, stored_next).await?;
    let proposals = entries.iter().take_while(|entry| matches!(entry.payload, EntryPayload::Normal(_)));
    entries.truncate(proposals.count());
    let Some(last) = entries.last() else { return Ok(()) };
    inner.peers.told.add(last.log_id);
    machine.apply_committed(entries).await
}
