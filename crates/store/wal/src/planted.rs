//! Deliberate bugs that the crash suite and the simulation must find (`cargo xtask zoo`).
//!
//! Not here: activating them (planted/switch.rs), the suite (crash_suite.rs).

mod switch;

pub use switch::*;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// Checksums do not depend on the segment, so a recycled block looks like a new record.
    ChecksumNotSeeded,
    /// Callbacks run before the fdatasync, which comes with the next batch.
    AcknowledgeBeforeSync,
    /// A new segment gets its name before its header is synced.
    NameBeforeHeader,
    /// The directory is not synced after a segment got its name.
    DirectoryNotSynced,
    /// Segments are recycled without syncing the directory in between.
    RecycleUnordered,
    /// After a torn write the log continues in the same segment, over the old records.
    StaleTailKept,
    /// A mark is written into the batch that it covers.
    MarkTooEarly,
    /// Recovery does not sync data that it found only in the page cache.
    FoundNotSynced,
    /// Recovery does not look for marks after damage, so lost data looks like a torn write.
    MarksIgnored,
    /// The second copy of a vote is not written.
    VoteInLogOnly,
    /// Z21: a failed sync is repeated, and its later success is trusted.
    SyncRetried,
}

/// Bugs that the crash suite must find, with the maximum number of states for each, about three times as many as
/// needed.
#[cfg(any(test, feature = "planted"))]
pub const BUGS: [(Bug, u64); 10] = [
    (Bug::ChecksumNotSeeded, 2_000),
    (Bug::AcknowledgeBeforeSync, 1_000),
    (Bug::NameBeforeHeader, 1_000),
    (Bug::DirectoryNotSynced, 1_000),
    (Bug::RecycleUnordered, 2_000),
    (Bug::StaleTailKept, 250_000),
    (Bug::MarkTooEarly, 1_000),
    (Bug::FoundNotSynced, 8_000),
    (Bug::MarksIgnored, 8_000),
    (Bug::VoteInLogOnly, 8_000),
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::crash_suite;

    #[test]
    fn the_crash_suite_finds_every_planted_bug() {
        for (bug, states) in BUGS {
            plant(Some(bug));
            let finding = crash_suite::run(states, 1).expect_err("a planted bug was not found");
            println!("{bug:?}: {finding}");
        }
        plant(None);
    }
}
