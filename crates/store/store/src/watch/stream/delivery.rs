//! Turns the events of a stream's inbox, and history, into answers.
//!
//! Invariants: `seen` is the revision up to which the inbox was emptied. A watch that is not in `behind` has received
//! all its events up to `seen`. Any other watch reads history until it has passed `seen`, so no event is skipped or
//! repeated. The events of a revision stay in one answer, unless the client accepts fragments. A `Pass` collects a
//! bounded amount, or one revision of one watch, and lets other tasks run in between. Watches that are behind read
//! history in rotation. A pass that may take much memory needs one of the member's turns (`Hub::turn`), and gives it
//! back before it waits for the client.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::atomic::Ordering::Relaxed,
};

use mvcc::{Event, EventBatch, EventKind, EventsBound, EventsError, RecordsError};
use replica::{HistoryRead, LongRevision};
use tokio::{sync::OwnedSemaphorePermit, task::yield_now, time::Instant};
use wire::etcdserverpb as pb;

use super::{Stream, WATCHES_AT_ONCE_MAX};
use crate::{
    planted::{self, Bug},
    status::{self, Refusal},
    watch::{
        outbox::{Events, StreamEnd},
        watcher::{SLICE_EVENTS_MAX, SLICE_SIZE_BYTES_MAX},
    },
    watch_hub::inbox::{Delivery, Entry},
};

/// Limits of one history read for one watch.
const HISTORY: EventsBound = EventsBound { revisions_max: 1000, size_bytes_max: 1024 * 1024 };
/// Limits of one pass: bytes for all watches of the stream, including previous values, and history reads.
const PASS_SIZE_BYTES_MAX: usize = 4 * 1024 * 1024;
const PASS_READS_MAX: usize = 16;
/// What a pass counts for a revision of a watch in addition to its events.
const STEP_SIZE_BYTES: usize = 256;
/// Approximate size of an answer with several revisions.
const ANSWER_SIZE_BYTES: usize = 1024 * 1024;

/// Events that are collected before the stream waits for its client.
#[derive(Default)]
struct Pass {
    by_watch: BTreeMap<i64, Events>,
    size_bytes: usize,
    /// Events in the answers that are complete.
    events: u64,
    /// Events that were examined since other tasks last ran, and `size_bytes` at that time.
    examined: usize,
    size_bytes_at_pause: usize,
    turn: Option<OwnedSemaphorePermit>,
}

impl Pass {
    fn is_full(&self) -> bool {
        self.size_bytes >= PASS_SIZE_BYTES_MAX
    }

    /// Counts work, and lets other tasks run after each slice of it.
    async fn worked(&mut self, examined: usize, size_bytes: usize) {
        self.examined += examined;
        self.size_bytes += size_bytes;
        if self.examined >= SLICE_EVENTS_MAX
            || self.size_bytes >= self.size_bytes_at_pause + SLICE_SIZE_BYTES_MAX
        {
            (self.examined, self.size_bytes_at_pause) = (0, self.size_bytes);
            yield_now().await;
        }
    }
}

impl Stream {
    /// Sends all available events. Returns true if a watch still has to read history.
    pub(super) async fn deliver(&mut self) -> Result<bool, StreamEnd> {
        // Read `published` before the inbox: see the invariants in watch_hub.rs.
        let published = *self.published.borrow_and_update();
        match self.inbox.take(published) {
            Delivery::Entries(entries, _counted_until_delivered) => {
                self.deliver_new(entries).await?;
                self.seen = self.seen.max(published);
            }
            Delivery::Behind { lost_upto } => {
                self.fall_behind(lost_upto).await;
                self.seen = self.seen.max(published).max(lost_upto);
            }
        }
        self.complete = published;
        self.read_history().await?;
        self.inbox.behind.store(self.behind.len(), Relaxed);
        let more = !self.behind.is_empty();
        if !more {
            self.answer_progress().await?;
        }
        Ok(more)
    }

    /// Makes every watch read history.
    async fn fall_behind(&mut self, lost_upto: i64) {
        for (number, (watch_id, watch)) in (1..).zip(&mut self.watches) {
            if number % WATCHES_AT_ONCE_MAX == 0 {
                yield_now().await;
            }
            if !self.behind.insert(*watch_id) {
                continue;
            }
            // The watch has all its events up to `seen`, but `next_revision` may be lower if there were none.
            watch.next_revision = watch.next_revision.max(self.seen + 1);
            if planted::is(Bug::CursorReset) {
                watch.next_revision = watch.start_revision;
            }
            if planted::is(Bug::BehindRepeats) {
                watch.next_revision = self.seen.max(watch.start_revision);
            }
            if planted::is(Bug::BehindSkipped) {
                watch.next_revision = watch.next_revision.max(lost_upto + 1);
            }
        }
    }

    /// Sends the events from the inbox.
    async fn deliver_new(&mut self, entries: VecDeque<Entry>) -> Result<(), StreamEnd> {
        let mut pass = Pass::default();
        for Entry { batch, mut watches } in entries {
            watches.sort_unstable();
            for watch_id in watches {
                if self.behind.contains(&watch_id) {
                    continue;
                }
                if pass.size_bytes == 0 && !self.context.budget.has_room_for_events() {
                    self.take_turn(&mut pass).await;
                }
                self.collect(watch_id, &batch, &mut pass).await?;
                if pass.is_full() {
                    self.send_pass(std::mem::take(&mut pass)).await?;
                }
            }
        }
        self.send_pass(pass).await
    }

    /// Lets watches that are behind read history, each a bounded amount, until the pass is full.
    async fn read_history(&mut self) -> Result<(), StreamEnd> {
        let mut pass = Pass::default();
        for _ in 0..self.behind.len().min(PASS_READS_MAX) {
            let next = self.behind.range(self.history_next..).next().or(self.behind.first());
            let Some(watch_id) = next.copied().filter(|_| !pass.is_full()) else { break };
            self.history_next = watch_id.wrapping_add(1);
            self.read_history_of(watch_id, &mut pass).await?;
            if self.watches.get(&watch_id).is_none_or(|watch| watch.next_revision > self.seen) {
                self.behind.remove(&watch_id);
            }
        }
        self.send_pass(pass).await
    }

    async fn read_history_of(&mut self, watch_id: i64, pass: &mut Pass) -> Result<(), StreamEnd> {
        let unfinished = self.watches.get(&watch_id).filter(|watch| watch.next_revision <= self.seen);
        let Some(watch) = unfinished else { return Ok(()) };
        let (allowed, revisions) = (watch.allowed.clone(), watch.next_revision..self.seen + 1);
        self.take_turn(pass).await;
        let part = match allowed.history(revisions, HISTORY).await {
            Ok(HistoryRead::Whole(part)) => part,
            Ok(HistoryRead::Long(long)) => return self.collect_long(watch_id, *long, pass).await,
            Err(EventsError::Compacted { compact_revision }) => {
                self.forget(watch_id);
                return self.outbox.push(&self.compacted(watch_id, compact_revision));
            }
            Err(EventsError::Records(error)) => return Err(unreadable(error)),
        };
        let mut next_revision = part.next_revision;
        for batch in &part.batches {
            // Previous values have filled the pass. The rest is read again.
            if pass.is_full() {
                next_revision = batch.revision;
                break;
            }
            let is_dropped = planted::is(Bug::TombstoneDropped)
                && batch.revision == allowed.revisions().1
                && batch.events.iter().all(|event| event.kind == EventKind::Delete);
            if !is_dropped {
                self.collect(watch_id, batch, pass).await?;
            }
        }
        if let Some(watch) = self.watches.get_mut(&watch_id) {
            watch.next_revision = watch.next_revision.max(next_revision);
        }
        // The read may have examined thousands of records and found nothing.
        pass.worked(SLICE_EVENTS_MAX, 0).await;
        Ok(())
    }

    /// Adds the watch's events of one revision to the pass, unless the watch is past it.
    async fn collect(&mut self, watch_id: i64, batch: &EventBatch, pass: &mut Pass) -> Result<(), StreamEnd> {
        pass.worked(1, STEP_SIZE_BYTES).await;
        let due = self.watches.get_mut(&watch_id).filter(|watch| watch.next_revision <= batch.revision);
        let Some(watch) = due else { return Ok(()) };
        watch.next_revision = batch.revision + 1;

        let mut events = pass.by_watch.remove(&watch_id).unwrap_or_default();
        self.encode(watch_id, &batch.events, &mut events, pass).await?;
        self.end_revision(watch_id, events, pass)
    }

    /// Like `collect`, for the watch's next revision.
    async fn collect_long(
        &mut self,
        watch_id: i64,
        mut long: LongRevision,
        pass: &mut Pass,
    ) -> Result<(), StreamEnd> {
        let Some(watch) = self.watches.get_mut(&watch_id) else { return Ok(()) };
        assert!(watch.next_revision <= long.revision, "no event is repeated");
        watch.next_revision = long.revision + 1;

        let mut events = pass.by_watch.remove(&watch_id).unwrap_or_default();
        while let Some(part) = long.next_part().await.map_err(unreadable)? {
            self.check_budget(&events)?;
            self.encode(watch_id, &part, &mut events, pass).await?;
        }
        self.end_revision(watch_id, events, pass)
    }

    /// Adds those of `rest` that the watch wants to `events`.
    async fn encode(
        &self,
        watch_id: i64,
        mut rest: &[Event],
        events: &mut Events,
        pass: &mut Pass,
    ) -> Result<(), StreamEnd> {
        let watch = &self.watches[&watch_id];
        loop {
            let size_bytes_before = events.size_bytes;
            let examined = watch.collect(&self.context, rest, events).await.map_err(unreadable)?;
            pass.worked(examined, events.size_bytes - size_bytes_before).await;
            rest = &rest[examined..];
            if rest.is_empty() {
                return Ok(());
            }

            self.take_turn(pass).await;
            self.check_budget(events)?;
        }
    }

    fn check_budget(&self, events: &Events) -> Result<(), StreamEnd> {
        if events.size_bytes > self.context.hub.turn_size_bytes() && self.context.budget.is_exceeded() {
            return Err(StreamEnd(Some(Refusal::RevisionOverBudget.into())));
        }
        Ok(())
    }

    fn end_revision(&mut self, watch_id: i64, events: Events, pass: &mut Pass) -> Result<(), StreamEnd> {
        if events.size_bytes >= ANSWER_SIZE_BYTES {
            return self.answer(watch_id, events, pass);
        }
        if events.count > 0 {
            pass.by_watch.insert(watch_id, events);
        }
        Ok(())
    }

    async fn take_turn(&self, pass: &mut Pass) {
        if pass.turn.is_none() {
            pass.turn = self.context.hub.turn().await;
        }
    }

    fn answer(&mut self, watch_id: i64, events: Events, pass: &mut Pass) -> Result<(), StreamEnd> {
        if let Some(watch) = self.watches.get_mut(&watch_id) {
            watch.active = true;
        }
        pass.events += events.count;
        let header = Some(self.context.header(events.revision));
        self.outbox.push_events(pb::WatchResponse { header, watch_id, ..Default::default() }, events)
    }

    async fn send_pass(&mut self, mut pass: Pass) -> Result<(), StreamEnd> {
        while let Some((watch_id, events)) = pass.by_watch.pop_first() {
            self.answer(watch_id, events, &mut pass)?;
            pass.worked(1, 0).await;
        }
        pass.turn = None;
        let begin = (pass.events > 0).then(Instant::now);
        self.outbox.flush().await?;
        if let Some(begin) = begin {
            self.context.metrics.events_sent.fetch_add(pass.events, Relaxed);
            self.context.metrics.watch_sends.observe(begin.elapsed(), false, pass.events);
        }
        Ok(())
    }
}

fn unreadable(error: RecordsError) -> StreamEnd {
    StreamEnd(Some(status::records(&error)))
}
