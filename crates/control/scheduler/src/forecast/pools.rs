//! Pools of nodes, and how many more nodes of one a change needs.
//!
//! A new node is a copy of the pool's largest one in its zone, with the pods that belong to that node. The change is
//! played with a pool that grows whenever a pod finds no node, and again with those nodes there from the start, until
//! it needs no more. So the number is enough for the scheduler's own placement; a tighter packing may exist.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use apimachinery::views::{View, ViewMut, corev1, resourcev1};
use apimachinery::{Value, meta};

use super::MissingNodes;
use super::rehearsal::{Rehearsal, belongs_to_node, decoded, demands};
use crate::cluster::Cluster;
use crate::cycle::{Attempt, passes};
use crate::devices::DeviceKind;
use crate::node::Node;
use crate::pod::Pod;
use crate::snapshot::{self, Snapshot};
use crate::storage::StorageKind;
use crate::watches::Source;

/// The first of these labels that a node has names its pool.
const POOL_LABELS: [&str; 10] = [
    "simulation.binnacle.dev/pool",
    "karpenter.sh/nodepool",
    "eks.amazonaws.com/nodegroup",
    "alpha.eksctl.io/nodegroup-name",
    "cloud.google.com/gke-nodepool",
    "kubernetes.azure.com/agentpool",
    "kops.k8s.io/instancegroup",
    "doks.digitalocean.com/node-pool",
    "lke.linode.com/pool-id",
    "worker.gardener.cloud/pool",
];
/// Beginnings of the keys of taints that describe the state of one node, not its pool.
const PASSING_TAINTS: [&str; 5] = [
    "node.kubernetes.io/",
    "node.cloudprovider.kubernetes.io/",
    "ToBeDeletedByClusterAutoscaler",
    "DeletionCandidateOfClusterAutoscaler",
    "karpenter.sh/disrupt",
];
/// As many as Kubernetes supports in a cluster.
const ADDED_MAX: usize = 5000;
const ROUNDS_MAX: usize = 5;

pub(super) struct Pool {
    name: Option<String>,
    /// One node of each zone.
    samples: Vec<Sample>,
}

struct Sample {
    node: Node,
    /// Those that belong to the node.
    pods: Vec<Arc<Pod>>,
}

pub(super) struct Growth<'a> {
    pool: &'a Pool,
    /// For each added node the position of its sample.
    added: Vec<usize>,
}

/// Nodes without the label of a pool form one with those of the same size and taints.
pub(super) fn all(cluster: &Cluster, closed_zones: &[String]) -> Vec<Pool> {
    let mut pools: BTreeMap<(Option<&String>, String), BTreeMap<&str, &Node>> = BTreeMap::new();
    for node in cluster.nodes().filter(|node| !closed_zones.iter().any(|zone| zone == node.zone().1)) {
        let name = POOL_LABELS.iter().find_map(|label| node.labels.get(*label));
        let (size, taints) = (&node.allocatable, node.taints.iter().filter(|taint| !is_passing(&taint.key)));
        let likeness = match name {
            Some(_) => String::new(),
            None => format!(
                "{:?}",
                (size.milli_cpu, size.memory_bytes >> 30, &size.scalar, Vec::from_iter(taints))
            ),
        };
        let sample = pools.entry((name, likeness)).or_default().entry(node.zone().1).or_insert(node);
        let rank = |node: &Node| (node.allocatable.milli_cpu, Reverse((node.name.len(), node.name.clone())));
        if rank(node) > rank(sample) {
            *sample = node;
        }
    }
    let sample = |node: &Node| {
        let pods = node.pods().iter().filter(|pod| belongs_to_node(pod) && !pod.deleting);
        Sample { node: node.clone(), pods: pods.cloned().collect() }
    };
    let pool = |((name, _), samples): ((Option<&String>, String), BTreeMap<&str, &Node>)| Pool {
        name: name.cloned(),
        samples: samples.into_values().map(sample).collect(),
    };
    pools.into_iter().map(pool).collect()
}

fn is_passing(taint: &str) -> bool {
    PASSING_TAINTS.iter().any(|start| taint.starts_with(start))
}

impl Pool {
    pub(super) fn missing(
        &self,
        snapshot: &Snapshot,
        play: &dyn Fn(&mut Rehearsal<'_>),
    ) -> Option<MissingNodes> {
        let (mut added, mut still_pending) = (Vec::<usize>::new(), 0);
        for _ in 0..ROUNDS_MAX {
            let (mut rehearsal, before) = (Rehearsal::new(snapshot), added.len());
            for (number, sample) in added.iter().enumerate() {
                rehearsal.add_node(&self.samples[*sample], number);
            }
            rehearsal.cluster.update_node_order();
            rehearsal.growth = Some(Growth { pool: self, added });
            play(&mut rehearsal);
            (added, still_pending) = (rehearsal.growth.take()?.added, rehearsal.waiting.len());
            if added.len() == before {
                break;
            }
        }
        let like = self.samples[*added.first()?].node.name.to_string();
        let mut zones = BTreeMap::new();
        for zone in
            added.iter().map(|sample| self.samples[*sample].node.zone().1).filter(|zone| !zone.is_empty())
        {
            *zones.entry(zone.to_owned()).or_default() += 1;
        }
        Some(MissingNodes { pool: self.name.clone(), like, nodes: added.len(), zones, still_pending })
    }
}

impl Rehearsal<'_> {
    /// Whether a waiting pod would fit on another node of the pool.
    pub(super) fn would_use(&mut self, pool: &Pool) -> bool {
        let mut seen = HashSet::new();
        let pods: Vec<Pod> = self
            .waiting
            .iter()
            .map(|pod| decoded(pod, self.cluster.release))
            .filter(|pod| seen.insert(demands(pod)))
            .collect();
        !pods.is_empty()
            && pool.samples.iter().any(|sample| {
                let name = self.add_node(sample, 0);
                let fits = pods.iter().any(|pod| self.fits(pod, &name));
                self.remove_node(sample, &name);
                fits
            })
    }

    /// Adds a node on which the pod fits, in the zone that has got the fewest.
    pub(super) fn grow_for(&mut self, pod: &Pod) -> bool {
        let Some(Growth { pool, added }) = &self.growth else { return false };
        let (pool, number) = (*pool, added.len());
        let mut samples: Vec<usize> = (0..pool.samples.len()).filter(|_| number < ADDED_MAX).collect();
        samples.sort_by_cached_key(|sample| added.iter().filter(|other| *other == sample).count());
        for sample in samples {
            let name = self.add_node(&pool.samples[sample], number);
            if self.fits(pod, &name) {
                self.growth.iter_mut().for_each(|growth| growth.added.push(sample));
                return true;
            }
            self.remove_node(&pool.samples[sample], &name);
        }
        false
    }

    fn fits(&mut self, pod: &Pod, node: &str) -> bool {
        self.cluster.update_node_order();
        let attempt = Attempt::prepare(&self.profile, pod, &self.cluster, 0);
        let passed = |node| passes(&attempt.plugins, pod, node, &self.cluster).is_ok();
        attempt.pre_filter_rejection.is_none() && self.cluster.node(node).is_some_and(passed)
    }

    /// Returns its name, which no stored node can have.
    fn add_node(&mut self, sample: &Sample, number: usize) -> String {
        let name = format!("<new node {number}>");
        let mut object = Value::clone(&sample.node.object);
        meta::of_mut(&mut object).set_name(&name).set_label("kubernetes.io/hostname", &name);
        let mut node = corev1::NodeMut::of(&mut object);
        node.spec().unschedulable().remove();
        node.spec().taints().retain(|taint| !is_passing(taint.key()));
        node.status().images().remove();
        self.cluster.update_node(&Arc::new(object));
        for pod in &sample.pods {
            let uid = format!("{} on {name}", pod.uid).into();
            self.cluster.assume(
                Arc::new(Pod {
                    uid,
                    node_name: name.clone(),
                    ..Pod::parse(pod.whole(), self.cluster.release)
                }),
                &name,
            );
        }
        for (source, object) in self.companions(sample, &name) {
            snapshot::apply(&mut self.cluster, source, &Arc::new(object));
        }
        name
    }

    fn remove_node(&mut self, sample: &Sample, name: &str) {
        for (source, object) in self.companions(sample, name) {
            match source {
                Source::Devices(kind) => drop(self.cluster.devices.delete(kind, &object)),
                _ => self.cluster.storage.delete(StorageKind::CsiNode, &object),
            }
        }
        let pods = self.cluster.node(name).map(|node| node.pods().to_vec()).unwrap_or_default();
        for pod in pods {
            self.cluster.remove_pod(&pod.uid);
        }
        self.cluster.remove_node(name);
    }

    /// What drivers publish about the sample, for a node with this name: limits of volumes, and devices.
    fn companions(&self, sample: &Sample, name: &str) -> Vec<(Source, Value)> {
        let copy = |(source, object): &(Source, Arc<Value>)| match source {
            Source::Storage(StorageKind::CsiNode) if meta::of(object).name() == &*sample.node.name => {
                let mut copy = Value::clone(object);
                meta::of_mut(&mut copy).set_name(name);
                Some((*source, copy))
            }
            Source::Devices(DeviceKind::Slice) => {
                let spec = resourcev1::ResourceSlice::of(object).spec();
                let mut copy =
                    (spec.node_name() == Some(&*sample.node.name)).then(|| Value::clone(object))?;
                meta::of_mut(&mut copy).set_name(&format!("{} on {name}", meta::of(object).name()));
                let mut slice = resourcev1::ResourceSliceMut::of(&mut copy);
                slice.spec().node_name().set(name);
                slice.spec().pool().name().set(format!("{} on {name}", spec.pool().name()));
                Some((*source, copy))
            }
            _ => None,
        };
        self.snapshot.objects.iter().filter_map(copy).collect()
    }
}
