//! The Kubernetes API server, on top of a store with the etcd v3 protocol.
//!
//! `chain.rs` processes each request, step by step.
//! Invariants: no endpoint runs without an `Authorized`, which only `authz.rs` creates. The body is read only after
//! that. All cached state (objects, RBAC, definitions) comes from one watch on each store and has a known revision.
//! Not here: the store, the types of the kinds (`apimachinery`), scheduling, controllers.

// Steps of a request; chain.rs has their order.
mod audit;
mod authn;
mod authz;
mod chain;
pub mod command;
mod compression;
mod config;
mod cors;
mod egress;
mod fairness;
mod feature_gates;
mod flags;
mod fresh;
mod impersonation;
mod request_info;
mod response;
mod runtime_config;
mod self_signed;
mod server;
mod starting;
mod tls;
mod user;

// Endpoints without the registry.
mod discovery;
mod health;
mod metrics;
mod nonresource;
mod openapi;
mod reviews;
mod version;

// Objects: codecs, admission, registry, storage, feed.
mod admission;
mod aggregation;
mod bootstrap;
mod cluster_policy;
mod compaction;
mod conversion;
mod definitions;
mod encryption;
mod endpoints;
mod feed;
mod negotiate;
mod object;
mod options;
mod proxy;
mod rare;
mod recent;
mod record;
mod registry;
mod remote;
mod render;
mod rules;
mod selection;
mod storage;
mod store_revision;
mod strategy;
mod strict;
mod watch_cache;

// Objects that must exist before the first request.
mod default_objects;

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use http_body_util::combinators::UnsyncBoxBody;
use supervise::Tasks;
use tokio_util::sync::CancellationToken;

pub use config::{
    AuditConfig, AuditRotation, AuditWebhookConfig, AuthorizationConfig, AuthorizationMode, Config,
    ConfigError, FrontProxyConfig, MetricsConfig, NamedKeyPair, OidcConfig, ServingConfig, StoreOverride,
    TokenWebhookConfig, WebhookAuthorizationConfig,
};
pub use egress::Egress;
pub use feature_gates::FeatureGates;
pub use flags::Flags;
pub use runtime_config::RuntimeConfig;
pub use self_signed::SelfSignedError;
pub use server::ServeError;
pub use starting::while_starting;
pub use tls::{TlsError, server_config};
pub use user::User;

pub(crate) use authz::Authorized;
pub(crate) use request_info::RequestInfo;

pub type BoxError = Box<dyn std::error::Error + Send + Sync>;
pub type Body = UnsyncBoxBody<Bytes, BoxError>;

pub struct StoreClients {
    pub main: wire::Client,
    /// In the order of `Config::etcd_overrides`.
    pub overrides: Vec<wire::Client>,
}

/// A running API server; clones share everything.
#[derive(Clone)]
pub struct ApiServer(Arc<Inner>);

struct Inner {
    config: Config,
    authenticator: authn::Authenticator,
    authorizer: authz::Authorizer,
    audit: audit::Audit,
    fairness: fairness::Fairness,
    cors: cors::Cors,
    metrics: metrics::Metrics,
    health: health::Health,
    discovery: discovery::Documents,
    openapi: openapi::Documents,
    served: runtime_config::ServedCatalog,
    registry: registry::Registry,
    aggregation: aggregation::Aggregation,
    proxies: proxy::Proxies,
    tasks: Tasks,
    /// A child of the token given to `start`; cancelled earlier if a listener drains.
    draining: CancellationToken,
    /// Cancelled when the objects that describe the server exist.
    described: CancellationToken,
}

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("cannot prepare calls to other servers: {0}")]
    Outbound(#[from] outbound::ConfigError),
    #[error(transparent)]
    Credentials(#[from] authn::CredentialsError),
    #[error("cannot open the audit log {path}: {source}")]
    AuditLog {
        path: String,
        #[source]
        source: std::io::Error,
    },
    /// The store did not answer, or the data under the prefix cannot be read.
    #[error("the store cannot be read: {0}")]
    Store(String),
    #[error("cannot create the bootstrap objects: {0}")]
    Bootstrap(String),
    #[error("stopped while starting")]
    Stopped,
}

/// Starts the server on `store`. Returns when the feed has caught up and the default objects exist.
pub fn start(
    config: Config,
    store: wire::Client,
    shutdown: CancellationToken,
) -> LocalBoxFuture<'static, Result<ApiServer, StartError>> {
    start_with_stores(config, StoreClients { main: store, overrides: Vec::new() }, shutdown)
}

/// Like `start`, for a configuration with `etcd_overrides`.
pub fn start_with_stores(
    config: Config,
    stores: StoreClients,
    shutdown: CancellationToken,
) -> LocalBoxFuture<'static, Result<ApiServer, StartError>> {
    // Boxed, so that it is compiled once, with this crate.
    Box::pin(start_unboxed(config, stores, shutdown))
}

async fn start_unboxed(
    config: Config,
    stores: StoreClients,
    shutdown: CancellationToken,
) -> Result<ApiServer, StartError> {
    let tasks = Tasks::new("API server");
    let metrics = metrics::Metrics::new();
    let authenticator = authn::Authenticator::new(&config)?;
    authenticator.service_accounts().connect(&config).await?;
    let audit = audit::Audit::open(&config, metrics.clone(), &tasks)?;
    let authorizer = authz::Authorizer::new(&config)?;
    let mut readers = authorizer.readers();
    let secrets = Arc::new(authn::secret_tokens::SecretsWithoutToken::default());
    readers.push(secrets.clone());
    let fairness = fairness::Fairness::new(&config, &metrics);
    readers.extend(fairness.reader());
    let proxies = proxy::Proxies::new(&config)?;
    let registry = registry::Registry::start(stores, &config, readers, &tasks, shutdown.clone()).await?;
    let server = ApiServer(Arc::new(Inner {
        fairness,
        cors: cors::Cors::new(&config)?,
        health: health::Health::default(),
        discovery: discovery::Documents::default(),
        openapi: openapi::Documents::default(),
        served: runtime_config::ServedCatalog::default(),
        authenticator,
        authorizer,
        audit,
        metrics,
        registry,
        aggregation: aggregation::Aggregation::default(),
        proxies,
        tasks,
        draining: shutdown.child_token(),
        described: CancellationToken::new(),
        config,
    }));
    tokio::select! {
        ensured = default_objects::ensure(&server) => ensured?,
        failure = server.tasks().failed() => return Err(StartError::Bootstrap(failure.to_string())),
    }
    server.keep_running("CRD controller", definitions::keeper::run);
    server.keep_running("APIService controller", aggregation::keeper::run);
    server.keep_running("type checks of policies", admission::policies::types::run);
    server.keep_running("default objects", default_objects::describe);
    server.keep_running("published CAs", default_objects::keep_authentication);
    server.keep_running("flow control", fairness::run);
    server
        .keep_running("tokens in Secrets", move |server| authn::secret_tokens::run(server, secrets.clone()));
    server.keep_running("last uses of tokens", authn::last_uses::run);
    server.0.health.set_started();
    Ok(server)
}

impl ApiServer {
    /// Runs `work` in a task, and again after a panic.
    fn keep_running<F>(&self, name: &'static str, work: impl Fn(ApiServer) -> F + Send + 'static)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let server = self.clone();
        self.tasks().spawn_restarting(name, move || work(server.clone()));
    }

    pub(crate) fn tasks(&self) -> &Tasks {
        &self.0.tasks
    }

    pub(crate) fn config(&self) -> &Config {
        &self.0.config
    }

    pub(crate) fn registry(&self) -> &registry::Registry {
        &self.0.registry
    }

    pub(crate) fn authenticator(&self) -> &authn::Authenticator {
        &self.0.authenticator
    }

    pub(crate) fn authorizer(&self) -> &authz::Authorizer {
        &self.0.authorizer
    }

    pub(crate) fn audit(&self) -> &audit::Audit {
        &self.0.audit
    }

    pub(crate) fn fairness(&self) -> &fairness::Fairness {
        &self.0.fairness
    }

    pub(crate) fn cors(&self) -> &cors::Cors {
        &self.0.cors
    }

    pub(crate) fn metrics(&self) -> &metrics::Metrics {
        &self.0.metrics
    }

    pub(crate) fn health(&self) -> &health::Health {
        &self.0.health
    }

    pub(crate) fn discovery(&self) -> &discovery::Documents {
        &self.0.discovery
    }

    pub(crate) fn openapi(&self) -> &openapi::Documents {
        &self.0.openapi
    }

    pub(crate) fn aggregation(&self) -> &aggregation::Aggregation {
        &self.0.aggregation
    }

    pub(crate) fn proxies(&self) -> &proxy::Proxies {
        &self.0.proxies
    }

    /// Resolves when the objects that describe the server were written.
    pub async fn described(&self) {
        self.0.described.cancelled().await;
    }

    /// Cancelled when the server stops; then long-running responses end.
    pub(crate) fn shutdown(&self) -> &CancellationToken {
        &self.0.draining
    }
}
