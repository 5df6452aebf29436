//! Exported by earlier releases, and no longer used here.

use crate::{EventBatch, Revision, Store};

impl Store {
    /// The records that `previous` reads for these events.
    #[deprecated(note = "use `records_replaced_by`")]
    pub fn records_replaced<'a>(&self, batches: impl Iterator<Item = &'a EventBatch>) -> Vec<Revision> {
        self.records_replaced_by(batches.flat_map(|batch| &batch.events))
    }
}
