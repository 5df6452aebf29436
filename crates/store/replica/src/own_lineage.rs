//! The lineage of this member, in memory and in its data directory.

use std::io;
use std::sync::Arc;

use mvcc::{Proposal, Store};
use parking_lot::Mutex;

use crate::data_dir::DataDir;
use crate::lineage::Lineage;

pub(crate) struct OwnLineage {
    current: Mutex<Lineage>,
    data_dir: Arc<DataDir>,
}

impl OwnLineage {
    pub(crate) fn new(lineage: Lineage, data_dir: Arc<DataDir>) -> OwnLineage {
        OwnLineage { current: Mutex::new(lineage), data_dir }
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
