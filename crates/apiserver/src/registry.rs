//! Reads and writes objects by name: reads use the feed's state or the store, writes are transactions on the store.
//!
//! Invariants: all kinds use the same functions; differences are in the table of kinds and in `strategy`. A consistent
//! read includes everything that any member acknowledged before it began. Every write is conditional on the revision on
//! which it is based.
//! Not here: HTTP (endpoints), the cached state (watch_cache.rs), calls to the store (storage.rs).

mod binding;
mod create;
mod delete;
mod ownership;
mod read;
mod stores;
mod unreadable;
mod update;

use std::sync::Arc;
use std::time::Duration;

use apimachinery::kinds::{Catalog, Resource};
use apimachinery::status::{GroupKind, GroupResource, Status};
use apimachinery::{Value, json, managed_fields};
use outbound::Webhooks;
use supervise::Tasks;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

pub(crate) use delete::{Deleted, check_preconditions};
pub(crate) use read::unprepared;
pub(crate) use update::{Part, Source, Updated};

use crate::admission::Admission;
use crate::audit;
use crate::conversion::Conversions;
use crate::definitions::Definitions;
use crate::feed::Reader;
use crate::object::Object;
use crate::options::WriteOptions;
use crate::proxy::services;
use crate::record::Encoded;
use crate::rules::Rules;
use crate::storage::Storage;
use crate::strategy::{self, addresses::Addresses};
use crate::watch_cache::{KindCache, WatchCache};
use crate::{ApiServer, Config, ConfigError, StartError, StoreClients, User};

/// How long a read waits for a revision that this server has not processed. Source: upstream cacher `blockTimeout`.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);
/// A write is answered after this time even if the feed is behind.
const HEED_TIMEOUT: Duration = Duration::from_secs(1);
/// Attempts of one write if others write concurrently, within the deadline of the request.
const ATTEMPTS_MAX: usize = 64;
/// For writes without a waiting client.
const SERVER_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct Registry {
    storage: Storage,
    cache: Arc<WatchCache>,
    /// The main one first.
    stores: Vec<stores::Store>,
    definitions: Arc<Definitions>,
    admission: Admission,
    addresses: Addresses,
    rules: Rules,
    webhooks: Webhooks,
    event_ttl_s: i64,
    /// Minimum duration of a watch without a timeout.
    watch_life_min: Duration,
}

/// A write with its author, object and options.
pub(crate) struct Write<'a> {
    pub(crate) server: &'a ApiServer,
    pub(crate) caller: &'a User,
    /// The version used by the client; `stored()` is the stored one.
    pub(crate) resource: &'a Arc<Resource>,
    pub(crate) namespace: &'a str,
    pub(crate) subresource: &'a str,
    pub(crate) options: WriteOptions,
    /// The manager that will own the written fields.
    pub(crate) manager: String,
    /// Whether the value is an applied configuration that includes its field owners.
    pub(crate) applies: bool,
    pub(crate) conversions: Conversions,
    pub(crate) deadline: Instant,
    /// The audit record for warnings and annotations; `None` for writes without a request.
    pub(crate) notes: Option<&'a audit::Context>,
}

impl<'a> Write<'a> {
    /// A write by the server itself.
    pub(crate) fn by_server(
        server: &'a ApiServer,
        caller: &'a User,
        resource: &'a Arc<Resource>,
        namespace: &'a str,
        subresource: &'a str,
    ) -> Write<'a> {
        Write {
            server,
            caller,
            resource,
            namespace,
            subresource,
            options: WriteOptions::default(),
            manager: "kube-apiserver".to_owned(),
            applies: false,
            conversions: Conversions::default(),
            deadline: Instant::now() + SERVER_TIMEOUT,
            notes: None,
        }
    }
}

impl Write<'_> {
    pub(crate) fn stored(&self) -> &Arc<Resource> {
        self.resource.stored()
    }

    /// The resource with the effective settings, because versions of a custom kind can differ.
    pub(crate) fn ruled_by(&self) -> &Arc<Resource> {
        if self.resource.custom.is_some() { self.resource } else { self.stored() }
    }

    /// Whether the server itself writes. Some restrictions apply only to clients: the server's endpoints may have
    /// loopback addresses.
    pub(crate) fn is_own(&self) -> bool {
        self.caller.is_server
    }

    pub(crate) fn item(&self, name: &str) -> String {
        item(self.namespace, name)
    }
}

impl Registry {
    /// Returns after all objects in the store were read.
    pub(crate) async fn start(
        clients: StoreClients,
        config: &Config,
        mut readers: Vec<Arc<dyn Reader>>,
        tasks: &Tasks,
        shutdown: CancellationToken,
    ) -> Result<Registry, StartError> {
        let admission = Admission::new(config).map_err(ConfigError::Usage)?;
        let addresses = Addresses::new(config).map_err(StartError::Store)?;
        let definitions = Arc::new(Definitions::new());
        readers.push(definitions.clone());
        readers.extend(admission.readers());
        let (storage, cache, stores) = stores::start(clients, config, readers, tasks, &shutdown).await?;
        Ok(Registry {
            webhooks: Webhooks::new(services::resolver(cache.clone()))
                .through(config.egress.cluster.clone(), config.egress.control_plane.clone()),
            storage,
            cache,
            stores,
            definitions,
            admission,
            addresses,
            rules: Rules::new(),
            event_ttl_s: config.event_ttl_s,
            watch_life_min: config.min_request_timeout,
        })
    }

    pub(crate) fn cache(&self) -> &Arc<WatchCache> {
        &self.cache
    }

    /// The current catalog. A request takes it once and uses it until its end.
    pub(crate) fn catalog(&self) -> Arc<Catalog> {
        self.definitions.catalog()
    }

    pub(crate) fn definitions(&self) -> &Arc<Definitions> {
        &self.definitions
    }

    pub(crate) fn storage(&self) -> &Storage {
        &self.storage
    }

    pub(crate) fn addresses(&self) -> &Addresses {
        &self.addresses
    }

    /// Calls the webhooks that are configured by objects.
    pub(crate) fn webhooks(&self) -> &Webhooks {
        &self.webhooks
    }

    /// Evaluates expressions.
    pub(crate) fn rules(&self) -> &Rules {
        &self.rules
    }

    pub(crate) fn watch_life_min(&self) -> Duration {
        self.watch_life_min
    }

    /// The cache of a stored kind. All served kinds that are stored have one.
    pub(crate) fn kind(&self, resource: &Resource) -> Result<Arc<KindCache>, Status> {
        self.cache.kind(resource).ok_or_else(Status::no_such_resource)
    }

    /// An object from the cache.
    pub(crate) fn cached(&self, resource: &Resource, item: &str) -> Option<Arc<Object>> {
        self.cache.kind(resource)?.get(item)
    }

    /// Like `cached`, for an object that the request will replace or delete.
    fn cached_last(&self, resource: &Resource, item: &str) -> Option<Arc<Object>> {
        self.cache.kind(resource)?.record(item).as_ref().map(Object::last)
    }

    /// An object of the core group from the cache, by the resource's plural name.
    pub(crate) fn core_object(&self, plural: &str, item: &str) -> Option<Arc<Object>> {
        self.cached(apimachinery::kinds::find("", "v1", plural)?, item)
    }

    /// Objects of the core group in one namespace, from the cache.
    pub(crate) fn core_objects(&self, plural: &str, namespace: &str) -> Vec<Arc<Object>> {
        let kind = apimachinery::kinds::find("", "v1", plural).and_then(|resource| self.cache.kind(resource));
        kind.map(|kind| kind.in_namespace(namespace)).unwrap_or_default()
    }

    /// Lets plugins check a body that is not stored itself: a Binding, an Eviction, a TokenRequest.
    pub(crate) async fn admit_body(
        &self,
        write: &Write<'_>,
        name: &str,
        body: &mut Value,
    ) -> Result<(), Status> {
        self.admission.admit_body(self, write, name, body).await
    }

    /// Lets policies and webhooks check a connection to a subresource. `target` is the request's path and query.
    pub(crate) async fn admit_connection(
        &self,
        write: &Write<'_>,
        name: &str,
        target: (&str, &str),
    ) -> Result<(), Status> {
        self.admission.admit_connection(self, write, name, target).await
    }

    /// After a write of an object that affects the checks of other requests, waits until this server has processed it.
    /// So the client's next request is checked against it.
    async fn heed(&self, write: &Write<'_>, revision: i64) {
        if strategy::bounds_others(write.stored()) && !write.is_own() {
            self.store_of(write.stored())
                .feed
                .wait(revision, write.deadline.min(Instant::now() + HEED_TIMEOUT))
                .await;
        }
    }

    /// Lifetime in seconds, for kinds that expire.
    fn ttl_s(&self, stored: &Resource) -> Option<i64> {
        ttl_s(stored, self.event_ttl_s)
    }
}

fn ttl_s(stored: &Resource, event_ttl_s: i64) -> Option<i64> {
    (stored.group.is_empty() && stored.plural == "events").then_some(event_ttl_s)
}

/// `namespace/name`, or `name` for cluster-scoped objects.
pub(crate) fn item(namespace: &str, name: &str) -> String {
    if namespace.is_empty() { name.to_owned() } else { format!("{namespace}/{name}") }
}

pub(crate) fn group_resource(resource: &Resource) -> GroupResource<'_> {
    GroupResource::new(&resource.group, &resource.plural)
}

pub(crate) fn group_kind(resource: &Resource) -> GroupKind<'_> {
    GroupKind::new(&resource.group, &resource.kind)
}

/// Encodes a new value for the store, if it is valid.
fn encode(stored: &Resource, value: &Value) -> Result<Encoded, Status> {
    let encoded = Encoded::of(value);
    strategy::check_size(stored, encoded.text().len())?;
    encoded.check_depth()?;
    Ok(encoded)
}

/// Whether an update changes only the revision.
fn same_content(a: &Value, b: &Value) -> bool {
    let (Some(a_fields), Some(b_fields)) = (a.as_object(), b.as_object()) else { return a == b };
    // Managed fields are compared last, because they may have to be parsed.
    let is_content = |name: &str| !matches!(name, "resourceVersion" | "managedFields");
    let same_field = |name: &str, a: &Value, b: &Value| match (name, a.as_object(), b.as_object()) {
        ("metadata", Some(a), Some(b)) => a.iter().all(|(name, value)| {
            !is_content(name) || b.get(name).is_some_and(|other| json::is_same(value, other))
        }),
        _ => json::is_same(a, b),
    };
    let fields = |metadata: Option<&Value>| {
        let fields = metadata.and_then(Value::as_object).into_iter().flatten();
        fields.filter(|(name, _)| is_content(name)).count()
    };
    a_fields.len() == b_fields.len()
        && fields(a_fields.get("metadata")) == fields(b_fields.get("metadata"))
        && a_fields
            .iter()
            .all(|(name, value)| b_fields.get(name).is_some_and(|other| same_field(name, value, other)))
        && managed_fields::is_same(a, b)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn content_is_everything_but_the_revision() {
        let object = |version: &str, label: &str| json!({"metadata": {"name": "a", "resourceVersion": version, "labels": {"x": label}}, "spec": {}});
        let bare = json!({"metadata": {"name": "a", "labels": {"x": "y"}}, "spec": {}});
        assert!(same_content(&object("1", "y"), &object("2", "y")));
        assert!(same_content(&object("1", "y"), &bare) && same_content(&bare, &object("1", "y")));
        assert!(!same_content(&object("1", "y"), &object("1", "z")));
        let more = json!({"metadata": {"name": "a", "labels": {"x": "y"}, "uid": "u"}, "spec": {}});
        assert!(!same_content(&bare, &more) && !same_content(&more, &bare));
        assert!(!same_content(&bare, &json!({"metadata": {"name": "a", "labels": {"x": "y"}}})));
    }
}
