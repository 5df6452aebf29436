//! `Cacher`: read access to objects and to the catalog, from the watch cache or from the store. It cannot write.
//!
//! Invariant: a consistent read includes everything that any member acknowledged before it began.
//! Not here: the cached state (watch_cache.rs), calls to the store (etcd.rs).

mod continue_token;
mod read;
mod settle;
mod stores;
mod unreadable;

use std::sync::Arc;

use apiconfig::{Config, ConfigError};
use apimachinery::kinds::{Catalog, Resource};
use apimachinery::status::Status;
use apirequest::User;
use parking_lot::Mutex;
use supervise::Tasks;
use tokio_util::sync::CancellationToken;

pub use read::ListMeta;
pub use stores::{HealthError, Store};

use crate::crd::Crds;
use crate::etcd::Storage;
use crate::feed::Reader;
use crate::object::Object;
use crate::watch_cache::{KindCache, WatchCache};
use crate::webhooks::{SimulatedNodes, Webhooks};

pub struct Cacher {
    config: Arc<Config>,
    storage: Storage,
    cache: Arc<WatchCache>,
    /// The main one first.
    stores: Vec<Store>,
    crds: Arc<Crds>,
    /// The newest catalog without what `--runtime-config` turns off.
    served: Mutex<Option<Arc<Catalog>>>,
    settle: settle::Settle,
    webhooks: Webhooks,
}

pub struct StoreClients {
    pub main: wire::Client,
    /// In the order of `Config::etcd_overrides`.
    pub overrides: Vec<wire::Client>,
}

#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The store did not answer, or the data under the prefix cannot be read.
    #[error("{0}")]
    Store(String),
    #[error("stopped while starting")]
    Stopped,
}

impl Cacher {
    /// Returns after all objects in the store were read. The `Storage` is the only way to write.
    pub async fn open(
        clients: StoreClients,
        config: Arc<Config>,
        mut readers: Vec<Arc<dyn Reader>>,
        tasks: &Tasks,
        shutdown: CancellationToken,
    ) -> Result<(Cacher, Storage), OpenError> {
        let crds = Arc::new(Crds::new(config.builtin_kinds()));
        readers.push(crds.clone());
        let simulated_nodes = Arc::new(SimulatedNodes::default());
        readers.push(simulated_nodes.clone());
        let (storage, cache, stores) = stores::start(clients, &config, readers, tasks, &shutdown).await?;
        let cacher = Cacher {
            webhooks: Webhooks::new(cache.clone(), &config.egress, simulated_nodes),
            config,
            storage: storage.clone(),
            cache,
            stores,
            crds,
            served: Mutex::default(),
            settle: settle::Settle::default(),
        };
        Ok((cacher, storage))
    }

    /// Waits until the cache and the feed's readers have seen everything committed so far. Returns `false` if that took
    /// too long.
    pub async fn settle(&self) -> bool {
        self.settle.wait(self).await
    }

    /// The kinds that are served to `caller`.
    pub fn catalog_for(&self, caller: &User) -> Arc<Catalog> {
        let (all, config) = (self.catalog(), &self.config.runtime_config);
        if caller.is_server || config.is_default() {
            return all;
        }
        let mut served = self.served.lock();
        match &*served {
            Some(known) if known.generation() >= all.generation() => known.clone(),
            _ => served.insert(Arc::new(config.restrict(&all))).clone(),
        }
    }

    /// The store's key of an object.
    pub fn key(&self, stored: &Resource, item: &str) -> String {
        self.storage.key(stored, item)
    }

    pub fn cache(&self) -> &Arc<WatchCache> {
        &self.cache
    }

    /// The current catalog. A request takes it once and uses it until its end.
    pub fn catalog(&self) -> Arc<Catalog> {
        self.crds.catalog()
    }

    pub fn crds(&self) -> &Arc<Crds> {
        &self.crds
    }

    /// Calls the webhooks that are configured by objects.
    pub fn webhooks(&self) -> &Webhooks {
        &self.webhooks
    }

    /// The cache of a stored kind. All served kinds that are stored have one.
    pub fn kind(&self, resource: &Resource) -> Result<Arc<KindCache>, Status> {
        self.cache.kind(resource).ok_or_else(Status::no_such_resource)
    }

    /// An object from the cache.
    pub fn cached(&self, resource: &Resource, item: &str) -> Option<Arc<Object>> {
        self.cache.kind(resource)?.get(item)
    }

    /// Like `cached`, for an object that the request will replace or delete.
    pub fn cached_last(&self, resource: &Resource, item: &str) -> Option<Arc<Object>> {
        self.cache.kind(resource)?.record(item).as_ref().map(Object::last)
    }

    /// An object of the core group from the cache, by the resource's plural name.
    pub fn core_object(&self, plural: &str, item: &str) -> Option<Arc<Object>> {
        self.cached(apimachinery::kinds::find("", "v1", plural)?, item)
    }

    /// Objects of the core group in one namespace, from the cache.
    pub fn core_objects(&self, plural: &str, namespace: &str) -> Vec<Arc<Object>> {
        let kind = apimachinery::kinds::find("", "v1", plural).and_then(|resource| self.cache.kind(resource));
        kind.map(|kind| kind.in_namespace(namespace)).unwrap_or_default()
    }

    /// Lifetime in seconds, for kinds that expire.
    pub fn ttl_s(&self, stored: &Resource) -> Option<i64> {
        ttl_s(stored, self.config.event_ttl_s)
    }
}

fn ttl_s(stored: &Resource, event_ttl_s: i64) -> Option<i64> {
    stored.options().expires.then_some(event_ttl_s)
}
