//! Puts the layers together, and starts the server's own controllers.

use std::sync::{Arc, OnceLock};

use aggregation::Aggregation;
use apiconfig::Config;
use apirequest::metrics::Metrics;
use audit::Audit;
use auth::authn::Authenticator;
use auth::authz::Authorizer;
use flowcontrol::FlowControl;
use futures_util::future::LocalBoxFuture;
use poststart::secret_tokens::SecretsWithoutToken;
use proxy::Proxies;
use registry::Registry;
use storage::StoreClients;
use storage::feed::Reader;
use supervise::Tasks;
use tokio_util::sync::CancellationToken;

use crate::cors::Cors;
use crate::documents::Documents;
use crate::lifecycle::Health;
use crate::state::Layers;
use crate::version;
use crate::{ApiServer, StartError, default_objects};

// The tasks that have health checks of their own.
pub(crate) const CRDS: &str = "CRD controller";
pub(crate) const API_SERVICES: &str = "APIService controller";
pub(crate) const PUBLISHED_CAS: &str = "published CAs";
pub(crate) const FLOW_CONTROL: &str = "flow control";
pub(crate) const OWN_SERVICE: &str = "Service kubernetes";
pub(crate) const ADDRESS_REPAIR: &str = "repair of IPAddresses";
pub(crate) const TOKEN_USES: &str = "last uses of tokens";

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
    let config = Arc::new(config);
    let tasks = Tasks::new("API server");
    let metrics = Metrics::default();
    let authenticator = Arc::new(Authenticator::new(&config)?);
    authenticator.service_accounts().connect(&config).await?;
    let audit = Audit::open(&config, metrics.clone(), &tasks)?;
    let authorizer = Arc::new(Authorizer::new(&config, metrics.clone())?);
    let mut readers = authorizer.readers();
    let secrets = Arc::new(SecretsWithoutToken::default());
    readers.push(secrets.clone());
    let flow_control = FlowControl::new(&config, &metrics);
    readers.extend(flow_control.levels().map(|levels| levels as Arc<dyn Reader>));
    let proxies = Arc::new(Proxies::new(&config)?);
    let registry = Registry::open(stores, config.clone(), authorizer, readers, &tasks, shutdown.clone());
    let registry = Arc::new(registry.await?);
    let aggregation = Arc::new(Aggregation::new(registry.clone(), proxies.clone()));

    metrics.register(aggregation.metrics());
    metrics.register(registry.cacher().webhooks().requests().clone());
    metrics.register(storage::watch_cache::CacheMetrics::new(registry.cacher().cache().clone()));
    let version = version::git_version(config.feature_gates.releases());
    metrics.register(monitoring::build_info(&version).expect("the names are valid"));

    let server = ApiServer(Arc::new(Layers {
        flow_control,
        cors: Cors::new(&config)?,
        health: Health::default(),
        health_indicators: monitoring::HealthIndicators::default(),
        documents: Documents::default(),
        authenticator,
        audit,
        metrics,
        aggregation,
        registry,
        proxies,
        tasks,
        draining: shutdown.child_token(),
        system_objects_created: CancellationToken::new(),
        mounted: OnceLock::new(),
        history: OnceLock::new(),
        own_member: Default::default(),
        advertised: tokio::sync::watch::Sender::new(config.advertise_address),
        client_certificates: parking_lot::Mutex::default(),
    }));
    tokio::select! {
        ensured = default_objects::ensure(&server) => ensured?,
        failure = server.tasks().failed() => return Err(StartError::Bootstrap(failure.to_string())),
    }
    start_controllers(&server, secrets);
    server.health().set_started();
    Ok(server)
}

fn start_controllers(server: &ApiServer, secrets: Arc<SecretsWithoutToken>) {
    keep_running(server, CRDS, |server, stop| poststart::crd::run(server.0.registry.clone(), stop));
    keep_running(server, API_SERVICES, |server, stop| {
        aggregation::availability::run(server.0.aggregation.clone(), stop)
    });
    if !server.config().disable_admission_plugins.iter().any(|name| name == "ValidatingAdmissionPolicy") {
        keep_running(server, "type checks of policies", |server, stop| {
            poststart::type_checking::run(server.0.registry.clone(), stop)
        });
    }
    keep_running(server, "default objects", |server, _| default_objects::create_system_objects(server));
    keep_running(server, OWN_SERVICE, |server, stop| async move {
        let mut advertised = server.0.advertised.subscribe();
        loop {
            let address = *advertised.borrow_and_update();
            tokio::select! {
                () = poststart::kubernetes_service::run(server.0.registry.clone(), address, stop.clone()) => return,
                Ok(()) = advertised.changed() => {}
                // The lease of this address expires, and the other servers take it out of the endpoints.
                () = server.0.own_member.wait_until_serving(false) => {
                    if stop.run_until_cancelled(server.0.own_member.wait_until_serving(true)).await.is_none() {
                        return;
                    }
                }
            }
        }
    });
    keep_running(server, ADDRESS_REPAIR, |server, stop| {
        poststart::ip_addresses::run(server.0.registry.clone(), stop)
    });
    keep_running(server, PUBLISHED_CAS, |server, _| default_objects::publish_authentication(server));
    keep_running(server, FLOW_CONTROL, |server, stop| async move {
        let Some(levels) = server.flow_control().levels() else { return };
        server.described().await;
        poststart::flow_schemas::run(server.0.registry.clone(), levels, stop).await;
    });
    keep_running(server, "tokens in Secrets", move |server, stop| {
        let Layers { registry, authenticator, .. } = &*server.0;
        poststart::secret_tokens::run(registry.clone(), authenticator.clone(), secrets.clone(), stop)
    });
    keep_running(server, TOKEN_USES, |server, stop| {
        poststart::token_tracking::run(server.0.registry.clone(), server.0.authenticator.clone(), stop)
    });
}

/// Runs `work` in a task, and again after a panic. Its token is cancelled when the server stops.
fn keep_running<F: Future<Output = ()> + Send + 'static>(
    server: &ApiServer,
    name: &'static str,
    work: impl Fn(ApiServer, CancellationToken) -> F + Send + 'static,
) {
    let shared = server.clone();
    server.tasks().spawn_restarting(name, move || work(shared.clone(), shared.shutdown().clone()));
}
