//! The interface between the log and storage: two small traits for files and directory entries.
//!
//! Invariants: an implementation does not cache, retry or reorder, and returns the operating system's errors unchanged.
//! A write may be short.
//! Not here: the crash-simulating disk (sim_disk.rs), what the bytes mean (record.rs, segment.rs).

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Linux caches a file in units (folios) as large as the writes that created them, and each later write and sync visits
/// all blocks of its unit. With units of 256 KiB, a small synced write takes about 10 µs longer on ext4.
const ZEROS_SIZE_BYTES: usize = 16 << 10;

/// An open file. Reads and writes name their offset, so readers and the writer share a handle.
pub trait DiskFile: Send + Sync {
    /// Reads at most `buffer.len()` bytes; returns 0 at the end of the file.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;
    /// May write fewer bytes than requested.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize>;
    /// Writes zeros that small writes will replace.
    fn write_zeros(&self, size_bytes: usize, offset: u64) -> io::Result<()> {
        write_full(self, &vec![0; size_bytes], offset)
    }
    fn size_bytes(&self) -> io::Result<u64>;
    /// Truncates the file, or extends it with zeros.
    fn set_size_bytes(&self, size_bytes: u64) -> io::Result<()>;
    /// fdatasync: syncs the data and the metadata needed to read it.
    fn sync_data(&self) -> io::Result<()>;
}

/// Held by the owner of the log; dropping it unlocks the directory.
pub trait DirectoryLock: Send {}

/// One disk for several users.
impl<D: Disk + ?Sized> Disk for Arc<D> {
    fn create_directory(&self, directory: &Path) -> io::Result<()> {
        (**self).create_directory(directory)
    }

    fn lock(&self, path: &Path) -> io::Result<Option<Box<dyn DirectoryLock>>> {
        (**self).lock(path)
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        (**self).list(directory)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        (**self).open(path)
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        (**self).create(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        (**self).rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        (**self).remove(path)
    }

    fn sync_directory(&self, directory: &Path) -> io::Result<()> {
        (**self).sync_directory(directory)
    }

    fn elapsed(&self) -> Duration {
        (**self).elapsed()
    }

    fn free_bytes(&self, path: &Path) -> Option<u64> {
        (**self).free_bytes(path)
    }

    fn capacity_bytes(&self, path: &Path) -> Option<u64> {
        (**self).capacity_bytes(path)
    }
}

/// Files and directories. A created, renamed or removed name is durable only after `sync_directory`.
pub trait Disk: Send + Sync + 'static {
    /// Creates the directory and its missing parents, readable by the owner only, and syncs them.
    fn create_directory(&self, directory: &Path) -> io::Result<()>;
    /// Takes an exclusive lock on the file `path`; `None`: another process holds it.
    fn lock(&self, path: &Path) -> io::Result<Option<Box<dyn DirectoryLock>>>;
    /// The names in `directory`, in any order.
    fn list(&self, directory: &Path) -> io::Result<Vec<String>>;
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;
    /// Fails with `AlreadyExists` if the file exists.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    fn remove(&self, path: &Path) -> io::Result<()>;
    fn sync_directory(&self, directory: &Path) -> io::Result<()>;
    /// Time of a monotonic clock, for metrics only.
    fn elapsed(&self) -> Duration;
    /// The room on the file system of `path`, if it is known.
    fn free_bytes(&self, _path: &Path) -> Option<u64> {
        None
    }
    /// The size of the file system of `path`, if it is known.
    #[doc(hidden)]
    fn capacity_bytes(&self, _path: &Path) -> Option<u64> {
        None
    }
}

/// The operating system's files.
#[derive(Debug)]
pub struct RealDisk {
    started: Instant,
}

impl RealDisk {
    pub fn new() -> RealDisk {
        RealDisk { started: Instant::now() }
    }
}

impl Default for RealDisk {
    fn default() -> RealDisk {
        RealDisk::new()
    }
}

impl DiskFile for File {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        FileExt::read_at(self, buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        FileExt::write_at(self, bytes, offset)
    }

    fn write_zeros(&self, size_bytes: usize, offset: u64) -> io::Result<()> {
        let zeros = [0; ZEROS_SIZE_BYTES];
        (0..size_bytes).step_by(zeros.len()).try_for_each(|done| {
            write_full(self, &zeros[..zeros.len().min(size_bytes - done)], offset + done as u64)
        })
    }

    fn size_bytes(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn set_size_bytes(&self, size_bytes: u64) -> io::Result<()> {
        self.set_len(size_bytes)
    }

    fn sync_data(&self) -> io::Result<()> {
        File::sync_data(self)
    }
}

impl DirectoryLock for File {}

impl Disk for RealDisk {
    fn create_directory(&self, directory: &Path) -> io::Result<()> {
        if directory.is_dir() {
            return Ok(());
        }
        fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        match directory.parent() {
            Some(parent) if parent.as_os_str().is_empty() => self.sync_directory(Path::new(".")),
            Some(parent) => self.sync_directory(parent),
            None => Ok(()),
        }
    }

    fn lock(&self, path: &Path) -> io::Result<Option<Box<dyn DirectoryLock>>> {
        let file = OpenOptions::new().create(true).truncate(false).write(true).mode(0o600).open(path)?;
        match file.try_lock() {
            Ok(()) => Ok(Some(Box::new(file))),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(directory)? {
            // The log's own file names are always UTF-8.
            if let Ok(name) = entry?.file_name().into_string() {
                names.push(name);
            }
        }
        Ok(names)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(OpenOptions::new().read(true).write(true).open(path)?))
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(path)?))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn sync_directory(&self, directory: &Path) -> io::Result<()> {
        File::open(directory)?.sync_all()
    }

    fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    fn free_bytes(&self, path: &Path) -> Option<u64> {
        let found = rustix::fs::statvfs(path).ok()?;
        // Some file systems of user space report no size at all.
        found.f_bavail.checked_mul(found.f_frsize).filter(|_| found.f_blocks > 0)
    }

    fn capacity_bytes(&self, path: &Path) -> Option<u64> {
        let found = rustix::fs::statvfs(path).ok()?;
        found.f_blocks.checked_mul(found.f_frsize).filter(|bytes| *bytes > 0)
    }
}

/// Reads until the buffer is full or the file ends.
pub(crate) fn read_full(file: &dyn DiskFile, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
    let mut read = 0;
    while let Some(rest) = buffer.get_mut(read..).filter(|rest| !rest.is_empty()) {
        match file.read_at(rest, offset + read as u64) {
            Ok(0) => break,
            Ok(size) => read += size,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(read)
}

/// Writes all bytes, or fails with how many were written.
pub(crate) fn write_full(file: &(impl DiskFile + ?Sized), bytes: &[u8], offset: u64) -> io::Result<()> {
    let mut written = 0;
    while let Some(rest) = bytes.get(written..).filter(|rest| !rest.is_empty()) {
        match file.write_at(rest, offset + written as u64) {
            Ok(0) => {
                let message = format!("short write: {written} of {} bytes at offset {offset}", bytes.len());
                return Err(io::Error::new(io::ErrorKind::WriteZero, message));
            }
            Ok(size) => written += size,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
