//! The Lease of a simulated node. Not here: when it is renewed (heartbeats.rs).

use std::sync::Arc;

use apimachinery::time;
use kubeclient::{Client, Error, Patch};
use reconciler::Kind;
use serde_json::json;
use tracing::warn;

const NAMESPACE: &str = "kube-node-lease";
/// Duration of a Lease in seconds.
const LEASE_S: u32 = 40;

fn now() -> String {
    time::format_us(jiff::Timestamp::now().as_microsecond())
}

pub(crate) async fn renew_or_warn(client: Client, name: Arc<str>, uid: Arc<str>) {
    let patch = Patch::Merge(json!({"spec": {"renewTime": now()}}));
    let renewed = match Kind::Lease.api_in(&client, NAMESPACE).patch(&name, &patch).await {
        Err(error) if error.is_not_found() => create(&client, &name, &uid).await,
        other => other.map(drop),
    };
    if let Err(error) = renewed {
        warn!(node = &*name, %error, "failed to renew the Lease of a simulated node");
    }
}

/// Unless it exists.
pub(crate) async fn create(client: &Client, name: &str, uid: &str) -> Result<(), Error> {
    let owner = json!({"apiVersion": "v1", "kind": "Node", "name": name, "uid": uid});
    let lease = json!({
        "apiVersion": "coordination.k8s.io/v1",
        "kind": "Lease",
        "metadata": {"name": name, "namespace": NAMESPACE, "ownerReferences": [owner]},
        "spec": {"holderIdentity": name, "leaseDurationSeconds": LEASE_S, "renewTime": now()}});
    match Kind::Lease.api_in(client, NAMESPACE).create_unread(&lease).await {
        Err(error) if error.is_already_exists() => Ok(()),
        other => other,
    }
}
