//! Disk damage: flipped bits, and acknowledged writes that are lost or at another position.
//!
//! Invariants: in the log, only data is damaged that later writes and syncs have followed, because damage at its end
//! cannot be distinguished from a torn write. A lost or misplaced write appears only after the next power cut; until
//! then programs read the page cache, as on a real machine. Not here: how many machines may have damage
//! (run/machines.rs).

use std::path::PathBuf;

use wal::sim_disk::Operation;
use wal::sim_disk::SimDisk;
use wal::sim_disk::crash::{DiskImage, Pending, Random};

use super::Machine;
use crate::plan::Area;

/// More than a single write to the log under this load.
const LAST_BATCH_SIZE_BYTES_MAX: usize = 6_000;
/// Size of the log's newer part, which ends before the last write.
const NEWER_SIZE_BYTES: usize = 6_000;
/// A damaged write must be followed by this many syncs of the same file, each after another write.
const LATER_SYNCS_MIN: usize = 3;

/// A write, and the bytes that it replaced.
struct Write {
    file: usize,
    offset: usize,
    bytes: Vec<u8>,
    before: Vec<u8>,
}

impl Area {
    fn has(self, path: &std::path::Path) -> bool {
        path.file_name().is_some_and(|name| {
            let name = name.to_string_lossy();
            match self {
                Area::Log => name.starts_with("wal-"),
                Area::State => name == "state.redb",
            }
        })
    }
}

impl Machine {
    /// Called at the end of a life, after `killed`. Flips a bit of data that another sync has followed, because damage
    /// at the end cannot be distinguished from a torn write. `new` chooses the newer part of the log. Returns the file
    /// and position.
    pub(crate) fn flip_bit(&self, random: &mut Random, new: bool) -> Option<(PathBuf, usize)> {
        let mut inner = self.inner.lock();
        let mut image = inner.disk.cache();
        let segments: Vec<_> = image.names.iter().filter(|(path, _)| Area::Log.has(path)).collect();
        let newest = segments.len().checked_sub(1)?;
        let used = |file: usize| image.files.get(file)?.to_vec().iter().rposition(|byte| *byte != 0);
        let chosen = match new {
            false => usize::try_from(random.below(segments.len() as u64)).unwrap_or(0),
            true if used(*segments[newest].1)? > LAST_BATCH_SIZE_BYTES_MAX => newest,
            true => newest.checked_sub(1)?,
        };
        let (path, file) = (segments[chosen].0.clone(), *segments[chosen].1);
        let contents = image.files.get_mut(file)?;
        let bytes = contents.to_vec();
        let used = bytes.iter().rposition(|byte| *byte != 0)? + 1;
        if chosen == newest && used < LAST_BATCH_SIZE_BYTES_MAX {
            return None;
        }
        let before = if chosen == newest { used - LAST_BATCH_SIZE_BYTES_MAX } else { used };
        let from = if new { before.saturating_sub(NEWER_SIZE_BYTES) } else { 0 };
        let at = from + usize::try_from(random.below((before - from).max(1) as u64)).unwrap_or(0);
        contents.write(&[bytes[at] ^ (1 << random.below(8))], at);
        inner.disk = SimDisk::with(image).untraced();
        Some((path, at))
    }

    /// Called at the end of a life, after `killed`. Flips a bit of the state file.
    pub(crate) fn flip_state_bit(&self, random: &mut Random) -> Option<(PathBuf, usize)> {
        let mut inner = self.inner.lock();
        let mut image = inner.disk.cache();
        let (path, file) = image.names.iter().find(|(path, _)| Area::State.has(path))?;
        let (path, file) = (path.clone(), *file);
        let contents = image.files.get_mut(file)?;
        let bytes = contents.to_vec();
        // Only bytes that were written, because most of the file is unused.
        let written: Vec<usize> = (0..bytes.len()).filter(|at| bytes[*at] != 0).collect();
        let at = *written.get(usize::try_from(random.below(written.len().max(1) as u64)).unwrap_or(0))?;
        contents.write(&[bytes[at] ^ (1 << random.below(8))], at);
        inner.disk = SimDisk::with(image).untraced();
        Some((path, at))
    }

    /// Records the disk's operations from now on, so that one of them can be lost.
    pub(crate) fn remember_writes(&self) {
        let mut inner = self.inner.lock();
        inner.disk.trace_from_here();
        inner.remembered = Some(inner.disk.cache());
    }

    /// Called instead of `power_lost`. Removes or misplaces one of the writes since `remember_writes`. Returns `None`
    /// if no write is suitable; the machine then continues.
    pub(crate) fn lose_write(
        &self,
        area: Area,
        strays: bool,
        random: &mut Random,
    ) -> Option<(PathBuf, usize, usize)> {
        let (write, path) = {
            let mut inner = self.inner.lock();
            let before = inner.remembered.take()?;
            let trace = inner.disk.trace();
            let candidates = writes(&before, &trace, area);
            inner.disk = inner.disk.clone().untraced();
            let chosen = usize::try_from(random.below(candidates.len().max(1) as u64)).unwrap_or(0);
            let write = candidates.into_iter().nth(chosen)?;
            let cache = inner.disk.cache();
            let (path, _) = cache.names.iter().find(|(path, file)| **file == write.file && area.has(path))?;
            (write, path.clone())
        };
        self.power_lost(random);
        let mut inner = self.inner.lock();
        let mut image = inner.disk.cache();
        let contents = image.files.get_mut(write.file)?;
        let size_bytes = contents.len();
        contents.write(&write.before, write.offset);
        if strays {
            let room = size_bytes.saturating_sub(write.bytes.len()) / 512;
            let at = 512 * usize::try_from(random.below(room.max(1) as u64)).unwrap_or(0);
            contents.write(&write.bytes, at);
        }
        inner.disk = SimDisk::with(image).untraced();
        Some((path, write.offset, write.bytes.len()))
    }
}

/// Writes that later writes and syncs of the same file have followed, and that were not overwritten.
fn writes(before: &DiskImage, trace: &[Operation], area: Area) -> Vec<Write> {
    let mut image = before.clone();
    let mut found: Vec<(Write, usize, bool)> = Vec::new();
    for operation in trace {
        match operation {
            Operation::Change(Pending::Write { file, offset, bytes }) => {
                let at = usize::try_from(*offset).unwrap_or(usize::MAX);
                let overlaps = |write: &Write| {
                    write.file == *file
                        && write.offset < at + bytes.len()
                        && at < write.offset + write.bytes.len()
                };
                found.retain(|(write, _, _)| !overlaps(write));
                for (_, _, has_later) in found.iter_mut().filter(|(write, _, _)| write.file == *file) {
                    *has_later = true;
                }
                // The log writes zeros after each batch, and the next batch overwrites them.
                let used = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
                let bytes = &bytes[..used];
                let mut old = vec![0; bytes.len()];
                image.file(*file).read(&mut old, at);
                if image.names.iter().any(|(path, number)| number == file && area.has(path)) && old != *bytes
                {
                    let write = Write { file: *file, offset: at, bytes: bytes.to_vec(), before: old };
                    found.push((write, 0, false));
                }
            }
            Operation::Change(Pending::Resize { file, .. }) => {
                found.retain(|(write, _, _)| write.file != *file)
            }
            Operation::Change(Pending::Create { .. } | Pending::Rename { .. } | Pending::Remove { .. }) => {}
            Operation::SyncFile { file } => {
                for (_, syncs, has_later) in found.iter_mut().filter(|(write, _, _)| write.file == *file) {
                    // The first sync is that of the write itself.
                    if *has_later || *syncs == 0 {
                        *syncs += 1;
                        *has_later = false;
                    }
                }
            }
            Operation::SyncDirectory { .. } | Operation::Note(_) => {}
        }
        if let Operation::Change(pending) = operation {
            image.apply(pending);
        }
    }
    let followed = found.into_iter().filter(|(_, syncs, _)| *syncs > LATER_SYNCS_MIN);
    followed.map(|(write, _, _)| write).collect()
}
