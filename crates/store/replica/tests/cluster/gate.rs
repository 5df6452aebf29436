//! A real disk on which a test can block one kind of access.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::thread::{self, ThreadId};
use std::time::Duration;

use wal::{DirectoryLock, Disk, DiskFile, RealDisk};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    StateRead,
    StateWrite,
    LogSync,
}

/// Blocks threads at this access, except Raft's thread, which is only slowed down.
pub(crate) struct Gate {
    access: Access,
    raft: ThreadId,
    is_closed: Mutex<bool>,
    opened: Condvar,
    pub(crate) waiting: AtomicUsize,
    pub(crate) read_by_raft: AtomicUsize,
}

impl Gate {
    /// Raft must run on the calling thread.
    pub(crate) fn new(access: Access) -> Arc<Gate> {
        Arc::new(Gate {
            access,
            raft: thread::current().id(),
            is_closed: Mutex::new(false),
            opened: Condvar::new(),
            waiting: AtomicUsize::new(0),
            read_by_raft: AtomicUsize::new(0),
        })
    }

    pub(crate) fn disk(self: &Arc<Gate>) -> Arc<dyn Disk> {
        Arc::new(GatedDisk { disk: RealDisk::new(), gate: Arc::clone(self) })
    }

    pub(crate) fn set(&self, is_closed: bool) {
        *self.is_closed.lock().unwrap() = is_closed;
        self.opened.notify_all();
    }

    fn pass(&self, access: Access) {
        let mut is_closed = self.is_closed.lock().unwrap();
        if !*is_closed || access != self.access {
            return;
        }
        if thread::current().id() == self.raft {
            drop(is_closed);
            self.read_by_raft.fetch_add(1, Ordering::Relaxed);
            thread::sleep(Duration::from_millis(5));
            return;
        }
        self.waiting.fetch_add(1, Ordering::Relaxed);
        while *is_closed {
            is_closed = self.opened.wait(is_closed).unwrap();
        }
    }
}

struct GatedDisk {
    disk: RealDisk,
    gate: Arc<Gate>,
}

struct GatedFile {
    file: Arc<dyn DiskFile>,
    gate: Arc<Gate>,
}

impl DiskFile for GatedFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.gate.pass(Access::StateRead);
        self.file.read_at(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        self.gate.pass(Access::StateWrite);
        self.file.write_at(bytes, offset)
    }

    fn size_bytes(&self) -> io::Result<u64> {
        self.file.size_bytes()
    }

    fn set_size_bytes(&self, size_bytes: u64) -> io::Result<()> {
        self.file.set_size_bytes(size_bytes)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.gate.pass(Access::LogSync);
        self.file.sync_data()
    }
}

impl GatedDisk {
    fn gated(&self, path: &Path, file: Arc<dyn DiskFile>) -> Arc<dyn DiskFile> {
        let is_gated = match self.gate.access {
            Access::StateRead | Access::StateWrite => {
                path.extension().is_some_and(|extension| extension == "redb")
            }
            Access::LogSync => path.parent().is_some_and(|directory| directory.ends_with("wal")),
        };
        if is_gated { Arc::new(GatedFile { file, gate: Arc::clone(&self.gate) }) } else { file }
    }
}

impl Disk for GatedDisk {
    fn create_directory(&self, directory: &Path) -> io::Result<()> {
        self.disk.create_directory(directory)
    }

    fn lock(&self, path: &Path) -> io::Result<Option<Box<dyn DirectoryLock>>> {
        self.disk.lock(path)
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        self.disk.list(directory)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.gated(path, self.disk.open(path)?))
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.gated(path, self.disk.create(path)?))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.disk.remove(path)
    }

    fn sync_directory(&self, directory: &Path) -> io::Result<()> {
        self.disk.sync_directory(directory)
    }

    fn elapsed(&self) -> Duration {
        self.disk.elapsed()
    }
}
