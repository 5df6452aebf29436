//! Distributes new events to the streams with a matching watch, and limits what all watches take together.
//!
//! Invariants: one task reads the events, in order, and distributes them in slices. `published` advances only after
//! every matching stream has the events in its inbox. So a stream that first reads `published` and then empties its
//! inbox has received every event up to that revision. A new watch gets every revision that the hub has not begun to
//! distribute; it reads earlier ones from history. The hub never waits for a stream.

pub(crate) mod inbox;
mod register;

use std::{
    collections::{BTreeMap, btree_map},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use mvcc::{Event, EventBatch, EventsBound, EventsError, KeyRange};
use parking_lot::Mutex;
use replica::{Environment, Handle, HistoryRead, LongRevision};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, watch},
    task::yield_now,
};
use tokio_util::sync::CancellationToken;
use tonic::Status;

use self::{inbox::Inbox, register::Register};
use crate::{
    budget::{Budget, Reservation},
    status::Refusal,
};

/// Limits of one read of events.
const READ: EventsBound = EventsBound { revisions_max: 1000, size_bytes_max: 4 * 1024 * 1024 };
/// Lookups and deliveries after which other tasks run.
const SLICE_WORK_MAX: usize = 16_384;
/// Memory of a watch in addition to its range: its entries in the stream and in the register.
const WATCH_MEMORY_BYTES: usize = 1024;
/// There is one turn for this much of the budget.
const BUDGET_BYTES_PER_TURN: usize = 256 << 20;

/// Numbers for the metrics.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Load {
    pub streams: u64,
    pub watches: usize,
    /// Watches that read history, or will have to.
    pub watches_behind: usize,
    /// Batches in inboxes, counted once for each matching watch.
    pub waiting: usize,
}

/// All watches, and the revision up to which events are distributed.
pub(crate) struct Hub {
    watches: Mutex<Watches>,
    streams: AtomicU64,
    open_streams: AtomicU64,
    published: watch::Sender<i64>,
    budget: Arc<Budget>,
    /// One permit for each watch that clients may have.
    places: Arc<Semaphore>,
    turns: Arc<Semaphore>,
    turn_size_bytes: usize,
}

struct Watches {
    register: Register<Arc<Inbox>>,
    /// The inbox of each stream with watches, and their number.
    by_stream: BTreeMap<u64, (Arc<Inbox>, usize)>,
    /// The last revision that is distributed, or being distributed.
    begun: i64,
}

impl Hub {
    /// `watches_max` 0: as many as take a quarter of the budget.
    pub(crate) fn new(revision: i64, budget: Arc<Budget>, watches_max: usize) -> Hub {
        let limit_bytes = budget.limit_bytes();
        let places = if watches_max == 0 { limit_bytes / 4 / WATCH_MEMORY_BYTES } else { watches_max };
        let turns = (limit_bytes / BUDGET_BYTES_PER_TURN).clamp(2, 16);
        let watches = Watches { register: Register::default(), by_stream: BTreeMap::new(), begun: revision };
        Hub {
            watches: Mutex::new(watches),
            streams: AtomicU64::new(0),
            open_streams: AtomicU64::new(0),
            published: watch::channel(revision).0,
            budget,
            places: Arc::new(Semaphore::new(places.min(Semaphore::MAX_PERMITS))),
            turns: Arc::new(Semaphore::new(turns)),
            turn_size_bytes: limit_bytes / 4 / turns,
        }
    }

    /// A new id for a stream or another listener.
    pub(crate) fn stream_id(&self) -> u64 {
        self.streams.fetch_add(1, Relaxed)
    }

    /// A new id for a client's stream. The stream calls `end_stream` at its end.
    pub(crate) fn begin_stream(&self) -> u64 {
        self.open_streams.fetch_add(1, Relaxed);
        self.stream_id()
    }

    pub(crate) fn end_stream(&self) {
        self.open_streams.fetch_sub(1, Relaxed);
    }

    /// Events up to this revision are in the inboxes.
    pub(crate) fn published(&self) -> watch::Receiver<i64> {
        self.published.subscribe()
    }

    pub(crate) fn inbox(&self, entries_max: usize) -> Arc<Inbox> {
        Arc::new(Inbox::new(entries_max, self.budget.clone()))
    }

    /// A place and the memory for a client's watch whose range has this size.
    pub(crate) fn admit(&self, size_bytes: usize) -> Result<(OwnedSemaphorePermit, Reservation), Status> {
        let place = self.places.clone().try_acquire_owned().map_err(|_| Refusal::TooManyWatches)?;
        Ok((place, self.budget.try_reserve(WATCH_MEMORY_BYTES + size_bytes)?))
    }

    /// Permission to read history, or to encode a long revision. The memory for that is not known beforehand, so few
    /// streams do it at a time, and they begin slowly while the budget has no room for events.
    pub(crate) async fn turn(&self) -> Option<OwnedSemaphorePermit> {
        let turn = self.turns.clone().acquire_owned().await.ok();
        self.budget.room_for_events().await;
        turn
    }

    /// By how much the holder of a turn may exceed the budget.
    pub(crate) fn turn_size_bytes(&self) -> usize {
        self.turn_size_bytes
    }

    /// Returns the last revision whose events the watch may not get.
    pub(crate) fn add(&self, stream: u64, watch_id: i64, range: &KeyRange, inbox: &Arc<Inbox>) -> i64 {
        let mut watches = self.watches.lock();
        watches.register.add((stream, watch_id), range, inbox.clone());
        watches.by_stream.entry(stream).or_insert_with(|| (inbox.clone(), 0)).1 += 1;
        watches.begun
    }

    /// The watch must have been added, with this range.
    pub(crate) fn remove(&self, stream: u64, watch_id: i64, range: &KeyRange) {
        let mut watches = self.watches.lock();
        watches.register.remove((stream, watch_id), range);
        if let btree_map::Entry::Occupied(mut entry) = watches.by_stream.entry(stream) {
            entry.get_mut().1 -= 1;
            if entry.get().1 == 0 {
                entry.remove();
            }
        }
    }

    pub(crate) fn load(&self) -> Load {
        let mut load = Load { streams: self.open_streams.load(Relaxed), ..Load::default() };
        for (inbox, watches) in self.watches.lock().by_stream.values() {
            let waiting = inbox.waiting();
            load.watches += watches;
            load.watches_behind += waiting.map_or(*watches, |_| inbox.behind.load(Relaxed).min(*watches));
            load.waiting += waiting.unwrap_or(0);
        }
        load
    }

    /// Distributes events until shutdown.
    pub(crate) async fn run(&self, handle: Handle, surroundings: &Environment, shutdown: CancellationToken) {
        let mut revisions = handle.revision_watch();
        loop {
            while self.step(&handle, surroundings).await {
                yield_now().await;
            }
            tokio::select! {
                changed = revisions.changed() => if changed.is_err() { return },
                () = shutdown.cancelled() => return,
            }
        }
    }

    /// Distributes a bounded number of new events, or one revision. Returns true if there are more.
    async fn step(&self, handle: &Handle, surroundings: &Environment) -> bool {
        let (published, current) = (*self.published.borrow(), handle.read(|store, _| store.revision()));
        if current <= published || self.skip_unwatched(current) {
            return false;
        }
        let delivered =
            match handle.history_in_parts(&KeyRange::all(), published + 1..current + 1, READ).await {
                Ok(HistoryRead::Whole(part)) => {
                    self.deliver(&part.batches, part.next_revision - 1).await;
                    Ok(())
                }
                Ok(HistoryRead::Long(long)) => self.deliver_long(*long, surroundings).await,
                Err(error) => Err(error),
            };
        match delivered {
            Ok(()) => return *self.published.borrow() < current,
            // An installed snapshot skipped revisions that are compacted by now. Each stream must check its own
            // watches.
            Err(EventsError::Compacted { .. }) => {}
            // A read error affects the streams that need these events. They end, and the others continue.
            Err(EventsError::Records(error)) => tracing::error!(%error, "failed to read watch events"),
        }
        self.fall_behind(current);
        false
    }

    /// Publishes a revision without reading events if there are no watches. Returns false if there are some.
    fn skip_unwatched(&self, revision: i64) -> bool {
        let mut watches = self.watches.lock();
        let unwatched = watches.register.is_empty();
        if unwatched {
            watches.begun = revision;
            self.published.send_replace(revision);
        }
        unwatched
    }

    /// Puts the batches into the matching inboxes and publishes `upto`.
    async fn deliver(&self, batches: &[Arc<EventBatch>], upto: i64) {
        self.begin(upto);
        let mut work = 0;
        for batch in batches {
            assert!(batch.revision <= upto, "no event is distributed twice");
            let memory_bytes = inbox::memory_bytes(batch);
            self.visit(&batch.events, &mut work, |id, inbox| inbox.push(batch, memory_bytes, id)).await;
        }
        self.published.send_replace(upto);
    }

    /// Like `deliver`. A revision that fits into no inbox is never held as a whole: the matching streams read it.
    async fn deliver_long(
        &self,
        mut long: LongRevision,
        surroundings: &Environment,
    ) -> Result<(), EventsError> {
        let revision = long.revision;
        let mut batch = EventBatch { revision, events: Vec::new() };
        while inbox::memory_bytes(&batch) <= inbox::INBOX_SIZE_BYTES_MAX {
            let Some(events) = long.next_part().await? else {
                let batch = Arc::new(batch);
                self.deliver(std::slice::from_ref(&batch), revision).await;
                discard(surroundings, batch).await;
                return Ok(());
            };
            batch.events.extend(events);
        }

        self.begin(revision);
        let mut work = 0;
        self.visit(&batch.events, &mut work, |_, inbox| inbox.fall_behind(revision)).await;
        discard(surroundings, Arc::new(batch)).await;
        while let Some(events) = long.next_part().await? {
            self.visit(&events, &mut work, |_, inbox| inbox.fall_behind(revision)).await;
        }
        self.published.send_replace(revision);
        Ok(())
    }

    fn begin(&self, upto: i64) {
        let before = std::mem::replace(&mut self.watches.lock().begun, upto);
        assert!(before <= upto, "the hub distributes revisions in order");
    }

    /// Calls `found` with the id and the inbox of each watch that matches an event, once for a revision.
    async fn visit(&self, events: &[Event], work: &mut usize, found: impl Fn(i64, &Inbox)) {
        for Event { kv, .. } in events {
            *work += self
                .watches
                .lock()
                .register
                .matching(&kv.key, kv.mod_revision, |(_, id), inbox| found(id, inbox));
            if *work >= SLICE_WORK_MAX {
                *work = 0;
                yield_now().await;
            }
        }
    }

    /// Makes all streams read history up to `upto`.
    fn fall_behind(&self, upto: i64) {
        let mut watches = self.watches.lock();
        watches.begun = upto;
        watches.by_stream.values().for_each(|(inbox, _)| inbox.fall_behind(upto));
        self.published.send_replace(upto);
    }
}

/// Freeing a long revision takes too long for the thread that sends heartbeats.
async fn discard(surroundings: &Environment, batch: Arc<EventBatch>) {
    let _cannot_panic = surroundings.blocking(move || drop(batch)).await;
}

#[cfg(test)]
mod tests;
