//! Waits for what the first command of a user needs: system objects such as the PriorityClasses, the default service
//! account, simulated nodes that take pods, and their storage class.
//!
//! Invariant: the wait ends. What makes no progress, as when a webhook refuses it, is given up with a warning.

use std::collections::HashSet;
use std::time::Duration;

use apimachinery::views::{View, corev1};
use apimachinery::{Value, meta};
use kubeclient::{Api, Client, Informer, InformerEvent, InformerOptions};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::Plan;

/// Longer than the Lease of a process that has crashed, which the controllers may have to wait for.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(25);
/// Admission puts it on each new node.
const NOT_READY: &str = "node.kubernetes.io/not-ready";

pub(super) async fn wait(plan: &Plan, api: &apiserver::ApiServer, client: &Client) {
    if timeout(PROGRESS_TIMEOUT, api.described()).await.is_err() {
        warn!("gave up waiting for the system objects at the start");
    }
    if plan.controllers.runs("serviceaccount-controller") {
        let accounts = client.api("", "v1", "serviceaccounts").namespace("default");
        until(accounts, 1, |account| (meta::of(account).name() == "default").then_some(true)).await;
    }
    let removes_taint = plan.controllers.runs("node-lifecycle-controller");
    let takes_pods = |node: &Value| {
        let node = corev1::Node::of(node);
        let is_tainted = node.spec().taints().iter().any(|taint| taint.key() == NOT_READY);
        // A node that a user has made fail stays tainted.
        let is_ready =
            node.status().conditions().iter().any(|it| (it.type_(), it.status()) == ("Ready", "True"));
        simulator::is_simulated(node).then_some(!(removes_taint && is_ready && is_tainted))
    };
    if until(client.api("", "v1", "nodes"), plan.simulated_nodes as usize, takes_pods).await > 0 {
        until(client.api("storage.k8s.io", "v1", "storageclasses"), 1, |_| Some(true)).await;
    }
}

/// Waits until all objects that matter are ready, and they are at least `least`. Returns their number. `is_ready` is
/// `None` for the others.
async fn until(api: Api, least: usize, is_ready: impl Fn(&Value) -> Option<bool>) -> usize {
    let resource = api.plural().to_owned();
    let mut informer = Informer::start(api, InformerOptions::default(), CancellationToken::new());
    let (mut ready, mut awaited, mut is_synced) = (HashSet::new(), HashSet::new(), false);
    let mut deadline = Instant::now() + PROGRESS_TIMEOUT;
    while !is_synced || !awaited.is_empty() || ready.len() < least {
        let (object, state) = match timeout_at(deadline, informer.next()).await {
            Ok(Some(InformerEvent::Applied { object, .. })) => (object.clone(), is_ready(&object)),
            Ok(Some(InformerEvent::Deleted { object })) => (object, None),
            Ok(Some(InformerEvent::Synced)) => {
                is_synced = true;
                continue;
            }
            Ok(None) | Err(_) => {
                warn!(resource, ready = ready.len(), "gave up waiting for objects at the start");
                break;
            }
        };
        let name = meta::of(&object).name().to_owned();
        let was_awaited = awaited.remove(&name);
        let is_news = match state {
            Some(true) => ready.insert(name),
            Some(false) => !ready.contains(&name) && awaited.insert(name) && !was_awaited,
            None => false,
        };
        if is_news {
            deadline = Instant::now() + PROGRESS_TIMEOUT;
        }
    }
    ready.len()
}
