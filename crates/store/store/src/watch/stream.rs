//! A client's watch stream: reads requests, manages the watches and answers for their progress.
//!
//! Invariants: the work for a request does not grow with the number of watches. A client that does not read delays only
//! this task. The client's permissions are checked for each new watch.
//! Not here: events (stream/delivery.rs).

mod delivery;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use mvcc::{EventsError, KeyRange};
use tokio::{
    sync::watch,
    task::yield_now,
    time::{self, Instant, MissedTickBehavior},
};
use tonic::{Status, Streaming};
use wire::etcdserverpb::{self as pb, watch_request::RequestUnion};

use super::{
    outbox::{Outbox, StreamEnd},
    watcher::Watcher,
};
use crate::{
    context::{Context, Credentials},
    gate::WatchRange,
    planted::{self, Bug},
    status::{self, Refusal},
    watch_hub::inbox::Inbox,
};

/// The watch id in answers that concern no single watch.
const NO_WATCH: i64 = -1;
/// Work on all watches of a stream lets other tasks run after this many.
const WATCHES_AT_ONCE_MAX: usize = 1024;

pub(super) struct Stream {
    context: Arc<Context>,
    credentials: Credentials,
    needs_leader: bool,
    outbox: Outbox,
    id: u64,
    inbox: Arc<Inbox>,
    published: watch::Receiver<i64>,
    watches: BTreeMap<i64, Watcher>,
    /// The watches that read history. The others get events from the inbox.
    behind: BTreeSet<i64>,
    /// The watches that asked for progress notifications.
    notified: BTreeSet<i64>,
    /// The start revisions and ids of the watches that started in the future.
    future_starts: BTreeSet<(i64, i64)>,
    next_watch_id: i64,
    seen: i64,
    /// All events up to here were in the inbox when it was last emptied. `seen` may be larger after an overflow.
    complete: i64,
    /// The client asked for progress. Answer once everything up to this revision is sent.
    progress_owed: Option<i64>,
    /// The next history read is for the first watch from this id on.
    history_next: i64,
}

impl Stream {
    pub(super) fn new(
        context: Arc<Context>,
        credentials: Credentials,
        needs_leader: bool,
        outbox: Outbox,
    ) -> Stream {
        let published = context.hub.published();
        let seen = *published.borrow();
        Stream {
            id: context.hub.begin_stream(),
            credentials,
            needs_leader,
            outbox,
            inbox: context.hub.inbox(context.config.watch_inbox_entries_max),
            context,
            published,
            watches: BTreeMap::new(),
            behind: BTreeSet::new(),
            notified: BTreeSet::new(),
            future_starts: BTreeSet::new(),
            next_watch_id: 0,
            seen,
            complete: seen,
            progress_owed: None,
            history_next: 0,
        }
    }

    /// Runs until the client disconnects, the member stops or, if the client asked for that, the leader is lost.
    pub(super) async fn run(mut self, mut requests: Streaming<pb::WatchRequest>) {
        let shutdown = self.context.shutdown.clone();
        let closed = self.outbox.closed();
        let leader_lost = self.context.clone().leader_lost();
        let needs_leader = self.needs_leader;
        let end = tokio::select! {
            end = self.serve(&mut requests) => end,
            status = leader_lost, if needs_leader => Some(status),
            () = closed => None,
            () = shutdown.cancelled() => Some(Refusal::Stopped.into()),
        };
        if let Some(status) = end {
            self.outbox.end(status);
        }
        // The last ones are removed by `drop`.
        while self.watches.len() > WATCHES_AT_ONCE_MAX {
            let ids: Vec<i64> = self.watches.keys().copied().take(WATCHES_AT_ONCE_MAX).collect();
            for watch_id in ids {
                self.forget(watch_id);
            }
            yield_now().await;
        }
    }

    async fn serve(&mut self, requests: &mut Streaming<pb::WatchRequest>) -> Option<Status> {
        let interval = jittered(self.context.config.watch_progress_interval);
        let mut ticks = time::interval_at(Instant::now() + interval, interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut open = true;
        let inbox = self.inbox.clone();
        let mut published = self.published.clone();
        loop {
            // Requests that need no answer may be ready without end.
            tokio::task::consume_budget().await;
            let more = match self.deliver().await {
                Ok(more) => more,
                Err(StreamEnd(status)) => return status,
            };
            // What is left in the inbox belongs to revisions that were not published.
            let waits_for_hub = self.progress_owed.is_some() || !inbox.is_empty();
            let done = tokio::select! {
                biased;
                request = requests.message(), if open => match request {
                    Ok(Some(request)) => self.handle(request).await,
                    // The client will send no more requests. Its watches continue.
                    Ok(None) => { open = false; Ok(()) }
                    Err(status) => Err(StreamEnd(Some(status::refused_message(status)))),
                },
                _ = ticks.tick(), if !self.notified.is_empty() => match self.deliver().await {
                    Ok(_) => self.tick().await,
                    Err(gone) => Err(gone),
                },
                () = yield_now(), if more => Ok(()),
                () = inbox.wake.notified() => Ok(()),
                changed = published.changed(), if waits_for_hub => changed.map_err(|_| StreamEnd(None)),
            };
            if let Err(StreamEnd(status)) = done {
                return status;
            }
        }
    }

    async fn handle(&mut self, request: pb::WatchRequest) -> Result<(), StreamEnd> {
        match request.request_union {
            Some(RequestUnion::CreateRequest(request)) => self.create(request).await,
            Some(RequestUnion::CancelRequest(request)) => self.cancel(request.watch_id).await,
            Some(RequestUnion::ProgressRequest(_)) if planted::is(Bug::ProgressOvertakes) => {
                let header = Some(self.context.header_now());
                self.send(pb::WatchResponse { header, watch_id: NO_WATCH, ..Default::default() }).await
            }
            Some(RequestUnion::ProgressRequest(_)) => {
                self.progress_owed = Some(self.context.revision());
                Ok(())
            }
            None => Ok(()),
        }
    }

    async fn create(&mut self, request: pb::WatchCreateRequest) -> Result<(), StreamEnd> {
        // Copies: parts of the request would keep its whole buffer in memory.
        let key = Bytes::copy_from_slice(if request.key.is_empty() { &[0] } else { &request.key });
        let range = KeyRange::from_wire(key, Bytes::copy_from_slice(&request.range_end));
        let caller = self.context.caller(&self.credentials);
        let allowed = caller.and_then(|caller| self.context.gate.authorize(&caller, WatchRange(range)));
        let allowed = match allowed {
            Ok(allowed) => allowed,
            Err(refused) => return self.refuse(status::cancel_reason(&refused)).await,
        };
        if request.start_revision < 0 {
            let compact_revision = self.context.gate.compact_revision();
            let compacted = status::events(EventsError::Compacted { compact_revision });
            return self.refuse(compacted.message().to_owned()).await;
        }
        if allowed.range().is_empty() {
            return self.refuse("mvcc: watcher range is empty".to_owned()).await;
        }
        if request.watch_id != 0 && self.watches.contains_key(&request.watch_id) {
            return self.refuse("mvcc: duplicate watch ID provided on the WatchStream".to_owned()).await;
        }
        let admission = match self.context.hub.admit(request.key.len() + request.range_end.len()) {
            Ok(admission) => admission,
            Err(refused) => return self.refuse(status::cancel_reason(&refused)).await,
        };
        let watch_id = match request.watch_id {
            0 => self.free_watch_id(),
            given => given,
        };
        let (revision, compact_revision) = allowed.revisions();
        let header = Some(self.context.header(revision));
        self.send(pb::WatchResponse { header, watch_id, created: true, ..Default::default() }).await?;
        let mut next_revision =
            if request.start_revision == 0 { revision + 1 } else { request.start_revision };
        if next_revision < compact_revision {
            return self.send(self.compacted(watch_id, compact_revision)).await;
        }
        if planted::is(Bug::FutureBeginsNow) {
            next_revision = next_revision.min(revision + 1);
        }
        let missed_upto = self.context.hub.add(self.id, watch_id, allowed.range(), &self.inbox).max(revision);
        self.watches.insert(watch_id, Watcher::new(&request, allowed, next_revision, admission));
        if request.progress_notify {
            self.notified.insert(watch_id);
        }
        if request.start_revision > self.complete {
            self.future_starts.insert((request.start_revision, watch_id));
        }
        if next_revision <= missed_upto {
            self.behind.insert(watch_id);
            // The hub publishes a revision shortly after it is applied. As in etcd, the first answer includes what was
            // written before the watch was created.
            let published = self.published.wait_for(|published| *published >= missed_upto);
            published.await.map_err(|_| StreamEnd(None))?;
        }
        Ok(())
    }

    /// The answer to a watch that could not be created.
    async fn refuse(&mut self, cancel_reason: String) -> Result<(), StreamEnd> {
        let answer = pb::WatchResponse {
            header: Some(self.context.header_now()),
            watch_id: NO_WATCH,
            created: true,
            canceled: true,
            cancel_reason,
            ..Default::default()
        };
        self.send(answer).await
    }

    fn free_watch_id(&mut self) -> i64 {
        while self.watches.contains_key(&self.next_watch_id) {
            self.next_watch_id += 1;
        }
        self.next_watch_id += 1;
        self.next_watch_id - 1
    }

    async fn cancel(&mut self, watch_id: i64) -> Result<(), StreamEnd> {
        if !self.forget(watch_id) {
            return Ok(());
        }
        let header = Some(self.context.header_now());
        self.send(pb::WatchResponse { header, watch_id, canceled: true, ..Default::default() }).await
    }

    fn forget(&mut self, watch_id: i64) -> bool {
        let Some(watch) = self.watches.remove(&watch_id) else { return false };
        self.context.hub.remove(self.id, watch_id, watch.range());
        self.behind.remove(&watch_id);
        self.notified.remove(&watch_id);
        self.future_starts.remove(&(watch.start_revision, watch_id));
        true
    }

    /// Ends a watch whose history was compacted. As in etcd, the header's revision is 0.
    fn compacted(&self, watch_id: i64, compact_revision: i64) -> pb::WatchResponse {
        let header = Some(self.context.header(0));
        pb::WatchResponse { header, watch_id, canceled: true, compact_revision, ..Default::default() }
    }

    /// Answers a progress request. Call it only if no watch is behind. As in etcd, there is no answer if the stream
    /// has no watches or if one of them waits for a future revision.
    async fn answer_progress(&mut self) -> Result<(), StreamEnd> {
        if self.progress_owed.is_none_or(|revision| revision.max(self.seen) > self.complete) {
            return Ok(());
        }
        self.progress_owed = None;
        if self.watches.is_empty()
            || self.future_starts.last().is_some_and(|(start, _)| *start > self.complete)
        {
            return Ok(());
        }
        let header = Some(self.context.header(self.complete));
        self.send(pb::WatchResponse { header, watch_id: NO_WATCH, ..Default::default() }).await
    }

    /// Sends the current revision to idle watches that asked for progress notifications.
    async fn tick(&mut self) -> Result<(), StreamEnd> {
        let (begin, complete) = (Instant::now(), self.complete);
        for (number, watch_id) in (1..).zip(&self.notified) {
            if number % WATCHES_AT_ONCE_MAX == 0 {
                self.outbox.flush().await?;
                yield_now().await;
            }
            let Some(watch) = self.watches.get_mut(watch_id) else { continue };
            let active = std::mem::take(&mut watch.active);
            let known = watch.start_revision <= complete && watch.next_revision <= complete + 1;
            if !active && known && !self.behind.contains(watch_id) {
                let header = Some(self.context.header(complete));
                self.outbox.push(&pb::WatchResponse { header, watch_id: *watch_id, ..Default::default() })?;
            }
        }
        self.outbox.flush().await?;
        self.context.metrics.watch_sends.progress.observe(begin.elapsed());
        Ok(())
    }

    async fn send(&mut self, answer: pb::WatchResponse) -> Result<(), StreamEnd> {
        let begin = Instant::now();
        self.outbox.push(&answer)?;
        self.outbox.flush().await?;
        self.context.metrics.watch_sends.observe(begin.elapsed(), answer.created || answer.canceled, 0);
        Ok(())
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        for (watch_id, watch) in &self.watches {
            self.context.hub.remove(self.id, *watch_id, watch.range());
        }
        self.context.hub.end_stream();
    }
}

/// Adds up to a tenth, so that the timers of different streams spread out.
fn jittered(interval: Duration) -> Duration {
    interval.mul_f64(1.0 + rand::random::<f64>() / 10.0)
}
