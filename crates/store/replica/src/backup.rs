//! Reads the whole state for conversion to another format, and creates a data directory from such a state.
//!
//! Invariants:
//! - A `Frozen` is a fixed view of this member's state file.
//! - A directory that `NewState` creates has no identity until `finish`, which checks that a member can start from it.
//! - All members that are created from the same rows start at the same log index. Their log is cut behind an index that
//!   a new cluster's first entry does not reach, so a member that starts empty by mistake gets a snapshot instead of an
//!   incomplete log.
//!
//! Not here: what rows mean (mvcc), the other format (store).

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use mvcc::{ApplyError, Proposal, Revision, Row, Store};
use wal::Disk;

use crate::config::Member;
use crate::data_dir::DataDir;
use crate::flusher::{FlushError, last_record};
use crate::handle::Handle;
use crate::ids::Identity;
use crate::planted::{self, Bug};
use crate::raft_types::{Node, StoredMembership, log_id, next_index};
use crate::start::first_membership;
use crate::start_error::StartError;
use crate::state;
use crate::state_file::{NewStateFile, Position, StateFile, StateFileError, StateView};

const CACHE_SIZE_BYTES: usize = 16 << 20;
/// Changes that are applied between two writes to the file.
const UNFLUSHED_SIZE_BYTES_MAX: usize = 16 << 20;

#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error(transparent)]
    Flush(#[from] FlushError),
    #[error(transparent)]
    StateFile(#[from] StateFileError),
}

/// The state at one moment. It keeps the state file from reusing space, so drop it soon.
pub struct Frozen {
    view: StateView,
}

impl Handle {
    /// Contains everything that was applied before the call.
    pub async fn frozen(&self) -> Result<Frozen, BackupError> {
        self.flush().await?;
        Ok(Frozen { view: self.state_file().view()? })
    }
}

impl Frozen {
    pub fn applied_index(&self) -> u64 {
        self.view.position.applied.map_or(0, |id| id.index)
    }

    pub fn applied_term(&self) -> u64 {
        self.view.position.applied.map_or(0, |id| id.leader_id.term)
    }

    /// Sorted by id. Client URLs are missing, because they are among the rows.
    pub fn members(&self) -> Vec<Member> {
        let membership = self.view.position.membership.membership();
        let voters: std::collections::BTreeSet<u64> = membership.voter_ids().collect();
        let member = |(id, node): (&u64, &Node)| Member {
            id: *id,
            name: node.name.clone(),
            peer_urls: node.peer_urls.clone(),
            client_urls: Vec::new(),
            is_learner: !voters.contains(id) && !node.joining,
        };
        membership.nodes().map(member).collect()
    }

    pub fn removed_members(&self) -> &[u64] {
        &self.view.position.removed
    }

    /// Key and value of each meta row.
    pub fn meta(&self) -> Result<Vec<(Bytes, Bytes)>, StateFileError> {
        self.view.meta()
    }

    /// In ascending order; an error is the last item.
    pub fn records(
        &self,
    ) -> Result<impl Iterator<Item = Result<(Revision, Bytes), StateFileError>> + use<>, StateFileError> {
        self.view.records()
    }
}

/// A data directory under construction. If it is dropped before `finish`, all its files are removed.
pub struct NewState {
    disk: Arc<dyn Disk>,
    file: NewStateFile,
    /// Declared before the lock, so it is dropped first: files are removed while the directory is locked.
    made: Option<UnfinishedFile>,
    data_dir: DataDir,
    unfinished: PathBuf,
    identity: Identity,
    position: Position,
}

impl NewState {
    /// For the member `identity` of a cluster that consists of `members`. The directory must be empty or missing.
    pub fn create(path: &Path, identity: Identity, members: &[Member]) -> Result<NewState, StartError> {
        let disk: Arc<dyn Disk> = Arc::new(wal::RealDisk::new());
        let existed = path.exists();
        let data_dir = DataDir::open(disk.clone(), path)?;
        // Another process may have started to use the directory since the caller checked it.
        if let Some(other) = data_dir.first_file().map_err(|source| io_error(path, source))? {
            return Err(io_error(&other, std::io::ErrorKind::AlreadyExists.into()));
        }
        let made = UnfinishedFile { path: path.to_owned(), existed, finished: false };
        NewState::begin(disk, data_dir, Some(made), identity, members)
    }

    /// For a simulated disk: the directory is not checked before, and not cleaned after a failure.
    pub(crate) fn create_on(
        disk: Arc<dyn Disk>,
        path: &Path,
        identity: Identity,
        members: &[Member],
    ) -> Result<NewState, StartError> {
        let data_dir = DataDir::open(disk.clone(), path)?;
        NewState::begin(disk, data_dir, None, identity, members)
    }

    fn begin(
        disk: Arc<dyn Disk>,
        data_dir: DataDir,
        made: Option<UnfinishedFile>,
        identity: Identity,
        members: &[Member],
    ) -> Result<NewState, StartError> {
        let position = first_position(members)?;
        let unfinished = data_dir.incoming_state_file();
        let file = NewStateFile::create(&*disk, &unfinished, CACHE_SIZE_BYTES)?;
        Ok(NewState { disk, file, made, data_dir, unfinished, identity, position })
    }

    /// Records must ascend over all calls.
    pub fn add(&mut self, rows: Vec<Row>) -> Result<(), StartError> {
        Ok(self.file.add(rows)?)
    }

    /// Makes the state durable and writes the member's identity. Returns the revision.
    pub fn finish(self) -> Result<i64, StartError> {
        self.finish_with(std::iter::empty())
    }

    /// Like `finish`, but first applies the proposals in `behind` in order. As in the log, a proposal may be refused.
    pub fn finish_with(self, behind: impl IntoIterator<Item = Proposal>) -> Result<i64, StartError> {
        // Variables are dropped in reverse order: `made` removes the files before `data_dir` unlocks the directory.
        let NewState { disk, data_dir, mut made, file, unfinished, identity, position } = self;
        if planted::is(Bug::RestoreNamedFirst) {
            data_dir.set_identity(identity)?;
        }
        debug_assert!(next_index(position.applied.as_ref()) > 1);
        file.finish(&position)?;
        let written = StateFile::open(&disk, &unfinished, CACHE_SIZE_BYTES)?;
        let mut store = state::restore(&written.view()?, mvcc::Limits::default())?;
        for proposal in behind {
            if let Err(ApplyError::Records(error)) = store.apply_without_reply(&written, 0, &proposal).result
            {
                return Err(StartError::Replay(std::io::Error::other(error)));
            }
            if store.unflushed_size_bytes() > UNFLUSHED_SIZE_BYTES_MAX {
                write(&written, &mut store, &position)?;
            }
        }
        write(&written, &mut store, &position)?;
        written.close();
        let path = data_dir.state_file();
        let directory = path.parent().unwrap_or(&path);
        disk.rename(&unfinished, &path)
            .and_then(|()| disk.sync_directory(directory))
            .map_err(|source| StartError::Io { path: path.clone(), source })?;
        data_dir.set_identity(identity)?;
        if let Some(made) = &mut made {
            made.finished = true;
        }
        Ok(store.revision())
    }
}

/// Returns the position at which every member of a restored cluster starts.
pub(crate) fn first_position(members: &[Member]) -> Result<Position, StartError> {
    let applied = log_id(0, members.len().max(1) as u64);
    let membership = StoredMembership::new(Some(applied), first_membership(members)?);
    Ok(Position { applied: Some(applied), membership, removed: Vec::new() })
}

/// Writes the applied changes to the file.
fn write(file: &StateFile, store: &mut Store, position: &Position) -> Result<(), StartError> {
    let rows = store.take_rows();
    if rows.is_empty() {
        return Ok(());
    }
    file.write(&rows, position, true)?;
    if let Some(last) = last_record(&rows) {
        store.flushed(last);
    }
    Ok(())
}

fn io_error(path: &Path, source: std::io::Error) -> StartError {
    StartError::Io { path: path.to_owned(), source }
}

/// Removes the created files, and nothing else, unless `finish` succeeded.
struct UnfinishedFile {
    path: PathBuf,
    existed: bool,
    finished: bool,
}

impl Drop for UnfinishedFile {
    fn drop(&mut self) {
        if self.finished {
            return;
        }
        let removed = std::fs::remove_dir_all(self.path.join("member"));
        let removed = match self.existed {
            true => removed,
            // Fails if another process has created a file there meanwhile.
            false => removed.and_then(|()| std::fs::remove_dir(&self.path)),
        };
        if let Err(error) = removed {
            tracing::warn!(%error, path = %self.path.display(), "failed to remove an unfinished data directory");
        }
    }
}
