//! The log's only writer: combines requests into batches with one sync each.
//!
//! Invariants:
//! - A callback runs after the sync that covers its request, in the order of the requests. The index contains an entry
//!   only after its sync.
//! - A batch starts with a mark, unless one directly precedes it. So a mark covers only data from earlier syncs.
//! - A segment gets its name after its header is synced. The directory is synced before any of the segment's data is
//!   acknowledged.
//! - Files are removed oldest first, with one directory sync each, so the remaining ones are always a suffix.
//! - After a failure nothing is written any more.
//!
//! Not here: new segments and preparing space (writer/files.rs), refusing requests (request.rs), recovery
//! (recovery.rs), threads and queues (handle.rs).

mod files;

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use crate::api::{Config, Done};
use crate::carried::CarriedState;
use crate::disk::{DirectoryLock, Disk, DiskFile, write_full};
use crate::planted::{self, Bug};
use crate::published::Published;
use crate::record::{self, RecordKind, Seed};
use crate::request::{Bounds, Request, entry_payload_bytes_max};
use crate::spare::Spares;
use crate::vote_file::{LogPosition, SavedVote, VoteFile};

/// A batch is written as soon as it has this size, even if more requests are queued.
const BATCH_SIZE_BYTES_MAX: usize = 4 << 20;
/// Zeros after each batch, so that the end of a log in a recycled file does not look like a torn record.
const TERMINATOR_SIZE_BYTES: u64 = record::HEADER_SIZE_BYTES as u64;

/// The error that stopped the log; every later request gets it.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    kind: io::ErrorKind,
    message: String,
}

impl Failure {
    fn new(action: &str, path: &Path, error: &io::Error) -> Failure {
        Failure { kind: error.kind(), message: format!("{action} {}: {error}", path.display()) }
    }

    pub(crate) fn to_error(&self) -> io::Error {
        io::Error::new(self.kind, self.message.clone())
    }
}

pub(crate) struct Active {
    pub(crate) sequence: u64,
    pub(crate) path: PathBuf,
    pub(crate) file: Arc<dyn DiskFile>,
    pub(crate) seed: Seed,
    /// Offset of the next record.
    pub(crate) position: u64,
    /// The file's blocks are allocated up to here.
    pub(crate) filled_bytes: u64,
}

enum Change {
    Append { index: u64, offset: u32 },
    Truncate(u64),
    Purge(u64),
}

#[derive(Default)]
struct Batch {
    bytes: Vec<u8>,
    changes: Vec<Change>,
    /// In the order of the requests; a refused request has its error.
    dones: Vec<(Done, Option<io::Error>)>,
    /// Payload bytes of the requests in the batch.
    queued_bytes: u64,
}

pub(crate) struct Writer {
    pub(crate) disk: Box<dyn Disk>,
    /// With the segment size in use, which is below `segment_size_bytes_max` on a small disk.
    pub(crate) config: Config,
    segment_size_bytes_max: u64,
    pub(crate) published: Arc<Published>,
    /// `None`: there is no segment with data.
    pub(crate) active: Option<Active>,
    /// Higher than all sequences in the directory.
    pub(crate) next_sequence: u64,
    pub(crate) carried: CarriedState,
    /// Index of the next entry; `None`: any.
    pub(crate) next_index: Option<u64>,
    /// Nothing was written since the last mark (or the carried records).
    pub(crate) marked: bool,
    /// Acknowledged data is missing. Nothing is changed until the first request, which is written to a new segment.
    pub(crate) repair_waits: bool,
    /// Files that are no longer needed, oldest first.
    pub(crate) obsolete: VecDeque<PathBuf>,
    pub(crate) spares: Spares,
    pub(crate) vote_file: VoteFile,
    /// Position of a vote that is not in the vote file yet.
    vote_waits: Option<LogPosition>,
    committed_waits: bool,
    batch: Batch,
    fill_debt_bytes: u64,
    failure: Option<Failure>,
    lock: Option<Box<dyn DirectoryLock>>,
}

impl Writer {
    pub(crate) fn new(
        disk: Box<dyn Disk>,
        lock: Box<dyn DirectoryLock>,
        mut config: Config,
        published: Arc<Published>,
    ) -> Writer {
        let segment_size_bytes_max = config.segment_size_bytes;
        config.segment_size_bytes = files::segment_size_bytes(&*disk, &config);

        Writer {
            segment_size_bytes_max,
            vote_file: VoteFile::new(&config.dir),
            vote_waits: None,
            disk,
            config,
            published,
            active: None,
            next_sequence: 1,
            carried: CarriedState::default(),
            next_index: None,
            marked: true,
            repair_waits: false,
            obsolete: VecDeque::new(),
            spares: Spares::default(),
            committed_waits: false,
            batch: Batch::default(),
            fill_debt_bytes: 0,
            failure: None,
            lock: Some(lock),
        }
    }

    pub(crate) fn failure(&self) -> Option<&Failure> {
        self.failure.as_ref()
    }

    /// Unlocks the directory; nothing is written afterwards.
    pub(crate) fn release(&mut self) {
        self.lock = None;
    }

    /// Writes all requests in as few batches as possible and runs their callbacks.
    pub(crate) fn process(&mut self, requests: Vec<(Request, Option<Done>)>) {
        for (request, done) in requests {
            self.batch.queued_bytes += request.size_bytes();
            let accepted = match self.failure.clone() {
                Some(failure) => Err(failure),
                None => self.accept(request),
            };
            match (accepted, done) {
                (Ok(refused), Some(done)) => self.batch.dones.push((done, refused)),
                (Ok(_), None) => {}
                (Err(failure), done) => {
                    self.die(failure.clone());
                    if let Some(done) = done {
                        done(Err(failure.to_error()));
                    }
                }
            }
        }
        if self.failure.is_none()
            && let Err(failure) = self.flush()
        {
            self.die(failure);
        }
        self.pay_fill_debt();
    }

    /// Adds the request to the batch. `Some`: it was refused, and the log is unchanged.
    fn accept(&mut self, request: Request) -> Result<Option<io::Error>, Failure> {
        let bounds = Bounds {
            segment_size_bytes: self.segment_size_bytes_max,
            next_index: self.next_index,
            purged_index: self.carried.purged.as_ref().map(|(purged, _)| *purged),
        };
        if let Some(refusal) = request.refusal(&bounds) {
            return Ok(Some(io::Error::new(io::ErrorKind::InvalidInput, refusal)));
        }
        if !matches!(request, Request::Committed(_)) {
            self.repair()?;
        }
        match request {
            Request::Append(entries) => {
                for entry in entries {
                    let offset = self.push(RecordKind::Entry, (entry.term, entry.index), &entry.payload)?;
                    self.batch.changes.push(Change::Append { index: entry.index, offset });
                    self.next_index = Some(entry.index + 1);
                }
            }
            Request::Vote(payload) => {
                let offset = self.push(RecordKind::Vote, (0, 0), &payload)?;
                self.vote_waits = self.active.as_ref().map(|active| (active.sequence, offset.into()));
                self.carried.vote = Some(payload);
            }
            Request::Committed(payload) => {
                self.carried.committed = Some(payload);
                self.committed_waits = true;
            }
            Request::Truncate(from_index) => {
                if self.next_index.is_some_and(|next| from_index < next) {
                    self.push(RecordKind::Truncate, (0, from_index), &[])?;
                    self.batch.changes.push(Change::Truncate(from_index));
                    self.next_index = Some(from_index);
                }
            }
            Request::Purge(upto_index, payload) => {
                if self.carried.purged.as_ref().is_none_or(|(purged, _)| *purged < upto_index) {
                    self.push(RecordKind::Purge, (0, upto_index), &payload)?;
                    self.batch.changes.push(Change::Purge(upto_index));
                    self.next_index = self.next_index.max(Some(upto_index + 1));
                    self.carried.purged = Some((upto_index, payload));
                }
            }
            Request::Healed => {
                self.push(RecordKind::Healed, (0, 0), &[])?;
                self.carried.loss = None;
            }
        }
        Ok(None)
    }

    /// Returns the record's offset in the segment.
    fn push(&mut self, kind: RecordKind, place: (u64, u64), payload: &[u8]) -> Result<u32, Failure> {
        // On a small disk, segments grow until the largest entry fits.
        let size_bytes = &mut self.config.segment_size_bytes;
        while *size_bytes < self.segment_size_bytes_max
            && payload.len() as u64 > entry_payload_bytes_max(*size_bytes)
        {
            *size_bytes = self.segment_size_bytes_max.min(2 * *size_bytes);
        }

        let needed = record::size_bytes(payload.len()) + record::HEADER_SIZE_BYTES as u64;
        if self.room_bytes() < needed {
            self.flush()?;
            self.begin_segment()?;
        }
        if self.batch.bytes.len() >= BATCH_SIZE_BYTES_MAX {
            self.flush()?;
        }
        self.push_mark();
        self.encode(kind, place, payload)
    }

    fn push_mark(&mut self) {
        if self.batch.bytes.is_empty() && !self.marked {
            let last_index = self.next_index.map_or(0, |next| next.saturating_sub(1));
            // Cannot fail: without an active segment, `marked` would be true.
            let _offset = self.encode(RecordKind::Mark, (0, last_index), &[]);
        }
    }

    fn encode(&mut self, kind: RecordKind, place: (u64, u64), payload: &[u8]) -> Result<u32, Failure> {
        let Some(active) = &self.active else {
            return Err(Failure { kind: io::ErrorKind::Other, message: "no segment is open".to_owned() });
        };
        let offset =
            record::encode(&mut self.batch.bytes, active.position, active.seed, kind, place, payload);
        // A segment is at most 1 GiB.
        Ok(offset as u32)
    }

    fn room_bytes(&self) -> u64 {
        let used = |active: &Active| active.position + self.batch.bytes.len() as u64;
        self.active.as_ref().map_or(0, |active| self.config.segment_size_bytes.saturating_sub(used(active)))
    }

    /// One write, one sync, then the index and the callbacks.
    fn flush(&mut self) -> Result<(), Failure> {
        assert!(self.failure.is_none(), "nothing is written after a failure");
        if self.batch.bytes.is_empty() {
            assert!(self.batch.changes.is_empty(), "each change of the index has a record");
            self.run_dones();
            return Ok(());
        }
        if self.committed_waits
            && let Some(payload) = self.carried.committed.clone()
            && self.room_bytes() >= record::size_bytes(payload.len())
        {
            self.encode(RecordKind::Committed, (0, 0), &payload)?;
            self.committed_waits = false;
        }
        if planted::is(Bug::MarkTooEarly) && self.room_bytes() >= TERMINATOR_SIZE_BYTES {
            let last_index = self.next_index.map_or(0, |next| next.saturating_sub(1));
            self.encode(RecordKind::Mark, (0, last_index), &[])?;
        }
        let acknowledged_early = planted::is(Bug::AcknowledgeBeforeSync);
        if acknowledged_early {
            self.sync_active()?; // data of the previous batch
            self.run_dones();
        }
        assert!(self.lock.is_some(), "only the holder of the directory's lock writes");
        let room = self.room_bytes();
        let Some(active) = &mut self.active else { return Ok(()) };
        let size_bytes = self.batch.bytes.len() as u64;
        self.batch.bytes.resize((size_bytes + TERMINATOR_SIZE_BYTES.min(room)) as usize, 0);
        let started = self.disk.elapsed();
        write_full(&*active.file, &self.batch.bytes, active.position)
            .map_err(|error| Failure::new("write", &active.path, &error))?;
        self.published
            .metrics
            .lock()
            .observe_write(self.disk.elapsed().saturating_sub(started).as_secs_f64());
        active.position += size_bytes;
        active.filled_bytes = active.filled_bytes.max(active.position);
        self.marked = false;
        self.add_fill_debt(size_bytes);
        self.batch.bytes.clear();
        self.batch.bytes.shrink_to(2 * BATCH_SIZE_BYTES_MAX);
        if !acknowledged_early {
            self.sync_active()?;
        }
        if let Some(position) = self.vote_waits.take() {
            self.save_vote(position)?;
        }
        self.publish(size_bytes);
        self.run_dones();
        Ok(())
    }

    fn sync_active(&mut self) -> Result<(), Failure> {
        let Some(active) = self.active.as_ref().filter(|_| self.config.fsync) else { return Ok(()) };
        let started = self.disk.elapsed();
        let mut synced = active.file.sync_data();
        if planted::is(Bug::SyncRetried) && synced.is_err() {
            synced = active.file.sync_data();
        }
        synced.map_err(|error| Failure::new("sync", &active.path, &error))?;
        let duration_s = self.disk.elapsed().saturating_sub(started).as_secs_f64();
        self.published.metrics.lock().observe_fsync(duration_s);
        Ok(())
    }

    /// Writes the second copy of the vote that the log has on disk at `position`.
    fn save_vote(&mut self, position: LogPosition) -> Result<(), Failure> {
        let Some(vote) = self.carried.vote.clone().filter(|_| !planted::is(Bug::VoteInLogOnly)) else {
            return Ok(());
        };
        let saved = SavedVote { position, vote };
        self.vote_file
            .save(&*self.disk, &saved, self.config.fsync)
            .map_err(|error| Failure::new("write", &self.vote_file.path, &error))
    }

    /// Writes the vote file again for the log as it is on disk now. After a failed sync, the page cache may differ from
    /// the disk, and an older build may have written later votes only to the log.
    pub(crate) fn renew_vote_file(&mut self) -> Result<(), Failure> {
        match self.active.as_ref().map(|active| (active.sequence, active.position)) {
            Some(position) => self.save_vote(position),
            None => Ok(()),
        }
    }

    fn publish(&mut self, size_bytes: u64) {
        assert!(self.batch.bytes.is_empty(), "the index has only entries that are on disk");
        let mut index = self.published.index.write();
        for change in self.batch.changes.drain(..) {
            match change {
                Change::Append { index: entry, offset } => index.append(entry, offset),
                Change::Truncate(from_index) => index.truncate(from_index),
                Change::Purge(upto_index) => index.purge(upto_index),
            }
        }
        drop(index);
        self.collect_obsolete();
        let mut metrics = self.published.metrics.lock();
        metrics.written_bytes += size_bytes;
        metrics.batches += 1;
    }

    /// Removes unneeded segments from the index; `background` recycles them.
    pub(crate) fn collect_obsolete(&mut self) {
        let mut index = self.published.index.write();
        while let Some(segment) = index.take_obsolete() {
            self.obsolete.push_back(segment.path);
        }
        self.published.metrics.lock().segments = index.segment_count() as u64;
    }

    fn run_dones(&mut self) {
        let is_on_disk = self.batch.bytes.is_empty() && self.vote_waits.is_none();
        assert!(is_on_disk || planted::is(Bug::AcknowledgeBeforeSync), "a callback runs after its write");

        self.leave_queue();
        for (done, refused) in self.batch.dones.drain(..) {
            done(refused.map_or(Ok(()), Err));
        }
    }

    fn leave_queue(&mut self) {
        let bytes = std::mem::take(&mut self.batch.queued_bytes);
        let mut metrics = self.published.metrics.lock();
        metrics.queued_bytes = metrics.queued_bytes.saturating_sub(bytes);
    }

    fn die(&mut self, failure: Failure) {
        self.leave_queue();
        if self.failure.is_none() {
            tracing::error!(error = %failure.message, "failed to write the WAL, the process must exit");
            self.published.metrics.lock().failed = true;
            self.failure = Some(failure.clone());
        }
        for (done, refused) in self.batch.dones.drain(..) {
            done(Err(refused.unwrap_or_else(|| failure.to_error())));
        }
        self.batch = Batch::default();
    }

    /// After idle time, writes a separate mark and the last commit hint. Returns `false` if neither is needed.
    pub(crate) fn idle_mark(&mut self) -> bool {
        let wanted = !self.marked || self.committed_waits;
        if !wanted || self.failure.is_some() || self.repair_waits || self.active.is_none() {
            return false;
        }
        let committed = self.carried.committed.clone().filter(|_| self.committed_waits);
        let payload_bytes = committed.as_ref().map_or(0, |payload| record::size_bytes(payload.len()));
        let result = if self.room_bytes() < record::HEADER_SIZE_BYTES as u64 + payload_bytes {
            // The next segment's header works like a mark, and contains the hint.
            self.begin_segment()
        } else {
            self.write_mark(committed)
        };
        if let Err(failure) = result {
            self.die(failure);
        }
        true
    }

    fn write_mark(&mut self, committed: Option<Bytes>) -> Result<(), Failure> {
        let only_mark = committed.is_none();
        self.push_mark();
        if let Some(payload) = committed {
            self.committed_waits = false;
            self.encode(RecordKind::Committed, (0, 0), &payload)?;
        }
        self.flush()?;
        self.marked = only_mark;
        Ok(())
    }
}
