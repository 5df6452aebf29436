//! The state of every resource at the feed's revision, and its recent events.
//!
//! Invariants:
//! - Events of a resource are in the order of revisions. The state at an earlier revision is computed by undoing later
//!   events, so no snapshots are kept.
//! - The history is limited in events and bytes, and shrinks with age (expiry.rs); a request for older events gets
//!   `TooOld`, and is then served from the store (replay.rs).
//! - A watcher is a position in the history, without a buffer, so a slow one costs nothing and delays no other.
//!   Only watchers in this process hold back writers and the history (followers.rs).
//! - An event costs nothing for the watchers of other objects, namespaces, nodes or labels (scopes.rs).
//! - Locks are held only for short, synchronous sections.
//!
//! Not here: where changes come from (feed.rs).

mod compat;
mod cursor;
pub(crate) mod expiry;
mod followers;
mod frames;
mod metrics;
mod objects;
mod own_writes;
mod scopes;
mod wakes;

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use apimachinery::kinds::{self, Resource, Text};
use parking_lot::{Mutex, MutexGuard, RwLock};
use tokio::time::Instant;

use crate::object::Object;
use crate::record::Record;

pub use cursor::Cursor;
use followers::Followers;
#[doc(hidden)]
pub use metrics::CacheMetrics;
pub use objects::{Change, Objects, Snapshot};
#[doc(hidden)]
pub use scopes::Scope;

/// Limit of events kept per resource.
const HISTORY_EVENTS_MAX: usize = 8_192;
/// Limit of the total size of the objects in these events, per resource.
const HISTORY_BYTES_MAX: usize = 32 << 20;
/// The history grows to so many times its limits for a watcher in this process.
const HISTORY_FACTOR_MAX: usize = 8;
/// Limit of past states that are kept for paged lists, per resource.
const PINNED_STATES_MAX: usize = 16;

/// The history does not contain the requested revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("too old resource version: {wanted} ({oldest})")]
pub struct TooOld {
    pub wanted: i64,
    pub oldest: i64,
}

/// One change of one object.
#[derive(Debug)]
pub struct CacheEvent {
    pub revision: i64,
    pub item: Arc<str>,
    pub old: Option<Arc<Record>>,
    pub new: Option<Arc<Record>>,
    gone: OnceLock<Arc<Record>>,
}

impl CacheEvent {
    pub(crate) fn new(ItemChange { item, old, new }: ItemChange, revision: i64) -> CacheEvent {
        CacheEvent { revision, item, old, new, gone: OnceLock::new() }
    }

    /// The last state, with the revision of this event: the content of a DELETED event. `None` for a creation.
    pub fn gone(&self) -> Option<&Arc<Record>> {
        let old = self.old.as_ref()?;
        Some(self.gone.get_or_init(|| Arc::new(old.at_revision(self.revision))))
    }

    /// Includes what `gone` may allocate.
    pub(crate) fn size_bytes(&self) -> usize {
        let size = |record: &Option<Arc<Record>>| record.as_ref().map_or(0, |record| record.size_bytes());
        size(&self.old) + size(self.new.as_ref().map_or(&self.old, |_| &self.new))
    }
}

/// An object before and after a change; `None` if it did not exist.
#[derive(Debug)]
pub struct ItemChange {
    pub item: Arc<str>,
    pub old: Option<Arc<Record>>,
    pub new: Option<Arc<Record>>,
}

fn is_stored(resource: &Resource) -> bool {
    !resource.strategy.review && !resource.is_computed()
}

pub struct WatchCache {
    /// By storage prefix. Custom kinds are added with their first object or request.
    kinds: RwLock<HashMap<Text, Arc<KindCache>>>,
    /// By store, the main one first: every change up to here has been applied.
    revisions: Vec<AtomicI64>,
    /// Storage prefixes that are not in the main store, with the number of theirs.
    overrides: Vec<(Text, usize)>,
    applying: Mutex<()>,
    /// A prefix without a cache has had no objects since this revision.
    complete_since: AtomicI64,
    frames: frames::Frames,
}

impl WatchCache {
    #[cfg(test)]
    pub(crate) fn new() -> WatchCache {
        WatchCache::with_stores(1, &[])
    }

    /// Creates an empty cache for each stored kind. `placed` are the resources of other stores than number 0.
    pub(crate) fn with_stores(count: usize, placed: &[(&Arc<Resource>, usize)]) -> WatchCache {
        let cache = WatchCache {
            kinds: RwLock::default(),
            revisions: (0..count).map(|_| AtomicI64::new(0)).collect(),
            overrides: placed
                .iter()
                .map(|(resource, store)| (resource.storage_prefix.clone(), *store))
                .collect(),
            applying: Mutex::default(),
            complete_since: AtomicI64::new(i64::MAX),
            frames: frames::Frames::default(),
        };
        kinds::Catalog::newest().resources().iter().for_each(|resource| drop(cache.kind(resource)));
        cache
    }

    pub fn store_of(&self, storage_prefix: &str) -> usize {
        self.overrides.iter().find(|(prefix, _)| prefix == storage_prefix).map_or(0, |(_, store)| *store)
    }

    /// Feeds apply their changes one at a time, so that no reader sees half of a revision.
    pub(crate) fn lock_for_feed(&self) -> MutexGuard<'_, ()> {
        self.applying.lock()
    }

    pub fn frames(&self) -> &frames::Frames {
        &self.frames
    }

    /// `None` for kinds that are not stored.
    pub fn kind(&self, resource: &Resource) -> Option<Arc<KindCache>> {
        is_stored(resource).then(|| self.kind_of(&resource.storage_prefix))
    }

    pub fn kind_of(&self, storage_prefix: &Text) -> Arc<KindCache> {
        if let Some(kind) = self.kinds.read().get(storage_prefix) {
            return kind.clone();
        }
        let mut kinds = self.kinds.write();
        let new = || {
            let empty = KindCache::new(self.complete_since.load(Ordering::Acquire));
            Arc::new(KindCache { store: self.store_of(storage_prefix), ..empty })
        };
        kinds.entry(storage_prefix.clone()).or_insert_with(new).clone()
    }

    pub fn kinds(&self) -> Vec<(Text, Arc<KindCache>)> {
        self.kinds.read().iter().map(|(prefix, kind)| (prefix.clone(), kind.clone())).collect()
    }

    /// Called by the feed after it has read the whole state at `revision`.
    pub(crate) fn begin_at(&self, store: usize, revision: i64) {
        // Kinds that are added later are custom ones, which are all in the main store.
        if store == 0 {
            self.complete_since.store(revision, Ordering::Release);
        }
        self.frames.clear();
    }

    /// Called by the feed when a custom kind was removed. Its cache stays while it contains objects.
    pub(crate) fn forget_empty(&self, storage_prefix: &str) {
        let mut kinds = self.kinds.write();
        if kinds.get(storage_prefix).is_some_and(|kind| kind.objects().is_empty()) {
            kinds.remove(storage_prefix);
            self.complete_since.fetch_max(self.revisions[0].load(Ordering::Acquire), Ordering::AcqRel);
        }
    }

    /// Every change in the store of `kind` up to this revision has been applied.
    pub fn revision(&self, kind: &KindCache) -> i64 {
        self.revisions[kind.store].load(Ordering::Acquire)
    }

    /// Called by the feed after all changes up to `revision` have been applied.
    pub fn advance(&self, store: usize, revision: i64) {
        self.revisions[store].store(revision, Ordering::Release);
    }

    pub fn snapshot(&self, kind: &KindCache) -> Snapshot {
        // Read before the state, which therefore includes all changes up to this revision and possibly later ones of
        // this resource.
        let applied = self.revision(kind);
        let state = kind.state.read();
        Snapshot { objects: state.objects.clone(), revision: applied.max(state.revision) }
    }

    /// The current state, and a cursor that continues directly after it.
    pub fn snapshot_and_watch(&self, kind: &Arc<KindCache>) -> (Snapshot, Cursor) {
        let applied = self.revision(kind);
        let state = kind.state.read();
        let snapshot = Snapshot { objects: state.objects.clone(), revision: applied.max(state.revision) };
        let cursor = Cursor::new(kind, state.next(), snapshot.revision);
        (snapshot, cursor)
    }

    /// The state at `revision`.
    pub(crate) fn snapshot_at(&self, kind: &KindCache, revision: i64) -> Result<Snapshot, TooOld> {
        let applied = self.revision(kind);
        let (mut objects, undone) = {
            let state = kind.state.read();
            if revision >= state.revision && applied.max(state.revision) >= revision {
                return Ok(Snapshot { objects: state.objects.clone(), revision });
            }
            if let Some(pinned) = state.pinned.iter().find(|pinned| pinned.revision == revision) {
                pinned.idle_intervals.store(0, Ordering::Relaxed);
                return Ok(Snapshot { objects: pinned.objects.clone(), revision });
            }
            if revision < state.oldest {
                return Err(TooOld { wanted: revision, oldest: state.oldest });
            }
            let later = state.history.iter().rev().take_while(|event| event.revision > revision);
            (state.objects.clone(), later.cloned().collect::<Vec<_>>())
        };
        // Without the lock, because thousands of events take milliseconds.
        for event in &undone {
            match &event.old {
                Some(old) => objects.insert(event.item.clone(), old.clone()),
                None => objects.remove(&event.item),
            }
        }
        let snapshot = Snapshot { objects, revision };
        kind.pin(&snapshot);
        Ok(snapshot)
    }
}

/// The cache of one resource.
pub struct KindCache {
    store: usize,
    state: RwLock<State>,
    /// Of the watches without a scope.
    wakes: wakes::Wakes,
    own_writes: own_writes::OwnWrites,
    followers: Followers,
    /// Held while the index by node is made.
    indexing: tokio::sync::Mutex<()>,
    /// Held while a past state is read from the store.
    pub(crate) reading_past: tokio::sync::Mutex<()>,
}

struct State {
    objects: Objects,
    /// Revision of the last change of this resource.
    revision: i64,
    history: VecDeque<Arc<CacheEvent>>,
    /// Sequence number of the first event in `history`.
    first: u64,
    /// Sequence number of the first event after the last `reset`.
    reset_at: u64,
    size_bytes: usize,
    /// The history contains every event after this revision.
    oldest: i64,
    pinned: VecDeque<Pinned>,
    scopes: scopes::Scopes,
}

/// A past state, for the next pages of a list.
struct Pinned {
    revision: i64,
    objects: Objects,
    /// Since its last use; see expiry.rs.
    idle_intervals: AtomicUsize,
}

impl State {
    /// The sequence number of the next event.
    fn next(&self) -> u64 {
        self.first + self.history.len() as u64
    }

    /// The sequence number of the first event after `revision`.
    fn find_after(&self, revision: i64) -> Result<u64, TooOld> {
        if revision < self.oldest {
            return Err(TooOld { wanted: revision, oldest: self.oldest });
        }
        Ok(self.first + self.history.partition_point(|event| event.revision <= revision) as u64)
    }

    /// Whether the history is larger than so many times its limits.
    fn exceeds(&self, factor: usize) -> bool {
        self.history.len() > factor * HISTORY_EVENTS_MAX || self.size_bytes > factor * HISTORY_BYTES_MAX
    }

    fn drop_oldest(&mut self) -> Option<Arc<CacheEvent>> {
        let event = self.history.pop_front()?;
        self.first += 1;
        self.size_bytes -= event.size_bytes();
        // If a revision has several events, all of them are removed together.
        self.oldest = event.revision;
        Some(event)
    }
}

impl KindCache {
    /// Creates an empty cache that knows every change after `oldest`; `i64::MAX` until the state was read.
    fn new(oldest: i64) -> KindCache {
        let state = State {
            objects: Objects::new(),
            revision: if oldest == i64::MAX { 0 } else { oldest },
            history: VecDeque::new(),
            first: 0,
            reset_at: 0,
            size_bytes: 0,
            oldest,
            pinned: VecDeque::new(),
            scopes: scopes::Scopes::default(),
        };
        KindCache {
            store: 0,
            state: RwLock::new(state),
            wakes: wakes::Wakes::new(),
            own_writes: own_writes::OwnWrites::default(),
            followers: Followers::default(),
            indexing: tokio::sync::Mutex::default(),
            reading_past: tokio::sync::Mutex::default(),
        }
    }

    pub fn get(&self, item: &str) -> Option<Arc<Object>> {
        self.record(item).as_ref().map(Object::of)
    }

    pub fn record(&self, item: &str) -> Option<Arc<Record>> {
        self.state.read().objects.record(item).cloned()
    }

    /// Costs nothing if there are no objects, which is usual for the kinds that this is called for.
    pub(crate) fn in_namespace(&self, namespace: &str) -> Vec<Arc<Object>> {
        let objects = self.objects();
        if objects.is_empty() || namespace.is_empty() {
            return Vec::new();
        }
        Snapshot { objects, revision: 0 }.scan(namespace, None).map(|(_, object)| object).collect()
    }

    pub fn objects(&self) -> Objects {
        self.state.read().objects.clone()
    }

    /// Call it before a state of pods is taken from which those of one node are wanted. The index is made at the first
    /// call, so a cluster without kubelets does not pay for it.
    #[doc(hidden)]
    pub async fn index_by_node(&self) {
        let is_indexed = || self.state.read().objects.is_indexed_by_node();
        if is_indexed() {
            return;
        }

        let _turn = self.indexing.lock().await;
        if !is_indexed() {
            let earlier = self.objects().indexed_by_node();
            self.state.write().objects.continue_index(&earlier);
        }
    }

    /// Keeps a past state, unless it is already kept.
    pub(crate) fn pin(&self, Snapshot { objects, revision }: &Snapshot) {
        let pinned = &mut self.state.write().pinned;
        if pinned.iter().any(|pinned| pinned.revision == *revision) {
            return;
        }
        if pinned.len() >= PINNED_STATES_MAX {
            pinned.pop_front();
        }
        pinned.push_back(Pinned { revision: *revision, objects: objects.clone(), idle_intervals: 0.into() });
    }

    /// Replaces the whole state after it was read again at `revision`. The events before are unknown.
    pub fn reset(&self, objects: Objects, revision: i64) {
        let mut state = self.state.write();
        state.objects = objects;
        state.revision = revision;
        // Cursors that had not read all events are now before `first` and get `TooOld`.
        state.first += state.history.len() as u64 + 1;
        state.reset_at = state.first;
        state.history.clear();
        state.pinned.clear();
        state.size_bytes = 0;
        state.oldest = revision;

        let next = state.next();
        let mut wakes = vec![self.wakes.clone()];
        state.scopes.mark_all(&mut wakes);
        drop(state);
        wakes.iter().for_each(|each| each.wake(next));
    }

    /// Applies all changes of this resource at one revision.
    pub fn apply(&self, changes: Vec<ItemChange>, revision: i64) {
        let mut wakes = Vec::new();
        let mut state = self.state.write();
        for ItemChange { item, old, new } in changes {
            match &new {
                Some(new) => state.objects.insert(item.clone(), new.clone()),
                None => state.objects.remove(&item),
            }
            let event = CacheEvent { revision, item, old, new, gone: OnceLock::new() };
            state.scopes.mark(&event, state.next(), &mut wakes);
            state.size_bytes += event.size_bytes();
            state.history.push_back(Arc::new(event));
        }
        state.revision = revision;
        while state.exceeds(1) && (state.exceeds(HISTORY_FACTOR_MAX) || !self.followers.need(state.first)) {
            if state.drop_oldest().is_none() {
                break;
            }
        }

        let next = state.next();
        drop(state);
        wakes.iter().chain([&self.wakes]).for_each(|each| each.wake(next));
    }

    /// Call this after a write. It waits a little if a watcher in this process is far behind.
    pub async fn wait_for_followers(&self, deadline: Instant) {
        let next = self.state.read().next();
        self.followers.wait(next, deadline).await;
    }

    /// Continues after `revision`, which may be in the future.
    pub fn watch_from(self: &Arc<KindCache>, revision: i64) -> Result<Cursor, TooOld> {
        Ok(Cursor::new(self, self.state.read().find_after(revision)?, revision))
    }

    /// Like `watch_from`. If the history begins later, it is `Cursor::read` that fails.
    #[doc(hidden)]
    pub fn watch_from_any(self: &Arc<KindCache>, revision: i64) -> Cursor {
        self.watch_from(revision).unwrap_or_else(|_| {
            let mut cursor = Cursor::new(self, self.state.read().next(), revision);
            cursor.seek(revision);
            cursor
        })
    }
}

#[cfg(test)]
mod tests;
