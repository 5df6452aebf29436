//! The replicated state on this member: the key space in memory, its state file, and the position in the log.
//!
//! Invariants: `Core` changes only under the write lock, by apply, the flusher or a snapshot installation. Key space,
//! state file and position always match. No task awaits while it holds the lock.
//! Not here: openraft's traits (state_machine.rs), writing rows to disk (flusher.rs), long reads (state/reads.rs).

mod history;
mod reads;

pub use history::{HistoryRead, LongRevision};

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use mvcc::{Records, RecordsError, Revision, ScanBound, Scanned, Store};
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::damage::Damage;
use crate::environment::Environment;
use crate::raft_types::next_index;
use crate::state_file::{Position, StateFile, StateFileError, StateView, unreadable};

pub(crate) struct State {
    core: RwLock<Core>,
    /// First index that is not applied.
    applied_next: watch::Sender<u64>,
    /// First index that is not durable in the state file.
    durable_next: watch::Sender<u64>,
    revision: watch::Sender<i64>,
    pub damage: Damage,
    /// Held while another file gets the name of the state file. A snapshot and a defragmentation may do so at once.
    pub naming: Mutex<()>,
    /// Applied term, for status.
    pub applied_term: AtomicU64,
    /// The last read of records had to wait for the disk.
    disk_is_slow: AtomicBool,
    environment: Environment,
}

pub(crate) struct Core {
    pub store: Store,
    pub position: Position,
    pub file: Arc<StateFile>,
}

#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error(transparent)]
    StateFile(#[from] StateFileError),
    #[error("state file {path}: {source}")]
    Store {
        path: std::path::PathBuf,
        #[source]
        source: mvcc::RestoreError,
    },
}

/// Rebuilds the key space from the file.
pub(crate) fn restore(view: &StateView, limits: mvcc::Limits) -> Result<Store, RestoreError> {
    let meta = view.meta()?.into_iter().map(Ok);
    let records = view.records_in_pages(Revision::default())?.map(|row| row.map_err(unreadable));
    Store::restore(limits, meta, records)
        .map_err(|source| RestoreError::Store { path: view.path().to_owned(), source })
}

impl State {
    pub(crate) fn new(
        store: Store,
        position: Position,
        file: Arc<StateFile>,
        environment: Environment,
    ) -> State {
        let next = next_index(position.applied.as_ref());
        let term = position.applied.map_or(0, |id| id.leader_id.term);
        State {
            revision: watch::Sender::new(store.revision()),
            damage: Damage::default(),
            naming: Mutex::default(),
            core: RwLock::new(Core { store, position, file }),
            applied_next: watch::Sender::new(next),
            durable_next: watch::Sender::new(next),
            applied_term: AtomicU64::new(term),
            disk_is_slow: AtomicBool::new(false),
            environment,
        }
    }

    pub(crate) fn read<T>(&self, f: impl FnOnce(&Store, &dyn Records) -> T) -> T {
        let core = self.core.read();
        f(&core.store, &MonitoredRecords { file: core.file.as_ref(), state: self })
    }

    pub(crate) fn with_core<T>(&self, f: impl FnOnce(&Core) -> T) -> T {
        f(&self.core.read())
    }

    pub(crate) fn change<T>(&self, f: impl FnOnce(&mut Core) -> T) -> T {
        f(&mut self.core.write())
    }

    pub(crate) fn position(&self) -> Position {
        self.core.read().position.clone()
    }

    /// The log may contain commands up to this version.
    pub(crate) fn log_version(&self) -> u32 {
        self.with_core(|core| core.store.log_version())
    }

    /// Wakes the tasks that wait for apply or a snapshot to advance. Called after the lock is released.
    pub(crate) fn announce(&self) {
        let (position, revision) = {
            let core = self.core.read();
            (core.position.applied, core.store.revision())
        };
        if let Some(id) = position {
            self.applied_term.store(id.leader_id.term, Ordering::Relaxed);
        }
        let next = next_index(position.as_ref());
        self.revision.send_if_modified(|current| std::mem::replace(current, revision) != revision);
        self.applied_next.send_if_modified(|current| std::mem::replace(current, next) != next);
    }

    /// Like `announce`, after a snapshot was installed: watchers check again even if the revision is the same.
    pub(crate) fn announce_install(&self) {
        let revision = self.core.read().store.revision();
        self.announce();
        self.revision.send_replace(revision);
    }

    pub(crate) fn durable(&self, next: u64) {
        self.durable_next.send_if_modified(|current| {
            let moved = next > *current;
            *current = next.max(*current);
            moved
        });
    }

    pub(crate) fn applied_watch(&self) -> watch::Receiver<u64> {
        self.applied_next.subscribe()
    }

    pub(crate) fn durable_watch(&self) -> watch::Receiver<u64> {
        self.durable_next.subscribe()
    }

    pub(crate) fn revision_watch(&self) -> watch::Receiver<i64> {
        self.revision.subscribe()
    }

    pub(crate) fn applied_next(&self) -> u64 {
        *self.applied_next.borrow()
    }

    pub(crate) fn durable_next(&self) -> u64 {
        *self.durable_next.borrow()
    }
}

/// The state file for reads; records damage and slow reads.
struct MonitoredRecords<'a> {
    file: &'a StateFile,
    state: &'a State,
}

impl Records for MonitoredRecords<'_> {
    fn read(&self, revision: Revision) -> Result<Option<Bytes>, RecordsError> {
        let begin = Instant::now();
        let read = self.file.read(revision).inspect_err(|error| self.damaged(error));
        self.state.took(begin.elapsed());
        read
    }

    fn scan(&self, from: Revision, bound: ScanBound) -> Result<Scanned, RecordsError> {
        self.file.scan(from, bound).inspect_err(|error| self.damaged(error))
    }

    fn damaged(&self, error: &RecordsError) {
        self.state.note_unreadable(self.file, error);
    }
}
