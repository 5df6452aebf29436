//! The cloneable handle, its queue, and the owner that processes the queue.
//!
//! Invariants:
//! - Requests are written in the order of the queue.
//! - The owner ends after `close`, or when the last handle is dropped, and writes all queued requests first.
//! - The queue has no limit of its own, because a log must not refuse a vote or an entry; callers limit it
//!   (`Metrics::queued_bytes`).
//! - The owner runs on a thread of its own (`open`), or where the caller polls it (`open_inline`), with the same loop
//!   and the same order.
//!
//! Not here: batches and files (writer.rs).

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};

use crate::api::{Config, Done, Entry, Metrics, OpenError, ReadError, Recovered};
use crate::disk::Disk;
use crate::index::{Located, Run};
use crate::published::Published;
use crate::recovery;
use crate::replay;
use crate::request::Request;
use crate::segment::Window;
use crate::writer::Writer;

/// Idle time before a piece of background work. It is short, so that files are prepared between bursts.
const PAUSE: Duration = Duration::from_millis(2);
/// After so many pauses without a request (10 ms), the owner writes a separate mark.
const PAUSES_BEFORE_MARK: u32 = 5;
/// Limit of entries located at once by a read.
const READ_RUN_ENTRIES_MAX: usize = 4096;
/// Limit of attempts of a read whose file was recycled meanwhile. The log has advanced before each new attempt.
const READ_ATTEMPTS_MAX: u32 = 3;

#[derive(Default)]
struct Shared {
    queue: Mutex<Queue>,
    changed: Condvar,
    published: Arc<Published>,
}

#[derive(Default)]
struct Queue {
    requests: Vec<(Request, Option<Done>)>,
    closing: bool,
    /// The owner has ended.
    ended: bool,
    threaded: bool,
    /// The owner's thread looks at the queue again after a pause.
    pauses: bool,
    /// Waker of the task that runs an owner without a thread.
    waker: Option<Waker>,
}

/// Closes the log when the last handle is dropped.
struct LastHandle(Arc<Shared>);

impl Drop for LastHandle {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl Shared {
    fn close(&self) {
        let waker = {
            let mut queue = self.queue.lock();
            queue.closing = true;
            queue.waker.take()
        };
        self.changed.notify_all();
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

#[derive(Clone)]
pub struct Wal {
    shared: Arc<Shared>,
    _last_handle: Arc<LastHandle>,
}

/// Does the log's work; dropping it releases the directory.
pub struct Owner {
    writer: Writer,
    shared: Arc<Shared>,
    /// Number of pauses since the last request.
    pauses: u32,
    /// The last round requested a pause.
    paused: bool,
}

/// When to run the owner again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NextStep {
    /// At once.
    Again,
    /// When something is queued, but at the latest after this time.
    Pause(Duration),
    /// When something is queued.
    Wait,
    /// Never: the log is closed and written.
    Ended,
}

/// Recovers the log and starts its owner thread.
pub fn open(config: Config, disk: impl Disk) -> Result<(Wal, Recovered), OpenError> {
    let (wal, owner, recovered) = open_inline(config, disk)?;
    wal.shared.queue.lock().threaded = true;
    thread::Builder::new().name("wal".to_owned()).spawn(move || owner.run()).map_err(OpenError::Thread)?;
    Ok((wal, recovered))
}

/// Like `open`, but without a thread: the caller calls `Owner::next_step` (or `Owner::step`, which never pauses).
pub fn open_inline(config: Config, disk: impl Disk) -> Result<(Wal, Owner, Recovered), OpenError> {
    let shared = Arc::new(Shared::default());
    let (writer, recovered) = recovery::recover(Box::new(disk), config, Arc::clone(&shared.published))?;
    let last_handle = Arc::new(LastHandle(Arc::clone(&shared)));
    let wal = Wal { shared: Arc::clone(&shared), _last_handle: last_handle };
    Ok((wal, Owner { writer, shared, pauses: 0, paused: false }, recovered))
}

impl Owner {
    /// Writes all queued requests. If there are none, does one piece of background work or writes the idle mark.
    /// Returns `false` if there was nothing to do.
    pub fn step(&mut self) -> bool {
        self.work() || self.writer.background() || self.writer.idle_mark()
    }

    /// Writes all queued requests.
    pub fn work(&mut self) -> bool {
        let requests = std::mem::take(&mut self.shared.queue.lock().requests);
        if requests.is_empty() {
            return false;
        }
        self.writer.process(requests);
        true
    }

    /// One round of the owner's loop.
    pub fn next_step(&mut self) -> NextStep {
        let closing = {
            let queue = self.shared.queue.lock();
            if std::mem::take(&mut self.paused) && queue.requests.is_empty() && !queue.closing {
                drop(queue);
                self.pauses += 1;
                self.writer.background();
                false
            } else {
                queue.closing
            }
        };
        if self.work() {
            self.pauses = 0;
            return NextStep::Again;
        }
        if closing {
            return NextStep::Ended;
        }
        if self.pauses >= PAUSES_BEFORE_MARK && !self.writer.idle_mark() && !self.writer.background() {
            self.pauses = 0;
            return NextStep::Wait;
        }
        self.paused = true;
        NextStep::Pause(PAUSE)
    }

    /// Ready when the owner has something to do; for an owner without a thread.
    pub fn poll_queued(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let mut queue = self.shared.queue.lock();
        if !queue.requests.is_empty() || queue.closing {
            return Poll::Ready(());
        }
        queue.waker = Some(context.waker().clone());
        Poll::Pending
    }

    fn run(mut self) {
        loop {
            match self.next_step() {
                NextStep::Again => {}
                NextStep::Pause(pause) => self.wait(Some(pause)),
                NextStep::Wait => self.wait(None),
                NextStep::Ended => return,
            }
        }
    }

    /// Waits until something is queued, the log closes, or the timeout ends.
    fn wait(&self, timeout: Option<Duration>) {
        let mut queue = self.shared.queue.lock();
        if queue.requests.is_empty() && !queue.closing {
            match timeout {
                Some(timeout) => {
                    queue.pauses = true;
                    self.shared.changed.wait_for(&mut queue, timeout);
                    queue.pauses = false;
                }
                None => self.shared.changed.wait(&mut queue),
            }
        }
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        let failure = self.writer.failure().cloned();
        let error = || failure.as_ref().map_or_else(closed, |failure| failure.to_error());
        self.writer.release();
        let requests = {
            let mut queue = self.shared.queue.lock();
            queue.ended = true;
            std::mem::take(&mut queue.requests)
        };
        self.shared.changed.notify_all();
        for done in requests.into_iter().filter_map(|(_, done)| done) {
            done(Err(error()));
        }
    }
}

fn closed() -> io::Error {
    io::Error::new(io::ErrorKind::BrokenPipe, "the log is closed")
}

impl Wal {
    /// Queues the entries. Their indexes must follow the last one without a gap, otherwise `done` gets `InvalidInput`.
    /// `done` runs on the owner thread after the sync that covers them. After any other error the log accepts nothing
    /// more, and the process must end.
    pub fn append(&self, entries: Vec<Entry>, done: Done) {
        self.queue(Request::Append(entries), Some(done));
    }

    pub fn save_vote(&self, payload: Bytes, done: Done) {
        self.queue(Request::Vote(payload), Some(done));
    }

    /// Saves a hint, which is written with the next batch, or after a few idle milliseconds.
    pub fn save_committed(&self, payload: Bytes) {
        self.queue(Request::Committed(payload), None);
    }

    /// Drops the entries with `index >= from_index`.
    pub fn truncate(&self, from_index: u64, done: Done) {
        self.queue(Request::Truncate(from_index), Some(done));
    }

    /// Drops the entries with `index <= upto_index`; whole segments are recycled in the background. `Recovered::purged`
    /// returns the payload.
    pub fn purge(&self, upto_index: u64, payload: Bytes, done: Done) {
        self.queue(Request::Purge(upto_index, payload), Some(done));
    }

    /// Ends the state after `Damage::LostAcknowledged`: the lost entries are in the log again.
    pub fn healed(&self, done: Done) {
        self.queue(Request::Healed, Some(done));
    }

    fn queue(&self, request: Request, done: Option<Done>) {
        let size_bytes = request.size_bytes();
        let (can_wait, waker) = {
            let mut queue = self.shared.queue.lock();
            if queue.ended || queue.closing {
                drop(queue);
                if let Some(done) = done {
                    done(Err(closed()));
                }
                return;
            }
            // A hint does not wake the owner between two writes of a client.
            let can_wait = queue.pauses && request.can_wait();
            queue.requests.push((request, done));
            self.shared.published.metrics.lock().queued_bytes += size_bytes;
            (can_wait, queue.waker.take())
        };
        // Not under the lock: the owner would get it before it runs, and the next caller would have to wait for that.
        if !can_wait {
            self.shared.changed.notify_all();
        }
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Returns entries of the range that are on disk, from its start: at least one if there is one, and no more after
    /// `size_bytes_max` of payload.
    pub fn read(&self, range: Range<u64>, size_bytes_max: u64) -> Result<Vec<Entry>, ReadError> {
        let mut entries: Vec<Entry> = Vec::new();
        let mut size_bytes = 0;
        let mut index = range.start;
        let mut attempts = 0;
        while index < range.end && (entries.is_empty() || size_bytes < size_bytes_max) {
            let count_max =
                usize::try_from(range.end - index).unwrap_or(usize::MAX).min(READ_RUN_ENTRIES_MAX);
            let run = match self.shared.published.index.read().locate(index, count_max) {
                Located::Run(run) => run,
                Located::PastEnd => break,
                Located::Below(_) if !entries.is_empty() => break,
                Located::Below(first_index) => return Err(ReadError::Purged { index, first_index }),
            };
            let before = index;
            let offset = read_run(&run, &mut index, &mut entries, &mut size_bytes, size_bytes_max)?;
            attempts = if index > before { 0 } else { attempts + 1 };
            if let Some(offset) = offset.filter(|_| attempts >= READ_ATTEMPTS_MAX) {
                return Err(ReadError::Corrupt { file: run.path, offset, index });
            }
        }
        Ok(entries)
    }

    /// About the size of the entries that are not purged.
    #[doc(hidden)]
    pub fn size_bytes(&self) -> u64 {
        self.shared.published.index.read().size_bytes()
    }

    /// The index of the first of the newest entries that take about `size_bytes`; `None` if all entries take less.
    #[doc(hidden)]
    pub fn first_within(&self, size_bytes: u64) -> Option<u64> {
        self.shared.published.index.read().first_within(size_bytes)
    }

    pub fn metrics(&self) -> Metrics {
        self.shared.published.metrics.lock().clone()
    }

    /// Writes queued requests, ends the owner thread and waits for it; then the directory is unlocked. Must not be
    /// called from a callback. An owner without a thread ends at its next round.
    pub fn close(&self) {
        self.shared.close();
        let mut queue = self.shared.queue.lock();
        while queue.threaded && !queue.ended {
            self.shared.changed.wait(&mut queue);
        }
    }
}

/// Returns `Some(offset)` if there is no intact record of `index` at that offset.
fn read_run(
    run: &Run,
    index: &mut u64,
    entries: &mut Vec<Entry>,
    size_bytes: &mut u64,
    size_bytes_max: u64,
) -> Result<Option<u64>, ReadError> {
    let failed = |source| ReadError::Disk { file: run.path.clone(), source };
    let mut window = Window::new(&*run.file).map_err(failed)?;
    for offset in run.offsets.iter().copied().map(u64::from) {
        if !entries.is_empty() && *size_bytes >= size_bytes_max {
            break;
        }
        let record = replay::read(&mut window, run.seed, offset).map_err(failed)?;
        let Some((header, payload)) = record.filter(|(header, _)| header.index == *index) else {
            return Ok(Some(offset));
        };
        *size_bytes += payload.len() as u64;
        let payload = Bytes::copy_from_slice(payload);
        entries.push(Entry { term: header.term, index: *index, payload });
        *index += 1;
    }
    Ok(None)
}
