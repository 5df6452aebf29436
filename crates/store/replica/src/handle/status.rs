//! Status of a member, for clients and metrics.

use std::sync::atomic::Ordering;

use openraft::async_runtime::watch::WatchReceiver;

use super::{Handle, Parts};
use crate::ids::Identity;
use crate::metrics::Metrics;
use crate::raft_types::Membership;

/// The size in use that etcd reports for a database without keys. Clients divide by it.
const EMPTY_SIZE_BYTES: u64 = 16 << 10;

#[derive(Clone, Debug)]
pub struct Status {
    pub identity: Identity,
    pub leader: Option<u64>,
    pub term: u64,
    /// Highest index known to be committed.
    pub raft_index: u64,
    pub applied_index: u64,
    pub is_learner: bool,
    pub is_leader: bool,
    pub revision: i64,
    /// Size of the key space by its own accounting, which etcd calls the database size; not the size of a file.
    pub size_bytes: u64,
    pub size_in_use_bytes: u64,
    pub size_on_disk_bytes: u64,
    /// The member does not vote until a leader has sent again what it may have lost.
    pub quarantined: bool,
    /// Highest index that is durable in the state file.
    pub snapshot_index: u64,
    /// Highest index that was removed from the log.
    pub purged_index: u64,
}

impl Handle {
    /// As clients see it: a member that was added as a voter is no learner, even while it catches up. Cheap
    /// enough for every request, unlike `status`.
    pub fn is_learner(&self) -> bool {
        let Parts { cluster, storage, .. } = &*self.parts;
        let me = cluster.me();
        let is_learner_in = |membership: &Membership| {
            let votes = membership.get_joint_config().iter().any(|set| set.contains(&me));
            !votes && !membership.get_node(&me).is_some_and(|node| node.joining)
        };
        let applied = storage.state.with_core(|core| {
            core.position.applied.is_some().then(|| is_learner_in(core.position.membership.membership()))
        });
        applied.unwrap_or_else(|| {
            is_learner_in(cluster.raft.metrics().borrow_watched().membership_config.membership())
        })
    }

    pub fn status(&self) -> Status {
        let Parts { cluster, storage, voting, .. } = &*self.parts;
        let leadership = *cluster.leadership.borrow();
        let member_id = cluster.me();
        let previous = |next: u64| next.saturating_sub(1);
        let is_learner = self.is_learner();
        storage.state.with_core(|core| Status {
            identity: cluster.config.identity,
            leader: leadership.leader,
            term: leadership.term,
            raft_index: storage
                .log
                .committed()
                .map_or(0, |id| id.index)
                .max(previous(storage.state.applied_next())),
            applied_index: previous(storage.state.applied_next()),
            is_learner,
            is_leader: leadership.leader == Some(member_id),
            revision: core.store.revision(),
            size_bytes: EMPTY_SIZE_BYTES + core.store.overhead_bytes() + core.store.size_bytes_allocated(),
            size_in_use_bytes: EMPTY_SIZE_BYTES
                + core.store.overhead_bytes()
                + core.store.size_bytes_in_use(),
            size_on_disk_bytes: core.file.size_on_disk_bytes(),
            quarantined: voting.is_quarantined(),
            snapshot_index: previous(storage.state.durable_next()),
            purged_index: storage.log.purged().map_or(0, |id| id.index),
        })
    }

    pub fn metrics(&self) -> Metrics {
        let Parts { cluster, storage, proposer, counters, .. } = &*self.parts;
        let status = self.status();
        let load = |counter: &std::sync::atomic::AtomicU64| counter.load(Ordering::Relaxed);
        let flusher = &storage.flusher.counters;
        Metrics {
            leader_changes: load(&counters.leader_changes),
            has_leader: status.leader.is_some(),
            is_leader: status.is_leader,
            is_learner: status.is_learner,
            proposals_pending: proposer.waiters.waiting() as u64,
            proposals_committed: status.raft_index,
            proposals_applied: status.applied_index,
            proposals_failed: load(&proposer.waiters.failed),
            slow_read_indexes: load(&counters.slow_read_indexes),
            read_indexes_failed: load(&counters.read_indexes_failed),
            snapshots_sent: load(&counters.snapshots_sent),
            snapshots_received: load(&counters.snapshots_received),
            heartbeats_answered_early: load(&counters.heartbeats_answered_early),
            heartbeats_late: load(&counters.heartbeats_late),
            removed_members: storage.state.with_core(|core| core.position.removed.clone()),
            log_purges: load(&counters.log_purges),
            corruption_checks_passed: load(&counters.corruption_checks.passed),
            corruption_checks_failed: load(&counters.corruption_checks.failed),
            corruption_checks_incomplete: load(&counters.corruption_checks.incomplete),
            wal: storage.log.wal().metrics(),
            applied: counters.applied.metrics(),
            peers: cluster.peers.meters.metrics(),
            snapshots_being_sent: load(&counters.snapshots_being_sent),
            snapshots_being_received: load(&counters.snapshots_being_received),
            snapshot_send: counters.snapshot_send.durations(),
            snapshot_receive: counters.snapshot_receive.durations(),
            snapshot_sync: counters.snapshot_sync.durations(),
            state_commit: flusher.commit.durations(),
            state_durable_commit: flusher.durable_commit.durations(),
            state_rows: load(&flusher.rows),
            compaction: flusher.compaction.metrics(),
            state_damage_found: storage.state.damage.found(),
            scrub_passes: load(&flusher.scrub.passes),
            scrub_size_bytes: load(&flusher.scrub.size_bytes),
            unflushed_size_bytes: storage.state.with_core(|core| core.store.unflushed_size_bytes()) as u64,
        }
    }
}
