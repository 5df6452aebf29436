//! Adds tokens to Secrets of type `kubernetes.io/service-account-token`.
//!
//! Such a token is valid until the Secret, its content or the account is deleted.
//! Invariants: several servers may do this at once; the first token stays. A Secret with a token is not changed. Unlike
//! upstream, a Secret is kept if its account does not exist (yet).
//! Not here: verifying such a token (`crates/apiserver/auth`).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use apimachinery::status::Status;
use apimachinery::views::corev1::{ConfigMap, Secret, SecretMut};
use apimachinery::views::{View, ViewMut};
use apimachinery::{Value, kinds, meta};
use apirequest::User;
use auth::authn::Authenticator;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use parking_lot::Mutex;
use registry::{Part, Registry, Source, Write};
use storage::feed::{Change, Reader};
use storage::item;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use tracing::warn;

const TYPE: &str = "kubernetes.io/service-account-token";
const ACCOUNT: &str = "kubernetes.io/service-account.name";
const ACCOUNT_UID: &str = "kubernetes.io/service-account.uid";
/// Pause after a failure.
const PAUSE: Duration = Duration::from_secs(1);

/// Secrets without a token, updated by the feed.
#[derive(Default)]
pub struct SecretsWithoutToken {
    items: Mutex<BTreeSet<String>>,
    changed: Notify,
}

fn needs_token(secret: &Value) -> bool {
    let secret = Secret::of(secret);
    secret.type_() == TYPE
        && secret.data().get("token").is_none_or(str::is_empty)
        && secret.metadata().deletion_timestamp().is_none()
}

impl Reader for SecretsWithoutToken {
    fn observe(&self, change: &Change) {
        let Some(resource) = change.resource.as_ref().filter(|resource| resource.group.is_empty()) else {
            return;
        };
        let is_there =
            |wanted: fn(&Value) -> bool| change.new.as_ref().is_some_and(|new| wanted(new.value()));
        match &*resource.plural {
            "secrets" => {
                let item = item(&change.namespace, &change.name);
                let mut items = self.items.lock();
                if !is_there(needs_token) {
                    items.remove(&item);
                    return;
                }
                items.insert(item);
            }
            // A Secret waits for this account.
            "serviceaccounts" if is_there(|_| true) && !self.items.lock().is_empty() => {}
            _ => return,
        }
        self.changed.notify_one();
    }
}

/// Runs until the server stops.
pub async fn run(
    registry: Arc<Registry>,
    authenticator: Arc<Authenticator>,
    pending: Arc<SecretsWithoutToken>,
    shutdown: CancellationToken,
) {
    loop {
        let items: Vec<String> = pending.items.lock().iter().cloned().collect();
        let mut retry = false;
        for item in items {
            if let Err(error) = populate(&registry, &authenticator, &item).await {
                // Another client has changed the Secret first; its event will arrive.
                let is_superseded = matches!(error.code, 404 | 409);
                if !is_superseded {
                    warn!(secret = item, %error, "failed to populate the token Secret, retrying");
                }
                retry |= !is_superseded;
            }
        }
        tokio::select! {
            () = shutdown.cancelled() => return,
            () = pending.changed.notified() => {}
            () = tokio::time::sleep(PAUSE), if retry => {}
        }
    }
}

async fn populate(registry: &Registry, authenticator: &Authenticator, item: &str) -> Result<(), Status> {
    let Some(secret) = registry.cacher().core_object("secrets", item) else { return Ok(()) };
    let (namespace, name) = item.split_once('/').unwrap_or(("", item));
    let account = meta::of(secret.value()).annotation(ACCOUNT).unwrap_or_default();
    let Some(found) = registry.cacher().core_object("serviceaccounts", &format!("{namespace}/{account}"))
    else {
        return Ok(());
    };
    let uid = meta::of(found.value()).uid().to_owned();
    let wanted_uid = meta::of(secret.value()).annotation(ACCOUNT_UID);
    if wanted_uid.is_some_and(|wanted| !wanted.is_empty() && wanted != uid) {
        return Ok(());
    }
    let tokens = authenticator.service_accounts();
    let Some(token) = tokens.issue_for_secret(namespace, account, &uid, name) else { return Ok(()) };
    let token = token.map_err(Status::internal)?;
    let ca = registry.cacher().core_object("configmaps", &format!("{namespace}/kube-root-ca.crt"));
    let ca = ca.and_then(|map| ConfigMap::of(map.value()).data().get("ca.crt").map(str::to_owned));
    let resource = kinds::find("", "v1", "secrets").ok_or_else(Status::no_such_resource)?;
    let caller = User::server();
    let write = Write::by_server(&caller, resource, namespace, "");
    let mut edit = |current: &Value| {
        let mut new = current.clone();
        if needs_token(current) {
            let mut secret = SecretMut::of(&mut new);
            secret.data().insert("token", STANDARD.encode(&token));
            if Secret::of(current).data().get("namespace").is_none_or(str::is_empty) {
                secret.data().insert("namespace", STANDARD.encode(namespace));
            }
            if let Some(ca) = &ca {
                secret.data().insert("ca.crt", STANDARD.encode(ca));
            }
            secret.metadata().set_annotation(ACCOUNT_UID, &uid);
        }
        Ok(new)
    };
    registry.update(&write, name, Part::Main, Source::Patch, &mut edit).await.map(drop)
}
