//! Starts, wakes and stops the flusher, and passes it requests.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};

use super::compaction::CompactionCounters;
use super::defragment::Waiter;
use super::{Checkpointer, DefragmentError, Defragmenter, Pace, Worker};
use crate::environment::{Environment, Threads};
use crate::fatal::Fatal;
use crate::histogram::Histogram;
use crate::scrub::ScrubCounters;
use crate::state::State;
use crate::write_progress::WriteProgress;

/// Unflushed bytes at which the flusher does not wait for its interval. A transaction of this size fits into half of
/// redb's cache; of a larger one, each page is written twice.
const NUDGE_SIZE_BYTES: usize = 1 << 20;

/// Length of the queue of flush requests.
const MESSAGES_MAX: usize = 64;

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FlushError {
    #[error("the member stops, its state file is not written any more")]
    Stopped,
    /// Too many flush requests are pending.
    #[error("too many requests")]
    TooManyRequests,
}

pub(super) enum Message {
    Nudge,
    /// Sent with the first change after the thread has gone to sleep.
    Changed,
    /// Answer after everything applied so far is durable.
    Flush(oneshot::Sender<()>),
    Defragment(Waiter),
    /// Stop, after a last durable flush or at once.
    Stop {
        flush: bool,
    },
}

#[derive(Clone)]
pub(crate) struct FlusherHandle {
    sender: SyncSender<Message>,
    /// Wakes the task; a thread waits for the channel itself.
    wake: Arc<Notify>,
    pub(super) nudged: Arc<AtomicBool>,
    /// Whether a defragmentation keeps a second state file on the disk.
    pub has_second_file: Arc<AtomicBool>,
    /// Whether the thread waits for the next change.
    pub(super) sleeps: Arc<AtomicBool>,
    /// The size of the applied entries that the state file lacks; `None` after the flusher has ended.
    pub(super) backlog_bytes: watch::Sender<Option<usize>>,
    pub counters: Arc<Counters>,
}

pub(crate) struct Counters {
    pub commit: Histogram,
    pub durable_commit: Histogram,
    pub rows: AtomicU64,
    pub progress: WriteProgress,
    pub scrub: ScrubCounters,
    pub compaction: CompactionCounters,
}

impl Default for Counters {
    fn default() -> Counters {
        Counters {
            commit: Histogram::new(&wal::FSYNC_BUCKETS_S),
            durable_commit: Histogram::new(&wal::FSYNC_BUCKETS_S),
            rows: AtomicU64::new(0),
            progress: WriteProgress::default(),
            compaction: CompactionCounters::default(),
            scrub: ScrubCounters::default(),
        }
    }
}

/// The running thread or task; `stop` joins it.
pub(crate) struct Flusher {
    running: Mutex<Option<Running>>,
    handle: FlusherHandle,
    environment: Environment,
}

enum Running {
    Thread(std::thread::JoinHandle<()>),
    Task(tokio::task::JoinHandle<()>),
}

/// Created before the state machine, which wakes it; started after the replay.
pub(crate) fn channel() -> (FlusherHandle, FlusherInbox) {
    let (sender, receiver) = sync_channel(MESSAGES_MAX);
    let handle = FlusherHandle {
        sender,
        wake: Arc::default(),
        nudged: Arc::default(),
        has_second_file: Arc::default(),
        sleeps: Arc::default(),
        backlog_bytes: watch::Sender::new(Some(0)),
        counters: Arc::default(),
    };
    (handle, FlusherInbox(receiver))
}

pub(crate) struct FlusherInbox(Receiver<Message>);

impl FlusherHandle {
    /// Called after each change, while the caller holds the lock of the state.
    pub(crate) fn nudge(&self, unflushed_size_bytes: usize) {
        let message = if unflushed_size_bytes > NUDGE_SIZE_BYTES && !self.nudged.swap(true, Ordering::Relaxed)
        {
            Message::Nudge
        } else if self.sleeps.swap(false, Ordering::Relaxed) {
            Message::Changed
        } else {
            return;
        };
        // If the queue is full, the thread has work already.
        let _ = self.sender.try_send(message);
        self.wake.notify_one();
    }

    /// Counts entries that were just applied.
    pub(crate) fn add_backlog(&self, size_bytes: usize) {
        self.backlog_bytes.send_if_modified(|backlog| {
            *backlog = backlog.map(|bytes| bytes + size_bytes);
            false
        });
    }

    pub(super) fn remove_backlog(&self, size_bytes: usize) {
        self.backlog_bytes
            .send_modify(|backlog| *backlog = backlog.map(|bytes| bytes.saturating_sub(size_bytes)));
    }

    /// Waits until the state file lacks no more than this, or cannot be written.
    pub(crate) async fn wait_for_backlog(&self, size_bytes_max: usize) {
        let has_room = |backlog: &Option<usize>| backlog.is_none_or(|bytes| bytes <= size_bytes_max);
        if has_room(&self.backlog_bytes.borrow()) {
            return;
        }
        self.nudge(usize::MAX);
        // Cannot fail: the sender lives as long as `self`.
        let _has_room = self.backlog_bytes.subscribe().wait_for(has_room).await.is_ok();
    }

    pub(crate) async fn flush(&self) -> Result<(), FlushError> {
        let (sender, receiver) = oneshot::channel();
        self.request(Message::Flush(sender))?;
        receiver.await.map_err(|_| FlushError::Stopped)
    }

    pub(crate) async fn defragment(&self) -> Result<(), DefragmentError> {
        self.flush().await?;
        let (sender, receiver) = oneshot::channel();
        self.request(Message::Defragment(sender))?;
        receiver.await.map_err(|_| FlushError::Stopped)?
    }

    fn request(&self, message: Message) -> Result<(), FlushError> {
        self.sender.try_send(message).map_err(|error| match error {
            TrySendError::Full(_) => FlushError::TooManyRequests,
            TrySendError::Disconnected(_) => FlushError::Stopped,
        })?;
        self.wake.notify_one();
        Ok(())
    }
}

impl Flusher {
    pub(crate) fn start(
        handle: FlusherHandle,
        inbox: FlusherInbox,
        state: Arc<State>,
        fatal: Fatal,
        environment: Environment,
        pace: Pace,
        slices: (Checkpointer, Defragmenter),
    ) -> std::io::Result<Flusher> {
        let mut worker = Worker::new(state, handle.clone(), fatal, pace, slices);
        let running = match &environment.threads {
            Threads::System => {
                let thread = std::thread::Builder::new().name("flusher".into());
                Running::Thread(thread.spawn(move || worker.run(&inbox.0))?)
            }
            Threads::Tasks(latency) => {
                let (latency, wake) = (latency.clone(), handle.wake.clone());
                Running::Task(tokio::spawn(worker.run_task(inbox.0, wake, latency)))
            }
        };
        Ok(Flusher { running: Mutex::new(Some(running)), handle, environment })
    }

    /// Waits until the thread has ended.
    pub(crate) async fn stop(&self, flush: bool) {
        let sender = self.handle.sender.clone();
        // Both fail only if the thread has ended.
        let _ = self.environment.blocking(move || sender.send(Message::Stop { flush })).await;
        self.handle.wake.notify_one();
        let running = self.running.lock().take();
        let ended = match running {
            None => return,
            Some(Running::Task(task)) => task.await.is_ok(),
            Some(Running::Thread(thread)) => {
                matches!(self.environment.blocking(move || thread.join()).await, Ok(Ok(())))
            }
        };
        if !ended {
            tracing::error!("the flusher panicked");
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn one_flush_too_many_is_refused_and_the_others_still_wait() {
        let (handle, inbox) = channel();
        let mut waiting = Vec::new();
        for _ in 0..MESSAGES_MAX {
            let mut flush = Box::pin(handle.flush());
            assert_eq!(flush.as_mut().now_or_never(), None);
            waiting.push(flush);
        }
        assert_eq!(handle.flush().now_or_never(), Some(Err(FlushError::TooManyRequests)));
        drop(inbox);
        for flush in waiting {
            assert_eq!(flush.now_or_never(), Some(Err(FlushError::Stopped)));
        }
        assert_eq!(handle.flush().now_or_never(), Some(Err(FlushError::Stopped)));
    }
}
