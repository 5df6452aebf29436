//! `/healthz`, `/livez`, `/readyz`: the checks, `?verbose`, `?exclude=`, and one path per check.
//! `/metrics/slis` has their results.
//!
//! Invariant: the response names each failed check; the reason is only in the log.
//! The names are kube-apiserver's. One of its hooks that has nothing like it in this server has no check.
//! Not here: the store's own health endpoints.

use std::collections::BTreeSet;

use apimachinery::status::{Status, quote};
use apirequest::info::query_pairs;
use apirequest::{Body, response};
use auth::authz::Authorized;
use futures_util::future::join_all;
use http::{Response, StatusCode};
use monitoring::HealthIndicators;
use supervise::Failure;
use tokio::time::Instant;
use tracing::warn;

use crate::ApiServer;
use crate::lifecycle::Phase;
use crate::start::{
    ADDRESS_REPAIR, API_SERVICES, CRDS, FLOW_CONTROL, OWN_SERVICE, PUBLISHED_CAS, TOKEN_USES,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Check {
    /// The response itself shows that the server runs.
    Answers,
    Store,
    StoreReadiness,
    FeedSynced,
    /// The caches are filled, and the default namespaces, roles and Service exist.
    Started,
    /// The same, unless the gate WatchCacheInitializationPostStartHook removes the check.
    CachesFilled,
    /// This task was started. For `/readyz` it must not wait for a restart either.
    Controller(&'static str),
    /// The APIServices, PriorityClasses, FlowSchemas and ServiceCIDR of the system were written.
    SystemObjects,
    Shutdown,
}

const CHECKS: &[(&str, Check)] = &[
    ("ping", Check::Answers),
    ("log", Check::Answers),
    ("etcd", Check::Store),
    ("etcd-readiness", Check::StoreReadiness),
    ("informer-sync", Check::FeedSynced),
    ("poststarthook/start-apiserver-admission-initializer", Check::Started),
    ("poststarthook/generic-apiserver-start-informers", Check::Started),
    ("poststarthook/priority-and-fairness-config-consumer", Check::Controller(FLOW_CONTROL)),
    ("poststarthook/priority-and-fairness-filter", Check::Started),
    ("poststarthook/start-apiextensions-informers", Check::Started),
    ("poststarthook/start-apiextensions-controllers", Check::Controller(CRDS)),
    ("poststarthook/crd-informer-synced", Check::Started),
    ("poststarthook/start-system-namespaces-controller", Check::Started),
    ("poststarthook/start-cluster-authentication-info-controller", Check::Controller(PUBLISHED_CAS)),
    ("poststarthook/storage-readiness", Check::CachesFilled),
    ("poststarthook/start-legacy-token-tracking-controller", Check::Controller(TOKEN_USES)),
    ("poststarthook/start-service-ip-repair-controllers", Check::Controller(ADDRESS_REPAIR)),
    ("poststarthook/rbac/bootstrap-roles", Check::Started),
    ("poststarthook/scheduling/bootstrap-system-priority-classes", Check::SystemObjects),
    ("poststarthook/priority-and-fairness-config-producer", Check::SystemObjects),
    ("poststarthook/bootstrap-controller", Check::Controller(OWN_SERVICE)),
    ("poststarthook/start-kubernetes-service-cidr-controller", Check::SystemObjects),
    ("poststarthook/start-kube-aggregator-informers", Check::Started),
    ("poststarthook/apiservice-status-local-available-controller", Check::Controller(API_SERVICES)),
    ("poststarthook/apiservice-status-remote-available-controller", Check::Controller(API_SERVICES)),
    ("poststarthook/apiservice-registration-controller", Check::Controller(API_SERVICES)),
    ("poststarthook/apiservice-discovery-controller", Check::Controller(API_SERVICES)),
    ("poststarthook/kube-apiserver-autoregistration", Check::SystemObjects),
    ("autoregister-completion", Check::SystemObjects),
    ("poststarthook/apiservice-openapi-controller", Check::Controller(API_SERVICES)),
    ("poststarthook/apiservice-openapiv3-controller", Check::Controller(API_SERVICES)),
    ("shutdown", Check::Shutdown),
];

#[derive(Debug, thiserror::Error)]
enum CheckError {
    #[error(transparent)]
    Task(#[from] Failure),
    #[error(transparent)]
    Feed(#[from] storage::feed::Interrupted),
    #[error(transparent)]
    Configuration(#[from] storage::etcd::ReadError),
    #[error(transparent)]
    Store(#[from] storage::HealthError),
    #[error("{0}")]
    OwnMember(String),
    #[error("not finished")]
    Starting,
    #[error("process is shutting down")]
    Stopping,
}

/// Answers `/healthz`, `/livez`, `/readyz` and `/<endpoint>/<check>`; `None` for any other path.
pub(crate) async fn serve(
    server: &ApiServer,
    request: &Authorized,
) -> Option<Result<Response<Body>, Status>> {
    let (endpoint, check) = split(&request.info().path)?;
    let checks = enabled_checks(server, endpoint)?;
    if !check.is_empty() {
        let (name, check) = checks.into_iter().find(|(name, _)| *name == check)?;
        return Some(Ok(match run(server, endpoint, check, Instant::now()).await {
            Ok(()) => response::text(StatusCode::OK, "ok"),
            Err(why) => {
                warn!(check = name, %why, "health check failed");
                response::text(StatusCode::INTERNAL_SERVER_ERROR, format!("internal server error: {why}\n"))
            }
        }));
    }
    let query = request.parts().uri.query().unwrap_or("");
    let mut response = all(server, endpoint, &checks, query).await;
    if let Some(member) = server.0.own_member.0.get().filter(|_| endpoint == "readyz") {
        member.add_readiness_headers(response.headers_mut());
    }
    Some(Ok(response))
}

pub(crate) fn paths(server: &ApiServer) -> Vec<String> {
    let mut paths = Vec::new();
    for endpoint in HealthIndicators::ENDPOINTS {
        let checks = enabled_checks(server, endpoint).unwrap_or_default();
        paths.push(format!("/{endpoint}"));
        paths.extend(checks.iter().map(|(name, _)| format!("/{endpoint}/{name}")));
    }
    paths
}

/// The page `/metrics/slis`. The checks run first, because no kubelet probes a server that runs outside of a pod.
pub(crate) async fn indicators(server: &ApiServer) -> Vec<u8> {
    let began = Instant::now();
    let mut checks = Vec::new();
    for endpoint in HealthIndicators::ENDPOINTS {
        let enabled = enabled_checks(server, endpoint).unwrap_or_default();
        checks.extend(enabled.into_iter().map(|(name, check)| observe(server, endpoint, name, check, began)));
    }

    // Together, so that a store that does not answer costs one timeout.
    join_all(checks).await;
    server.0.health_indicators.page()
}

async fn observe(
    server: &ApiServer,
    endpoint: &str,
    name: &str,
    check: Check,
    began: Instant,
) -> Result<(), CheckError> {
    let result = run(server, endpoint, check, began).await;
    server.0.health_indicators.observe(endpoint, name, result.is_ok());
    result
}

fn enabled_checks(server: &ApiServer, endpoint: &str) -> Option<Vec<(&'static str, Check)>> {
    let mut checks = checks_of(endpoint)?;
    if !server.config().feature_gates.is_on("WatchCacheInitializationPostStartHook") {
        checks.retain(|(_, check)| *check != Check::CachesFilled);
    }
    Some(checks)
}

fn checks_of(endpoint: &str) -> Option<Vec<(&'static str, Check)>> {
    let is_of_readiness =
        |check| matches!(check, Check::StoreReadiness | Check::FeedSynced | Check::Shutdown);
    match endpoint {
        "healthz" | "livez" => {
            Some(CHECKS.iter().copied().filter(|(_, check)| !is_of_readiness(*check)).collect())
        }
        "readyz" => Some(CHECKS.to_vec()),
        _ => None,
    }
}

/// Answers the same paths before the server has read the store.
pub(crate) fn before_start(path: &str) -> Option<Response<Body>> {
    let (endpoint, wanted) = split(path)?;
    let checks = checks_of(endpoint)?;
    let passes = |check: &Check| matches!(check, Check::Answers | Check::Shutdown);
    if !wanted.is_empty() {
        let (_, check) = checks.iter().find(|(name, _)| *name == wanted)?;
        return Some(match passes(check) {
            true => response::text(StatusCode::OK, "ok"),
            false => {
                let text = "internal server error: the store has not answered yet\n";
                response::text(StatusCode::INTERNAL_SERVER_ERROR, text)
            }
        });
    }
    let line = |(name, check): &(&str, Check)| match passes(check) {
        true => format!("[+]{name} ok\n"),
        false => format!("[-]{name} failed: reason withheld\n"),
    };
    let lines: String = checks.iter().map(line).collect();
    Some(response::text(StatusCode::INTERNAL_SERVER_ERROR, format!("{lines}{endpoint} check failed\n")))
}

fn split(path: &str) -> Option<(&str, &str)> {
    let path = path.strip_prefix('/')?;
    Some(path.split_once('/').unwrap_or((path, "")))
}

async fn all(server: &ApiServer, endpoint: &str, checks: &[(&str, Check)], query: &str) -> Response<Body> {
    let verbose = query_pairs(query).any(|(name, _)| name == "verbose");
    let mut excluded: BTreeSet<String> =
        query_pairs(query).filter(|(name, _)| name == "exclude").map(|(_, value)| value).collect();
    let mut lines = String::new();
    let (began, mut failed) = (Instant::now(), Vec::new());
    for &(name, check) in checks {
        if excluded.remove(name) {
            lines.push_str(&format!("[+]{name} excluded: ok\n"));
            continue;
        }
        match observe(server, endpoint, name, check, began).await {
            Ok(()) => lines.push_str(&format!("[+]{name} ok\n")),
            Err(why) => {
                warn!(check = name, %why, "health check failed");
                lines.push_str(&format!("[-]{name} failed: reason withheld\n"));
                failed.push(name);
            }
        }
    }
    if !excluded.is_empty() {
        let names: Vec<String> = excluded.iter().map(|name| quote(name)).collect();
        lines.push_str(&format!(
            "warn: some health checks cannot be excluded: no matches for {}\n",
            names.join(",")
        ));
    }
    match (failed.is_empty(), verbose) {
        (false, _) => {
            let text = format!("{lines}{endpoint} check failed\n");
            response::text(StatusCode::INTERNAL_SERVER_ERROR, text)
        }
        (true, true) => response::text(StatusCode::OK, format!("{lines}{endpoint} check passed\n")),
        (true, false) => response::text(StatusCode::OK, "ok"),
    }
}

async fn run(server: &ApiServer, endpoint: &str, check: Check, began: Instant) -> Result<(), CheckError> {
    let (phase, config) = (server.health().phase(), server.config());
    match check {
        Check::FeedSynced => {
            server.tasks().check()?;
            server.cacher().check_feeds()?;
            Ok(server.cacher().check_configuration()?)
        }
        Check::Store => Ok(server.cacher().healthy(config.etcd_health_timeout).await?),
        Check::StoreReadiness => {
            server.0.own_member.check_serving().map_err(CheckError::OwnMember)?;
            Ok(server.cacher().healthy(config.etcd_readiness_timeout).await?)
        }
        Check::Started | Check::CachesFilled | Check::Controller(_) if phase == Phase::Starting => {
            Err(CheckError::Starting)
        }
        // A restart of the whole server would not help a task that panics.
        Check::Controller(name) if endpoint == "readyz" => match server.tasks().check() {
            Err(failure @ (Failure::Panicked { task, .. } | Failure::Ended { task })) if task == name => {
                Err(failure.into())
            }
            _ => Ok(()),
        },
        // They are written right after the start, and a client that asks meanwhile should not have to ask again.
        Check::SystemObjects => {
            let written = tokio::time::timeout_at(began + config.etcd_health_timeout, server.described());
            written.await.map_err(|_| CheckError::Starting)
        }
        Check::Shutdown if phase == Phase::Stopping => Err(CheckError::Stopping),
        Check::Answers | Check::Started | Check::CachesFilled | Check::Controller(_) | Check::Shutdown => {
            Ok(())
        }
    }
}
