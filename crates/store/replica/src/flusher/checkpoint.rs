//! Writes checkpoints of the index in slices, and removes one that no start could use.
//!
//! Invariants: a checkpoint that cannot be written does not stop the member. A member that has found damage in its
//! state file keeps none, so that its next start verifies all records.
//! Not here: the file (../checkpoint.rs), when one is due (mvcc).

use std::io;
use std::time::Duration;

use tokio::time::Instant;

use super::{Worker, chain};
use crate::checkpoint::{CheckpointFile, NewCheckpoint};
use crate::fatal::FatalReason;

/// Between two slices; it lets apply take the lock.
const SLICE_PAUSE: Duration = Duration::from_millis(1);
/// A key costs a slice less than it costs a step of a compaction.
const KEYS_PER_COMPACTED_KEY: usize = 4;
/// Compaction waits for a checkpoint. So the next one begins only after this multiple of the time that the last took.
const REST_FACTOR: u32 = 4;
const REST_AFTER_FAILURE: Duration = Duration::from_secs(60);

pub(crate) struct Checkpointer {
    file: CheckpointFile,
    /// See `mvcc::Store::is_checkpoint_due`.
    cost_bytes_min: u64,
    /// With the time at which it was begun.
    writing: Option<(NewCheckpoint, Instant)>,
    /// Whether these files may exist.
    has_finished: bool,
    has_unfinished: bool,
    is_due: bool,
    rest_until: Instant,
}

impl Checkpointer {
    pub(crate) fn new(file: CheckpointFile, cost_bytes_min: u64) -> Checkpointer {
        Checkpointer {
            file,
            cost_bytes_min,
            writing: None,
            has_finished: true,
            has_unfinished: true,
            is_due: false,
            rest_until: Instant::now(),
        }
    }

    pub(super) fn is_writing(&self) -> bool {
        self.writing.is_some()
    }

    /// The time until there is something to write; `None`: not before the next change.
    pub(super) fn pause(&self) -> Option<Duration> {
        let rest = self.rest_until.saturating_duration_since(Instant::now());
        (self.is_writing() || self.is_due).then_some(rest.max(SLICE_PAUSE))
    }
}

impl Worker {
    /// Writes a slice, if there is one to write. Returns `false` if the member must stop.
    pub(super) fn checkpoint(&mut self) -> bool {
        self.try_checkpoint().unwrap_or_else(|error| {
            let file = self.checkpointer.file.path.display();
            tracing::warn!(%file, %error, "failed to write a checkpoint of the index, the next start may take longer");
            self.checkpointer.rest_until = Instant::now() + REST_AFTER_FAILURE;
            self.forget_checkpoints();
            true
        })
    }

    fn forget_checkpoints(&mut self) {
        self.checkpointer.writing = None;
        self.state.change(|core| core.store.forget_checkpoints());
    }

    fn try_checkpoint(&mut self) -> io::Result<bool> {
        let is_damaged = self.state.damage.found() > 0;
        if is_damaged {
            self.forget_checkpoints();
        }
        let own = &mut self.checkpointer;
        if let Some((new, began)) = own.writing.take() {
            return self.write_slice(new, began);
        }
        let (is_usable, is_due) = self.state.with_core(|core| {
            (core.store.has_checkpoint(), core.store.is_checkpoint_due(own.cost_bytes_min))
        });
        own.is_due = is_due && !is_damaged;
        if std::mem::take(&mut own.has_unfinished) {
            own.file.remove_unfinished()?;
        }
        if !is_usable && std::mem::take(&mut own.has_finished) {
            own.file.remove()?;
        }
        let began = Instant::now();
        if !own.is_due || began < own.rest_until {
            return Ok(true);
        }
        own.has_unfinished = true;
        let new = own.file.create()?;
        self.state.change(|core| core.store.begin_checkpoint());
        self.write_slice(new, began)
    }

    fn write_slice(&mut self, mut new: NewCheckpoint, began: Instant) -> io::Result<bool> {
        if self.file_system().is_some_and(|disk| disk.free_bytes < disk.reserve_bytes()) {
            return Err(io::ErrorKind::StorageFull.into());
        }

        let work_max = self.pace.compact_keys_max.saturating_mul(KEYS_PER_COMPACTED_KEY);
        let (slice, state_file) =
            self.state.change(|core| (core.store.checkpoint_slice(work_max), core.file.clone()));
        if let Some(slice) = slice {
            new.append(&slice.bytes)?;
            if !slice.is_last {
                self.checkpointer.writing = Some((new, began));
                return Ok(true);
            }
            if !self.flush(true) {
                return Ok(false);
            }
            self.checkpointer.has_finished = true;
            let id = self.checkpointer.file.finish(new)?;
            self.checkpointer.has_unfinished = false;
            // If a snapshot has replaced the state meanwhile, this is the old file, which no start opens.
            if let Err(error) = state_file.name_checkpoint(&id.to_bytes()) {
                self.fatal.set(FatalReason::StateFile(chain(&error)));
                return Ok(false);
            }
            tracing::debug!(took = ?began.elapsed(), "wrote a checkpoint of the index");
        }
        self.checkpointer.rest_until = Instant::now() + began.elapsed() * REST_FACTOR;
        Ok(true)
    }
}
