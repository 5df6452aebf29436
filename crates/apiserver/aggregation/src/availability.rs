//! Checks the APIServices of other servers: whether they are available, and which resources they serve.
//!
//! Every API server checks at the interval `PERIOD`, more often after a failure, and writes the condition when it
//! changes. Reasons and texts are upstream's (kube-aggregator pkg/controllers/status/remote).
//! An API that only simulated pods would serve is left out of discovery, so that it blocks neither clients nor
//! the deletion of namespaces.

use std::sync::Arc;
use std::time::Duration;

use apimachinery::status::Status;
use apimachinery::views::apiregistrationv1::{APIService, APIServiceMut, APIServiceSpec};
use apimachinery::views::{View, ViewMut, corev1, metav1};
use apimachinery::{Value, meta};
use apirequest::{User, now_s, response};
use futures_util::{StreamExt, TryFutureExt, stream};
use http::Request;
use http::header::{ACCEPT, HeaderValue};
use outbound::Service;
use registry::{Part, Source, Write, conditions};
use rehearsal::routes::Route;
use storage::object::Object;
use storage::services::{self, Backing};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::forward::{backend, is_remote, resource, set_user};
use crate::remote_apis::{RemoteApis, RemoteVersion};
use crate::{Aggregation, simulated_metrics};

/// Source: upstream resyncs every 30 s.
pub(crate) const PERIOD: Duration = Duration::from_secs(30);
/// Pause between checks of an unavailable service.
const PAUSE: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(5);
const CHECKS_AT_ONCE: usize = 16;
const DOCUMENT_BYTES_MAX: usize = 16 << 20;
/// The reason of the condition if no real server is behind an APIService.
const SIMULATED: &str = "Simulated";

/// The text is the message of the condition `Available`.
#[derive(Debug, thiserror::Error)]
enum Unavailable {
    #[error("service/{} in {:?} is not present", .0.name, .0.namespace)]
    ServiceNotFound(Service),
    #[error("service/{} in {:?} is not listening on port {}", .0.name, .0.namespace, .0.port)]
    ServicePort(Service),
    #[error("cannot find endpointslices for service/{} in {:?}", .0.name, .0.namespace)]
    EndpointsNotFound(Service),
    #[error(
        "endpointslices for service/{} in {:?} have no addresses with port name {port_name:?}",
        .service.name,
        .service.namespace
    )]
    MissingEndpoints { service: Service, port_name: String },
    #[error(transparent)]
    Config(#[from] outbound::ConfigError),
    #[error("failing or missing response from {url}: {source}")]
    Discovery { url: String, source: FetchError },
}

impl Unavailable {
    fn reason(&self) -> &'static str {
        match self {
            Unavailable::ServiceNotFound(_) => "ServiceNotFound",
            Unavailable::ServicePort(_) => "ServicePortError",
            Unavailable::EndpointsNotFound(_) => "EndpointsNotFound",
            Unavailable::MissingEndpoints { .. } => "MissingEndpoints",
            Unavailable::Config(_) | Unavailable::Discovery { .. } => "FailedDiscoveryCheck",
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum FetchError {
    #[error(transparent)]
    Transport(#[from] outbound::BoxError),
    #[error("bad status from {url}: {code}")]
    Status { url: String, code: u16 },
    #[error("timed out waiting for {url}")]
    Timeout { url: String },
}

/// What an available server reports about one version.
struct Discovered {
    resources: Vec<Value>,
    openapi_url: Option<String>,
}

/// Runs until the server stops.
pub async fn run(aggregation: Arc<Aggregation>, shutdown: CancellationToken) {
    let registry = &aggregation.registry;
    let Some(kind) = resource().and_then(|resource| registry.cacher().cache().kind(resource)) else { return };
    let simulated_nodes = registry.cacher().webhooks().simulated_nodes();
    let (mut fresh_until, mut nodes_changes) = (Instant::now(), simulated_nodes.changes());
    loop {
        let (snapshot, mut changes) = registry.cacher().cache().snapshot_and_watch(&kind);
        let remote: Vec<Arc<Object>> = snapshot
            .scan("", None)
            .map(|(_, object)| object.clone())
            .filter(|object| is_remote(object.value()))
            .collect();
        let remote_apis = aggregation.remote_apis();
        // An available service is not checked again only because another one has failed.
        let is_fresh = Instant::now() < fresh_until;
        if !is_fresh {
            fresh_until = Instant::now() + PERIOD;
        }
        let checks = remote.iter().map(|service| {
            let name = meta::of(service.value()).name();
            let old = remote_apis.versions.iter().find(|version| version.object_name() == name).cloned();
            check(&aggregation, service.clone(), old, is_fresh)
        });
        let checks: Vec<_> = checks.collect();
        let checked: Vec<Option<RemoteVersion>> =
            stream::iter(checks).buffer_unordered(CHECKS_AT_ONCE).collect().await;
        let all_available =
            checked.iter().all(|version| version.as_ref().is_some_and(|version| version.available));
        let mut versions: Vec<RemoteVersion> = checked.into_iter().flatten().collect();
        if simulated_nodes.exist()
            && !versions.iter().any(|version| version.object_name() == simulated_metrics::NAME)
        {
            versions.push(simulated_metrics::version());
        }
        publish(&aggregation, versions);
        let pause = if all_available { PERIOD } else { PAUSE };
        tokio::select! {
            () = shutdown.cancelled() => return,
            () = changes.changed(), if all_available => fresh_until = Instant::now(),
            () = aggregation.recheck.notified(), if all_available => fresh_until = Instant::now(),
            _ = nodes_changes.changed() => {}
            () = tokio::time::sleep(pause), if !remote.is_empty() => {}
        }
    }
}

/// Replaces the known APIs only if something has changed, so that cached documents stay valid.
fn publish(aggregation: &Aggregation, versions: Vec<RemoteVersion>) {
    let new = RemoteApis::new(versions);
    aggregation
        .endpoints
        .lock()
        .retain(|name, _| new.versions.iter().any(|version| *name == version.object_name()));
    let mut remote_apis = aggregation.remote_apis.lock();
    if remote_apis.versions != new.versions {
        *remote_apis = Arc::new(new);
    }
}

/// Checks one APIService, and writes its condition if it has changed. `None` if its server is simulated.
async fn check(
    aggregation: &Aggregation,
    service: Arc<Object>,
    old: Option<RemoteVersion>,
    is_fresh: bool,
) -> Option<RemoteVersion> {
    let spec = APIService::of(service.value()).spec();
    let route = aggregation.registry.cacher().webhooks().route(&backend(spec));
    let endpoints = match route {
        Some(Route::To { .. }) => Ok(()),
        _ if route == Some(Route::Skip) || is_simulated(aggregation, service.value()) => {
            report_simulated(aggregation, &service).await;
            return None;
        }
        _ => check_endpoints(aggregation, spec),
    };
    let old = old.filter(|old| !old.is_simulated);
    let discovered = match (endpoints, &old) {
        (Ok(()), Some(old)) if old.available && is_fresh => return Some(old.clone()),
        (Ok(()), _) => discover(aggregation, service.value()).await,
        (Err(error), _) => Err(error),
    };
    let (status, reason, message) = match &discovered {
        Ok(_) => ("True", "Passed", "all checks passed".to_owned()),
        Err(error) => ("False", error.reason(), error.to_string()),
    };
    report(aggregation, &service, status, reason, &message).await;
    let available = discovered.is_ok();
    let stale = Discovered { resources: old.unwrap_or_default().resources, openapi_url: None };
    let Discovered { resources, openapi_url } = discovered.unwrap_or(stale);
    Some(RemoteVersion {
        group: spec.group().to_owned(),
        version: spec.version().to_owned(),
        group_priority: spec.group_priority_minimum(),
        version_priority: spec.version_priority(),
        available,
        is_simulated: false,
        resources,
        openapi_url,
    })
}

fn is_simulated(aggregation: &Aggregation, service: &Value) -> bool {
    let (cacher, service) = (aggregation.registry.cacher(), APIService::of(service));
    let webhooks = cacher.webhooks();
    webhooks.is_copy()
        || webhooks.simulated_nodes().exist()
            && match services::backing(cacher.cache(), &backend(service.spec())) {
                Backing::Simulated(_) => true,
                Backing::Real => false,
                // It stays so when the pods are deleted, which happens first when their namespace is.
                Backing::NoService | Backing::NoEndpoints => {
                    service.status().conditions().iter().any(|condition| condition.reason() == SIMULATED)
                }
            }
}

async fn report_simulated(aggregation: &Aggregation, service: &Object) {
    let Service { namespace, name, .. } = backend(APIService::of(service.value()).spec());
    let (status, message) = match meta::of(service.value()).name() {
        simulated_metrics::NAME => ("True", "the API server reports the usage of simulated pods".to_owned()),
        _ => (
            "False",
            format!(
                "no real pod serves this API, so it is left out of discovery. Send its calls to a program on this \
                 machine with `binnacle route service {namespace}/{name} ADDRESS`"
            ),
        ),
    };
    report(aggregation, service, status, SIMULATED, &message).await;
}

async fn report(aggregation: &Aggregation, service: &Object, status: &str, reason: &str, message: &str) {
    if status != "True" {
        aggregation.metrics.found_unavailable(service, reason);
    }
    if let Err(error) = write_condition(aggregation, service, status, reason, message).await {
        let name = meta::of(service.value()).name();
        tracing::warn!(service = name, %error, "failed to update the APIService status");
    }
}

/// Checks the service and its endpoints in the cache.
fn check_endpoints(aggregation: &Aggregation, spec: APIServiceSpec<'_>) -> Result<(), Unavailable> {
    let (service, cache) = (backend(spec), aggregation.registry.cacher().cache());
    let (namespace, name) = (&service.namespace, &service.name);
    let Some(object) = services::find(cache, namespace, name) else {
        return Err(Unavailable::ServiceNotFound(service));
    };
    if !matches!(corev1::Service::of(object.value()).spec().type_(), "" | "ClusterIP") {
        return Ok(());
    }
    let Some(port_name) = services::port_name(&object, service.port) else {
        return Err(Unavailable::ServicePort(service));
    };
    if services::slices(cache, namespace, name).is_empty() {
        return Err(Unavailable::EndpointsNotFound(service));
    }
    if services::backends(cache, namespace, name, &port_name).is_empty() {
        return Err(Unavailable::MissingEndpoints { service, port_name });
    }
    Ok(())
}

async fn discover(aggregation: &Aggregation, service: &Value) -> Result<Discovered, Unavailable> {
    let spec = APIService::of(service).spec();
    let path = format!("apis/{}/{}", spec.group(), spec.version());
    let (endpoint, absolute) = (aggregation.endpoint(service)?, format!("/{path}"));
    // One failure does not make a server unavailable.
    let list = get(&endpoint, &absolute).or_else(|_| get(&endpoint, &absolute)).await;
    let list = list
        .map_err(|source| Unavailable::Discovery { url: format!("{}/{path}", endpoint.origin()), source })?;
    let resources = metav1::APIResourceList::of(&list).resources().as_slice().to_vec();
    // Older servers have no version 3.
    let openapi = get(&endpoint, "/openapi/v3").await.ok();
    let openapi_url =
        openapi.and_then(|root| Some(root["paths"][&path]["serverRelativeURL"].as_str()?.to_owned()));
    Ok(Discovered { resources, openapi_url })
}

/// Fetches a document as the server itself, which may read everything.
pub(crate) async fn get(endpoint: &outbound::Endpoint, path: &str) -> Result<Value, FetchError> {
    let url = || format!("{}{path}", endpoint.origin());
    let fetch = async {
        let mut request = Request::get(path).body(response::empty()).map_err(outbound::BoxError::from)?;
        request.headers_mut().insert(ACCEPT, HeaderValue::from_static("application/json"));
        let user = User::new("system:kube-aggregator", &["system:masters"]);
        set_user(request.headers_mut(), &user).map_err(|status| outbound::BoxError::from(status.message))?;
        let response = endpoint.send(request).await.map_err(outbound::BoxError::from)?;
        if !response.status().is_success() {
            return Err(FetchError::Status { url: url(), code: response.status().as_u16() });
        }
        let (bytes, _) = outbound::collect(response.into_body(), DOCUMENT_BYTES_MAX).await?;
        // Any response shows that the API is available.
        Ok(serde_json::from_slice(&bytes).unwrap_or_default())
    };
    tokio::time::timeout(TIMEOUT, fetch).await.unwrap_or_else(|_| Err(FetchError::Timeout { url: url() }))
}

async fn write_condition(
    aggregation: &Aggregation,
    service: &Object,
    status: &str,
    reason: &str,
    message: &str,
) -> Result<(), Status> {
    let is_current = APIService::of(service.value()).status().conditions().iter().any(|old| {
        (old.type_(), old.status(), old.reason(), old.message()) == ("Available", status, reason, message)
    });
    if is_current {
        return Ok(());
    }
    let resource = resource().ok_or_else(Status::no_such_resource)?;
    let caller = User::server();
    let write = Write::by_server(&caller, resource, "", "status");
    let mut edit = |current: &Value| {
        let mut new = current.clone();
        let mut view = APIServiceMut::of(&mut new);
        conditions::set(view.status().place().object(), "Available", status, reason, message, now_s());
        Ok(new)
    };
    let name = meta::of(service.value()).name();
    match aggregation.registry.update(&write, name, Part::Status, Source::Patch, &mut edit).await {
        // It was deleted, or another server has written the same condition.
        Err(status) if !matches!(status.code, 404 | 409) => Err(status),
        _ => Ok(()),
    }
}
