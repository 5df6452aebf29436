//! The quota for live records, the index and the leases, which is checked before a command is proposed.
//!
//! Invariant: `apply` does not depend on it, because members may have different quotas.

use super::Store;
use crate::command::*;

/// Added to the size of a put or a grant. Source: etcd server/storage/quota.go.
const PUT_COST_BYTES: u64 = 256;
const LEASE_COST_BYTES: u64 = 64;

impl Store {
    /// Whether the quota allows the command. If not, the caller refuses it and raises the alarm.
    pub fn has_space_for(&self, command: &Command) -> bool {
        let cost = cost_bytes(command);
        let used = self.size_bytes_in_use() + self.overhead_bytes();
        cost == 0 || self.quota_bytes == 0 || used + cost < self.quota_bytes
    }

    pub fn set_quota_bytes(&mut self, quota_bytes: u64) {
        self.quota_bytes = quota_bytes;
    }
}

impl Command {
    /// Whether the command can make the state larger by a key or a lease.
    pub fn needs_space(&self) -> bool {
        cost_bytes(self) > 0
    }
}

/// Size that the quota counts for the command; 0 if it needs no space.
fn cost_bytes(command: &Command) -> u64 {
    match command {
        Command::Put(put) => put_cost_bytes(put),
        Command::Txn(txn) => txn_cost_bytes(txn),
        Command::LeaseGrant(_) => LEASE_COST_BYTES,
        Command::Noop
        | Command::DeleteRange(_)
        | Command::Compact(_)
        | Command::LeaseRevoke(_)
        | Command::LeaseExpire(_)
        | Command::LeaseCheckpoint(_)
        | Command::Alarm(_)
        | Command::Auth(_)
        | Command::MemberAttributes(_)
        | Command::ClusterVersion(_)
        | Command::LogVersion { .. } => 0,
    }
}

fn put_cost_bytes(put: &Put) -> u64 {
    PUT_COST_BYTES + put.key.len() as u64 + put.value.len() as u64
}

/// The branch with the higher cost.
fn txn_cost_bytes(txn: &Txn) -> u64 {
    let cost = |ops: &[Op]| -> u64 {
        ops.iter()
            .map(|op| match op {
                Op::Put(put) => put_cost_bytes(put),
                Op::Txn(nested) => txn_cost_bytes(nested),
                Op::Range(_) | Op::DeleteRange(_) => 0,
            })
            .sum()
    };
    cost(&txn.success).max(cost(&txn.failure))
}
