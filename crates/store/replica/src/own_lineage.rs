//! The lineage of this member and those that it has superseded, in memory and in its data directory.

use std::io;
use std::sync::Arc;

use mvcc::{Proposal, Store};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::data_dir::{DataDir, Mark};
use crate::lineage::Lineage;

pub(crate) struct OwnLineage {
    current: Mutex<Lineage>,
    ancestors: Mutex<Vec<Lineage>>,
    /// Whether the directory had `Mark::Contested` at the start.
    pub is_contested: bool,
    /// When the leader of another cluster last called this member as one of its own.
    pub last_foreign_leader: Mutex<Option<Instant>>,
    data_dir: Arc<DataDir>,
}

impl OwnLineage {
    pub(crate) fn new(lineage: Lineage, data_dir: Arc<DataDir>) -> OwnLineage {
        OwnLineage {
            current: Mutex::new(lineage),
            ancestors: Mutex::new(data_dir.read_ancestors()),
            is_contested: data_dir.has(Mark::Contested).unwrap_or(true),
            last_foreign_leader: Mutex::default(),
            data_dir,
        }
    }

    pub(crate) fn ancestors(&self) -> Vec<Lineage> {
        self.ancestors.lock().clone()
    }

    /// They take effect even if the file cannot be written.
    pub(crate) fn set_ancestors(&self, ancestors: &[Lineage]) -> io::Result<()> {
        let before = std::mem::replace(&mut *self.ancestors.lock(), ancestors.to_vec());
        if before == ancestors { Ok(()) } else { self.data_dir.set_ancestors(ancestors) }
    }

    pub(crate) fn note_foreign_leader(&self) {
        if self.last_foreign_leader.lock().replace(Instant::now()).is_none() {
            tracing::warn!(
                "the leader of another cluster counts this member as its own; see \"Split brain\" in \
                 docs/guides/disaster-recovery.md"
            );
        }
    }

    /// Whether a recovery or a restore has replaced the cluster of that lineage with this one.
    pub(crate) fn supersedes(&self, other: Lineage) -> bool {
        self.get().was_recovered_from(other) || self.ancestors.lock().contains(&other)
    }

    pub(crate) fn get(&self) -> Lineage {
        *self.current.lock()
    }

    /// Waits for the disk, which happens once or twice in the life of a directory.
    pub(crate) fn set(&self, lineage: Lineage) -> io::Result<()> {
        let mut current = self.current.lock();
        self.data_dir.set_lineage(lineage)?;
        *current = lineage;
        tracing::info!(%lineage, "recorded the lineage of the cluster");
        Ok(())
    }

    /// Call it before each proposal is applied.
    pub(crate) fn derive_id(&self, store: &Store, proposal: &Proposal) -> io::Result<()> {
        let current = self.get();
        // With another state, an older release has applied the first proposal. Then a leader supplies the id.
        if current.awaited_state().is_none_or(|awaited| awaited != store.state_hash()) {
            return Ok(());
        }
        self.set(current.with_id(proposal.id ^ proposal.member))
    }
}
