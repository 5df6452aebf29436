//! Reads a range of revisions of one resource from the store, with a watch that includes previous values.
//!
//! Invariant: an event whose new or previous value is missing or unreadable is never skipped. It makes all earlier
//! revisions of the range too old, because a selector needs both values.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use apimachinery::kinds::Resource;
use tokio::sync::mpsc;
use tokio::time::timeout;
use wire::etcdserverpb as pb;
use wire::etcdserverpb::watch_request::RequestUnion;
use wire::mvccpb::{Event, KeyValue, event::EventType};

use super::segments::Segment;
use crate::etcd::{self, ReadError, Storage, Stored};
use crate::feed;
use crate::record::Record;
use crate::watch_cache::{CacheEvent, ItemChange};

const SEGMENT_BYTES: usize = 4 << 20;
/// etcd ignores a progress request while the watch is behind, so it is repeated.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(20);
const PROGRESS: RequestUnion = RequestUnion::ProgressRequest(pb::WatchProgressRequest {});

pub(super) struct HistoryReader<'a> {
    storage: &'a Storage,
    stored: &'a Resource,
    /// The end of the last segment.
    after: i64,
    through: i64,
    stream: Option<Stream>,
}

struct Stream {
    requests: mpsc::Sender<pb::WatchRequest>,
    responses: tonic::Streaming<pb::WatchResponse>,
    received: VecDeque<Event>,
    /// All events up to this revision have arrived.
    complete: i64,
}

enum Failure {
    /// No watch can start before this revision.
    TooOld(i64),
    Store(ReadError),
}

impl From<ReadError> for Failure {
    fn from(error: ReadError) -> Failure {
        Failure::Store(error)
    }
}

impl From<tonic::Status> for Failure {
    fn from(status: tonic::Status) -> Failure {
        ReadError::Unavailable(status.message().to_owned()).into()
    }
}

impl<'a> HistoryReader<'a> {
    pub(super) fn new(storage: &'a Storage, stored: &'a Resource, after: i64, through: i64) -> Self {
        HistoryReader { storage, stored, after, through, stream: None }
    }

    pub(super) async fn read_segment(&mut self) -> Result<Segment, ReadError> {
        match self.read_events().await {
            Ok(segment) => Ok(segment),
            Err(Failure::TooOld(oldest)) => {
                Ok(Segment { after: 0, through: oldest.clamp(self.after + 1, self.through), events: None })
            }
            Err(Failure::Store(error)) => Err(error),
        }
    }

    async fn read_events(&mut self) -> Result<Segment, Failure> {
        let mut stream = match self.stream.take() {
            Some(stream) => stream,
            None => self.open().await?,
        };

        let (mut events, mut size_bytes, mut through) = (Vec::new(), 0, self.through);
        let mut latest = HashMap::new();
        while let Some(event) = stream.next_event(through).await? {
            let Some(event) = self.decode_event(event, &mut latest).await? else { continue };
            size_bytes += event.size_bytes();
            if size_bytes >= SEGMENT_BYTES {
                through = event.revision;
            }
            events.push(Arc::new(event));
            tokio::task::consume_budget().await;
        }

        self.stream = Some(stream);
        Ok(Segment { after: std::mem::replace(&mut self.after, through), through, events: Some(events) })
    }

    async fn open(&self) -> Result<Stream, Failure> {
        // The store would accept a watch that starts at its compaction, where previous values are gone.
        match self.storage.check_revision(self.after).await {
            Ok(()) => {}
            Err(error @ ReadError::Unavailable(_)) => return Err(error.into()),
            Err(_) => return Err(Failure::TooOld(self.after + 1)),
        }
        // A revision from before the objects were copied to this store belongs to the main store.
        if let Some(copied) = self.storage.copied_at(self.stored).await?.filter(|copied| *copied > self.after)
        {
            return Err(Failure::TooOld(copied));
        }

        let prefix = self.storage.resource_prefix(self.stored);
        let create = RequestUnion::CreateRequest(pb::WatchCreateRequest {
            range_end: wire::prefix_end(prefix.as_bytes()),
            key: prefix.into(),
            start_revision: self.after + 1,
            prev_kv: true,
            // Without fragments, etcd sends 1000 revisions of any size in one message.
            fragment: true,
            ..Default::default()
        });
        let (requests, mut responses) = self.storage.watch(vec![PROGRESS, create, PROGRESS]).await?;

        // Old releases of etcd report progress ahead of the events, so the end of their history cannot be recognized.
        // Only they answer the first request, which is sent before there is a watch.
        let first = responses.message().await?.ok_or_else(stream_closed)?;
        if !first.created || first.canceled {
            return Err(Failure::TooOld(self.through));
        }
        Ok(Stream { requests, responses, received: VecDeque::new(), complete: self.after })
    }

    /// Returns `None` for a key that is not an object. `latest` lets consecutive events of an object share a record.
    async fn decode_event(
        &self,
        event: Event,
        latest: &mut HashMap<Arc<str>, Arc<Record>>,
    ) -> Result<Option<CacheEvent>, Failure> {
        let is_deleted = event.r#type == EventType::Delete as i32;
        let Some(kv) = event.kv else { return Ok(None) };
        let Some(item) = feed::parse_item(self.storage, self.stored, &kv.key) else { return Ok(None) };
        let revision = kv.mod_revision;

        let old = match (latest.remove(&item), event.prev_kv) {
            (Some(old), _) => Some(old),
            (None, Some(previous)) => Some(self.decode_value(previous, revision).await?),
            (None, None) if !is_deleted && kv.create_revision == revision => None,
            // A compaction has overtaken the stream.
            (None, None) => return Err(Failure::TooOld(revision)),
        };
        let new = if is_deleted { None } else { Some(self.decode_value(kv, revision).await?) };
        latest.extend(new.clone().map(|new| (item.clone(), new)));
        Ok(Some(CacheEvent::new(ItemChange { item, old, new }, revision)))
    }

    async fn decode_value(&self, kv: KeyValue, event_revision: i64) -> Result<Arc<Record>, Failure> {
        let builtin = Some(self.stored).filter(|stored| stored.custom.is_none());
        let value = self.storage.decrypt(&kv.key, kv.value).await;
        let record = value
            .and_then(|value| etcd::decode(&kv.key, builtin, &Stored { value, revision: kv.mod_revision }));
        record.map(Arc::new).map_err(|error| {
            tracing::warn!(%error, revision = kv.mod_revision, "an earlier version of an object is unreadable");
            Failure::TooOld(event_revision)
        })
    }
}

impl Stream {
    /// Returns `None` after the last event up to the revision `through`.
    async fn next_event(&mut self, through: i64) -> Result<Option<Event>, Failure> {
        while self.received.is_empty() && self.complete < through {
            let Ok(response) = timeout(PROGRESS_INTERVAL, self.responses.message()).await else {
                // If the queue is full, progress was already requested.
                drop(self.requests.try_send(pb::WatchRequest { request_union: Some(PROGRESS) }));
                continue;
            };
            let response = response?.ok_or_else(stream_closed)?;
            if response.canceled {
                return Err(Failure::TooOld(response.compact_revision));
            }

            self.complete = match response.events.last() {
                Some(last) if response.fragment => revision_of(last) - 1,
                Some(last) => revision_of(last),
                None => response.header.map_or(0, |header| header.revision),
            };
            self.received = response.events.into();
        }

        let is_due = self.received.front().is_some_and(|event| revision_of(event) <= through);
        Ok(if is_due { self.received.pop_front() } else { None })
    }
}

fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

fn stream_closed() -> ReadError {
    ReadError::Unavailable("the store closed the stream".to_owned())
}
