//! Turns a shortage of disk space or memory into the alarm NOSPACE.
//!
//! A member that is short refuses puts and reports the alarm itself; the log does not have it. So one machine whose
//! disk another program has filled does not stop the cluster. If the store's own data is the cause, puts through other
//! members would make it worse, and the member raises the alarm for the cluster. It clears that when it has room again.
//! The leader clears it if that member is removed or stays unreachable. A replicated marker tells such an alarm from
//! those of the quota and of clients (docs/internals/formats.md, "Shortage marker").
//! Not here: the quota, whose alarm stays until it is disarmed (gate/requests.rs); the levels of the disk (replica).

use std::collections::BTreeMap;
use std::time::Duration;

use mvcc::{AlarmAction, AlarmCommand, AlarmKind, AlarmMember, Caller, Command, MemberAttributes};
use replica::Handle;
use tokio::time::Instant;

use crate::context::{Context, Internals};

/// Before a failed change of the alarm is tried again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// How long a member must be unreachable before its alarm is cleared. It raises the alarm again if it returns.
const UNREACHABLE_TIME: Duration = Duration::from_secs(10);
const MARKER_NAME: &str = "shortage";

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
    let work = async {
        tokio::join!(
            log_changes(&internals),
            keep_cluster_alarm(&internals),
            clear_abandoned_alarms(&internals)
        )
    };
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
    let member = context.identity.member_id;
    let must_raise = || !has_alarm(handle, member) && is_outgrown(internals);
    let must_clear = || is_marked(handle, member) && !is_outgrown(internals);
    while measurements.changed().await.is_ok() {
        // A member that lags has old data, and must not decide for the others.
        if !(must_raise() || must_clear()) || context.barrier().await.is_err() {
            continue;
        }

        // The marker is set first and removed last, because the member may stop in between.
        if must_raise() {
            tracing::warn!("the store has outgrown this member's disk or memory, raising alarm NOSPACE");
            propose_in_order(
                handle,
                [set_marker(member, MARKER_NAME), change_alarm(member, AlarmAction::Activate)],
            )
            .await;
        } else if must_clear() {
            propose_in_order(handle, [change_alarm(member, AlarmAction::Deactivate), set_marker(member, "")])
                .await;
        }
    }
}

/// Leaves the markers alone, because a member that returns may be raising its alarm again.
async fn clear_abandoned_alarms(Internals { context, handle }: &Internals) {
    let mut measurements = handle.disk_space_watch();
    let mut unreachable_since = BTreeMap::new();
    while measurements.changed().await.is_ok() {
        let mut alarms = handle.read(|store, _| store.alarms());
        alarms.retain(|&AlarmMember { member, kind }| {
            kind == AlarmKind::NoSpace
                && member != context.identity.member_id
                && is_marked(handle, member)
                && handle.status().is_leader
        });

        let earlier = std::mem::take(&mut unreachable_since);
        for AlarmMember { member, .. } in alarms {
            if handle.members().iter().any(|known| known.id == member) {
                if handle.metrics().peers.iter().any(|peer| peer.member == member && peer.is_active) {
                    continue;
                }
                let since = earlier.get(&member).copied().unwrap_or_else(Instant::now);
                unreachable_since.insert(member, since);
                if since.elapsed() < UNREACHABLE_TIME {
                    continue;
                }
            }
            tracing::warn!(
                member = format!("{member:x}"),
                "clearing alarm NOSPACE of a member that is removed or unreachable"
            );
            propose_in_order(handle, [change_alarm(member, AlarmAction::Deactivate)]).await;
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

/// The alarm that these attributes mark as caused by a shortage, if they are a marker.
pub(crate) fn marked_alarm(attributes: &MemberAttributes) -> Option<AlarmMember> {
    (attributes.name == MARKER_NAME)
        .then_some(AlarmMember { member: !attributes.member, kind: AlarmKind::NoSpace })
}

fn is_marked(handle: &Handle, member: u64) -> bool {
    handle.read(|store, _| store.member_attributes(!member).and_then(marked_alarm).is_some())
}

fn has_alarm(handle: &Handle, member: u64) -> bool {
    handle.read(|store, _| store.alarms().contains(&AlarmMember { member, kind: AlarmKind::NoSpace }))
}

/// Members of earlier releases store the attributes of an id that no member has, and ignore them.
fn set_marker(member: u64, name: &str) -> Command {
    Command::MemberAttributes(MemberAttributes {
        member: !member,
        name: name.to_owned(),
        client_urls: Vec::new(),
    })
}

fn change_alarm(member: u64, action: AlarmAction) -> Command {
    Command::Alarm(AlarmCommand { action, member, kind: Some(AlarmKind::NoSpace) })
}

/// Stops at the first failure.
async fn propose_in_order<const COUNT: usize>(handle: &Handle, commands: [Command; COUNT]) {
    for command in commands {
        if let Err(error) = handle.propose(Caller::System, command).await {
            tracing::warn!(%error, "failed to change the alarm NOSPACE");
            tokio::time::sleep(RETRY_PAUSE).await;
            return;
        }
    }
}
