//! The Node objects of simulated nodes, and their registration.
//!
//! The simulated nodes are `node-1` to `node-N`, and those with the annotation.

use std::collections::HashMap;
use std::time::Duration;

use apimachinery::views::corev1::Node;
use apimachinery::{Value, meta};
use futures_util::stream::{self, StreamExt as _};
use kubeclient::{Client, Error, ListOptions};
use reconciler::prelude::*;
use rehearsal::nodes::{FAILED, VERSION_SUFFIX, is_annotated};
use serde_json::json;
use tracing::warn;

use crate::addresses::{Addresses, Allocator};
use crate::leases;

/// Limit of numbered nodes, and of the nodes of all pools.
pub const NODES_MAX: u32 = 100_000;
/// The annotation with which a kubelet leaves attaching volumes to the controller.
const CONTROLLER_ATTACHES: &str = "volumes.kubernetes.io/controller-managed-attach-detach";
/// Declared features: all, because simulated pods need nothing. Source: component-helpers
/// `nodedeclaredfeatures/features` of 1.36.
const FEATURES: &[&str] = &[
    "GuaranteedQoSPodCPUResize",
    "InPlacePodLevelResourcesVerticalScaling",
    "InPlacePodVerticalScalingInitContainers",
    "RestartAllContainersOnContainerExits",
    "UserNamespacesHostNetworkSupport",
];
pub(crate) const REQUESTS_AT_ONCE: usize = 64;
const PAGE_NODES: u32 = 1000;
const RETRY: Duration = Duration::from_secs(1);

/// Reads all nodes. Returns an allocator that knows their addresses, and by name what `keep` takes from each.
pub(crate) async fn survey<T>(
    client: &Client,
    count: u32,
    keep: impl Fn(Node<'_>) -> T,
) -> Result<(Allocator, HashMap<String, T>), Error> {
    let (mut allocator, mut kept) = (Allocator::new(client, count).await?, HashMap::new());
    let mut options = ListOptions { limit: PAGE_NODES, ..ListOptions::default() };
    loop {
        let page = Kind::Node.api(client).list(&options).await?;
        for node in page.items.iter().map(Node::of) {
            allocator.note(node);
            kept.insert(node.meta().name().to_owned(), keep(node));
        }
        let Some(token) = page.continue_token else { return Ok((allocator, kept)) };
        options.continue_token = token;
    }
}

/// The numbered nodes that do not exist, with their addresses, and the allocator for other nodes.
pub(crate) async fn missing(client: &Client, count: u32) -> (Vec<(u32, Addresses)>, Allocator) {
    let (mut allocator, existing) = loop {
        match survey(client, count, |_| ()).await {
            Ok(surveyed) => break surveyed,
            Err(error) => warn!(%error, "failed to list the nodes and ServiceCIDRs, retrying"),
        }
        tokio::time::sleep(RETRY).await;
    };
    let missing = (1..=count).filter(|number| !existing.contains_key(&name(*number)));
    (missing.map(|number| (number, allocator.allocate(Some(number)))).collect(), allocator)
}

/// Ends when all of them are registered.
pub(crate) async fn register_all(client: Client, missing: Vec<(u32, Addresses)>) {
    let register = move |(number, addresses): (u32, Addresses)| {
        register_with_retries(client.clone(), new_node(&name(number), &addresses, now()))
    };
    stream::iter(missing).for_each_concurrent(REQUESTS_AT_ONCE, register).await;
}

fn name(number: u32) -> String {
    format!("node-{number}")
}

/// The number of a node that this process simulates because of its name.
pub(crate) fn number(count: u32, name: &str) -> Option<u32> {
    let number = name.strip_prefix("node-").filter(|digits| !digits.starts_with(['0', '+']))?.parse().ok()?;
    (1..=count).contains(&number).then_some(number)
}

/// Whether this process acts for the node: it simulates it, and the node has not failed.
pub(crate) fn is_running(count: u32, node: Node<'_>) -> bool {
    (number(count, node.meta().name()).is_some() || is_annotated(node.meta())) && !has_failed(node)
}

pub(crate) fn kubelet_version() -> String {
    format!("{}{VERSION_SUFFIX}", apimachinery::version::git_version())
}

fn has_failed(node: Node<'_>) -> bool {
    let annotated = node.meta().annotation(FAILED).is_some_and(|value| value != "false");
    annotated || node.spec().taints().iter().any(|taint| taint.key() == FAILED)
}

pub(crate) fn node_conditions(now: Now) -> Vec<Value> {
    let rows = [
        ("MemoryPressure", "False", "KubeletHasSufficientMemory", "kubelet has sufficient memory available"),
        ("DiskPressure", "False", "KubeletHasNoDiskPressure", "kubelet has no disk pressure"),
        ("PIDPressure", "False", "KubeletHasSufficientPID", "kubelet has sufficient PID available"),
        ("Ready", "True", "KubeletReady", "simulated node is ready"),
    ];
    let row = |(kind, status, reason, message): (&str, &str, &str, &str)| {
        json!({"type": kind, "status": status, "reason": reason, "message": message,
               "lastHeartbeatTime": now.text(), "lastTransitionTime": now.text()})
    };
    rows.map(row).to_vec()
}

pub(crate) fn new_node(name: &str, addresses: &Addresses, now: Now) -> Value {
    let ranges: Vec<String> = addresses.of_pods.iter().map(ToString::to_string).collect();
    let own = addresses.own.iter().map(|address| json!({"type": "InternalIP", "address": address}));
    let own: Value = own.chain([json!({"type": "Hostname", "address": name})]).collect();
    let amounts = json!({"cpu": "8", "memory": "32Gi", "ephemeral-storage": "100Gi", "pods": "110"});
    json!({
        "apiVersion": "v1",
        "kind": "Node",
        "metadata": {"name": name, "annotations": {CONTROLLER_ATTACHES: "true"}, "labels": {
            "kubernetes.io/hostname": name, "kubernetes.io/os": "linux", "kubernetes.io/arch": "amd64",
            "beta.kubernetes.io/os": "linux", "beta.kubernetes.io/arch": "amd64"}},
        "spec": {"podCIDR": ranges.first(), "podCIDRs": ranges},
        "status": {
            "capacity": amounts,
            "allocatable": amounts,
            "conditions": node_conditions(now),
            "declaredFeatures": FEATURES,
            "addresses": own,
            "nodeInfo": {"architecture": "amd64", "operatingSystem": "linux", "bootID": "", "machineID": "",
                "systemUUID": "", "kernelVersion": "", "osImage": "simulated", "kubeProxyVersion": "",
                "containerRuntimeVersion": "simulated://1", "kubeletVersion": kubelet_version()},
        },
    })
}

async fn register_with_retries(client: Client, node: Value) {
    while let Err(error) = register(&client, &node).await {
        warn!(node = meta::of(&node).name(), %error, "failed to register a simulated node, retrying");
        tokio::time::sleep(RETRY).await;
    }
}

/// Creates the node and its Lease, unless they exist.
pub(crate) async fn register(client: &Client, node: &Value) -> Result<(), Error> {
    match Kind::Node.api(client).create(node).await {
        Ok(created) => leases::create(client, meta::of(&created).name(), meta::of(&created).uid()).await,
        Err(error) if error.is_already_exists() => Ok(()),
        Err(error) => Err(error),
    }
}

pub(crate) fn now() -> Now {
    Now { wall_s: jiff::Timestamp::now().as_second(), ms: 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_fails_on_request() {
        for (node, failed) in [
            (json!({"metadata": {"name": "a"}}), false),
            (json!({"metadata": {"annotations": {FAILED: "true"}}}), true),
            (json!({"metadata": {"annotations": {FAILED: "false"}}}), false),
            (json!({"spec": {"taints": [{"key": FAILED, "effect": "NoSchedule"}]}}), true),
        ] {
            assert_eq!(has_failed(Node::of(&node)), failed, "{node}");
        }
    }
}
