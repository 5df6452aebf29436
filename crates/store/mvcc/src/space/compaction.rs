//! Compaction: logical at once, physical in bounded steps.
//!
//! Invariants: on every member, reads below the compact revision fail as soon as the command is applied. Each member
//! removes the garbage at its own pace, which affects no answer and no hash. The scheduled revision is saved with the
//! command, the finished one after the last step, so an interrupted pass runs again after a restart.
//!
//! A pass walks the index in the order of keys and collects the revisions of the garbage. Their records are deleted in
//! the order of revisions, in which they lie in the state file: so each of its pages is written once, and not for each
//! of its records. A step deletes as many as change a bounded part of the file, so that no flush of a step holds up the
//! disk for long. Not here: which states are unreachable (index.rs), when steps run.

use std::collections::BTreeSet;

use super::KeySpace;
use crate::keys::Revision;
use crate::reply::ApplyError;

pub(crate) struct Compaction {
    /// Reads below this revision fail.
    pub(crate) scheduled: i64,
    /// All garbage up to this revision was removed.
    pub(crate) finished: i64,
    /// Records removed since this process loaded the state.
    pub(crate) rows_dropped: u64,
    pass: Option<CompactionPass>,
}

impl Default for Compaction {
    fn default() -> Compaction {
        Compaction { scheduled: NEVER_COMPACTED, finished: NEVER_COMPACTED, rows_dropped: 0, pass: None }
    }
}

impl Compaction {
    /// Records that have left the index, and that no step has deleted yet.
    pub(super) fn garbage_from(&self, from: Revision) -> impl Iterator<Item = Revision> {
        self.pass.iter().flat_map(move |pass| pass.garbage.range(from..).copied())
    }
}

/// etcd's value before the first compaction.
const NEVER_COMPACTED: i64 = -1;

/// Collected revisions at which their records are deleted before the pass goes on. They take less than 30 MB.
const GARBAGE_MAX: usize = 1 << 20;

/// A step deletes records until about this much of the state file changes.
const CHANGE_SIZE_BYTES: u64 = 128 * 1024;
/// Larger changes are allowed if the collected garbage needed more steps otherwise.
const DELETING_STEPS_MAX: u64 = 1000;
/// The state file is written in pages. A page changes as a whole, however little of it is deleted.
const PAGE_SIZE_BYTES: u64 = 4096;

struct CompactionPass {
    revision: i64,
    /// Where the pass continues in the index; `None` at its end.
    next_key: Option<Box<[u8]>>,
    garbage: BTreeSet<Revision>,
    deletes: bool,
    /// Limit of the change by one step.
    change_size_bytes: u64,
}

impl KeySpace {
    /// Makes history below `revision` unreachable.
    pub(crate) fn compact(&mut self, revision: i64) -> Result<(), ApplyError> {
        if revision <= self.compaction.scheduled {
            return Err(ApplyError::Compacted);
        }
        if revision > self.revision {
            return Err(ApplyError::FutureRevision);
        }
        self.compaction.scheduled = revision;
        self.sizes.compacted(revision);
        Ok(())
    }

    pub(crate) fn compaction_pending(&self) -> bool {
        self.compaction.finished < self.compaction.scheduled
    }

    /// Removes garbage, examining about `work_max` keys and states. Returns whether a pass has ended.
    pub(crate) fn compact_step(&mut self, work_max: usize) -> bool {
        if !self.compaction_pending() || self.checkpoints.is_writing() {
            return false;
        }
        let mut pass = self.compaction.pass.take().unwrap_or_else(|| CompactionPass {
            revision: self.compaction.scheduled,
            next_key: Some(Box::default()),
            garbage: BTreeSet::new(),
            deletes: false,
            change_size_bytes: CHANGE_SIZE_BYTES,
        });
        if let Some(next_key) = pass.next_key.take_if(|_| !pass.deletes) {
            let sizes = &mut self.sizes;
            let known = pass.garbage.len();
            pass.next_key = self.index.compact(pass.revision, &next_key, work_max.max(1), |state| {
                assert!(state.revision.main <= pass.revision, "a compaction keeps all later records");
                sizes.dropped(state);
                pass.garbage.insert(state.revision);
            });
            self.compaction.rows_dropped += (pass.garbage.len() - known) as u64;
            pass.deletes = pass.next_key.is_none() || pass.garbage.len() >= GARBAGE_MAX;
            pass.change_size_bytes = self.change_size_bytes(&pass);
        } else {
            self.delete_some(&mut pass, work_max.max(1));
            pass.deletes = !pass.garbage.is_empty();
        }
        assert!(pass.revision <= self.compaction.scheduled, "only unreachable records are removed");
        let ends = pass.next_key.is_none() && pass.garbage.is_empty();
        match ends {
            true => self.compaction.finished = pass.revision,
            false => self.compaction.pass = Some(pass),
        }
        ends
    }

    /// Goes on with a pending compaction, of which all garbage has left the index.
    pub(super) fn resume_compaction(&mut self, garbage: Vec<Revision>) {
        if self.compaction_pending() {
            let (revision, garbage) = (self.compaction.scheduled, BTreeSet::from_iter(garbage));
            let mut pass =
                CompactionPass { revision, next_key: None, garbage, deletes: true, change_size_bytes: 0 };
            pass.change_size_bytes = self.change_size_bytes(&pass);
            self.compaction.pass = Some(pass);
        }
    }

    fn change_size_bytes(&self, pass: &CompactionPass) -> u64 {
        let most = pass.garbage.len() as u64 * self.record_size_bytes(pass).min(PAGE_SIZE_BYTES);
        CHANGE_SIZE_BYTES.max(most / DELETING_STEPS_MAX)
    }

    fn delete_some(&mut self, pass: &mut CompactionPass, count_max: usize) {
        let record_size_bytes = self.record_size_bytes(pass);
        let (mut change_size_bytes, mut last) = (0, None);
        for _ in 0..count_max {
            if change_size_bytes >= pass.change_size_bytes {
                return;
            }
            let Some(revision) = pass.garbage.pop_first() else { return };
            self.unflushed.delete(revision);
            // Records between two deleted ones share their pages, or have pages of their own that do not change.
            let distance = last.map_or(u64::MAX, |last| revision.main.abs_diff(last)).max(1);
            change_size_bytes += record_size_bytes.saturating_mul(distance).min(PAGE_SIZE_BYTES);
            last = Some(revision.main);
        }
    }

    /// The average, roughly: history that this pass keeps is not counted.
    fn record_size_bytes(&self, pass: &CompactionPass) -> u64 {
        self.sizes.allocated_bytes / (self.live_keys + pass.garbage.len()).max(1) as u64 + 1
    }
}
