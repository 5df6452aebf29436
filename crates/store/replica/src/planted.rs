//! Deliberate bugs that the simulation and the crash suite must find (`cargo xtask zoo`).
//!
//! Not here: activating them (planted/switch.rs in wal), how they are found (crash_suite.rs, tests/faults/simulation).

#[path = "../../wal/src/planted/switch.rs"]
mod switch;

pub use switch::*;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// Z13: the leader serves linearizable reads without asking a quorum.
    ReadWithoutQuorum,
    /// A linearizable read does not wait until this member has applied the confirmed index.
    ReadBeforeApply,
    /// Z1: the applied index is written in a transaction of its own, before the rows.
    PositionAlone,
    /// The log is cut behind what is applied instead of what is durable.
    PurgeAheadOfState,
    /// openraft hears that a vote is saved before it is on disk.
    VoteNotSaved,
    /// A proposal that was sent to a leader is sent again if its answer takes long.
    ProposeTwice,
    /// A new leader does not give leases their full time again.
    NoFullTime,
    /// Z8: a transaction with a compaction's deletions omits the revision.
    RevisionLeftOut,
    /// Z18: a new state file has its final name from the start.
    StateNamedFirst,
    /// Z18: the files `identity` and `quarantine` get their names before their content is on disk.
    SmallFileNotSynced,
    /// The names of the files `identity` and `quarantine` are not synced.
    SmallFileNameNotSynced,
    /// A received snapshot gets the state file's name before its content is on disk.
    SnapshotNamedFirst,
    /// The old state file is removed before the received one has its name.
    StateRemovedFirst,
    /// The directory is not synced after a received snapshot got the state file's name.
    InstallNotSynced,
    /// The flusher's durable transactions do not wait for the disk.
    NeverDurable,
    /// A restored directory gets the member's identity before its state is complete.
    RestoreNamedFirst,
    /// Z15: a lease expiry takes effect even if another leader was elected before it reached the log.
    ExpireAnyTerm,
    /// Z14: a snapshot omits the leases.
    SnapshotWithoutLeases,
    /// Proposal ids start from 0 after each restart, so an entry from before a restart answers a waiter of now.
    IdsFromZero,
    /// Within a batch, each answer goes to the waiter of the next proposal.
    AnswersSwapped,
    /// The last answer of each batch is dropped.
    AnswerLost,
    /// When a forward stream ends, all proposals sent on it count as refused.
    StreamEndRefuses,
    /// A linearizable read is served by a confirmation round that began before it.
    JoinsRunningRound,
    /// Rows leave the unflushed layer when the flusher takes them, not when they are in the file.
    LayerEmptiedEarly,
    /// A member that lost acknowledged entries votes at once.
    QuarantineIgnored,
    /// The start applies the whole log, not only what is known to be committed.
    ReplaysUncommitted,
    /// Z3: defragmentation writes a copy that gets the state file's name before its content is on disk.
    DefragmentedNotSynced,
    /// A follower takes entries that have just arrived for committed.
    CommitsWhatArrives,
    /// A leader's read index omits what followers may have committed.
    ReadForgetsTold,
    /// Z17: members that could not be compared count as equal.
    NotComparedIsEqual,
    /// The last member of a cluster reads without a barrier before it has applied what the one that left acknowledged.
    DecidesAloneEarly,
    /// A member change whose request has ended stays in its joint configuration.
    JointNotFinished,
    /// Leases get no time back when a lost quorum returns.
    NoTimeAfterOutage,
    /// The confirmation of a read fails after 500 ms, whatever the election timeout.
    FixedReadTimeout,
    /// A direct stream fails if a whole frame takes long, although its bytes arrive.
    WholeFrameTimesOut,
    /// An interrupted snapshot begins again with its first frame.
    SnapshotStartsOver,
    /// The leader purges the entries that the receiver of a snapshot needs next.
    LogNotRetained,
    /// A leader whose disk is stalled goes on leading.
    StalledLeaderStays,
    /// The directory is not synced after a running member has defragmented its state file.
    CopyNameNotSynced,
    /// A leader without a quorum goes on sending heartbeats to the followers that it reaches.
    LeadsWithoutQuorum,
    /// Elections make no allowance for the time in which votes are synced.
    VoteSyncIgnored,
    /// A member opens no connections for a peer that cannot connect to it.
    NoReverseConnections,
}

/// Bugs that the crash suite must find within `DISK_BUG_STATES_MAX` states, each with a seed that finds it quickly.
#[cfg(any(test, feature = "planted"))]
pub const DISK_BUGS: [(Bug, u64); 14] = [
    (Bug::PositionAlone, 2),
    (Bug::PurgeAheadOfState, 1),
    (Bug::VoteNotSaved, 1),
    (Bug::RevisionLeftOut, 6),
    (Bug::StateNamedFirst, 1),
    (Bug::SmallFileNotSynced, 1),
    (Bug::SmallFileNameNotSynced, 1),
    (Bug::SnapshotNamedFirst, 1),
    (Bug::StateRemovedFirst, 1),
    (Bug::InstallNotSynced, 1),
    (Bug::NeverDurable, 1),
    (Bug::RestoreNamedFirst, 5),
    (Bug::DefragmentedNotSynced, 1),
    (Bug::CopyNameNotSynced, 1),
];

#[cfg(any(test, feature = "planted"))]
pub const DISK_BUG_STATES_MAX: u64 = 20_000;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::crash_suite::{self, Finding, Report};

    fn run(seed: u64) -> Result<Report, Finding> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        runtime.unwrap().block_on(crash_suite::run(DISK_BUG_STATES_MAX, seed))
    }

    #[test]
    #[ignore = "long"]
    fn the_crash_suite_finds_every_planted_bug() {
        let mut missed = Vec::new();
        for (bug, seed) in DISK_BUGS {
            plant(Some(bug));
            let result = run(seed);
            plant(None);
            match result {
                Ok(report) => missed.push((bug, report)),
                Err(finding) => println!("{bug:?}: {finding}"),
            }
        }
        assert!(missed.is_empty(), "not found: {missed:?}");
    }
}
