//! Writes the routes of Services into a cluster.

use anyhow::{Context as _, Result};
use kubeclient::{Api, Client, Patch};
use rehearsal::routes::{HOLDER, Route};
use serde_json::json;

pub(crate) fn holders(client: &Client) -> Api {
    client.api("admissionregistration.k8s.io", "v1", "validatingwebhookconfigurations")
}

/// `None` removes the route.
pub(crate) async fn set(client: &Client, key: &str, route: Option<Route>) -> Result<()> {
    let holders = holders(client);
    let written = async {
        match holders.create(&json!({"metadata": {"name": HOLDER}})).await {
            Err(error) if !error.is_already_exists() => return Err(error),
            _ => {}
        }
        let patch = json!({"metadata": {"annotations": {key: route.map(|route| route.to_string())}}});
        holders.patch(HOLDER, &Patch::Merge(patch)).await
    };
    written.await.map(drop).context("cannot write the route")
}
