//! A simulated disk in memory for tests. A power cut may lose any part of the unsynced data, in any order.
//!
//! Invariants: data is durable after `sync_data` of its file, a name after `sync_directory` of its directory, and
//! nothing else is. A sector of 512 bytes is old or new, never mixed. Everything is deterministic. Directories always
//! exist.
//! Not here: which crashes to test (crash.rs), the checks afterwards (the suites that use this).

pub mod contents;
pub mod crash;

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::disk::{DirectoryLock, Disk, DiskFile};
use crash::{DiskImage, DiskState, Pending};

/// The operations of the disk, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    Change(Pending),
    SyncFile {
        file: usize,
    },
    SyncDirectory {
        directory: PathBuf,
    },
    /// Written by the test, not by the disk's user.
    Note(u64),
}

/// Failures other than a crash.
#[derive(Clone, Copy, Debug, Default)]
pub struct Faults {
    /// Free space in bytes.
    pub free_bytes: Option<u64>,
    /// No file can be created, because the process has no descriptor left (EMFILE).
    pub no_descriptor: bool,
    /// Number of syncs that succeed before one fails. Its data stays in the page cache and looks clean, but is not on
    /// disk.
    pub syncs_before_failure: Option<u32>,
    /// Number of writes that succeed before one fails.
    pub writes_before_failure: Option<u32>,
    /// Limit of bytes per write.
    pub write_size_bytes_max: Option<usize>,
    /// Number of changes and syncs until the power is cut. After that every operation fails, and pending data stays
    /// pending.
    pub operations_before_power_cut: Option<u64>,
}

#[derive(Default)]
struct SimState {
    /// The content as programs see it.
    cache: DiskImage,
    /// The durable content and the pending changes.
    disk_state: DiskState,
    trace: Vec<Operation>,
    /// No trace is kept, for long runs.
    untraced: bool,
    faults: Faults,
    locks: BTreeSet<PathBuf>,
    syncs: u64,
}

/// Clones share one disk.
#[derive(Clone, Default)]
pub struct SimDisk {
    state: Arc<Mutex<SimState>>,
}

/// An open file of a `SimDisk`.
#[derive(Clone)]
pub struct SimFile {
    state: Arc<Mutex<SimState>>,
    file: usize,
}

struct SimLock {
    state: Arc<Mutex<SimState>>,
    path: PathBuf,
}

fn not_found(path: &Path) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("no such file: {}", path.display()))
}

impl SimState {
    fn change(&mut self, pending: Pending) {
        self.cache.apply(&pending);
        self.record(Operation::Change(pending));
    }

    fn record(&mut self, operation: Operation) {
        self.disk_state.advance(&operation);
        if !self.untraced {
            self.trace.push(operation);
        }
    }

    /// Counts an operation; fails after the power cut.
    fn powered(&mut self) -> io::Result<()> {
        match &mut self.faults.operations_before_power_cut {
            Some(0) => Err(io::Error::other("the power is off")),
            Some(left) => {
                *left -= 1;
                Ok(())
            }
            None => Ok(()),
        }
    }

    fn number(&self, path: &Path) -> io::Result<usize> {
        self.cache.names.get(path).copied().ok_or_else(|| not_found(path))
    }
}

impl SimDisk {
    pub fn new() -> SimDisk {
        SimDisk::default()
    }

    /// A disk with the content that a power cut left.
    pub fn with(image: DiskImage) -> SimDisk {
        let disk = SimDisk::default();
        {
            let mut state = disk.state.lock();
            state.cache = image.clone();
            state.disk_state = DiskState { durable: image, pending: Vec::new() };
        }
        disk
    }

    /// The disk after the process was killed: the page cache and pending changes still exist, and no fault is active.
    pub fn killed(&self) -> SimDisk {
        let state = self.state.lock();
        let (cache, disk_state) = (state.cache.clone(), state.disk_state.clone());
        SimDisk { state: Arc::new(Mutex::new(SimState { cache, disk_state, ..SimState::default() })) }
    }

    /// Stops recording a trace.
    pub fn untraced(self) -> SimDisk {
        self.state.lock().untraced = true;
        self
    }

    /// Starts a new trace.
    pub fn trace_from_here(&self) {
        let mut state = self.state.lock();
        state.untraced = false;
        state.trace.clear();
    }

    /// Whether the power cut of `Faults::operations_before_power_cut` has happened.
    pub fn is_off(&self) -> bool {
        self.state.lock().faults.operations_before_power_cut == Some(0)
    }

    pub fn set_faults(&self, faults: Faults) {
        self.state.lock().faults = faults;
    }

    /// Adds a note of the test to the trace.
    pub fn note(&self, note: u64) {
        self.state.lock().record(Operation::Note(note));
    }

    /// All operations since the disk was made.
    pub fn trace(&self) -> Vec<Operation> {
        self.state.lock().trace.clone()
    }

    /// The durable and the pending data.
    pub fn state(&self) -> DiskState {
        self.state.lock().disk_state.clone()
    }

    /// The content as programs see it.
    pub fn cache(&self) -> DiskImage {
        self.state.lock().cache.clone()
    }

    /// Successful syncs of files.
    pub fn sync_count(&self) -> u64 {
        self.state.lock().syncs
    }

    pub fn open_file(&self, path: &Path) -> io::Result<SimFile> {
        let file = self.state.lock().number(path)?;
        Ok(SimFile { state: Arc::clone(&self.state), file })
    }

    pub fn create_file(&self, path: &Path) -> io::Result<SimFile> {
        let mut state = self.state.lock();
        if state.cache.names.contains_key(path) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        state.powered()?;
        if state.faults.no_descriptor {
            return Err(io::Error::from_raw_os_error(24));
        }
        let file = state.cache.files.len();
        state.change(Pending::Create { path: path.to_owned(), file });
        Ok(SimFile { state: Arc::clone(&self.state), file })
    }
}

impl DiskFile for SimFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let state = self.state.lock();
        let file = state.cache.files.get(self.file);
        Ok(file.map_or(0, |file| usize::try_from(offset).map_or(0, |offset| file.read(buffer, offset))))
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        let mut state = self.state.lock();
        state.powered()?;
        let mut size = bytes.len().min(state.faults.write_size_bytes_max.unwrap_or(usize::MAX));
        match &mut state.faults.writes_before_failure {
            Some(0) => return Err(io::Error::other("injected write error")),
            Some(left) => *left -= 1,
            None => {}
        }
        if let Some(free) = &mut state.faults.free_bytes {
            size = size.min(usize::try_from(*free).unwrap_or(usize::MAX));
            *free -= size as u64;
            if size == 0 && !bytes.is_empty() {
                return Err(io::ErrorKind::StorageFull.into());
            }
        }
        let bytes = bytes.get(..size).unwrap_or_default().to_vec();
        state.change(Pending::Write { file: self.file, offset, bytes });
        Ok(size)
    }

    fn size_bytes(&self) -> io::Result<u64> {
        Ok(self.state.lock().cache.files.get(self.file).map_or(0, |file| file.len() as u64))
    }

    fn set_size_bytes(&self, size_bytes: u64) -> io::Result<()> {
        let mut state = self.state.lock();
        state.powered()?;
        state.change(Pending::Resize { file: self.file, size_bytes });
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut state = self.state.lock();
        state.powered()?;
        match &mut state.faults.syncs_before_failure {
            Some(0) => {
                let file = self.file;
                // Like a kernel, reports the error only once.
                state.faults.syncs_before_failure = None;
                state.disk_state.pending.retain(|pending| pending.file_of_data() != Some(file));
                return Err(io::Error::other("injected sync error"));
            }
            Some(left) => *left -= 1,
            None => {}
        }
        state.syncs += 1;
        state.record(Operation::SyncFile { file: self.file });
        Ok(())
    }
}

impl DirectoryLock for SimLock {}

impl Drop for SimLock {
    fn drop(&mut self) {
        self.state.lock().locks.remove(&self.path);
    }
}

impl Disk for SimDisk {
    fn create_directory(&self, _directory: &Path) -> io::Result<()> {
        Ok(())
    }

    fn lock(&self, path: &Path) -> io::Result<Option<Box<dyn DirectoryLock>>> {
        if !self.state.lock().locks.insert(path.to_owned()) {
            return Ok(None);
        }
        Ok(Some(Box::new(SimLock { state: Arc::clone(&self.state), path: path.to_owned() })))
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        let state = self.state.lock();
        let inside = state.cache.names.keys().filter(|path| path.parent() == Some(directory));
        Ok(inside.filter_map(|path| Some(path.file_name()?.to_str()?.to_owned())).collect())
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(self.open_file(path)?))
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(self.create_file(path)?))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        state.powered()?;
        let file = state.number(from)?;
        state.change(Pending::Rename { from: from.to_owned(), to: to.to_owned(), file });
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        state.powered()?;
        let file = state.number(path)?;
        state.change(Pending::Remove { path: path.to_owned(), file });
        Ok(())
    }

    fn sync_directory(&self, directory: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        state.powered()?;
        state.record(Operation::SyncDirectory { directory: directory.to_owned() });
        Ok(())
    }

    /// One microsecond per sync, so that results are reproducible.
    fn elapsed(&self) -> Duration {
        Duration::from_micros(self.state.lock().syncs)
    }
}
