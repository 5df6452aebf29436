//! Sets the service account of pods (`default` if they name none) and mounts its token.
//!
//! Source: upstream's plugin ServiceAccount. Not here: tokens themselves, and `kube-root-ca.crt`, which a controller
//! creates.

mod secrets;

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use apimachinery::status::Status;
use apimachinery::views::corev1::{Pod, PodMut, PodSpec, PodSpecMut, ServiceAccount};
use apimachinery::views::{View, ViewMut};
use apimachinery::{Value, meta, names};
use auth::pod_references::MIRROR;
use rand::Rng as _;
use serde_json::json;
use storage::item;
use storage::object::Object;
use storage::resources::{PODS, SERVICE_ACCOUNTS};
use tokio::time::Instant;

use crate::{Attributes, Operation};

const DEFAULT: &str = "default";
/// How long a pod waits for the account of its new namespace. Source: upstream plugin serviceaccount (10 tries).
const DEFAULT_TIMEOUT: Duration = Duration::from_millis(1_500);
const ENFORCE: &str = "kubernetes.io/enforce-mountable-secrets";

const MOUNT_PATH: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const VOLUME: &str = "kube-api-access-";
/// An hour, plus seconds by which upstream recognizes tokens of old clients. Source:
/// `WarnOnlyBoundTokenExpirationSeconds`.
const TOKEN_LIFETIME_S: i64 = 3_607;

/// When the plugin acts.
#[derive(Clone, Copy)]
pub(crate) enum When {
    Always,
    /// Under envtest no controller makes the accounts that every pod would need.
    AccountsAreMade,
}

impl When {
    fn holds(self, attributes: &Attributes<'_>, spec: PodSpec<'_>) -> bool {
        let cacher = &attributes.environment.cacher;
        let exists =
            |namespace, name| cacher.core_object("serviceaccounts", &item(namespace, name)).is_some();
        // A controller manager that has just started may make a pod before the first default account.
        let is_controller = attributes.caller.name.starts_with("system:serviceaccount:kube-system:");
        matches!(self, When::Always)
            || exists("kube-system", DEFAULT)
            || is_controller && exists(attributes.namespace, spec.service_account_name())
    }
}

pub(crate) async fn admit(attributes: &Attributes<'_>, when: When, pod: &mut Value) -> Result<(), Status> {
    let spec = Pod::of(pod).spec();
    if !attributes.creates(PODS) || !spec.is_set() || !when.holds(attributes, spec) {
        return Ok(());
    }
    if meta::of(pod).annotation(MIRROR).is_some() {
        return check(attributes, when, pod).await;
    }
    let name =
        Some(spec.service_account_name()).filter(|name| !name.is_empty()).unwrap_or(DEFAULT).to_owned();
    let account = account(attributes, &name).await?;
    let account = ServiceAccount::of(account.value());
    let automounts = spec.automount_service_account_token().or(account.automount_service_account_token());
    let inherits_pull_secrets = spec.image_pull_secrets().is_empty() && account.image_pull_secrets().is_set();
    let mut pod = PodMut::of(pod);
    let mut spec = pod.spec();
    spec.service_account_name().set(name.as_str());
    spec.service_account().set(name);
    if automounts.unwrap_or(true) {
        mount_token(&mut spec, || names::generate_name(VOLUME, |below| rand::rng().random_range(0..below)));
    }
    if inherits_pull_secrets {
        spec.image_pull_secrets().set_json(account.image_pull_secrets().json().clone());
    }
    check_secrets(attributes, spec.view(), account)
}

/// Later plugins and webhooks may have changed the account or the secrets.
pub(crate) async fn check(attributes: &Attributes<'_>, when: When, pod: &Value) -> Result<(), Status> {
    let spec = Pod::of(pod).spec();
    let adds_ephemeral = attributes.is(Operation::Update, PODS, "ephemeralcontainers");
    if !adds_ephemeral && !attributes.creates(PODS) || !when.holds(attributes, spec) {
        return Ok(());
    }
    if !adds_ephemeral && meta::of(pod).annotation(MIRROR).is_some() {
        return secrets::forbidden_in_mirror(spec).map_or(Ok(()), |why| Err(attributes.forbidden(why)));
    }
    let name = spec.service_account_name();
    if name.is_empty() {
        let why =
            format!("no service account specified for pod {}/{}", attributes.namespace, attributes.name);
        return Err(attributes.forbidden(why));
    }
    let account = account(attributes, name).await?;
    check_secrets(attributes, spec, ServiceAccount::of(account.value()))
}

fn check_secrets(
    attributes: &Attributes<'_>,
    spec: PodSpec<'_>,
    account: ServiceAccount<'_>,
) -> Result<(), Status> {
    if !matches!(account.metadata().annotation(ENFORCE), Some("1" | "t" | "T" | "true" | "TRUE" | "True")) {
        return Ok(());
    }
    let only_ephemeral = attributes.operation == Operation::Update;
    match secrets::not_of_account(spec, account, only_ephemeral) {
        None => Ok(()),
        // As upstream, this refusal has the code 500.
        Some(why) if only_ephemeral => Err(Status::unforeseen(why)),
        Some(why) => Err(attributes.forbidden(why)),
    }
}

/// A controller creates the account `default` shortly after its namespace.
async fn account(attributes: &Attributes<'_>, name: &str) -> Result<Arc<Object>, Status> {
    let item = item(attributes.namespace, name);
    if let Some(account) = attributes.look_up(SERVICE_ACCOUNTS, &item).await? {
        return Ok(account);
    }
    if name == DEFAULT {
        let mut revisions = attributes.cacher().store_of(SERVICE_ACCOUNTS.v1()).feed.subscribe();
        let appears = async {
            loop {
                let account = attributes.cached(SERVICE_ACCOUNTS, &item);
                if account.is_some() || revisions.changed().await.is_err() {
                    return account;
                }
            }
        };
        let deadline = attributes.deadline.min(Instant::now() + DEFAULT_TIMEOUT);
        if let Ok(Some(account)) = tokio::time::timeout_at(deadline, appears).await {
            return Ok(account);
        }
    }
    let why = format!(
        "error looking up service account {}/{name}: serviceaccount \"{name}\" not found",
        attributes.namespace
    );
    Err(attributes.forbidden(why))
}

/// The `projected` part of each token volume.
static SOURCES: LazyLock<Value> = LazyLock::new(|| {
    json!({"defaultMode": 0o644, "sources": [
        {"serviceAccountToken": {"expirationSeconds": TOKEN_LIFETIME_S, "path": "token"}},
        {"configMap": {"name": "kube-root-ca.crt", "items": [{"key": "ca.crt", "path": "ca.crt"}]}},
        {"downwardAPI": {"items": [
            {"path": "namespace", "fieldRef": {"apiVersion": "v1", "fieldPath": "metadata.namespace"}}]}},
    ]})
});

/// Containers that already mount something at this path keep it.
fn mount_token(spec: &mut PodSpecMut<'_>, new_name: impl FnOnce() -> String) {
    let mut names = spec.view().volumes().iter().map(|volume| volume.name());
    let known = names.find(|name| name.starts_with(VOLUME)).map(str::to_owned);
    let (exists, name) = (known.is_some(), known.unwrap_or_else(new_name));
    let mut mounted = false;
    for is_init in [true, false] {
        let containers = if is_init { spec.init_containers() } else { spec.containers() };
        for mut container in containers.items() {
            if container.view().volume_mounts().iter().all(|mount| mount.mount_path() != MOUNT_PATH) {
                container
                    .volume_mounts()
                    .push(json!({"name": name, "readOnly": true, "mountPath": MOUNT_PATH}));
                mounted = true;
            }
        }
    }
    if mounted && !exists {
        spec.volumes().push(json!({"name": name})).projected().set_json(SOURCES.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_container_gets_the_token_once() {
        let own = json!([{"name": "own", "mountPath": MOUNT_PATH}]);
        let mut spec = json!({"containers": [{"name": "a"}, {"name": "b", "volumeMounts": own}]});
        mount_token(&mut PodSpecMut::of(&mut spec), || format!("{VOLUME}x"));
        let expected = json!([{"name": "kube-api-access-x", "readOnly": true, "mountPath": MOUNT_PATH}]);
        assert_eq!(spec["containers"][0]["volumeMounts"], expected);
        assert_eq!(spec["containers"][1]["volumeMounts"], own);
        assert_eq!(spec["volumes"][0]["name"], "kube-api-access-x");
        let once = spec.clone();
        mount_token(&mut PodSpecMut::of(&mut spec), || unreachable!("the volume is there"));
        assert_eq!(spec, once);
    }
}
