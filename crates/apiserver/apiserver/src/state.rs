//! The layers of a running server. Only the chain and the endpoints see them all; no layer sees this.

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock, Weak};

use aggregation::Aggregation;
use apiconfig::Config;
use apimachinery::Value;
use apimachinery::status::Status;
use apirequest::metrics::Metrics;
use audit::Audit;
use auth::authn::Authenticator;
use auth::authz::Authorizer;
use flowcontrol::FlowControl;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use proxy::Proxies;
use registry::Registry;
use storage::Cacher;
use supervise::Tasks;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::cors::Cors;
use crate::documents::Documents;
use crate::lifecycle::Health;
use crate::own_member::{OwnMember, OwnMemberSlot};
use crate::past::KeyHistory;

/// A running API server; clones share everything.
#[derive(Clone)]
pub struct ApiServer(pub(crate) Arc<Layers>);

pub(crate) struct Layers {
    pub(crate) authenticator: Arc<Authenticator>,
    pub(crate) audit: Audit,
    pub(crate) flow_control: FlowControl,
    pub(crate) cors: Cors,
    pub(crate) metrics: Metrics,
    pub(crate) health: Health,
    pub(crate) health_indicators: monitoring::HealthIndicators,
    pub(crate) documents: Documents,
    pub(crate) registry: Arc<Registry>,
    pub(crate) aggregation: Arc<Aggregation>,
    pub(crate) proxies: Arc<Proxies>,
    pub(crate) tasks: Tasks,
    /// A child of the token given to `start`; cancelled earlier if a listener drains.
    pub(crate) draining: CancellationToken,
    /// Cancelled when they exist.
    pub(crate) system_objects_created: CancellationToken,
    pub(crate) mounted: OnceLock<(&'static str, Handler)>,
    pub(crate) history: OnceLock<Box<dyn KeyHistory>>,
    pub(crate) own_member: OwnMemberSlot,
    /// `Config::advertise_address`, unless `advertise` has replaced it.
    pub(crate) advertised: watch::Sender<Option<IpAddr>>,
    /// Those of closed connections are removed when the list is full.
    pub(crate) client_certificates: Mutex<Vec<Weak<[u8]>>>,
}

/// Answers the requests below a prefix; see [`ApiServer::mount`].
pub type Handler = Box<dyn Fn(MountedRequest) -> BoxFuture<'static, Result<Value, Status>> + Send + Sync>;

/// A request that has been authenticated, and authorized as a non-resource URL.
#[non_exhaustive]
pub struct MountedRequest {
    pub server: ApiServer,
    pub method: http::Method,
    /// Without the prefix.
    pub path: String,
    pub user: String,
    pub groups: Vec<String>,
    /// Null if there is none. The audit log has neither it nor the response.
    pub body: Value,
}

impl ApiServer {
    /// Lets the program around this server answer the paths that begin with `prefix`. Only the first call counts.
    pub fn mount(&self, prefix: &'static str, handler: Handler) {
        self.0.mounted.get_or_init(|| (prefix, handler));
    }

    /// Gives every stored kind the subresource `history`. Only the first call counts.
    pub fn serve_history(&self, store: Box<dyn KeyHistory>) {
        self.0.history.get_or_init(|| store);
    }

    /// Makes `/readyz` and the endpoints of the Service `kubernetes` follow this member. Only the first call counts.
    #[doc(hidden)]
    pub fn set_own_member(&self, member: Box<dyn OwnMember>) {
        self.0.own_member.0.get_or_init(|| member);
    }

    /// Replaces `Config::advertise_address` while the server runs.
    pub fn advertise(&self, address: IpAddr) {
        self.0.advertised.send_replace(Some(address));
    }

    /// The certificate, in DER, that the client of each open connection has shown. It has not been verified.
    pub fn client_certificates(&self) -> Vec<Arc<[u8]>> {
        self.0.client_certificates.lock().iter().filter_map(Weak::upgrade).collect()
    }

    /// Lists the certificate as long as the returned value is kept.
    pub(crate) fn list_client_certificate(&self, der: &[u8]) -> Arc<[u8]> {
        let (certificate, mut listed) = (Arc::from(der), self.0.client_certificates.lock());
        if listed.len() == listed.capacity() {
            listed.retain(|other| other.strong_count() > 0);
            let open = listed.len();
            listed.reserve(open);
        }
        listed.push(Arc::downgrade(&certificate));
        certificate
    }

    /// `host:port` in the URLs that name this server.
    pub(crate) fn external_address(&self) -> String {
        let (config, advertised) = (self.config(), *self.0.advertised.borrow());
        match advertised.filter(|_| config.external_hostname.is_none()) {
            Some(address) => SocketAddr::new(address, config.secure_port).to_string(),
            None => config.external_address(),
        }
    }

    /// Resolves when the system objects exist: APIServices, PriorityClasses, the ServiceCIDR, FlowSchemas.
    pub async fn described(&self) {
        self.0.system_objects_created.cancelled().await;
    }

    /// Whether the server calls the webhook with this `clientConfig` neither at its URL nor at the pods of its Service.
    pub fn bypasses_webhook(&self, client_config: &Value) -> bool {
        let webhooks = self.cacher().webhooks();
        let route =
            outbound::Service::of_client_config(client_config).and_then(|service| webhooks.route(&service));
        webhooks.is_copy() || route.is_some() || webhooks.skips(client_config).is_some()
    }

    /// The local program to which a webhook is routed.
    #[doc(hidden)]
    pub fn find_webhook_route(&self, client_config: &Value) -> Option<SocketAddr> {
        self.cacher().webhooks().find_routed_address(client_config)
    }

    /// Connects to a webhook as admission does, which verifies its certificate. There is no deadline.
    #[doc(hidden)]
    pub async fn probe_webhook(&self, client_config: &Value) -> Result<(), String> {
        let endpoint = self.cacher().webhooks().endpoint(client_config).map_err(|error| error.to_string())?;
        match endpoint.send(http::Request::new(outbound::full_body(""))).await {
            // A webhook need not answer a GET.
            Ok(_) | Err(outbound::Error::Broken { .. }) => Ok(()),
            Err(error) => Err(error.reason()),
        }
    }

    /// Cancelled when the server stops; then long-running responses end.
    pub(crate) fn shutdown(&self) -> &CancellationToken {
        &self.0.draining
    }

    pub(crate) fn config(&self) -> &Config {
        self.0.registry.config()
    }

    pub(crate) fn cacher(&self) -> &Cacher {
        self.0.registry.cacher()
    }

    pub(crate) fn authorizer(&self) -> &Authorizer {
        &self.0.registry.environment().authorizer
    }

    pub(crate) fn authenticator(&self) -> &Authenticator {
        &self.0.authenticator
    }

    pub(crate) fn audit(&self) -> &Audit {
        &self.0.audit
    }

    pub(crate) fn flow_control(&self) -> &FlowControl {
        &self.0.flow_control
    }

    pub(crate) fn cors(&self) -> &Cors {
        &self.0.cors
    }

    pub(crate) fn metrics(&self) -> &Metrics {
        &self.0.metrics
    }

    pub(crate) fn health(&self) -> &Health {
        &self.0.health
    }

    pub(crate) fn documents(&self) -> &Documents {
        &self.0.documents
    }

    pub(crate) fn registry(&self) -> &Registry {
        &self.0.registry
    }

    pub(crate) fn aggregation(&self) -> &Aggregation {
        &self.0.aggregation
    }

    pub(crate) fn proxies(&self) -> &Proxies {
        &self.0.proxies
    }

    pub(crate) fn tasks(&self) -> &Tasks {
        &self.0.tasks
    }
}
