//! Controllers and scheduler on virtual time, in situations that no recorded history has: with a disturbed API server,
//! or with what the histories do not compare.

mod autoscaler_targets;
mod credentials;
mod deleted_node;
mod late_watch;
mod newest_release;
mod refused_binding;
mod unseen_owner;

use std::time::Duration;

use anyhow::Result;
use kubeclient::Client;
use tokio_util::sync::CancellationToken;

/// Starts the named controllers, and waits until they have listed everything.
async fn start_controllers(names: &str, client: Client, stop: CancellationToken) -> Result<()> {
    let config = controllers::Config {
        alone: true,
        controllers: names.parse().map_err(anyhow::Error::msg)?,
        identities: controllers::Identities::Shared,
        root_ca_pem: Some("a certificate".to_owned()),
        ..controllers::Config::default()
    };
    tokio::spawn(controllers::run(client, config, stop));
    tokio::time::sleep(Duration::from_secs(5)).await;
    Ok(())
}
