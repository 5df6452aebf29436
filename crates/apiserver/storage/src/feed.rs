//! The single watch on a store, from which this server derives all that it knows of the store's objects.
//!
//! Invariants: changes are applied in the order of revisions, those of one revision together. `revision()` increases
//! only after the cache and every `Reader` have processed them. An interrupted watch resumes after the last processed
//! revision. If that revision was compacted, or the data is inconsistent, the whole range is read again: readers get
//! the differences, and watchers of the cache are told that their version is too old.
//! Not here: the content of the cache (watch_cache.rs), the store's current revision (store_revision.rs).

use std::collections::{BTreeMap, HashMap};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::time::Duration;

use apimachinery::kinds::{Catalog, Resource, Text};
use bytes::Bytes;
use parking_lot::Mutex;
use supervise::Task;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use wire::etcdserverpb as pb;
use wire::mvccpb;

use crate::etcd::{self, ReadError, Storage, Stored, Undecrypted};
use crate::object::Object;
use crate::record::Record;
use crate::watch_cache::{ItemChange, KindCache, Objects, WatchCache};

/// Interval of progress requests while a caller waits. Source: upstream cacher/progress (100 ms).
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// Time within which the event of a revision usually arrives.
const EVENT_DELAY: Duration = Duration::from_millis(2);
/// A shorter interruption, as in an election, leaves the server ready.
const INTERRUPTION_MAX: Duration = Duration::from_secs(5);
const RETRY_MIN: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(2);

/// A change of one object.
pub struct Change {
    /// The built-in resource of the stored form; `None` for custom objects.
    pub resource: Option<Arc<Resource>>,
    pub namespace: String,
    pub name: String,
    /// The new state; `None` if the object was deleted.
    pub new: Option<Arc<Object>>,
}

/// State that follows the store. It receives every change in the order of revisions, from the feed's task.
pub trait Reader: Send + Sync {
    fn observe(&self, change: &Change);

    /// Called instead of `observe`, without a new state, if an object has become unreadable. Most readers go on with
    /// the last readable version.
    fn observe_unreadable(&self, change: &Change) {
        let _ = change;
    }

    /// Called after all changes of a revision, before the feed reports the revision as processed.
    fn settled(&self, cache: &WatchCache) {
        let _ = cache;
    }
}

pub struct Feed {
    storage: Storage,
    /// The store's number in the cache. Keys of resources that are in other stores are ignored.
    store: usize,
    cache: Arc<WatchCache>,
    readers: Vec<Arc<dyn Reader>>,
    revision: watch::Sender<i64>,
    replay_floor: AtomicI64,
    waiting: AtomicUsize,
    request_progress: Notify,
    /// Since when the feed has had no watch on the store, and why.
    interrupted: Mutex<Option<(Instant, String)>>,
}

#[derive(Debug, thiserror::Error)]
#[error("no watch on the store: {reason}")]
pub struct Interrupted {
    reason: String,
}

/// Why a watch ended.
enum Ended {
    Shutdown,
    /// The state must be read again.
    Stale(String),
    /// The connection was lost; the watch can resume.
    Broken(String),
}

struct Waiter<'a>(&'a Feed);

impl<'a> Waiter<'a> {
    fn new(feed: &'a Feed) -> Waiter<'a> {
        feed.waiting.fetch_add(1, Ordering::SeqCst);
        feed.request_progress.notify_one();
        Waiter(feed)
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Ordering::SeqCst);
    }
}

type DecodedRow = (Bytes, ParsedKey, Result<Arc<Record>, etcd::CorruptObject>);

/// Decoded changes of one revision, by resource.
type Batch = BTreeMap<Text, Vec<ItemChange>>;

impl Feed {
    pub fn new(
        storage: Storage,
        store: usize,
        cache: Arc<WatchCache>,
        readers: Vec<Arc<dyn Reader>>,
    ) -> Arc<Feed> {
        Arc::new(Feed {
            storage,
            store,
            cache,
            readers,
            revision: watch::Sender::new(0),
            replay_floor: AtomicI64::new(0),
            waiting: AtomicUsize::new(0),
            request_progress: Notify::new(),
            interrupted: Mutex::default(),
        })
    }

    /// The cache and all readers have processed everything up to this revision; 0 before the first read.
    pub fn revision(&self) -> i64 {
        *self.revision.borrow()
    }

    /// Earlier revisions were served from a state that had to be read again. It may have lacked changes, so clients
    /// that have such a revision must list again.
    pub(crate) fn replay_floor(&self) -> i64 {
        self.replay_floor.load(Ordering::Acquire)
    }

    /// Waits until `revision` was processed; returns `false` if the deadline came first.
    pub async fn wait(&self, revision: i64, deadline: Instant) -> bool {
        if self.revision() >= revision {
            return true;
        }
        let mut seen = self.revision.subscribe();
        // The event usually arrives soon. If not, requests progress.
        let soon = deadline.min(Instant::now() + EVENT_DELAY);
        if let Ok(Ok(_)) = tokio::time::timeout_at(soon, seen.wait_for(|seen| *seen >= revision)).await {
            return true;
        }
        let _waiter = Waiter::new(self);
        matches!(tokio::time::timeout_at(deadline, seen.wait_for(|seen| *seen >= revision)).await, Ok(Ok(_)))
    }

    /// Fails while the feed cannot follow the store, because the cache and all readers fall behind.
    pub fn check(&self) -> Result<(), Interrupted> {
        match &*self.interrupted.lock() {
            Some((since, reason)) if since.elapsed() > INTERRUPTION_MAX => {
                Err(Interrupted { reason: reason.clone() })
            }
            _ => Ok(()),
        }
    }

    /// Resolves each time the revision has increased.
    pub fn subscribe(&self) -> watch::Receiver<i64> {
        self.revision.subscribe()
    }

    /// Follows the store until shutdown.
    pub async fn run(self: Arc<Feed>, shutdown: CancellationToken) {
        let mut retry = RETRY_MIN;
        let mut stale = true;
        let mut waits_because = None;
        loop {
            let before = self.revision();
            let ended = if stale {
                match self.resync(&shutdown).await {
                    Ok(()) => {
                        stale = false;
                        continue;
                    }
                    Err(ended) => ended,
                }
            } else {
                self.follow(&shutdown).await
            };
            if self.revision() > before {
                retry = RETRY_MIN;
            }
            if let Ended::Stale(reason) | Ended::Broken(reason) = &ended {
                self.interrupted.lock().get_or_insert_with(|| (Instant::now(), reason.clone()));
            }
            match ended {
                Ended::Shutdown => return,
                // A store in the same process stops right after this server.
                Ended::Broken(_) if shutdown.is_cancelled() => return,
                Ended::Stale(reason) => {
                    tracing::warn!(revision = before, reason, "relisting all objects");
                    stale = true;
                }
                Ended::Broken(reason) if before == 0 => {
                    if waits_because.as_ref() != Some(&reason) {
                        tracing::warn!(reason, "waiting for the store");
                    }
                    waits_because = Some(reason);
                }
                Ended::Broken(reason) => {
                    tracing::warn!(revision = before, reason, "watch on the store ended")
                }
            }
            tokio::select! {
                () = shutdown.cancelled() => return,
                () = tokio::time::sleep(retry) => {}
            }
            retry = (retry * 2).min(RETRY_MAX);
        }
    }

    /// Reads all objects at one revision, and passes the differences to the readers.
    async fn resync(&self, shutdown: &CancellationToken) -> Result<(), Ended> {
        let read = tokio::select! {
            () = shutdown.cancelled() => return Err(Ended::Shutdown),
            read = self.read_all() => read,
        };
        let (rows, revision) = read.map_err(|error| match error {
            ReadError::Compacted => Ended::Stale("the range was compacted while it was read".to_owned()),
            other => Ended::Broken(other.to_string()),
        })?;
        let _applying = self.cache.lock_for_feed();
        let mut found: HashMap<Text, Objects> = HashMap::new();
        let mut unreadable = BTreeMap::new();
        for (key, parsed, decoded) in rows {
            let record = match decoded {
                Ok(record) => Some(record),
                Err(corrupt) => {
                    unreadable.insert(String::from_utf8_lossy(&key).into_owned(), corrupt);
                    self.report_unreadable(&parsed);
                    self.cache.kind_of(&parsed.prefix).record(&parsed.item)
                }
            };
            if let Some(record) = record {
                found.entry(parsed.prefix).or_default().insert(parsed.item, record);
            }
        }
        self.storage.unreadable().replace(unreadable, |key| self.parse(key.as_bytes()).is_some());
        found.keys().for_each(|prefix| drop(self.cache.kind_of(prefix)));
        self.replay_floor.store(revision.min(self.revision() + 1), Ordering::Release);
        self.cache.begin_at(self.store, revision);
        for (prefix, kind) in self.cache.kinds().into_iter().filter(|(prefix, _)| self.follows(prefix)) {
            let objects = found.remove(&prefix).unwrap_or_default();
            self.replace(Catalog::newest().find_storage(&prefix), &kind, objects, revision);
        }
        self.readers.iter().for_each(|reader| reader.settled(&self.cache));
        self.publish(revision);
        tracing::debug!(revision, "listed all objects");
        Ok(())
    }

    /// All objects at one revision. Another task decodes each page while the next one is read.
    async fn read_all(&self) -> Result<(Vec<DecodedRow>, i64), ReadError> {
        let (mut all, mut start, mut revision) = (Vec::new(), None, 0);
        let mut decoding: Option<Task<Vec<DecodedRow>>> = None;
        loop {
            let is_read = decoding.is_some() && start.is_none();
            let read = if is_read { None } else { Some(self.storage.page_of_all(start, revision).await?) };
            if let Some(mut task) = decoding.take() {
                all.extend(task.join().await.ok_or(ReadError::Unavailable("the server stops".to_owned()))?);
            }
            let Some((page, mut undecrypted)) = read else { return Ok((all, revision)) };
            (start, revision) = (page.next_key(), page.revision);
            let own =
                page.rows.into_iter().filter_map(|(key, stored)| Some((self.parse(&key)?, key, stored)));
            let own: Vec<_> = own.collect();
            let decode = move |(parsed, key, stored)| {
                let decoded = decode(&key, &parsed, &stored, &mut undecrypted);
                (key, parsed, decoded)
            };
            decoding =
                Some(Task::spawn("decoder of a page", async { own.into_iter().map(decode).collect() }));
        }
    }

    fn replace(&self, resource: Option<&Arc<Resource>>, kind: &KindCache, objects: Objects, revision: i64) {
        let before = kind.objects();
        let mut observed = Vec::new();
        for (item, new) in objects.records() {
            if before.record(item).is_none_or(|old| old.revision() != new.revision()) {
                observed.push(change(resource, item, Some(new)));
            }
        }
        for (item, _) in before.records().filter(|(item, _)| objects.record(item).is_none()) {
            observed.push(change(resource, item, None));
        }
        kind.reset(objects, revision);
        for change in &observed {
            self.readers.iter().for_each(|reader| reader.observe(change));
        }
    }

    /// Runs one watch stream, from the revision after the last processed one.
    async fn follow(&self, shutdown: &CancellationToken) -> Ended {
        let (requests, mut stream) = match self.open_watch().await {
            Ok(opened) => opened,
            Err(ended) => return ended,
        };
        let mut next_request = Instant::now() + PROGRESS_INTERVAL;
        let mut readable_again = pin!(self.storage.readable_again());
        loop {
            let message = tokio::select! {
                () = shutdown.cancelled() => return Ended::Shutdown,
                () = &mut readable_again => {
                    return Ended::Stale("an object can be decrypted that could not be before".to_owned());
                }
                message = stream.message() => message,
                () = self.request_progress.notified() => {
                    next_request = Instant::now() + PROGRESS_INTERVAL;
                    if let Err(ended) = request_progress(&requests) { return ended }
                    continue;
                }
                () = tokio::time::sleep_until(next_request), if self.waiting.load(Ordering::SeqCst) > 0 => {
                    next_request = Instant::now() + PROGRESS_INTERVAL;
                    if let Err(ended) = request_progress(&requests) { return ended }
                    continue;
                }
            };
            let mut response = match message {
                Ok(Some(response)) => response,
                Ok(None) => return Ended::Broken("the store closed the stream".to_owned()),
                Err(status) => return Ended::Broken(status.message().to_owned()),
            };
            let undecrypted = self.storage.decrypt_events(&mut response).await;
            if let Err(ended) = self.receive(response, undecrypted) {
                return ended;
            }
        }
    }

    async fn open_watch(
        &self,
    ) -> Result<(mpsc::Sender<pb::WatchRequest>, tonic::Streaming<pb::WatchResponse>), Ended> {
        let root = self.storage.root();
        let create = pb::WatchCreateRequest {
            range_end: wire::prefix_end(root.as_bytes()),
            key: Bytes::from(root),
            start_revision: self.revision() + 1,
            progress_notify: true,
            ..Default::default()
        };
        let create = pb::watch_request::RequestUnion::CreateRequest(create);
        self.storage.watch(vec![create]).await.map_err(|status| Ended::Broken(status.message().to_owned()))
    }

    fn receive(&self, response: pb::WatchResponse, mut undecrypted: Undecrypted) -> Result<(), Ended> {
        if response.canceled {
            let reason = match response.compact_revision {
                0 => response.cancel_reason,
                revision => format!("compacted at {revision}"),
            };
            return Err(Ended::Stale(reason));
        }
        if response.created {
            self.interrupted.lock().take();
        }
        if response.events.is_empty() {
            // A progress response follows all events up to its revision; the response to `create` does not.
            let revision = response.header.map_or(0, |header| header.revision);
            if !response.created && revision > self.revision() {
                self.publish(revision);
            }
            return Ok(());
        }
        let _applying = self.cache.lock_for_feed();
        let mut events = response.events.into_iter().peekable();
        while let Some(event) = events.next() {
            let revision = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
            let mut batch = Batch::new();
            let mut observed = Vec::new();
            self.collect(event, &mut undecrypted, &mut batch, &mut observed)?;
            while let Some(event) =
                events.next_if(|event| event.kv.as_ref().is_some_and(|kv| kv.mod_revision == revision))
            {
                self.collect(event, &mut undecrypted, &mut batch, &mut observed)?;
            }
            for (prefix, changes) in batch {
                self.cache.kind_of(&prefix).apply(changes, revision);
            }
            for reader in &self.readers {
                observed.iter().for_each(|change| reader.observe(change));
                reader.settled(&self.cache);
            }
            if revision > self.revision() {
                self.publish(revision);
            }
        }
        Ok(())
    }

    /// Decodes an event and adds it to the batch of its revision.
    fn collect(
        &self,
        event: mvccpb::Event,
        undecrypted: &mut Undecrypted,
        batch: &mut Batch,
        observed: &mut Vec<Change>,
    ) -> Result<(), Ended> {
        let deleted = event.r#type == mvccpb::event::EventType::Delete as i32;
        let Some(kv) = event.kv else { return Ok(()) };
        if kv.mod_revision <= self.revision() {
            return Ok(()); // processed before the stream was resumed
        }
        let Some(parsed) = self.parse(&kv.key) else { return Ok(()) };
        let kind = self.cache.kind_of(&parsed.prefix);
        let old = kind.record(&parsed.item);
        if let Some(old) = old.as_ref().filter(|_| !deleted && kv.version == 1) {
            let (key, known) = (String::from_utf8_lossy(&kv.key), old.revision());
            return Err(Ended::Stale(format!("missed the deletion of {key} after {known}")));
        }
        let new = (!deleted).then(|| match kind.take_own_write(&parsed.item, kv.mod_revision, &kv.value) {
            Some(own) => Ok(own),
            None => {
                decode(&kv.key, &parsed, &Stored { value: kv.value, revision: kv.mod_revision }, undecrypted)
            }
        });
        let new = match new.transpose() {
            Ok(new) => new,
            Err(corrupt) => {
                self.storage.unreadable().insert(&kv.key, corrupt);
                self.report_unreadable(&parsed);
                return Ok(());
            }
        };
        self.storage.unreadable().remove(&kv.key);
        let ParsedKey { prefix, resource, item } = parsed;
        if old.is_none() && new.is_none() {
            return Ok(());
        }
        observed.push(change(resource, &item, new.as_ref()));
        batch.entry(prefix).or_default().push(ItemChange { item, old, new });
        Ok(())
    }

    fn publish(&self, revision: i64) {
        self.cache.advance(self.store, revision);
        self.revision.send_replace(revision);
    }

    /// Returns `None` if the key does not belong to an object of this store.
    fn parse(&self, key: &[u8]) -> Option<ParsedKey> {
        let key = std::str::from_utf8(key).ok()?;
        parse_key(key.strip_prefix(self.storage.root().as_str())?)
            .filter(|parsed| self.follows(&parsed.prefix))
    }

    fn follows(&self, storage_prefix: &str) -> bool {
        self.cache.store_of(storage_prefix) == self.store
    }

    fn report_unreadable(&self, parsed: &ParsedKey) {
        let change = change(parsed.resource, &parsed.item, None);
        self.readers.iter().for_each(|reader| reader.observe_unreadable(&change));
    }
}

fn decode(
    key: &Bytes,
    parsed: &ParsedKey,
    stored: &Stored,
    undecrypted: &mut Undecrypted,
) -> Result<Arc<Record>, etcd::CorruptObject> {
    match undecrypted.remove(&(key.clone(), stored.revision)) {
        Some(corrupt) => Err(corrupt),
        None => etcd::decode(key, parsed.resource.map(|resource| &**resource), stored).map(Arc::new),
    }
}

fn request_progress(requests: &mpsc::Sender<pb::WatchRequest>) -> Result<(), Ended> {
    let progress = pb::watch_request::RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
    match requests.try_send(pb::WatchRequest { request_union: Some(progress) }) {
        // If the queue is full, progress was already requested.
        Ok(()) | Err(mpsc::error::TrySendError::Full(_)) => Ok(()),
        Err(mpsc::error::TrySendError::Closed(_)) => {
            Err(Ended::Broken("the store stopped reading requests".to_owned()))
        }
    }
}

fn change(resource: Option<&Arc<Resource>>, item: &str, new: Option<&Arc<Record>>) -> Change {
    let (namespace, name) = item.split_once('/').unwrap_or(("", item));
    let (namespace, name) = (namespace.to_owned(), name.to_owned());
    Change { resource: resource.cloned(), namespace, name, new: new.map(Object::of) }
}

/// Returns the item of a key, if the feed takes it for an object of `stored`.
pub(crate) fn parse_item(storage: &Storage, stored: &Resource, key: &[u8]) -> Option<Arc<str>> {
    let parsed = parse_key(std::str::from_utf8(key).ok()?.strip_prefix(storage.root().as_str())?)?;
    (parsed.prefix == stored.storage_prefix).then_some(parsed.item)
}

/// The parts of a key: `/registry/pods/default/a` has the prefix `pods` and the item `default/a`.
#[derive(Debug)]
struct ParsedKey {
    prefix: Text,
    /// The built-in kind with this prefix.
    resource: Option<&'static Arc<Resource>>,
    item: Arc<str>,
}

/// The prefix of a built-in kind has one or two segments, and the rest must match the kind's scope. Custom objects are
/// under `GROUP/PLURAL`, where the group contains a dot; they are kept even if their CRD is unknown.
fn parse_key(key: &str) -> Option<ParsedKey> {
    let mut ends = key.match_indices('/').map(|(at, _)| at).take(2).collect::<Vec<_>>();
    ends.reverse();
    for end in &ends {
        let (prefix, item) = (key.get(..*end)?, key.get(end + 1..)?);
        let Some(resource) = Catalog::newest().find_storage(prefix) else { continue };
        let segments = if resource.namespaced { 2 } else { 1 };
        let fits = item.split('/').count() == segments && item.split('/').all(|part| !part.is_empty());
        return fits.then(|| ParsedKey {
            prefix: resource.storage_prefix.clone(),
            resource: Some(resource),
            item: Arc::from(item),
        });
    }
    let (prefix, item) = (key.get(..*ends.first()?)?, key.get(ends.first()? + 1..)?);
    let (group, plural) = prefix.split_once('/')?;
    let fits = item.split('/').count() <= 2 && item.split('/').chain([plural]).all(|part| !part.is_empty());
    (fits && group.contains('.')).then(|| ParsedKey {
        prefix: Text::Owned(prefix.to_owned()),
        resource: None,
        item: Arc::from(item),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_names_its_kind_and_item_or_is_not_ours() {
        let parsed = |key: &str| {
            let parsed = parse_key(key)?;
            let kind =
                parsed.resource.map_or(parsed.prefix.to_string(), |resource| resource.plural.to_string());
            Some((kind, parsed.item.to_string()))
        };
        for (key, expected) in [
            ("pods/default/a", Some(("pods", "default/a"))),
            ("minions/n1", Some(("nodes", "n1"))),
            ("services/specs/default/a", Some(("services", "default/a"))),
            ("services/endpoints/default/a", Some(("endpoints", "default/a"))),
            ("pods/default", None),
            ("pods/default/a/b", None),
            ("minions/", None),
            ("nonsense/a/b", None),
            ("health", None),
            ("example.com/widgets/default/a", Some(("example.com/widgets", "default/a"))),
            ("example.com/widgets/a", Some(("example.com/widgets", "a"))),
            ("example.com/widgets", None),
            ("example.com/widgets/a/b/c", None),
            ("example.com//a", None),
            ("ranges/serviceips/a", None),
            ("apiregistration.k8s.io/apiservices/a/b", None),
        ] {
            let expected = expected.map(|(kind, item)| (kind.to_owned(), item.to_owned()));
            assert_eq!(parsed(key), expected, "{key}");
        }
    }
}
