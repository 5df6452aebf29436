//! Get and list: selects the state to read, and returns one page of it.
//!
//! Not here: the format of continue tokens (continue_token.rs).

use std::sync::Arc;
use std::time::Duration;

use apimachinery::Value;
use apimachinery::kinds::Resource;
use apimachinery::status::Status;
use apirequest::options::{Freshness, ListOptions};
use serde_json::json;
use tokio::time::Instant;

use super::continue_token;
use crate::conversion::{self, unprepared, view, view_record};
use crate::etcd::{self, ReadError, Stored};
use crate::object::Object;
use crate::record::Record;
use crate::selection::Selection;
use crate::watch_cache::{Objects, Snapshot};
use crate::{Cacher, group_resource, item};

/// How long a read waits for a revision that this server has not processed. Source: upstream cacher `blockTimeout`.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);
/// If the feed is further behind, a single object is read from the store.
const LAG_MAX: Duration = Duration::from_millis(20);
/// A namespace with less than this part of a resource's objects is read from the store alone, for each page.
const SMALL_NAMESPACE_DIVISOR: usize = 16;
const EXPIRED_TOKEN: &str = "The provided continue parameter is too old to display a consistent list result. You can start a new list without the continue parameter, or use the continue token in this response to retrieve the remainder of the results. Continuing with the provided token results in an inconsistent list - objects that were created, modified, or deleted between the time the first chunk was returned and now may show up in the list.";

/// The metadata of a list.
#[derive(Debug, Clone, Default)]
pub struct ListMeta {
    pub revision: i64,
    pub continue_token: String,
    pub remaining: Option<i64>,
}

impl ListMeta {
    pub fn to_value(&self) -> Value {
        if self.revision == 0 {
            return json!({}); // nothing of the list is stored
        }
        let mut metadata = json!({"resourceVersion": self.revision.to_string()});
        if !self.continue_token.is_empty() {
            metadata["continue"] = json!(self.continue_token);
        }
        if let Some(remaining) = self.remaining {
            metadata["remainingItemCount"] = json!(remaining);
        }
        metadata
    }
}

impl Cacher {
    /// An object in its stored form; `None` if it does not exist.
    pub async fn find(
        &self,
        resource: &Resource,
        item: &str,
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<Option<Arc<Object>>, Status> {
        let is_cached = match freshness {
            Freshness::Consistent | Freshness::Exact(_) => {
                // Concurrent requests share one read of the store.
                let store = self.store_of(resource);
                let revision = store.revision().await?;
                store.feed.wait(revision, deadline.min(Instant::now() + LAG_MAX)).await
            }
            Freshness::Any => true,
            Freshness::NotOlderThan(revision) => {
                self.catch_up(resource, revision, deadline).await.map(|()| true)?
            }
        };
        if !is_cached {
            return Ok(self.fetch(resource, item).await?.0);
        }
        let (namespace, name) = item.split_once('/').unwrap_or(("", item));
        self.check_readable(resource, namespace, Some(name))?;
        Ok(self.kind(resource)?.get(item))
    }

    /// An object in the version of `resource`, or 404.
    pub async fn get(
        &self,
        resource: &Arc<Resource>,
        namespace: &str,
        name: &str,
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<Arc<Object>, Status> {
        let stored = resource.stored();
        match self.find(stored, &item(namespace, name), freshness, deadline).await? {
            Some(object) => self.show(resource, &object).await,
            None => Err(Status::not_found(group_resource(resource), name)),
        }
    }

    /// An object in the version of `resource`. Unlike `view`, this calls the conversion webhook if necessary.
    pub async fn show(&self, resource: &Arc<Resource>, object: &Arc<Object>) -> Result<Arc<Object>, Status> {
        let missing = conversion::missing(resource, std::iter::once(object));
        conversion::prepare(&self.webhooks, resource, missing).await?;
        Ok(view(resource, object))
    }

    /// Reads from the store (linearizable), and returns the cached object if its version is the same. The revision is
    /// the store's.
    pub async fn fetch(&self, stored: &Resource, item: &str) -> Result<(Option<Arc<Object>>, i64), Status> {
        let (found, revision) = self.storage.get(&self.storage.key(stored, item)).await?;
        let object = found.map(|found| self.adopt(stored, item, found)).transpose()?;
        Ok((object, revision))
    }

    /// Converts a value that was read from the store to an object; reuses the cached one if possible.
    pub fn adopt(&self, stored: &Resource, item: &str, found: Stored) -> Result<Arc<Object>, Status> {
        Ok(Object::of(&self.adopt_record(stored, item, &found)?))
    }

    /// Decrypts and decodes what the store once had under the key of `item`, in the version of `resource`.
    pub async fn show_former(
        &self,
        resource: &Arc<Resource>,
        item: &str,
        Stored { value, revision }: Stored,
    ) -> Result<Arc<Object>, Status> {
        let key = self.key(resource.stored(), item);
        let value = self.storage.decrypt(key.as_bytes(), value).await.map_err(ReadError::from)?;
        self.show(resource, &self.adopt(resource.stored(), item, Stored { value, revision })?).await
    }

    pub fn adopt_record(
        &self,
        stored: &Resource,
        item: &str,
        found: &Stored,
    ) -> Result<Arc<Record>, ReadError> {
        let cached = self.cache.kind(stored).and_then(|kind| kind.record(item));
        if let Some(cached) = cached.filter(|cached| cached.revision() == found.revision) {
            return Ok(cached);
        }
        let builtin = Some(stored).filter(|stored| stored.custom.is_none());
        Ok(Arc::new(etcd::decode(self.storage.key(stored, item).as_bytes(), builtin, found)?))
    }

    /// Waits a short time until this server has processed `revision` of the store of `stored`.
    pub async fn catch_up(&self, stored: &Resource, revision: i64, deadline: Instant) -> Result<(), Status> {
        let feed = &self.store_of(stored).feed;
        let deadline = deadline.min(Instant::now() + CATCH_UP_TIMEOUT);
        if feed.wait(revision, deadline).await {
            return Ok(());
        }
        let current = feed.revision();
        Err(Status::too_large_resource_version(revision.unsigned_abs(), current.unsigned_abs(), 1))
    }

    /// A state that includes everything acknowledged before the call.
    pub async fn consistent(&self, stored: &Resource, deadline: Instant) -> Result<Snapshot, Status> {
        let store = self.store_of(stored);
        let revision = store.revision().await?;
        let kind = self.kind(stored)?;
        if store.feed.wait(revision, deadline.min(Instant::now() + CATCH_UP_TIMEOUT)).await {
            return Ok(self.cache.snapshot(&kind));
        }
        // The feed is behind, so the state is read from the store.
        self.snapshot_from_store(stored, "", 0).await.map_err(Status::from)
    }

    /// Objects of a namespace ("" = all) in the version of `resource`, and the list's metadata.
    pub async fn list(
        &self,
        resource: &Arc<Resource>,
        namespace: &str,
        selection: &Selection,
        options: &ListOptions,
        deadline: Instant,
    ) -> Result<(Vec<Arc<Record>>, ListMeta), Status> {
        let stored = resource.stored();
        if selection.indexed_node(resource).is_some() {
            self.kind(stored)?.index_by_node().await;
        }

        let mut start = None;
        let snapshot = if options.continue_token.is_empty() {
            self.snapshot_for(stored, namespace, options.freshness, deadline).await?
        } else {
            // After the first page, kube-apiserver's token is also relative to a namespace in the field selector.
            let listed = selection.listed_namespace(resource, namespace);
            let (revision, key) = continue_token::decode(&options.continue_token, listed)?;
            let snapshot =
                match revision {
                    None => self.consistent(stored, deadline).await?,
                    Some(revision) => self.exact(stored, namespace, revision, deadline).await.map_err(
                        |status| match status.code {
                            410 => expired_token(namespace, &key),
                            _ => status,
                        },
                    )?,
                };
            start = Some(key);
            snapshot
        };
        self.check_readable(stored, namespace, selection.name())?;
        // Only objects that can be on this page.
        let length = if options.limit > 0 && selection.selects_all() { options.limit } else { usize::MAX };
        let records = snapshot.records(namespace, start.as_deref()).map(|(_, record)| record).take(length);
        let missing = unprepared(resource, records);
        conversion::prepare(&self.webhooks, resource, missing).await?;
        Ok(page(resource, &snapshot, namespace, selection, options.limit, start.as_deref()))
    }

    async fn snapshot_for(
        &self,
        stored: &Resource,
        namespace: &str,
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<Snapshot, Status> {
        match freshness {
            Freshness::Consistent => self.consistent(stored, deadline).await,
            Freshness::Any => Ok(self.cache.snapshot(&*self.kind(stored)?)),
            Freshness::NotOlderThan(revision) => {
                self.catch_up(stored, revision, deadline).await?;
                Ok(self.cache.snapshot(&*self.kind(stored)?))
            }
            Freshness::Exact(revision) => self.exact(stored, namespace, revision, deadline).await,
        }
    }

    /// The state at one revision: from the history if possible, otherwise from the store. It may lack the objects
    /// outside of `namespace`.
    async fn exact(
        &self,
        stored: &Resource,
        namespace: &str,
        revision: i64,
        deadline: Instant,
    ) -> Result<Snapshot, Status> {
        self.catch_up(stored, revision, deadline).await?;
        let kind = self.kind(stored)?;
        // As upstream, a revision expires with the store's compaction, however few changes the history has had since.
        let cached = || match self.storage.has_compacted(stored, revision) {
            true => None,
            false => self.cache.snapshot_at(&kind, revision).ok(),
        };
        if let Some(snapshot) = cached() {
            return Ok(snapshot);
        }
        // Concurrent lists at one revision share the state that the first of them reads.
        let _turn = kind.reading_past.lock().await;
        if let Some(snapshot) = cached() {
            return Ok(snapshot);
        }

        let current = self.cache.snapshot(&kind);
        let is_small =
            current.records(namespace, None).nth(current.objects.len() / SMALL_NAMESPACE_DIVISOR).is_none();
        let part = if is_small { namespace } else { "" };
        let snapshot =
            self.snapshot_from_store(stored, part, revision).await.map_err(|error| match error {
                ReadError::Compacted => Status::expired(format!(
                    "The provided resource version is too old: {revision}, it has been compacted"
                )),
                other => other.into(),
            })?;
        if part.is_empty() {
            kind.pin(&snapshot);
        }
        Ok(snapshot)
    }

    /// Holds one page of stored values at a time. Objects that have not changed since are shared with the cache.
    async fn snapshot_from_store(
        &self,
        stored: &Resource,
        namespace: &str,
        mut revision: i64,
    ) -> Result<Snapshot, ReadError> {
        let prefix = self.storage.resource_prefix(stored);
        let range = self.storage.key(stored, &item(namespace, ""));
        let (mut objects, mut start) = (Objects::new(), None);
        loop {
            let page = self.storage.page(&range, start, revision).await?;
            (start, revision) = (page.next_key(), page.revision);
            for (key, found) in page.rows {
                let Some(item) =
                    key.strip_prefix(prefix.as_bytes()).and_then(|item| std::str::from_utf8(item).ok())
                else {
                    continue;
                };
                objects.insert(Arc::from(item), self.adopt_record(stored, item, &found)?);
            }
            if start.is_none() {
                return Ok(Snapshot { objects, revision });
            }
        }
    }
}

/// At most `limit` matching objects (0 = all) from `start` on.
fn page(
    resource: &Arc<Resource>,
    snapshot: &Snapshot,
    namespace: &str,
    selection: &Selection,
    limit: usize,
    start: Option<&str>,
) -> (Vec<Arc<Record>>, ListMeta) {
    let mut list_meta = ListMeta { revision: snapshot.revision, ..ListMeta::default() };
    let named = selection.name().filter(|_| !resource.namespaced || !namespace.is_empty());
    if let (Some(name), None) = (named, start) {
        let record = snapshot.objects.record(item(namespace, name).as_str());
        let matching = record.filter(|record| selection.selects(resource, record));
        return (matching.map(|record| view_record(resource, record)).into_iter().collect(), list_meta);
    }
    let mut items: Vec<Arc<Record>> = Vec::new();
    let mut last: &str = "";
    let mut scan = snapshot.candidates(namespace, selection.indexed_node(resource), start);
    for (key, record) in scan.by_ref() {
        // As upstream, a full page does not look for another match, so the last page may be empty. Only the pods of a
        // node come from an index there.
        let is_full = limit > 0 && items.len() == limit;
        let is_exact = !is_full || selection.node().is_some();
        if is_exact && !selection.selects(resource, record) {
            continue;
        }
        if is_full {
            list_meta.continue_token =
                continue_token::encode(Some(snapshot.revision), namespace, &format!("{last}\0"));
            if selection.selects_all() {
                list_meta.remaining = i64::try_from(scan.count() + 1).ok();
            }
            break;
        }
        last = key;
        items.push(view_record(resource, record));
    }
    (items, list_meta)
}

/// An error 410 with a token that continues at the current revision.
fn expired_token(namespace: &str, start: &str) -> Status {
    let mut status = Status::expired(EXPIRED_TOKEN);
    status.continue_token = Some(continue_token::encode(None, namespace, start).into_boxed_str());
    status
}
