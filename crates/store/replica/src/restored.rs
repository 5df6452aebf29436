//! Recognizes a restored data directory, and replaces its members before its first start.
//!
//! Invariant: the members of a directory that has a log or a lineage are never replaced.

use std::path::Path;
use std::sync::Arc;

use wal::Disk;

use crate::backup::first_position;
use crate::config::Member;
use crate::data_dir::{DataDir, stored_identity, stored_lineage};
use crate::ids::Identity;
use crate::start_error::StartError;
use crate::state_file::{self, StateFile};

const CACHE_SIZE_BYTES: usize = 1 << 20;

/// What a data directory holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Contents {
    Empty,
    /// No member has started on the restored data.
    Restored,
    /// A member has started on the restored data, but has applied no write.
    AwaitingFirstWrite,
    Used,
}

pub fn inspect(data_dir: &Path, wal_dir: Option<&Path>) -> Result<Contents, StartError> {
    let disk = wal::RealDisk::new();
    if stored_identity(&disk, data_dir)?.is_none() {
        return Ok(Contents::Empty);
    }
    Ok(match stored_lineage(&disk, data_dir)? {
        Some(lineage) if lineage.is_just_restored() => Contents::AwaitingFirstWrite,
        None if edit_unstarted(data_dir, wal_dir, |_, _| Ok(()))? => Contents::Restored,
        _ => Contents::Used,
    })
}

/// Leaves the directory as a restore for these members would have. Does nothing unless it is `Contents::Restored`.
/// An interrupted call must be repeated before the member starts.
pub fn replace_members(
    data_dir: &Path,
    wal_dir: Option<&Path>,
    identity: Identity,
    members: &[Member],
) -> Result<(), StartError> {
    let position = first_position(members)?;
    edit_unstarted(data_dir, wal_dir, |directory, file| {
        file.write(&[], &position, true)?;
        directory.set_identity(identity)
    })?;
    Ok(())
}

/// Calls `edit` under the directory's lock if the data is `Contents::Restored`, and returns whether it is.
fn edit_unstarted(
    data_dir: &Path,
    wal_dir: Option<&Path>,
    edit: impl FnOnce(&DataDir, &StateFile) -> Result<(), StartError>,
) -> Result<bool, StartError> {
    let disk: Arc<dyn Disk> = Arc::new(wal::RealDisk::new());
    let directory = DataDir::open(disk.clone(), data_dir)?.with_wal(wal_dir.map(Path::to_owned));
    let path = directory.state_file();
    if directory.has_log() || directory.lineage()?.is_some() || !path.exists() {
        return Ok(false);
    }

    state_file::or_damaged(&path, || {
        let file = StateFile::open(&disk, &path, CACHE_SIZE_BYTES)?;
        let applied = file.view()?.position.applied;
        let is_restored = applied.is_some_and(|id| id.leader_id.term == 0 && id.index > 0);
        if is_restored {
            edit(&directory, &file)?;
        }
        file.close();
        Ok(is_restored)
    })
}
