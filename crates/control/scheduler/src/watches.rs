//! Watches on everything that decisions depend on, as one stream of events.
//!
//! Invariants: `is_synced` is true once the initial state of all kinds is delivered, except of devices: pods that need
//! those wait for them, and older API servers do not have them. Pods come last, so that they never wait for what they
//! need.

use std::future::poll_fn;
use std::task::Poll;

use apimachinery::meta;
use apimachinery::version::Release;
use kubeclient::{Client, Informer, InformerEvent, InformerOptions};
use tokio_util::sync::CancellationToken;

use crate::cluster::WorkloadKind;
use crate::devices::DeviceKind;
use crate::storage::StorageKind;

/// What an event is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    Namespaces,
    Storage(StorageKind),
    Workloads(WorkloadKind),
    Devices(DeviceKind),
    Nodes,
    Pods,
}

const TAINT_RULES: Source = Source::Devices(DeviceKind::TaintRule);

impl Source {
    pub(crate) fn is_served_in(self, release: Release) -> bool {
        self != TAINT_RULES || release >= Release(37)
    }
}

/// Each source with its API group, version and plural name.
pub(crate) const SOURCES: [(Source, &str, &str, &str); 19] = [
    (Source::Nodes, "", "v1", "nodes"),
    (Source::Namespaces, "", "v1", "namespaces"),
    (Source::Storage(StorageKind::Class), "storage.k8s.io", "v1", "storageclasses"),
    (Source::Storage(StorageKind::Volume), "", "v1", "persistentvolumes"),
    (Source::Storage(StorageKind::Claim), "", "v1", "persistentvolumeclaims"),
    (Source::Storage(StorageKind::CsiNode), "storage.k8s.io", "v1", "csinodes"),
    (Source::Storage(StorageKind::CsiDriver), "storage.k8s.io", "v1", "csidrivers"),
    (Source::Storage(StorageKind::Capacity), "storage.k8s.io", "v1", "csistoragecapacities"),
    (Source::Storage(StorageKind::Attachment), "storage.k8s.io", "v1", "volumeattachments"),
    (Source::Workloads(WorkloadKind::DisruptionBudget), "policy", "v1", "poddisruptionbudgets"),
    (Source::Workloads(WorkloadKind::Service), "", "v1", "services"),
    (Source::Workloads(WorkloadKind::ReplicationController), "", "v1", "replicationcontrollers"),
    (Source::Workloads(WorkloadKind::ReplicaSet), "apps", "v1", "replicasets"),
    (Source::Workloads(WorkloadKind::StatefulSet), "apps", "v1", "statefulsets"),
    (Source::Devices(DeviceKind::Class), "resource.k8s.io", "v1", "deviceclasses"),
    (TAINT_RULES, "resource.k8s.io", "v1", "devicetaintrules"),
    (Source::Devices(DeviceKind::Slice), "resource.k8s.io", "v1", "resourceslices"),
    (Source::Devices(DeviceKind::Claim), "resource.k8s.io", "v1", "resourceclaims"),
    (Source::Pods, "", "v1", "pods"),
];

/// Each event that waits holds two decoded objects.
const BUFFER: usize = 64;

/// Selects pods that still use resources.
pub(crate) const UNFINISHED: &str = "status.phase!=Succeeded,status.phase!=Failed";

pub(crate) struct Watches {
    watches: Vec<Watch>,
    /// The highest resource version of a delivered object.
    newest: u64,
    /// Until they are known no slice is delivered, so that no tainted device is allocated.
    has_taint_rules: bool,
}

struct Watch {
    source: Source,
    informer: Informer,
    synced: bool,
}

impl Watches {
    pub(crate) fn start(client: &Client, release: Release, ended: &CancellationToken) -> Watches {
        let start = |(source, group, version, plural): (Source, &str, &str, &str)| {
            let field_selector = if source == Source::Pods { UNFINISHED.to_owned() } else { String::new() };
            let options = InformerOptions { field_selector, buffer: BUFFER, ..InformerOptions::default() };
            let informer = Informer::start(client.api(group, version, plural), options, ended.clone());
            Watch { source, informer, synced: matches!(source, Source::Devices(_)) }
        };
        let served = SOURCES.into_iter().filter(|(source, ..)| source.is_served_in(release));
        Watches {
            watches: served.map(start).collect(),
            newest: 0,
            has_taint_rules: !TAINT_RULES.is_served_in(release),
        }
    }

    /// The next event; `None` once a watch has ended. Cancel safe.
    pub(crate) async fn next(&mut self) -> Option<(Source, InformerEvent)> {
        poll_fn(|context| {
            for watch in &mut self.watches {
                if watch.source == Source::Devices(DeviceKind::Slice) && !self.has_taint_rules {
                    continue;
                }
                let next = std::pin::pin!(watch.informer.next());
                if let Poll::Ready(event) = next.poll(context) {
                    let is_synced = event == Some(InformerEvent::Synced);
                    watch.synced |= is_synced;
                    self.has_taint_rules |= is_synced && watch.source == TAINT_RULES;
                    if let Some(InformerEvent::Applied { object, .. } | InformerEvent::Deleted { object }) =
                        &event
                    {
                        self.newest = self.newest.max(number(meta::of(object).resource_version()));
                    }
                    return Poll::Ready(event.map(|event| (watch.source, event)));
                }
            }
            Poll::Pending
        })
        .await
    }

    pub(crate) fn is_synced(&self) -> bool {
        self.watches.iter().all(|watch| watch.synced)
    }

    /// A state that has every delivered change. That of the pods alone can be older than the change of a node or a
    /// volume that a pod has waited for.
    pub(crate) fn resource_version(&self) -> String {
        let of_pods = self.watches.last().map_or(0, |watch| number(&watch.informer.resource_version()));
        of_pods.max(self.newest).to_string()
    }
}

fn number(resource_version: &str) -> u64 {
    resource_version.parse().unwrap_or(0)
}
