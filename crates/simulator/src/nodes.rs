//! The Node objects and the Leases of simulated nodes.
//!
//! Invariants: the `kubeletVersion` of a simulated node ends in `-simulated`. A failed node does not renew its Lease.

use std::sync::Arc;
use std::time::Duration;

use apimachinery::views::corev1::{Node, NodeMut};
use apimachinery::{Value, meta, time};
use futures_util::stream::{self, StreamExt as _};
use kubeclient::{Client, Error, Patch};
use reconciler::prelude::*;
use serde_json::json;
use tracing::warn;

use crate::addresses::{Addresses, ServiceNetwork};

/// An annotation of a node, or the key of a taint, that makes a simulated node fail until it is removed.
const FAILED: &str = "simulation.binnacle.dev/failed";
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
/// Duration of a Lease in seconds.
const LEASE_S: u32 = 40;
/// Number of nodes whose Leases are renewed together, so that the store writes them with few syncs.
const BATCH: u16 = 250;
/// With more nodes, Leases are renewed half as often.
const FREQUENT_MAX: u16 = 100;
const REQUESTS_AT_ONCE: usize = 32;
const RETRY: Duration = Duration::from_secs(1);

/// Renews the Leases. Keys are numbers of batches.
pub(crate) struct Heartbeats {
    pub(crate) count: u16,
}

impl Controller for Heartbeats {
    fn name(&self) -> &'static str {
        "simulated-heartbeats"
    }

    fn watches(&self) -> &'static [Kind] {
        &[Kind::Node]
    }

    fn affected(&mut self, _: &Cache, change: &Change<'_>, keys: &mut Vec<Key>) {
        // The first node of a batch starts its timer, which then repeats.
        if change.old.is_none()
            && let Some(number) = number(self.count, change.meta().name())
        {
            keys.push(Key::new("", &(number / BATCH).to_string()));
        }
    }

    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan {
        plan_heartbeats(self.count, context, key)
    }
}

/// Ends when all nodes are registered.
pub(crate) async fn register_all(client: Client, count: u16) {
    let services = loop {
        match ServiceNetwork::read(&client).await {
            Ok(services) => break services,
            Err(error) => warn!(%error, "failed to list the ServiceCIDRs, retrying"),
        }
        tokio::time::sleep(RETRY).await;
    };
    let register = |number| register_with_retries(client.clone(), number, services.addresses(number));
    let work: Vec<_> = (1..=count).map(register).collect();
    stream::iter(work).buffer_unordered(REQUESTS_AT_ONCE).collect::<()>().await;
}

fn name(number: u16) -> String {
    format!("node-{number}")
}

/// The number of a node that this process simulates.
pub(crate) fn number(count: u16, name: &str) -> Option<u16> {
    let number = name.strip_prefix("node-")?.parse().ok()?;
    (1..=count).contains(&number).then_some(number)
}

fn kubelet_version() -> String {
    format!("{}-simulated", apimachinery::version::git_version())
}

pub fn is_simulated(node: Node<'_>) -> bool {
    node.status().node_info().kubelet_version().ends_with("-simulated")
}

pub(crate) fn has_failed(node: Node<'_>) -> bool {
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

async fn register_with_retries(client: Client, number: u16, addresses: Addresses) {
    while let Err(error) = register(&client, number, &addresses).await {
        warn!(node = name(number), %error, "failed to register a simulated node, retrying");
        tokio::time::sleep(RETRY).await;
    }
}

async fn register(client: &Client, number: u16, addresses: &Addresses) -> Result<(), Error> {
    let (name, now) = (name(number), now());
    let ranges: Vec<String> = addresses.of_pods.iter().map(ToString::to_string).collect();
    let own = addresses.own.iter().map(|address| json!({"type": "InternalIP", "address": address}));
    let own: Value = own.chain([json!({"type": "Hostname", "address": name})]).collect();
    let amounts = json!({"cpu": "8", "memory": "32Gi", "ephemeral-storage": "100Gi", "pods": "110"});
    let node = json!({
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
    });
    let nodes = Kind::Node.api(client);
    let known = match nodes.create(&node).await {
        Err(error) if error.is_already_exists() => nodes.get(&name).await?,
        other => other?,
    };
    let known = Node::of(&known);
    if is_simulated(known) && known.status().node_info().kubelet_version() != kubelet_version() {
        let upgraded = json!({"status": {"nodeInfo": {"kubeletVersion": kubelet_version()}}});
        nodes.patch_status(&name, &Patch::Merge(upgraded)).await?;
    }
    if !has_failed(known) {
        if known.spec().pod_cidr().is_empty() {
            nodes.patch(&name, &Patch::Merge(json!({"spec": Node::of(&node).spec().json()}))).await?;
        }
        if !known.is_true("Ready")
            || known.status().addresses().len() < 2
            || known.status().declared_features().len() < FEATURES.len()
        {
            let mut patch = json!({"status": Node::of(&node).status().json()});
            if known.status().addresses().len() >= 2 {
                NodeMut::of(&mut patch).status().addresses().remove();
            }
            nodes.patch_status(&name, &Patch::Merge(patch)).await?;
        }
        renew(client, known).await?;
    }
    Ok(())
}

/// Renews a node's Lease, or creates it.
async fn renew(client: &Client, node: Node<'_>) -> Result<(), Error> {
    let name = node.meta().name();
    let leases = Kind::Lease.api_in(client, "kube-node-lease");
    let renew_time = time::format_us(jiff::Timestamp::now().as_microsecond());
    let patch = json!({"spec": {"renewTime": renew_time}});
    match leases.patch(name, &Patch::Merge(patch)).await {
        Err(error) if error.is_not_found() => {
            let owner = json!({"apiVersion": "v1", "kind": "Node", "name": name, "uid": node.meta().uid()});
            let lease = json!({
                "apiVersion": "coordination.k8s.io/v1",
                "kind": "Lease",
                "metadata": {"name": name, "namespace": "kube-node-lease", "ownerReferences": [owner]},
                "spec": {"holderIdentity": name, "leaseDurationSeconds": LEASE_S, "renewTime": renew_time}});
            leases.create(&lease).await.map(drop)
        }
        other => other.map(drop),
    }
}

async fn renew_or_warn(client: Client, node: Arc<Value>) {
    if let Err(error) = renew(&client, Node::of(&node)).await {
        warn!(node = meta::of(&node).name(), %error, "failed to renew the Lease of a simulated node");
    }
}

fn plan_heartbeats(count: u16, context: &Context<'_>, key: &Key) -> Plan {
    let batch: u16 = key.name.parse().unwrap_or(0);

    let numbers = (batch * BATCH).max(1)..=(batch * BATCH + (BATCH - 1)).min(count);
    let nodes = numbers.filter_map(|number| context.cache.get::<Node>("", &name(number)));
    let nodes: Vec<_> =
        nodes.filter(|node| !has_failed(*node)).map(|node| context.cache.share(node)).collect();
    let pause = Duration::from_secs(if count > FREQUENT_MAX { 20 } else { 10 });
    Action::live("renew leases", move |client| async move {
        let work: Vec<_> = nodes.into_iter().map(|node| renew_or_warn(client.clone(), node)).collect();
        stream::iter(work).buffer_unordered(REQUESTS_AT_ONCE).collect::<()>().await;
        Ok(After::Time(pause))
    })
    .into()
}

fn now() -> Now {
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
