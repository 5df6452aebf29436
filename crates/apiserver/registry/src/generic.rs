//! The registry's parts, and the steps that all writes share.

use std::sync::Arc;
use std::time::Duration;

use admission::{Admission, Attributes, Charge, Environment, Operation};
use apiconfig::{Config, ConfigError};
use apimachinery::kinds::{self, Resource};
use apimachinery::status::Status;
use apimachinery::{Value, json, managed_fields, meta, validate};
use apirequest::User;
use apirequest::blocking::BlockingPool;
use auth::authz::Authorizer;
use futures_util::future::BoxFuture;
use storage::etcd::{Storage, stored_size_bytes};
use storage::feed::Reader;
use storage::record::Encoded;
use storage::{Cacher, OpenError, StoreClients, group_kind, group_resource};
use supervise::Tasks;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::Write;
use crate::rules::Rules;
use crate::strategy::addresses::Addresses;

/// Limit of concurrent evaluations of expressions; others wait.
const EVALUATIONS_MAX: usize = 4;
/// A write is answered after this time even if the feed is behind.
const CACHE_WAIT_TIMEOUT: Duration = Duration::from_secs(1);
/// Attempts of one write if others write concurrently, within the deadline of the request.
pub(crate) const ATTEMPTS_MAX: usize = 64;

pub struct Registry {
    pub(crate) environment: Environment,
    pub(crate) storage: Storage,
    pub(crate) admission: Admission,
    pub(crate) addresses: Addresses,
    pub(crate) rules: Rules,
}

impl Registry {
    /// Returns after all objects in the store were read.
    pub async fn open(
        clients: StoreClients,
        config: Arc<Config>,
        authorizer: Arc<Authorizer>,
        mut readers: Vec<Arc<dyn Reader>>,
        tasks: &Tasks,
        shutdown: CancellationToken,
    ) -> Result<Registry, OpenError> {
        let admission = Admission::new(&config).map_err(|error| ConfigError::Usage(error.to_string()))?;
        let addresses = Addresses::new(config.service_ranges()?, config.service_node_port_range);
        readers.extend(admission.readers());
        let (cacher, storage) = Cacher::open(clients, config.clone(), readers, tasks, shutdown).await?;
        let pool = BlockingPool::new(EVALUATIONS_MAX);
        let rules = Rules::new(pool.clone(), config.feature_gates.releases().min_compatible);
        let environment = Environment { config, cacher: Arc::new(cacher), authorizer, pool };
        Ok(Registry { environment, storage, admission, addresses, rules })
    }

    pub fn environment(&self) -> &Environment {
        &self.environment
    }

    pub fn config(&self) -> &Config {
        &self.environment.config
    }

    pub fn cacher(&self) -> &Cacher {
        &self.environment.cacher
    }

    pub fn storage(&self) -> &Storage {
        &self.storage
    }

    pub fn addresses(&self) -> &Addresses {
        &self.addresses
    }

    pub(crate) async fn admit_other_body(
        &self,
        write: &Write<'_>,
        name: &str,
        body: &mut Value,
    ) -> Result<(), Status> {
        let attributes = self.attributes(write, Operation::Create, name, None);
        self.mutate_new(&attributes, body).await?;
        self.admission.validate(&attributes, body).await.map(drop)
    }

    /// Lets policies and webhooks check a connection to a subresource. `target` is the request's path and query.
    pub async fn admit_connection(
        &self,
        write: &Write<'_>,
        name: &str,
        target: (&str, &str),
    ) -> Result<(), Status> {
        self.admission.admit_connection(&self.attributes(write, Operation::Connect, name, None), target).await
    }

    pub(crate) fn attributes<'a>(
        &'a self,
        write: &'a Write<'_>,
        operation: Operation,
        name: &'a str,
        old: Option<&'a Value>,
    ) -> Attributes<'a> {
        let Write { caller, resource, subresource, namespace, ref options, deadline, notes, .. } = *write;
        let environment = &self.environment;
        Attributes {
            environment,
            caller,
            resource,
            subresource,
            namespace,
            options,
            deadline,
            audit: notes,
            operation,
            name,
            old,
            empty_fields: &write.empty_fields,
        }
    }

    /// Mutating admission of a new object.
    pub(crate) async fn mutate_new(
        &self,
        attributes: &Attributes<'_>,
        value: &mut Value,
    ) -> Result<(), Status> {
        if self.admission.lacks_namespace(attributes)
            && let Err(status) = self.create_namespace(attributes.namespace).await
            && status.code != 409
        {
            return Err(Status::forbidden(
                group_resource(attributes.resource),
                attributes.name,
                status.message,
            ));
        }
        self.admission.mutate(attributes, value).await
    }

    /// Boxed, because the namespace passes through admission itself.
    fn create_namespace<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            let resource = kinds::find("", "v1", "namespaces").ok_or_else(Status::no_such_resource)?;
            let (caller, namespace) = (User::server(), serde_json::json!({"metadata": {"name": name}}));
            // The server's own writes are not validated, but this name comes from a client.
            let errors = validate::create(resource, &namespace);
            if !errors.is_empty() {
                return Err(Status::invalid(group_kind(resource), name, &errors));
            }
            self.create(&Write::by_server(&caller, resource, "", ""), namespace).await.map(drop)
        })
    }

    /// Call this after an object of `stored` was written at `revision` together with `charge`.
    pub(crate) fn record_charge(&self, stored: &Resource, charge: Charge, revision: i64) {
        match self.cacher().cache().store_of(&stored.storage_prefix)
            == self.cacher().cache().store_of("resourcequotas")
        {
            true => charge.committed(revision),
            // The quotas have revisions of another store, so the next write reads them again.
            false => charge.failed(),
        }
    }

    /// After a write of an object that affects the checks of other requests, waits until this server has processed it.
    /// So the client's next request is checked against it. Any write waits a little for watchers that lag.
    pub(crate) async fn wait_for_readers(&self, write: &Write<'_>, revision: i64) {
        if write.stored().options().configures_admission && !write.is_own() {
            self.cacher()
                .store_of(write.stored())
                .feed
                .wait(revision, write.deadline.min(Instant::now() + CACHE_WAIT_TIMEOUT))
                .await;
        }
        if let Some(kind) = self.cacher().cache().kind(write.stored()) {
            // The write is done, so its answer must not come too late.
            kind.wait_for_followers(write.deadline - write.deadline.duration_since(Instant::now()) / 2).await;
        }
    }
}

/// Encodes a new value for the store. As upstream, a too large one loses its managed fields, unless it is applied.
pub(crate) fn encode(write: &Write<'_>, value: &mut Value) -> Result<Encoded, Status> {
    let encoded = Encoded::of(value);
    encoded.check_depth()?;
    match check_size(write.stored(), &encoded) {
        Err(_) if !write.applies && meta::of_mut(value).remove("managedFields") => encode(write, value),
        checked => checked.map(|()| encoded),
    }
}

pub(crate) fn check_size(stored: &Resource, encoded: &Encoded) -> Result<(), Status> {
    let size_bytes = stored_size_bytes(encoded.text());
    let limit = stored.options().size_bytes_max;
    if size_bytes <= limit {
        return Ok(());
    }
    Err(Status::request_entity_too_large(format_args!("the object is {size_bytes} bytes, limit is {limit}")))
}

/// Whether an update changes only the revision, and the times of field managers.
pub(crate) fn same_content(a: &Value, b: &Value) -> bool {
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
        && managed_fields::have_same_owners(a, b)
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
