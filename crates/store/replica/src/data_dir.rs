//! A member's directory: the member's identity, the lock of the process that uses it, whether the member may vote.
//!
//! ```text
//! <data-dir>/member/identity     cluster and member id, checksummed, written once
//!                   lineage      the identity of the history (lineage.rs), checksummed
//!                   ancestors    the lineages that this one has superseded, checksummed
//!                   lock         held while a process has the directory open
//!                   wal/         the log
//!                   state.redb   the state file; state.redb.incoming while a snapshot is received,
//!                                state.redb.defrag during a defragmentation
//!                   index        a checkpoint of a large index; index.new while it is written
//!                   quarantine   present while the member must not vote (quarantine.rs)
//!                   forced, diverged, removed, contested   see `Mark`
//! ```
//! Invariant: a file appears under its name only whole and fsynced. Drawn in docs/internals/formats.md.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use parking_lot::Mutex;
use wal::{DirectoryLock, Disk};

use crate::checkpoint::CheckpointFile;
use crate::environment::{exists, read_whole, remove, write_whole};
use crate::ids::Identity;
use crate::lineage::Lineage;
use crate::start_error::StartError;

const IDENTITY_MAGIC: &[u8; 8] = b"BNCLMEM1";

/// Why a member does not vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QuarantineReason {
    /// The directory is empty, and it is not known yet whether it always was.
    FirstStart,
    Emptied,
    Damaged,
}

impl QuarantineReason {
    /// The content of the file `quarantine`.
    pub(crate) fn text(self) -> &'static str {
        match self {
            QuarantineReason::FirstStart => "the first start, or the directory was emptied: not known yet",
            QuarantineReason::Emptied => "the data directory was empty, the cluster knows the member",
            QuarantineReason::Damaged => "the log lost acknowledged entries",
        }
    }

    pub(crate) fn from_text(text: &str) -> QuarantineReason {
        let known = [QuarantineReason::FirstStart, QuarantineReason::Emptied];
        known.into_iter().find(|reason| reason.text() == text).unwrap_or(QuarantineReason::Damaged)
    }
}

/// A fact that an empty file records.
#[derive(Clone, Copy)]
pub(crate) enum Mark {
    /// The last start had `--force-new-cluster`.
    Forced,
    /// The data differs from that of a majority.
    Diverged,
    /// The member was removed, or a recovery or restore has superseded its cluster.
    Removed,
    /// The data is restored, and the cluster that it comes from was still running at an earlier start.
    Contested,
}

impl Mark {
    fn file_name(self) -> &'static str {
        match self {
            Mark::Forced => "forced",
            Mark::Diverged => "diverged",
            Mark::Removed => "removed",
            Mark::Contested => "contested",
        }
    }
}

/// An opened and locked directory.
pub(crate) struct DataDir {
    disk: Arc<dyn Disk>,
    root: PathBuf,
    wal: PathBuf,
    lock: Mutex<Option<Box<dyn DirectoryLock>>>,
}

impl DataDir {
    /// Creates it with mode 0700 if it is missing.
    pub(crate) fn open(disk: Arc<dyn Disk>, data_dir: &Path) -> Result<DataDir, StartError> {
        let root = data_dir.join("member");
        let wrap = |source| StartError::Io { path: root.clone(), source };
        disk.create_directory(&root).map_err(wrap)?;
        let path = root.join("lock");
        match disk.lock(&path) {
            Ok(Some(lock)) => Ok(DataDir { disk, wal: root.join("wal"), root, lock: Mutex::new(Some(lock)) }),
            Ok(None) => Err(StartError::Locked { path }),
            Err(source) => Err(StartError::Io { path, source }),
        }
    }

    /// A file in it other than the lock; `None` for a new directory.
    pub(crate) fn first_file(&self) -> io::Result<Option<PathBuf>> {
        let files = self.disk.list(&self.root)?;
        Ok(files.into_iter().find(|name| name != "lock").map(|name| self.root.join(name)))
    }

    /// Unlocks the directory for another process, or for a later start of this member.
    pub(crate) fn unlock(&self) {
        *self.lock.lock() = None;
    }

    /// Sets another directory for the log. The log locks its directory itself.
    pub(crate) fn with_wal(self, wal: Option<PathBuf>) -> DataDir {
        let wal = wal.unwrap_or_else(|| self.root.join("wal"));
        DataDir { wal, ..self }
    }

    pub(crate) fn wal(&self) -> PathBuf {
        self.wal.clone()
    }

    /// Whether there are files of a log.
    pub(crate) fn has_log(&self) -> bool {
        self.disk.list(&self.wal).is_ok_and(|files| !files.is_empty())
    }

    pub(crate) fn state_file(&self) -> PathBuf {
        self.root.join("state.redb")
    }

    pub(crate) fn incoming_state_file(&self) -> PathBuf {
        self.root.join("state.redb.incoming")
    }

    pub(crate) fn defragmented_state_file(&self) -> PathBuf {
        self.root.join("state.redb.defrag")
    }

    pub(crate) fn checkpoint(&self) -> CheckpointFile {
        CheckpointFile { disk: self.disk.clone(), path: self.root.join("index") }
    }

    pub(crate) fn identity(&self) -> Result<Option<Identity>, StartError> {
        read_identity(&*self.disk, &self.root.join("identity"))
    }

    pub(crate) fn set_identity(&self, identity: Identity) -> Result<(), StartError> {
        let path = self.root.join("identity");
        let mut bytes = Vec::with_capacity(28);
        bytes.put_slice(IDENTITY_MAGIC);
        bytes.put_u64_le(identity.cluster_id);
        bytes.put_u64_le(identity.member_id);
        bytes.put_u32_le(crc32c::crc32c(&bytes));
        write_whole(&*self.disk, &self.root, "identity", &bytes)
            .map_err(|source| StartError::Io { path, source })
    }

    pub(crate) fn lineage(&self) -> Result<Option<Lineage>, StartError> {
        read_lineage(&*self.disk, &self.root.join("lineage"))
    }

    pub(crate) fn set_lineage(&self, lineage: Lineage) -> io::Result<()> {
        write_whole(&*self.disk, &self.root, "lineage", with_checksum(&lineage.to_string()).as_bytes())
    }

    /// A damaged file counts as empty, because it is written again at each start.
    pub(crate) fn read_ancestors(&self) -> Vec<Lineage> {
        let bytes = read_whole(&*self.disk, &self.root.join("ancestors")).ok().flatten().unwrap_or_default();
        String::from_utf8_lossy(&bytes).split_inclusive('\n').filter_map(parse_lineage_line).collect()
    }

    pub(crate) fn set_ancestors(&self, ancestors: &[Lineage]) -> io::Result<()> {
        let lines: String = ancestors.iter().map(|lineage| with_checksum(&lineage.to_string())).collect();
        write_whole(&*self.disk, &self.root, "ancestors", lines.as_bytes())
    }

    pub(crate) fn has(&self, mark: Mark) -> Result<bool, StartError> {
        let path = self.root.join(mark.file_name());
        exists(&*self.disk, &path).map_err(|source| StartError::Io { path, source })
    }

    pub(crate) fn set(&self, mark: Mark, is_set: bool) -> Result<(), StartError> {
        if self.has(mark)? == is_set {
            return Ok(());
        }

        let path = self.root.join(mark.file_name());
        let written = if is_set {
            write_whole(&*self.disk, &self.root, mark.file_name(), &[])
        } else {
            remove(&*self.disk, &path).and_then(|()| self.disk.sync_directory(&self.root))
        };
        written.map_err(|source| StartError::Io { path, source })
    }

    /// Present while the member may have lost acknowledged log entries, or its whole directory. With its vote, a leader
    /// without these entries could be elected. quarantine.rs says when the file is removed.
    pub(crate) fn quarantined(&self) -> bool {
        // If this cannot be determined, the member counts as quarantined.
        exists(&*self.disk, &self.root.join("quarantine")).unwrap_or(true)
    }

    /// The reason for the quarantine, if there is one.
    pub(crate) fn quarantine(&self) -> Option<QuarantineReason> {
        if !self.quarantined() {
            return None;
        }
        let text = read_whole(&*self.disk, &self.root.join("quarantine")).ok().flatten();
        Some(QuarantineReason::from_text(&String::from_utf8_lossy(&text.unwrap_or_default())))
    }

    pub(crate) fn set_quarantine(&self, reason: QuarantineReason) -> io::Result<()> {
        write_whole(&*self.disk, &self.root, "quarantine", reason.text().as_bytes())
    }

    pub(crate) fn clear_quarantine(&self) -> io::Result<()> {
        remove(&*self.disk, &self.root.join("quarantine"))?;
        self.disk.sync_directory(&self.root)
    }
}

/// Reads the identity in a data directory without opening it. A restarted member keeps its ids, whatever its flags say
/// about the initial cluster.
pub fn stored_identity(disk: &dyn Disk, data_dir: &Path) -> Result<Option<Identity>, StartError> {
    read_identity(disk, &data_dir.join("member").join("identity"))
}

/// Like `stored_identity`. `None` also for restored data that has not run yet, and for that of an older release.
#[doc(hidden)]
pub fn stored_lineage(disk: &dyn Disk, data_dir: &Path) -> Result<Option<Lineage>, StartError> {
    read_lineage(disk, &data_dir.join("member").join("lineage"))
}

fn with_checksum(text: &str) -> String {
    format!("{text} {:08x}\n", crc32c::crc32c(text.as_bytes()))
}

fn parse_lineage_line(line: &str) -> Option<Lineage> {
    line.split(' ').next().filter(|text| with_checksum(text) == line).and_then(Lineage::parse)
}

fn read_lineage(disk: &dyn Disk, path: &Path) -> Result<Option<Lineage>, StartError> {
    let read = read_whole(disk, path).map_err(|source| StartError::Io { path: path.to_owned(), source })?;
    let Some(bytes) = read else { return Ok(None) };

    match parse_lineage_line(&String::from_utf8_lossy(&bytes)) {
        Some(lineage) => Ok(Some(lineage)),
        None => {
            let advice =
                "the file is damaged. Copy it from another member; a cluster of one starts without it";
            Err(StartError::Io {
                path: path.to_owned(),
                source: io::Error::new(io::ErrorKind::InvalidData, advice),
            })
        }
    }
}

fn read_identity(disk: &dyn Disk, path: &Path) -> Result<Option<Identity>, StartError> {
    let bytes = match read_whole(disk, path) {
        Ok(Some(bytes)) => Bytes::from(bytes),
        Ok(None) => return Ok(None),
        Err(source) => return Err(StartError::Io { path: path.to_owned(), source }),
    };
    let corrupt = || StartError::Corrupt { file: path.to_owned(), offset: 0 };
    let body = bytes.len().checked_sub(4).map(|length| bytes.slice(..length)).ok_or_else(corrupt)?;
    let mut fields = bytes.clone();
    if body.len() != 24 || !body.starts_with(IDENTITY_MAGIC) {
        return Err(corrupt());
    }
    fields.advance(IDENTITY_MAGIC.len());
    let identity = Identity { cluster_id: fields.get_u64_le(), member_id: fields.get_u64_le() };
    if fields.get_u32_le() != crc32c::crc32c(&body) {
        return Err(corrupt());
    }
    Ok(Some(identity))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk() -> Arc<dyn Disk> {
        Arc::new(wal::RealDisk::new())
    }

    #[test]
    fn a_directory_remembers_who_it_belongs_to_and_can_be_open_once() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(stored_identity(&*disk(), directory.path()).unwrap(), None);
        let open = DataDir::open(disk(), directory.path()).unwrap();
        let identity = Identity { cluster_id: 5, member_id: 6 };
        open.set_identity(identity).unwrap();
        assert!(matches!(DataDir::open(disk(), directory.path()), Err(StartError::Locked { .. })));
        drop(open);
        assert_eq!(stored_identity(&*disk(), directory.path()).unwrap(), Some(identity));
        assert!(DataDir::open(disk(), directory.path()).is_ok());
    }

    #[test]
    fn a_damaged_identity_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let open = DataDir::open(disk(), directory.path()).unwrap();
        open.set_identity(Identity { cluster_id: 5, member_id: 6 }).unwrap();
        let path = directory.path().join("member/identity");
        let mut bytes = std::fs::read(&path).unwrap();
        bytes[10] ^= 1;
        std::fs::write(&path, &bytes).unwrap();
        assert!(matches!(stored_identity(&*disk(), directory.path()), Err(StartError::Corrupt { .. })));
        std::fs::write(&path, b"short").unwrap();
        assert!(matches!(stored_identity(&*disk(), directory.path()), Err(StartError::Corrupt { .. })));
    }

    #[test]
    fn the_quarantine_file_holds_the_reason() {
        for reason in [QuarantineReason::FirstStart, QuarantineReason::Emptied, QuarantineReason::Damaged] {
            assert_eq!(QuarantineReason::from_text(reason.text()), reason);
        }
        assert_eq!(QuarantineReason::from_text("torn"), QuarantineReason::Damaged);
    }
}
