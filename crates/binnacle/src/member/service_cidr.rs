//! Makes a member follow the service CIDR that its cluster has, which a later flag does not change.
//!
//! The API server's certificate, the cluster DNS address and the settings of joining machines all derive from it.

use std::time::Duration;

use apimachinery::Value;
use apimachinery::cidr::ServiceRanges;
use apimachinery::views::{View as _, corev1, networkingv1};
use kubeclient::{Api, Client};

use super::Plan;

const NAME: &str = "kubernetes";
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Returns `plan` with the stored service CIDR, and with the stored address of the Service `kubernetes`.
pub(super) async fn adopt_stored(plan: &Plan, client: &Client) -> Plan {
    let mut plan = plan.clone();

    if let Some(cidr) = read(client.api("networking.k8s.io", "v1", "servicecidrs")).await {
        let texts: Vec<&str> = networkingv1::ServiceCIDR::of(&cidr).spec().cidrs().iter().collect();
        // The flag still chooses among the stored IP families, and their order.
        if let Ok(stored) = texts.join(",").parse::<ServiceRanges>()
            && !plan.service_ranges.all().iter().all(|range| stored.all().contains(range))
        {
            plan.service_ranges = stored;
        }
    }

    if let Some(service) = read(client.api("", "v1", "services").namespace("default")).await {
        plan.service_address = corev1::Service::of(&service).spec().cluster_ip().parse().ok();
    }
    plan
}

/// Never fails, because a member that exited here would be missing from the quorum that it waits for.
async fn read(api: Api) -> Option<Value> {
    loop {
        let error = match api.get_opt(NAME).await {
            Ok(found) => return found,
            Err(error) => error,
        };
        tracing::warn!(%error, resource = api.plural(), name = NAME, "failed to read an object at startup");
        if !error.is_transient() {
            return None;
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}
