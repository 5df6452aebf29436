//! Files for future segments: filled with zeros in advance, in small slices, or recycled.
//!
//! Invariants: there are at most `SPARES_MAX`. The content of a spare file does not matter, because checksums depend on
//! its later segment. If space or a descriptor is missing, only the preparation stops, not the log.
//! Not here: when to fill (writer.rs).

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::api::Config;
use crate::disk::{Disk, DiskFile};
use crate::planted::{self, Bug};
use crate::segment;

const SPARES_MAX: usize = 2;

pub(crate) struct Spare {
    pub(crate) path: PathBuf,
    pub(crate) file: Arc<dyn DiskFile>,
    pub(crate) filled_bytes: u64,
}

#[derive(Default)]
pub(crate) struct Spares {
    ready: Vec<Spare>,
    next_number: u64,
    /// Space or a descriptor was missing; the preparation waits for the next segment.
    blocked: bool,
}

impl Spares {
    /// Takes over a file of an earlier run. Returns `false` if there are enough spares; the caller removes it then.
    pub(crate) fn adopt(&mut self, disk: &dyn Disk, directory: &Path, number: u64) -> io::Result<bool> {
        self.next_number = self.next_number.max(number.saturating_add(1));
        if self.ready.len() >= SPARES_MAX {
            return Ok(false);
        }
        let path = segment::spare_path(directory, number);
        let file = disk.open(&path)?;
        let filled_bytes = file.size_bytes()?;
        self.ready.push(Spare { path, file, filled_bytes });
        Ok(true)
    }

    pub(crate) fn unblock(&mut self) {
        self.blocked = false;
    }

    /// Returns the spare with the most zeros, or a new empty file.
    pub(crate) fn take(&mut self, disk: &dyn Disk, directory: &Path) -> io::Result<Spare> {
        self.ready.sort_by_key(|spare| spare.filled_bytes);
        match self.ready.pop() {
            Some(spare) => Ok(spare),
            None => self.create(disk, directory),
        }
    }

    fn create(&mut self, disk: &dyn Disk, directory: &Path) -> io::Result<Spare> {
        let path = segment::spare_path(directory, self.next_number);
        self.next_number += 1;
        Ok(Spare { file: disk.create(&path)?, path, filled_bytes: 0 })
    }

    /// Keeps the file for a later segment, or removes it. The change is durable when this returns.
    pub(crate) fn recycle(&mut self, disk: &dyn Disk, config: &Config, path: &Path) -> io::Result<()> {
        let mut spare = None;
        if config.fsync && self.ready.len() < SPARES_MAX {
            let file = disk.open(path)?;
            let filled_bytes = file.size_bytes()?;
            spare = (filled_bytes == config.segment_size_bytes).then_some((file, filled_bytes));
        }
        let kept = match spare {
            None => {
                disk.remove(path)?;
                None
            }
            Some((file, filled_bytes)) => {
                let spare_path = segment::spare_path(&config.dir, self.next_number);
                self.next_number += 1;
                disk.rename(path, &spare_path)?;
                Some(Spare { path: spare_path, file, filled_bytes })
            }
        };
        if config.fsync && !planted::is(Bug::RecycleUnordered) {
            disk.sync_directory(&config.dir)?;
        }
        self.ready.extend(kept);
        assert!(self.ready.len() <= SPARES_MAX, "the number of spare files is limited");
        Ok(())
    }

    /// Fills one slice of the next spare. Returns `false` if one is complete, or if space is missing.
    pub(crate) fn prepare(
        &mut self,
        disk: &dyn Disk,
        config: &Config,
        slice_bytes: u64,
        enough_bytes: u64,
    ) -> io::Result<bool> {
        if self.blocked || self.ready.iter().any(|spare| spare.filled_bytes >= enough_bytes) {
            return Ok(false);
        }
        let mut spare = match self.take(disk, &config.dir) {
            Err(error) if can_wait(&error) => {
                self.blocked = true;
                return Ok(false);
            }
            taken => taken?,
        };
        let file = Arc::clone(&spare.file);
        let filled = self.fill(&*file, &mut spare.filled_bytes, config.segment_size_bytes, slice_bytes);
        self.ready.push(spare);
        filled
    }

    /// Writes and syncs one slice of zeros from `filled_bytes` on. Returns `false` if the disk is full.
    pub(crate) fn fill(
        &mut self,
        file: &dyn DiskFile,
        filled_bytes: &mut u64,
        size_bytes: u64,
        slice_bytes: u64,
    ) -> io::Result<bool> {
        if self.blocked {
            return Ok(false);
        }
        let slice = slice_bytes.min(size_bytes.saturating_sub(*filled_bytes));
        match file.write_zeros(slice as usize, *filled_bytes) {
            Ok(()) => {}
            Err(error) if can_wait(&error) => {
                tracing::warn!("failed to preallocate WAL space: the disk is full");
                self.blocked = true;
                return Ok(false);
            }
            Err(error) => return Err(error),
        }
        *filled_bytes += slice;
        file.sync_data()?;
        Ok(true)
    }
}

/// Whether the error concerns a resource that the log needs only for the next segment.
fn can_wait(error: &io::Error) -> bool {
    // ENFILE and EMFILE (no file descriptor left) have no `ErrorKind`.
    error.kind() == io::ErrorKind::StorageFull || matches!(error.raw_os_error(), Some(23 | 24))
}
