//! Starts a feed for the main store and for each of `--etcd-servers-overrides`, and checks their health.
//!
//! Invariant: each store has its own feed and its own revisions, so a revision is only compared with those of the
//! store of the same resource.
//! Not here: which store a key is written to (etcd/overrides.rs).

use std::sync::Arc;
use std::time::Duration;

use apiconfig::{Config, ConfigError};
use apimachinery::kinds::Resource;
use apimachinery::status::Status;
use supervise::Tasks;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::etcd::{ReadError, Storage};
use crate::feed::{Feed, Interrupted, Reader};
use crate::replay::{Batch, Replay};
use crate::store_revision::StoreRevision;
use crate::watch_cache::{CacheEvent, Cursor, TooOld, WatchCache, expiry};
use crate::{Cacher, OpenError, StoreClients, compaction};

/// Between attempts to copy objects while a store does not answer.
const COPY_PAUSE: Duration = Duration::from_secs(1);

pub struct Store {
    storage: Storage,
    pub feed: Arc<Feed>,
    revision: StoreRevision,
    replay: Arc<Replay>,
    /// Whether authentication, authorization or admission may depend on its objects.
    affects_requests: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum HealthError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("the store did not answer in time")]
    Timeout,
}

impl Store {
    /// The store's current revision, by a linearizable read that several callers may share.
    pub async fn revision(&self) -> Result<i64, Status> {
        Ok(self.revision.read().await?)
    }

    /// Reads the next events from the store's history, for a cursor whose `read` has failed with `position`, and moves
    /// the cursor past them. An empty result means only that the cursor has moved. Cancel safe.
    #[doc(hidden)]
    pub async fn replay(
        &self,
        stored: &Arc<Resource>,
        cursor: &mut Cursor,
        position: TooOld,
    ) -> Result<Vec<Arc<CacheEvent>>, TooOld> {
        if cursor.has_missed_reset() {
            return Err(position);
        }
        if position.wanted >= position.oldest {
            cursor.seek(position.wanted);
            return Ok(Vec::new());
        }

        // A watch whose selector matches nothing would otherwise go through all segments without a pause.
        tokio::task::yield_now().await;
        let Batch { events, through } = self.replay.read(stored, position).await.ok_or(position)?;
        cursor.seek(through);
        Ok(events)
    }
}

/// The storage for all keys, the cache, and the stores, the main one first. Returns after all objects were read.
pub(super) async fn start(
    clients: StoreClients,
    config: &Config,
    readers: Vec<Arc<dyn Reader>>,
    tasks: &Tasks,
    shutdown: &CancellationToken,
) -> Result<(Storage, Arc<WatchCache>, Vec<Store>), OpenError> {
    if clients.overrides.len() != config.etcd_overrides.len() {
        return Err(ConfigError::Usage("each of `etcd_overrides` needs a client".to_owned()).into());
    }
    let main = Storage::new(clients.main, &config.etcd_prefix).with_format(config);
    let mut storage = main.with_encryption(config).map_err(|error| ConfigError::Usage(error.to_string()))?;
    let mut all = vec![(storage.clone(), true)];
    let mut placed = Vec::new();
    for (client, settings) in clients.overrides.into_iter().zip(&config.etcd_overrides) {
        let resources = settings.stored_resources()?;
        placed.extend(resources.iter().map(|resource| (*resource, all.len())));
        let affects_requests =
            resources.iter().any(|resource| !matches!(&*resource.plural, "events" | "leases"));
        all.push((storage.add_store(client, &resources), affects_requests));
    }
    let cache = Arc::new(WatchCache::with_stores(all.len(), &placed));
    let read = async {
        for (resource, _) in &placed {
            while let Err(error) =
                storage.copy_to_override(resource, super::ttl_s(resource, config.event_ttl_s)).await
            {
                warn!(%error, resource = resource.group_resource(), "waiting for the stores");
                tokio::time::sleep(COPY_PAUSE).await;
            }
        }
        let mut stores = Vec::new();
        for (index, (storage, affects_requests)) in all.into_iter().enumerate() {
            let feed = Feed::new(storage.clone(), index, cache.clone(), readers.clone());
            tasks.spawn_until("feed", shutdown, feed.clone().run(shutdown.clone()));
            tasks.spawn_until(
                "history expiry",
                shutdown,
                expiry::run(cache.clone(), index, shutdown.clone()),
            );
            let (compacted, interval, stop) =
                (storage.clone(), config.etcd_compaction_interval, shutdown.clone());
            tasks.spawn_restarting("compaction", move || {
                compaction::run(compacted.clone(), interval, stop.clone())
            });
            feed.subscribe().wait_for(|revision| *revision > 0).await.map_err(|_| OpenError::Stopped)?;
            let revision = StoreRevision::start(storage.clone(), tasks, shutdown.clone());
            let replay = Replay::start(storage.clone(), feed.clone(), tasks, shutdown);
            stores.push(Store { storage, feed, revision, replay, affects_requests });
        }
        Ok::<_, OpenError>(stores)
    };
    let stores = tokio::select! {
        () = shutdown.cancelled() => return Err(OpenError::Stopped),
        failure = tasks.failed() => return Err(OpenError::Store(failure.to_string())),
        stores = read => stores?,
    };
    Ok((storage, cache, stores))
}

impl Cacher {
    pub fn store_of(&self, resource: &Resource) -> &Store {
        &self.stores[self.cache.store_of(&resource.storage_prefix)]
    }

    pub(crate) fn main_store(&self) -> &Store {
        &self.stores[0]
    }

    pub fn is_in_main_store(&self, resource: &Resource) -> bool {
        self.cache.store_of(&resource.storage_prefix) == 0
    }

    /// Waits for the feeds of those other stores on which the checks of requests depend.
    pub(super) async fn settle_overrides(&self, deadline: Instant) -> Option<()> {
        for store in self.stores.iter().skip(1).filter(|store| store.affects_requests) {
            store.feed.wait(store.revision().await.ok()?, deadline).await.then_some(())?;
        }
        Some(())
    }

    /// Fails while a feed cannot follow its store.
    pub fn check_feeds(&self) -> Result<(), Interrupted> {
        self.stores.iter().try_for_each(|store| store.feed.check())
    }

    /// Whether every store answers a linearizable read in time.
    pub async fn healthy(&self, timeout: Duration) -> Result<(), HealthError> {
        let reads =
            futures_util::future::try_join_all(self.stores.iter().map(|store| store.storage.revision()));
        match tokio::time::timeout(timeout, reads).await {
            Ok(revisions) => revisions.map(drop).map_err(HealthError::from),
            Err(_) => Err(HealthError::Timeout),
        }
    }
}
