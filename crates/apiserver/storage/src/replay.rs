//! Serves watches that are behind the watch cache from the store's history, in segments that all watches share.
//!
//! Invariants:
//! - A resource has at most one reader, however many watches wait, and a store has at most `READERS_MAX`.
//! - A watch holds one batch and no segment, so a client that does not read keeps no history in memory.
//! - A watch gets every event after its revision, or it is told that the revision is too old.
//!
//! Not here: calls to the store (replay/reader.rs), the return to the cache (watch_cache/cursor.rs).

mod reader;
mod segments;

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use apimachinery::kinds::{Resource, Text};
use parking_lot::Mutex;
use supervise::Tasks;
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::etcd::{ReadError, Storage};
use crate::feed::Feed;
use crate::watch_cache::TooOld;
use reader::HistoryReader;
pub(crate) use segments::Batch;
use segments::{Segment, Segments};

const READERS_MAX: usize = 8;
/// After this time a reader lets other watches and other resources go first.
const TURN_MAX: Duration = Duration::from_secs(10);
/// If no segment of its resource arrives for this long, a watch expires, so that its client lists from the cache.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// An unfinished stream stays open for this long, because etcd reads all later history again for a new one.
const LINGER: Duration = Duration::from_millis(500);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(15);

/// The replay of one store's history.
pub(crate) struct Replay {
    storage: Storage,
    feed: Arc<Feed>,
    state: Mutex<State>,
    turns: Semaphore,
    tasks: Tasks,
    shutdown: CancellationToken,
}

#[derive(Default)]
struct State {
    segments: Segments,
    /// The feed's `replay_floor` when the segments were read. A restored store may reuse their revisions.
    floor: i64,
    /// By storage prefix.
    queues: HashMap<Text, Queue>,
}

#[derive(Default)]
struct Queue {
    /// In the order of arrival.
    waiters: Vec<Waiter>,
    /// Wakes the task that serves this queue.
    reader: Weak<Notify>,
    published_at: Option<Instant>,
}

struct Waiter {
    position: TooOld,
    reply: oneshot::Sender<Option<Batch>>,
}

impl Replay {
    pub(crate) fn start(
        storage: Storage,
        feed: Arc<Feed>,
        tasks: &Tasks,
        shutdown: &CancellationToken,
    ) -> Arc<Replay> {
        let replay = Arc::new(Replay {
            storage,
            feed,
            state: Mutex::default(),
            turns: Semaphore::new(READERS_MAX),
            tasks: tasks.group(),
            shutdown: shutdown.clone(),
        });

        let this = replay.clone();
        tasks.spawn_until("replay expiry", shutdown, async move {
            while this.shutdown.run_until_cancelled(sleep(EXPIRY_INTERVAL)).await.is_some() {
                this.state.lock().segments.expire();
            }
        });
        replay
    }

    /// Returns the next events after `position.wanted`, or `None` if the store cannot provide them.
    pub(crate) async fn read(self: &Arc<Replay>, stored: &Arc<Resource>, position: TooOld) -> Option<Batch> {
        let (reply, mut response) = oneshot::channel();
        {
            let mut state = self.state.lock();
            let floor = self.feed.replay_floor();
            if state.floor != floor {
                (state.segments, state.floor) = (Segments::default(), floor);
            }
            if position.wanted < floor {
                return None;
            }
            if let Some(segment) = state.segments.find(&stored.storage_prefix, position.wanted) {
                return segment.batch_after(position.wanted);
            }

            let queue = state.queues.entry(stored.storage_prefix.clone()).or_default();
            queue.waiters.push(Waiter { position, reply });
            match queue.reader.upgrade() {
                Some(arrived) => arrived.notify_one(),
                None => queue.reader = self.spawn_reader(stored.clone()),
            }
        }

        loop {
            if let Ok(batch) = timeout(WAIT_MAX, &mut response).await {
                return batch.ok()?;
            }
            let published_at = self.state.lock().queues.get(&stored.storage_prefix)?.published_at?;
            if published_at.elapsed() >= WAIT_MAX {
                return None;
            }
        }
    }

    /// The reader is a task of its own, because a response is not polled while its client does not read.
    fn spawn_reader(self: &Arc<Replay>, stored: Arc<Resource>) -> Weak<Notify> {
        let (this, arrived) = (self.clone(), Arc::new(Notify::new()));
        let handle = Arc::downgrade(&arrived);
        self.tasks.spawn_isolated("replay", async move {
            this.shutdown.run_until_cancelled(this.serve_queue(&stored, &arrived)).await;
        });
        handle
    }

    async fn serve_queue(&self, stored: &Arc<Resource>, arrived: &Notify) {
        // Starting at the lowest revision lets one pass serve all watches. Every other turn starts at the watch that
        // has waited longest, so that none starves.
        for lowest_first in [true, false].into_iter().cycle() {
            if let Err(error) = self.take_turn(stored, arrived, lowest_first).await {
                tracing::warn!(resource = stored.group_resource(), %error, "failed to read the store's history");
                sleep(RETRY_PAUSE).await;
            }

            let mut state = self.state.lock();
            if state.waiting_positions(stored).is_empty() {
                state.queues.remove(&stored.storage_prefix);
                return;
            }
        }
    }

    /// Reads consecutive segments from one stream, as long as a watch asks for the next one.
    async fn take_turn(
        &self,
        stored: &Arc<Resource>,
        arrived: &Notify,
        lowest_first: bool,
    ) -> Result<(), ReadError> {
        let _turn = self.turns.acquire().await;
        let (floor, after, through) = {
            let mut state = self.state.lock();
            let positions = state.waiting_positions(stored);
            let lowest = positions.iter().min_by_key(|position| position.wanted);
            let Some(first) = (if lowest_first { lowest } else { positions.first() }) else { return Ok(()) };
            // The cache's oldest revision moves on meanwhile, so a reader that stopped there would never reach it.
            let newest = self.feed.revision().max(first.oldest);
            let known = state.segments.next_start(&stored.storage_prefix, first.wanted);
            (state.floor, first.wanted, known.unwrap_or(newest))
        };

        let mut reader = HistoryReader::new(&self.storage, stored, after, through);
        let began = Instant::now();
        while began.elapsed() < TURN_MAX {
            let segment = timeout(WAIT_MAX, reader.read_segment()).await;
            let segment = segment.map_err(|elapsed| ReadError::Unavailable(elapsed.to_string()))??;
            let end = segment.through;
            let is_last = segment.events.is_none() || end >= through;
            self.state.lock().publish(stored, segment, floor);

            let is_wanted = || self.state.lock().waiting_positions(stored).iter().any(|at| at.wanted == end);
            let wanted = async {
                while !is_wanted() {
                    arrived.notified().await;
                }
            };
            if is_last || timeout(LINGER, wanted).await.is_err() {
                break;
            }
        }
        Ok(())
    }
}

impl State {
    /// Also forgets the watches that have ended.
    fn waiting_positions(&mut self, stored: &Resource) -> Vec<TooOld> {
        let Some(queue) = self.queues.get_mut(&stored.storage_prefix) else { return Vec::new() };
        queue.waiters.retain(|waiter| !waiter.reply.is_closed());
        queue.waiters.iter().map(|waiter| waiter.position).collect()
    }

    fn publish(&mut self, stored: &Resource, segment: Segment, floor: i64) {
        let queue = self.queues.get_mut(&stored.storage_prefix);
        let Some(queue) = queue.filter(|_| floor == self.floor) else { return };
        queue.published_at = Some(Instant::now());
        for waiter in std::mem::take(&mut queue.waiters) {
            if segment.covers(waiter.position.wanted) {
                drop(waiter.reply.send(segment.batch_after(waiter.position.wanted)));
            } else {
                queue.waiters.push(waiter);
            }
        }
        self.segments.insert(&stored.storage_prefix, segment);
    }
}
