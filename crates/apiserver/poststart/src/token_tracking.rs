//! Records in labels when tokens in Secrets were last used. kube-controller-manager invalidates and deletes tokens that
//! were not used for a year.
//!
//! Invariant: a Secret is written at most once a day for this. Source: pkg/controlplane/controller/legacytokentracking.

use std::sync::Arc;

use apimachinery::status::Status;
use apimachinery::{Value, kinds, meta};
use apirequest::{User, now_s};
use auth::authn::Authenticator;
use auth::authn::last_uses::{LAST_USED, date};
use registry::{Part, Registry, Source, Write};
use serde_json::json;
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

/// The ConfigMap with the start date of this tracking. Tokens in Secrets without a label may have been used before.
const TRACKING: &str = "kube-apiserver-legacy-service-account-token-tracking";

/// Runs until the server stops.
pub async fn run(registry: Arc<Registry>, authenticator: Arc<Authenticator>, shutdown: CancellationToken) {
    let uses = authenticator.service_accounts().last_uses();
    loop {
        let items = tokio::select! {
            () = shutdown.cancelled() => return,
            items = uses.next() => items,
        };
        for item in items {
            // The next use of the token tries again.
            if let Err(error) = label(&registry, &item).await {
                debug!(secret = item, %error, "failed to update the last-used label of the token");
            }
        }
    }
}

/// Writes the start date of the tracking, unless it exists.
pub async fn ensure_config_map(registry: &Registry) {
    let Some(resource) = kinds::find("", "v1", "configmaps") else { return };
    if registry.cacher().cached(resource, &format!("kube-system/{TRACKING}")).is_some() {
        return;
    }
    let caller = User::server();
    let write = Write::by_server(&caller, resource, "kube-system", "");
    let value = json!({
        "apiVersion": "v1", "kind": "ConfigMap",
        "metadata": {"name": TRACKING, "namespace": "kube-system"}, "data": {"since": date(now_s())},
    });
    match registry.create(&write, value).await {
        Err(status) if status.code != 409 => {
            warn!(%status, "failed to create the ConfigMap for legacy token tracking");
        }
        // Also if another server was faster.
        _ => {}
    }
}

async fn label(registry: &Registry, item: &str) -> Result<(), Status> {
    let resource = kinds::find("", "v1", "secrets").ok_or_else(Status::no_such_resource)?;
    let (namespace, name) = item.split_once('/').unwrap_or(("", item));
    let (caller, today) = (User::server(), date(now_s()));
    let write = Write::by_server(&caller, resource, namespace, "");
    let mut edit = |current: &Value| {
        let mut new = current.clone();
        meta::of_mut(&mut new).set_label(LAST_USED, &today);
        Ok(new)
    };
    registry.update(&write, name, Part::Main, Source::Patch, &mut edit).await.map(drop)
}
