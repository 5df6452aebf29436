//! Gives the free space of the state file back while the member serves: copies its rows to a new file in slices, and
//! replaces it. This happens on request, after a compaction that leaves a quarter of the most that it has held, and
//! when the disk runs short while most of the file is free.
//!
//! Invariants:
//! - Compaction waits for the copy. So the old file only gets new records at its end, where the copy finds them.
//! - The last slice and the rename are in one turn of the flusher, so both files have the same rows then.
//! - The copy is durable before it gets the name. A failure before that leaves the member as it was.
//! - A file that a snapshot has replaced is not replaced by its copy.
//!
//! Not here: the same for a member that does not run (../defragment.rs).

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use mvcc::{Records, RecordsError, Revision, Row, ScanBound};
use tokio::sync::oneshot;
use tokio::time::Instant;
use wal::Disk;

use super::{FlushError, Worker, chain};
use crate::config::Config;
use crate::environment::remove;
use crate::fatal::FatalReason;
use crate::planted::{self, Bug};
use crate::space::{FileSystem, STATE_FILE_FACTOR};
use crate::state_file::{NewStateFile, StateFile, StateFileError, compress};

/// Between two slices; it leaves the disk to the log.
const SLICE_PAUSE: Duration = Duration::from_millis(1);
/// The reads of the old file end within this time. Its last user frees its blocks, which takes too long for Raft's
/// thread.
const CLOSE_DELAY: Duration = Duration::from_millis(100);
/// A compaction must leave at most one part in so many. Then copying costs little beside writing what was deleted.
const SHRINK_FACTOR: u64 = 4;
/// After a failure, compactions cause no copy for so long.
const REST_AFTER_FAILURE: Duration = Duration::from_secs(3600);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DefragmentError {
    #[error(transparent)]
    Flush(#[from] FlushError),
    #[error("the state file was not defragmented: {0}")]
    Failed(String),
}

pub(super) type Waiter = oneshot::Sender<Result<(), DefragmentError>>;

#[derive(Debug, thiserror::Error)]
enum CopyError {
    #[error("the disk has no room for a copy; `etcdutl defrag` needs none, but the member must be stopped")]
    NoRoom,
    #[error("the file has {expected} records, but {found} were read")]
    Count { expected: u64, found: u64 },
    #[error(transparent)]
    Records(#[from] RecordsError),
    #[error(transparent)]
    StateFile(#[from] StateFileError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

pub(crate) struct Defragmenter {
    disk: Arc<dyn Disk>,
    /// Of the copy.
    path: PathBuf,
    cache_size_bytes: usize,
    /// See `Config::defragment_size_bytes_min`.
    size_bytes_min: u64,
    slice_size_bytes: usize,
    rest_until: Instant,
    /// The most that the records in this file have taken, uncompressed.
    largest_bytes: u64,
    /// The size of the file after the last copy, or after its failure.
    settled_bytes: u64,
    /// A copy begins when the compaction at this revision has finished.
    due_after: Option<i64>,
    /// They wait for the next copy: the current one may hold what a later compaction deletes.
    waiters: Vec<Waiter>,
    current_waiters: Vec<Waiter>,
    copy: Option<FileCopy>,
    /// A crash may have left one.
    has_unfinished: bool,
    /// The old file, and when it is closed.
    replaced: Option<(Arc<StateFile>, Instant)>,
}

struct FileCopy {
    source: Arc<StateFile>,
    file: NewStateFile,
    next: Revision,
    /// Twice what was flushed since the last slice. It is added to the next, so that the copy ends under any load.
    owed_bytes: usize,
    /// The copy fails if less of the disk is free.
    free_bytes_min: u64,
    began: Instant,
}

enum Progress {
    NotDone,
    Done,
    /// The member must stop.
    Stopped,
}

impl FileCopy {
    /// The next records, verified, and whether they are the last.
    fn read(&mut self, size_bytes_max: usize) -> Result<(Vec<Row>, bool), RecordsError> {
        let scanned = self.source.scan(self.next, ScanBound { rows_max: usize::MAX, size_bytes_max })?;
        let mut rows = Vec::with_capacity(scanned.rows.len());
        for (revision, record) in scanned.rows {
            mvcc::verify_record(revision, &record)?;
            if revision < self.next {
                return Err(RecordsError::Damaged { revision, reason: "follows a later one" });
            }
            self.next = Revision::new(revision.main, revision.sub + 1);
            rows.push(Row::Record(revision, record));
        }
        Ok((rows, scanned.is_last))
    }
}

impl Defragmenter {
    pub(crate) fn new(config: &Config, path: PathBuf, file: &StateFile) -> Defragmenter {
        Defragmenter {
            disk: config.surroundings.disk.clone(),
            path,
            cache_size_bytes: config.state_cache_size_bytes,
            size_bytes_min: config.defragment_size_bytes_min(),
            slice_size_bytes: config.snapshot_chunk_size_bytes,
            rest_until: Instant::now(),
            // The history of the file is unknown. Plain records fill about half of it.
            largest_bytes: file.size_on_disk_bytes() / 2,
            settled_bytes: 0,
            due_after: None,
            waiters: Vec::new(),
            current_waiters: Vec::new(),
            copy: None,
            has_unfinished: true,
            replaced: None,
        }
    }

    pub(super) fn is_copying(&self) -> bool {
        self.copy.is_some()
    }

    /// Whether a client waits for a copy that has not begun.
    pub(super) fn is_awaited(&self) -> bool {
        !self.waiters.is_empty()
    }

    /// The time until there is something to do; `None`: not before the next change.
    pub(super) fn pause(&self) -> Option<Duration> {
        let closing = self.replaced.as_ref().map(|(_, at)| at.saturating_duration_since(Instant::now()));
        if self.is_copying() { Some(SLICE_PAUSE) } else { closing }
    }

    /// Call this with the size of all records after each slice of a compaction, and the revision of one that has ended.
    pub(super) fn compacted(&mut self, size_bytes: u64, ended: Option<i64>) {
        self.largest_bytes = self.largest_bytes.max(size_bytes);
        let has_shrunk = size_bytes <= self.largest_bytes / SHRINK_FACTOR;
        if has_shrunk
            && self.largest_bytes - size_bytes >= self.size_bytes_min
            && Instant::now() >= self.rest_until
        {
            self.due_after = self.due_after.or(ended);
        }
    }

    /// Call this with the rows of each flush.
    pub(super) fn flushed(&mut self, rows: &[Row]) {
        let Some(copy) = &mut self.copy else { return };
        for row in rows {
            if let Row::Record(_, record) = row {
                copy.owed_bytes += 2 * record.len();
            }
        }
    }

    fn remove_unfinished(&mut self) {
        if std::mem::take(&mut self.has_unfinished)
            && let Err(error) = remove(&*self.disk, &self.path)
        {
            tracing::warn!(file = %self.path.display(), %error, "failed to delete a copy of the state file");
        }
    }
}

/// A copy that nobody has asked for takes at most half of the room.
fn left_by_unrequested_copy_bytes(disk: FileSystem) -> u64 {
    disk.left_by_copy_bytes().max(disk.free_bytes / 2)
}

impl Worker {
    pub(super) fn request_defragmentation(&mut self, waiter: Waiter) {
        let scheduled = self.state.with_core(|core| core.store.compact_revision());
        let own = &mut self.defragmenter;
        own.waiters.retain(|waiter| !waiter.is_closed());
        own.waiters.push(waiter);
        own.due_after = Some(scheduled);
    }

    /// The file also grows while a snapshot or a backup pins its pages. Without a copy, a nearly empty store could
    /// refuse puts from then on.
    pub(super) fn defragment_if_short(&mut self, disk: FileSystem) {
        let (overhead_bytes, file) =
            self.state.with_core(|core| (core.store.overhead_bytes(), core.file.clone()));
        // A pinned file keeps its space after it is replaced, so its copy must begin early. Any other file reuses its
        // free pages, and early copies would only follow each other and hold up compaction.
        let reserves = if file.has_pinned_pages() { 3 } else { 2 };
        if disk.free_bytes >= reserves * disk.reserve_bytes() + overhead_bytes
            || self.defragmenter.is_copying()
        {
            return;
        }

        let records_bytes = self.state.with_core(|core| core.store.size_bytes_allocated());
        let file_bytes = file.size_on_disk_bytes();
        let own = &mut self.defragmenter;
        let is_worth_it =
            file_bytes > own.settled_bytes.max(SHRINK_FACTOR * records_bytes) + disk.reserve_bytes() / 4;
        let fits = STATE_FILE_FACTOR * records_bytes + left_by_unrequested_copy_bytes(disk) < disk.free_bytes;
        if is_worth_it && fits {
            own.due_after.get_or_insert(self.compacted);
        }
    }

    /// Copies a slice, if there is one to copy. Returns `false` if the member must stop.
    pub(super) fn defragment(&mut self) -> bool {
        self.defragmenter.replaced.take_if(|(_, at)| *at <= Instant::now());
        let progress = self.copy_slice();
        let has_second_file = self.defragmenter.is_copying() || self.defragmenter.replaced.is_some();
        self.handle.has_second_file.store(has_second_file, Relaxed);
        let result = match progress {
            Ok(Progress::NotDone) => return true,
            Ok(Progress::Stopped) => return false,
            Ok(Progress::Done) => Ok(()),
            Err(error) => {
                tracing::warn!(error = chain(&error), "failed to defragment the state file");
                Err(DefragmentError::Failed(chain(&error)))
            }
        };
        let own = &mut self.defragmenter;
        own.remove_unfinished();
        own.settled_bytes = self.state.with_core(|core| core.file.clone()).size_on_disk_bytes();
        match result {
            Ok(()) => own.largest_bytes = 0,
            Err(_) => own.rest_until = Instant::now() + REST_AFTER_FAILURE,
        }
        for waiter in own.current_waiters.drain(..) {
            let _ = waiter.send(result.clone());
        }
        // A compaction or the next copy may have waited.
        self.is_clean = false;
        true
    }

    fn copy_slice(&mut self) -> Result<Progress, CopyError> {
        let Some(mut copy) = self.current_copy()? else { return Ok(Progress::NotDone) };
        if copy.source.is_replaced() {
            return Ok(Progress::Done); // by a file without free space
        }
        let own = &self.defragmenter;
        if own.disk.free_bytes(&own.path).is_some_and(|free| free < copy.free_bytes_min) {
            return Err(CopyError::NoRoom);
        }
        let _write = self.handle.counters.progress.begin();
        let size_bytes_max = own.slice_size_bytes + std::mem::take(&mut copy.owed_bytes);
        let (rows, is_last) =
            copy.read(size_bytes_max).inspect_err(|error| self.state.note_unreadable(&copy.source, error))?;
        copy.file.add(if self.pace.compresses { compress(&rows) } else { rows })?;
        if is_last {
            return self.finish_copy(copy);
        }
        self.defragmenter.copy = Some(copy);
        Ok(Progress::NotDone)
    }

    /// Takes the copy that is under way, or begins one that is due.
    fn current_copy(&mut self) -> Result<Option<FileCopy>, CopyError> {
        let (compacted, own) = (self.compacted, &mut self.defragmenter);
        if own.is_copying() {
            return Ok(own.copy.take());
        }
        own.remove_unfinished();
        // The previous file keeps its space until it is closed, and a small disk has no room for three.
        if own.replaced.is_some() && !own.is_awaited() {
            return Ok(None);
        }
        if own.due_after.take_if(|after| *after <= compacted).is_none() {
            return Ok(None);
        }
        own.current_waiters = std::mem::take(&mut own.waiters);
        let free_bytes_min = match FileSystem::of(&*own.disk, own.path.parent().unwrap_or(&own.path)) {
            Some(disk) if own.current_waiters.is_empty() => left_by_unrequested_copy_bytes(disk),
            Some(disk) => disk.left_by_copy_bytes(),
            None => 0,
        };
        own.has_unfinished = true;
        let file = NewStateFile::create(&*own.disk, &own.path, own.cache_size_bytes)?;
        let source = self.state.with_core(|core| core.file.clone());
        Ok(Some(FileCopy {
            source,
            file,
            next: Revision::default(),
            owed_bytes: 0,
            free_bytes_min,
            began: Instant::now(),
        }))
    }

    fn finish_copy(&mut self, copy: FileCopy) -> Result<Progress, CopyError> {
        let FileCopy { source, mut file, began, .. } = copy;
        let Defragmenter { disk, path, cache_size_bytes, .. } = &self.defragmenter;
        let (view, target) = (source.view()?, source.path());
        file.add(view.meta()?.into_iter().map(|(key, value)| Row::Meta(key, value)).collect())?;
        file.finish(&view.position)?;
        let file = StateFile::open(disk, path, *cache_size_bytes)?;
        let (expected, found) = (view.record_count()?, file.view()?.record_count()?);
        if found != expected {
            return Err(CopyError::Count { expected, found });
        }
        if let Some(id) = view.checkpoint_id()? {
            file.name_checkpoint(&id)?;
        }
        let (before_bytes, after_bytes) = (source.size_on_disk_bytes(), file.size_on_disk_bytes());
        let _naming = self.state.naming.lock();
        if source.is_replaced() {
            return Ok(Progress::Done);
        }
        let named = disk.rename(path, target).and_then(|()| match planted::is(Bug::CopyNameNotSynced) {
            true => Ok(()),
            false => disk.sync_directory(target.parent().unwrap_or(target)),
        });
        // It is unknown which of the two files a start would find, so neither may get further rows.
        if let Err(error) = named {
            self.fatal.set(FatalReason::StateFile(format!("rename {}: {error}", path.display())));
            return Ok(Progress::Stopped);
        }
        let file = Arc::new(file.renamed(target.to_owned()));
        self.state.change(|core| core.file = file);
        source.replaced();
        self.defragmenter.has_unfinished = false;
        self.defragmenter.replaced = Some((source, Instant::now() + CLOSE_DELAY));
        tracing::info!(before_bytes, after_bytes, took = ?began.elapsed(), "defragmented the state file");
        Ok(Progress::Done)
    }
}
