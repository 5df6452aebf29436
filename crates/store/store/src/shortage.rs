//! Turns a shortage of disk space or memory into the alarm NOSPACE.
//!
//! A member that is short refuses puts and reports the alarm itself; the log does not have it. So one machine whose
//! disk another program has filled does not stop the cluster. If the store's own data is the cause, puts through other
//! members would make it worse, and the member raises the alarm for the cluster. It clears that when it has room again.
//! Not here: the quota, whose alarm stays until it is disarmed (gate/requests.rs); the levels of the disk (replica).

use std::time::Duration;

use mvcc::{AlarmAction, AlarmCommand, AlarmKind, AlarmMember, Caller, Command};

use crate::context::{Context, Internals};

/// Before a failed change of the alarm is tried again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Why this member refuses puts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Shortage {
    #[error("the disk is almost full: make room, or delete keys, compact and defragment")]
    Disk,
    #[error("the disk has no room for the leader's snapshot: make room, or replace this member")]
    Snapshot,
    #[error(
        "keys and leases fill the memory budget: delete keys and compact, or raise --memory-budget-bytes"
    )]
    Memory,
}

impl Context {
    pub(crate) fn shortage(&self) -> Option<Shortage> {
        let disk = self.gate.disk_space();
        if disk.lacks_room_for_snapshot {
            return Some(Shortage::Snapshot);
        }
        if disk.is_low() {
            return Some(Shortage::Disk);
        }

        let is_full = self.gate.lasting_memory_bytes() >= self.budget.limit_bytes() as u64;
        (is_full && self.gate.may_refuse_for_memory()).then_some(Shortage::Memory)
    }

    /// The cluster's alarms, and NOSPACE for this member if it has a shortage.
    pub(crate) fn with_own_alarm(&self, mut alarms: Vec<AlarmMember>) -> Vec<AlarmMember> {
        if self.shortage().is_some() && !alarms.contains(&self.own_alarm()) {
            alarms.push(self.own_alarm());
        }
        alarms
    }

    fn own_alarm(&self) -> AlarmMember {
        AlarmMember { member: self.identity.member_id, kind: AlarmKind::NoSpace }
    }
}

pub(crate) async fn run(internals: Internals) {
    let work = async { tokio::join!(log_changes(&internals), keep_cluster_alarm(&internals)) };
    internals.context.shutdown.run_until_cancelled(work).await;
}

async fn log_changes(Internals { context, handle }: &Internals) {
    let mut measurements = handle.disk_space_watch();
    let mut logged = None;
    while measurements.changed().await.is_ok() {
        let shortage = context.shortage();
        if std::mem::replace(&mut logged, shortage) == shortage {
            continue;
        }

        match shortage {
            Some(reason) => tracing::error!(%reason, "refusing puts"),
            None => tracing::info!("accepting puts again"),
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

async fn keep_cluster_alarm(internals: &Internals) {
    let Internals { context, handle } = internals;
    let mut measurements = handle.disk_space_watch();
    let mut has_raised = false;
    while measurements.changed().await.is_ok() {
        let is_on = handle.read(|store, _| store.alarms().contains(&context.own_alarm()));
        if !is_on && is_outgrown(internals) {
            // A member that lags has old data, and must not stop the others.
            if context.barrier().await.is_ok() && is_outgrown(internals) {
                tracing::warn!("the store has outgrown this member's disk or memory, raising alarm NOSPACE");
                // Also if the proposal fails, because it may still be applied.
                has_raised = true;
                change_alarm(internals, AlarmAction::Activate).await;
            }
        } else if has_raised && !is_outgrown(internals) {
            has_raised = !change_alarm(internals, AlarmAction::Deactivate).await;
        }
    }
}

/// A learner is no reason to stop the cluster.
fn is_outgrown(Internals { context, handle }: &Internals) -> bool {
    let disk = handle.disk_space();
    let index_bytes = handle.read(|store, _| store.overhead_bytes());

    let fills_disk = disk.is_low() && disk.is_own_data;
    let fills_memory =
        index_bytes >= context.budget.limit_bytes() as u64 && context.gate.may_refuse_for_memory();
    (fills_disk || fills_memory) && !handle.is_learner()
}

/// Returns whether the change was applied.
async fn change_alarm(Internals { context, handle }: &Internals, action: AlarmAction) -> bool {
    let AlarmMember { member, kind } = context.own_alarm();
    let command = Command::Alarm(AlarmCommand { action, member, kind: Some(kind) });
    let Err(error) = handle.propose(Caller::System, command).await else { return true };

    tracing::warn!(%error, ?action, "failed to change the alarm NOSPACE");
    tokio::time::sleep(RETRY_PAUSE).await;
    false
}
