//! Writes applied changes to the state file, on its own thread (or in a task, `Threads::Tasks`).
//!
//! Every 100 ms, or sooner if much is pending, it commits a transaction without waiting for the disk. About every
//! second, and whenever a compaction has deleted records, it commits one with fsync. Only the latter moves the durable
//! index, behind which the log may be cut. When the file has everything, the thread sleeps until a change is applied.
//! Physical compaction runs here too, in slices that hold the lock for a fraction of a millisecond, and so does the
//! scrubber (scrub.rs), without the lock.
//! Invariant: a failed commit stops the member; it is never retried. So nothing is written while the disk is full.
//! Not here: starting and waking it (flusher/handle.rs), compaction (flusher/compaction.rs), checkpoints of the index
//! (flusher/checkpoint.rs), defragmentation (flusher/defragment.rs).

mod checkpoint;
mod compaction;
mod defragment;
mod handle;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError, TryRecvError};
use std::time::Duration;

use mvcc::{PackedRows, Revision, Row};
use supervise::panic_text;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use crate::config::STATE_SYNC_INTERVAL;
use crate::environment::Latency;
use crate::fatal::{Fatal, FatalReason};
use crate::planted::{self, Bug};
use crate::raft_types::next_index;
use crate::scrub::{ScrubPace, Scrubber};
use crate::space::FileSystem;
use crate::state::State;
use crate::state_file::{Position, StateFile, compress};
use handle::Message;

pub(crate) use checkpoint::Checkpointer;
pub use defragment::DefragmentError;
pub(crate) use defragment::Defragmenter;
pub use handle::FlushError;
pub(crate) use handle::{Flusher, FlusherHandle, channel};

/// Records that are taken from the state, or released in it, under one lock.
const PORTION_ROWS_MAX: usize = 16_384;
/// Runs of up to 129 records that are unpacked at a time.
const PORTION_RUNS_MAX: usize = 128;
/// Slices of a compaction that share a transaction while a defragmentation waits for it.
const HURRIED_SLICES_MAX: usize = 64;
/// More than the Leases of a few nodes come to in a minute.
const AT_REST_BYTES_MAX: usize = 256 << 10;
/// Between two looks at a full disk.
const FULL_DISK_PAUSE: Duration = Duration::from_millis(100);

/// Settings of the background work.
pub(crate) struct Pace {
    /// Keys per slice of a compaction. The pause between two slices lets apply take the lock.
    pub compact_keys_max: usize,
    pub compact_pause: Duration,
    /// Time between two transactions, and between two that wait for the disk.
    pub flush_interval: Duration,
    pub sync_interval: Duration,
    pub scrub: ScrubPace,
    pub compresses: bool,
}

/// What the thread or task works with.
struct Worker {
    state: Arc<State>,
    handle: FlusherHandle,
    fatal: Fatal,
    /// The position in the file, durable or not.
    written: Option<Position>,
    durable_written: bool,
    durable_at: Instant,
    /// Of the rows since then.
    unsynced_bytes: usize,
    flush_at: Instant,
    compacting: bool,
    /// Whether the last flush wrote all rows and no compaction has produced new ones since.
    is_clean: bool,
    scrubber: Scrubber,
    checkpointer: Checkpointer,
    defragmenter: Defragmenter,
    pace: Pace,
    /// The last finished compaction, and the start time of the current one.
    compacted: i64,
    compaction_began: Option<Instant>,
    /// Callers that wait for a durable flush.
    waiters: Vec<oneshot::Sender<()>>,
    is_disk_full: bool,
    /// For the planted bug `LayerEmptiedEarly`.
    held: Option<Taken>,
}

/// A panic in `work` stops the member, like any other failure of the state file. redb 4.4 panics at some damaged pages
/// instead of returning an error; without this, the member would go on without writing anything.
fn or_fatal(fatal: &Fatal, work: impl FnOnce() -> bool) -> bool {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| {
        fatal.set(FatalReason::StateFile(format!("panic while it was written: {}", panic_text(&*panic))));
        false
    })
}

/// How long the thread waits for a message.
enum Wait {
    For(Duration),
    UntilChange,
}

/// Rows to be written, and the log position that they belong to.
struct Taken {
    records: Vec<PackedRows>,
    other_rows: Vec<Row>,
    position: Position,
    file: Arc<StateFile>,
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.handle.backlog_bytes.send_replace(None);
    }
}

impl Worker {
    fn new(
        state: Arc<State>,
        handle: FlusherHandle,
        fatal: Fatal,
        pace: Pace,
        (checkpointer, defragmenter): (Checkpointer, Defragmenter),
    ) -> Worker {
        let written = state.with_core(|core| core.file.position()).ok();
        let durable_at = Instant::now();
        let compacted = state.read(|store, _| store.compacted_physically());
        Worker {
            state,
            handle,
            fatal,
            written,
            durable_at,
            durable_written: true,
            unsynced_bytes: 0,
            flush_at: durable_at + pace.flush_interval,
            compacting: false,
            is_clean: false,
            scrubber: Scrubber::new(pace.scrub.clone()),
            checkpointer,
            defragmenter,
            pace,
            compacted,
            compaction_began: None,
            waiters: Vec::new(),
            is_disk_full: false,
            held: None,
        }
    }

    fn run(&mut self, inbox: &Receiver<Message>) {
        loop {
            let received = match self.wait() {
                Wait::For(pause) => inbox.recv_timeout(pause),
                Wait::UntilChange => inbox.recv().map_err(|_| RecvTimeoutError::Disconnected),
            };
            self.handle.sleeps.store(false, Ordering::Relaxed);
            let message = match received {
                Ok(message) => Some(message),
                Err(RecvTimeoutError::Timeout) => None,
                Err(RecvTimeoutError::Disconnected) => return,
            };
            if !self.turn(message) {
                return;
            }
        }
    }

    async fn run_task(mut self, inbox: Receiver<Message>, wake: Arc<Notify>, latency: Latency) {
        loop {
            let message = match inbox.try_recv() {
                Err(TryRecvError::Empty) => {
                    tokio::select! {
                        () = wake.notified() => {}
                        () = tokio::time::sleep(self.pause()) => {}
                    }
                    inbox.try_recv().ok()
                }
                Err(TryRecvError::Disconnected) => return,
                Ok(message) => Some(message),
            };
            tokio::time::sleep(latency()).await;
            if !self.turn(message) {
                return;
            }
        }
    }

    /// How long the thread waits for the next message.
    fn wait(&self) -> Wait {
        let pause = self.pause();
        if self.is_disk_full || self.compacting || !self.is_clean || self.slice_pauses().next().is_some() {
            return Wait::For(pause);
        }
        // Set before the position is compared: a change that is applied after the comparison then wakes the thread.
        self.handle.sleeps.store(true, Ordering::Relaxed);
        if self.state.with_core(|core| self.written.as_ref() != Some(&core.position)) {
            self.handle.sleeps.store(false, Ordering::Relaxed);
            return Wait::For(pause);
        }
        let until = match self.durable_written {
            true => self.scrubber.due(),
            false => Some(self.durable_at + self.sync_interval()),
        };
        match until {
            Some(until) => Wait::For(until.saturating_duration_since(Instant::now()).max(pause)),
            None => Wait::UntilChange,
        }
    }

    /// A longer interval than the usual one holds only for a member at rest: redb reuses no page before the sync, and
    /// a start has to replay all that came after it.
    fn sync_interval(&self) -> Duration {
        if self.unsynced_bytes > AT_REST_BYTES_MAX {
            return self.pace.sync_interval.min(STATE_SYNC_INTERVAL);
        }
        self.pace.sync_interval
    }

    /// Time until the next periodic flush, or the next slice of other work.
    fn pause(&self) -> Duration {
        if self.is_disk_full {
            return FULL_DISK_PAUSE;
        }

        let until_flush = self.flush_at.saturating_duration_since(Instant::now());
        let compacts = self.compacting && self.may_compact();
        let others = compacts.then_some(self.pace.compact_pause).into_iter().chain(self.slice_pauses());
        others.fold(until_flush, Duration::min)
    }

    fn slice_pauses(&self) -> impl Iterator<Item = Duration> {
        self.checkpointer.pause().into_iter().chain(self.defragmenter.pause())
    }

    /// A checkpoint and a copy of the file need the records to stay.
    fn may_compact(&self) -> bool {
        !self.checkpointer.is_writing() && !self.defragmenter.is_copying()
    }

    /// Runs after a message or a pause; returns `false` when the flusher must end.
    fn turn(&mut self, message: Option<Message>) -> bool {
        let fatal = self.fatal.clone();
        or_fatal(&fatal, || self.work(message))
    }

    fn work(&mut self, message: Option<Message>) -> bool {
        let disk = self.file_system();
        self.is_disk_full = disk.is_some_and(FileSystem::is_full);
        match message {
            Some(Message::Nudge) => self.flush_at = Instant::now(),
            // Changes that follow soon go into the same transaction.
            Some(Message::Changed) if self.flush_at <= Instant::now() => {
                self.flush_at = Instant::now() + self.pace.flush_interval;
            }
            Some(Message::Changed) => {}
            Some(Message::Flush(sender)) => self.waiters.push(sender),
            Some(Message::Defragment(waiter)) => self.request_defragmentation(waiter),
            Some(Message::Stop { flush }) => {
                if flush && !self.is_disk_full && !self.fatal.is_set() {
                    self.flush(true);
                }
                return false;
            }
            None => {}
        }
        if self.is_disk_full {
            // The member must still start and serve reads. It takes no new entries meanwhile.
            self.handle.remove_backlog(usize::MAX);
            self.waiters.retain(|waiter| !waiter.is_closed());
            // A copy gives up, and so makes room.
            return !self.fatal.is_set() && (!self.defragmenter.is_copying() || self.defragment());
        }
        if self.fatal.is_set() || !self.checkpoint() {
            return false;
        }

        let is_awaited = !self.waiters.is_empty();
        let deleted = self.may_compact() && self.compact_slices();
        if is_awaited || deleted || Instant::now() >= self.flush_at {
            // Deletions change many pages. The log, which may be on the same disk, waits less for small portions.
            let durable = is_awaited || deleted || self.durable_at.elapsed() >= self.sync_interval();
            if !self.flush(durable) {
                return false;
            }
            self.flush_at = Instant::now() + self.pace.flush_interval;
            // Only if no caller waits for this thread.
            if !is_awaited {
                let file = self.state.with_core(|core| core.file.clone());
                self.scrubber.step(&file, &self.state.damage, &self.handle.counters.scrub);
            }
        }
        for waiter in self.waiters.drain(..) {
            let _ = waiter.send(());
        }
        if let Some(disk) = disk {
            self.defragment_if_short(disk);
        }
        self.defragment()
    }

    fn file_system(&self) -> Option<FileSystem> {
        self.state.with_core(|core| core.file.clone()).file_system()
    }

    /// Like `compact`. Clients give a defragmentation a few seconds, so the compaction before it saves most of its
    /// pauses and syncs.
    fn compact_slices(&mut self) -> bool {
        let mut deleted = self.compact();
        for _ in 1..HURRIED_SLICES_MAX {
            if !self.compacting || !self.defragmenter.is_awaited() || Instant::now() >= self.flush_at {
                break;
            }
            deleted = self.compact();
        }
        deleted
    }

    /// Returns `false` if the member must stop.
    fn flush(&mut self, durable: bool) -> bool {
        self.handle.nudged.store(false, Ordering::Relaxed);
        let backlog_bytes = self.handle.backlog_bytes.borrow().unwrap_or(0);
        let is_written = self.write_rows(durable);
        self.handle.remove_backlog(backlog_bytes);
        is_written
    }

    fn write_rows(&mut self, durable: bool) -> bool {
        let mut taken = self.take();
        if planted::is(Bug::LayerEmptiedEarly) {
            self.release(&taken.records, &taken.file);
            let Some(held) = self.held.replace(taken) else { return true };
            taken = held;
        }

        let Taken { records, other_rows, position, file } = taken;
        let count = row_count(&records) + other_rows.len();
        let moved = self.written.as_ref() != Some(&position);
        let worth_it = count > 0 || (durable && (moved || !self.durable_written));
        self.is_clean = true;
        if !worth_it {
            return true;
        }

        let started = Instant::now();
        let _write = self.handle.counters.progress.begin();
        let mut size_bytes = rows_size_bytes(&other_rows);
        let portions = records.chunks(PORTION_RUNS_MAX).map(|runs| {
            let rows: Vec<Row> = runs.iter().flat_map(PackedRows::rows).collect();
            size_bytes += rows_size_bytes(&rows);
            self.defragmenter.flushed(&rows);
            if self.pace.compresses { compress(&rows) } else { rows }
        });
        if let Err(error) = file.write_portions(portions.chain([other_rows]), &position, durable) {
            self.fatal.set(FatalReason::StateFile(chain(&error)));
            return false;
        }

        self.unsynced_bytes = if durable { 0 } else { self.unsynced_bytes + size_bytes };
        self.count(durable, started.elapsed(), count);
        self.release(&records, &file);
        self.committed(position, &file, durable);
        true
    }

    /// Takes the records in portions, because Raft's thread waits for the lock, and the other rows with the last one.
    fn take(&self) -> Taken {
        let mut records = Vec::new();
        let mut file = self.state.with_core(|core| core.file.clone());
        loop {
            let (portion, rest, current) = self.state.change(|core| {
                let portion = core.store.take_packed_records(PORTION_ROWS_MAX);
                let is_last = row_count(&portion) < PORTION_ROWS_MAX;
                let rest = is_last.then(|| (core.store.take_rows(), core.position.clone()));
                (portion, rest, core.file.clone())
            });
            if !Arc::ptr_eq(&file, &current) {
                // A snapshot has replaced the state to which the earlier portions belong.
                records.clear();
                file = current;
            }

            records.extend(portion);
            if let Some((other_rows, position)) = rest {
                debug_assert!(last_record(&other_rows).is_none(), "the portions have all records");
                return Taken { records, other_rows, position, file };
            }
        }
    }

    /// Lets the state drop records that `file` has, unless a snapshot has replaced both meanwhile.
    fn release(&self, records: &[PackedRows], file: &Arc<StateFile>) {
        for newest in records.chunks(PORTION_ROWS_MAX).filter_map(<[_]>::last) {
            self.state.change(|core| {
                if Arc::ptr_eq(&core.file, file) {
                    core.store.flushed(newest.last());
                }
            });
        }
    }

    fn committed(&mut self, position: Position, file: &Arc<StateFile>, durable: bool) {
        let next = next_index(position.applied.as_ref());
        // A snapshot may have replaced the file meanwhile; then this index is obsolete.
        if !self.state.with_core(|core| Arc::ptr_eq(&core.file, file)) {
            self.written = None;
            return;
        }
        self.durable_written = durable;
        self.written = Some(position);
        if durable {
            self.durable_at = Instant::now();
            self.state.durable(next);
        }
    }

    fn count(&self, durable: bool, took: Duration, rows: usize) {
        let counters = &self.handle.counters;
        counters.commit.observe(took);
        counters.rows.fetch_add(rows as u64, Ordering::Relaxed);
        if durable {
            counters.durable_commit.observe(took);
        }
    }
}

fn row_count(records: &[PackedRows]) -> usize {
    records.iter().map(|packed| packed.rows().len()).sum()
}

fn rows_size_bytes(rows: &[Row]) -> usize {
    let value_bytes = |row: &Row| match row {
        Row::Record(_, value) | Row::Meta(_, value) => value.len(),
        Row::DeleteRecord(_) | Row::DeleteMeta(_) => 0,
    };
    rows.iter().map(|row| size_of::<Row>() + value_bytes(row)).sum()
}

pub(crate) fn last_record(rows: &[Row]) -> Option<Revision> {
    rows.iter().rev().find_map(|row| match row {
        Row::Record(revision, _) => Some(*revision),
        Row::DeleteRecord(_) | Row::Meta(..) | Row::DeleteMeta(_) => None,
    })
}

/// An error with its causes, on one line.
pub(crate) fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let cause_text = cause.to_string();
        if !text.contains(&cause_text) {
            text = format!("{text}: {cause_text}");
        }
        source = cause.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_panic_while_the_state_file_is_written_ends_the_member_with_its_text() {
        let fatal = Fatal::default();
        assert!(or_fatal(&fatal, || true) && !fatal.is_set());
        let empty: Vec<u8> = Vec::new();
        assert!(!or_fatal(&fatal, || empty[..3].is_empty()));
        let text = "panic while it was written: range end index 3 out of range for slice of length 0";
        assert_eq!(fatal.wait().now_or_never(), Some(FatalReason::StateFile(text.to_owned())));
    }
}
