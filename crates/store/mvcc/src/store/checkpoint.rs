//! Writing checkpoints of the index.
//!
//! Not here: their content and invariants (space/checkpoint.rs), starting from one (restore.rs).

use super::Store;
use crate::space::CheckpointSlice;

impl Store {
    /// Whether a checkpoint is being written, or a start could use the last one.
    pub fn has_checkpoint(&self) -> bool {
        self.space.has_checkpoint()
    }

    /// Whether a new checkpoint is worth its cost. It never is while a start reads less than `cost_bytes_min` without
    /// one; a record counts as its size and 1 KiB.
    pub fn is_checkpoint_due(&self, cost_bytes_min: u64) -> bool {
        self.space.is_checkpoint_due(cost_bytes_min)
    }

    /// Begins a checkpoint at the current revision. `compact_step` does nothing until it has ended.
    pub fn begin_checkpoint(&mut self) {
        self.space.begin_checkpoint();
    }

    /// The next slice, of about `work_max` keys and states. `None`: no checkpoint was begun in this store, or it has
    /// become useless.
    pub fn checkpoint_slice(&mut self, work_max: usize) -> Option<CheckpointSlice> {
        if self.is_broken {
            self.forget_checkpoints();
        }
        self.space.checkpoint_slice(&self.leases, work_max)
    }

    /// Ends the checkpoint that is being written, and forgets the last one.
    pub fn forget_checkpoints(&mut self) {
        self.space.checkpoints = Default::default();
    }
}
