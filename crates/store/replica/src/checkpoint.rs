//! The file with a checkpoint of the index, which spares a start from reading all records; see
//! docs/internals/formats.md (`## Index checkpoint`).
//!
//! Invariants:
//! - It is a cache. Whatever is wrong with it, the member starts from the state file alone.
//! - It is used only with the state file that names it by size and checksum. That file gets the name after all rows
//!   that the checkpoint depends on; a state file from a snapshot or a backup names none.
//!
//! Not here: its content (mvcc), when it is written (flusher/checkpoint.rs).

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use mvcc::Store;
use wal::{Disk, DiskFile};

use crate::environment::{PORTION_SIZE_BYTES, read_whole, remove, write_full};
use crate::state_file::{StateFileError, StateView, unreadable};

/// Size and checksum of the file.
#[derive(Clone, Copy, Default)]
pub(crate) struct CheckpointId {
    size_bytes: u64,
    checksum: u32,
}

impl CheckpointId {
    fn append(&mut self, bytes: &[u8]) {
        self.size_bytes += bytes.len() as u64;
        self.checksum = crc32c::crc32c_append(self.checksum, bytes);
    }

    pub(crate) fn to_bytes(self) -> Vec<u8> {
        [&self.size_bytes.to_le_bytes()[..], &self.checksum.to_le_bytes()].concat()
    }
}

/// Why a checkpoint that the state file names is not used.
#[derive(Debug, thiserror::Error)]
enum LoadError {
    #[error("it is damaged, or not the one that the state file names")]
    Checksum,
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    StateFile(#[from] StateFileError),
    #[error(transparent)]
    Content(#[from] mvcc::CheckpointError),
}

pub(crate) struct CheckpointFile {
    pub disk: Arc<dyn Disk>,
    pub path: PathBuf,
}

/// A checkpoint under its temporary name.
pub(crate) struct NewCheckpoint {
    file: Arc<dyn DiskFile>,
    id: CheckpointId,
    synced_size_bytes: u64,
}

impl CheckpointFile {
    /// The key space of the state file; `None` if all its records must be read.
    pub(crate) fn restore(&self, view: &StateView, limits: mvcc::Limits) -> Option<Store> {
        let file = self.path.display();
        let started = tokio::time::Instant::now();
        match self.load(view, limits) {
            Ok(None) => None,
            Ok(Some(store)) => {
                tracing::info!(%file, took = ?started.elapsed(), "loaded the index from its checkpoint");
                Some(store)
            }
            Err(error) => {
                tracing::warn!(%file, %error, "cannot use the checkpoint of the index, reading all records");
                None
            }
        }
    }

    fn load(&self, view: &StateView, limits: mvcc::Limits) -> Result<Option<Store>, LoadError> {
        let Some(named) = view.checkpoint_id()? else { return Ok(None) };
        let Some(bytes) = read_whole(&*self.disk, &self.path)? else { return Ok(None) };
        let mut id = CheckpointId::default();
        id.append(&bytes);
        if id.to_bytes() != named {
            return Err(LoadError::Checksum);
        }
        let meta = view.meta()?.into_iter().map(Ok);
        let newer =
            |from| Ok(view.records_in_pages(from).map_err(unreadable)?.map(|row| row.map_err(unreadable)));
        Ok(Some(Store::restore_from_checkpoint(limits, meta, bytes.into(), newer, view.record_count()?)?))
    }

    pub(crate) fn create(&self) -> io::Result<NewCheckpoint> {
        remove(&*self.disk, &self.unfinished())?;
        let file = self.disk.create(&self.unfinished())?;
        Ok(NewCheckpoint { file, id: CheckpointId::default(), synced_size_bytes: 0 })
    }

    /// Replaces the last checkpoint.
    pub(crate) fn finish(&self, new: NewCheckpoint) -> io::Result<CheckpointId> {
        new.file.sync_data()?;
        self.disk.rename(&self.unfinished(), &self.path)?;
        self.disk.sync_directory(self.path.parent().unwrap_or(&self.path))?;
        Ok(new.id)
    }

    pub(crate) fn remove_unfinished(&self) -> io::Result<()> {
        remove(&*self.disk, &self.unfinished())
    }

    pub(crate) fn remove(&self) -> io::Result<()> {
        remove(&*self.disk, &self.path)
    }

    fn unfinished(&self) -> PathBuf {
        self.path.with_extension("new")
    }
}

impl NewCheckpoint {
    pub(crate) fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        write_full(&*self.file, bytes, self.id.size_bytes)?;
        self.id.append(bytes);
        // The log may be on the same disk, and waits less behind several small syncs than behind a large one.
        if self.id.size_bytes - self.synced_size_bytes >= PORTION_SIZE_BYTES as u64 {
            self.synced_size_bytes = self.id.size_bytes;
            self.file.sync_data()?;
        }
        Ok(())
    }
}
