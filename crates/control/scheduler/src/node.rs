//! A node: what it offers, and what its pods use.
//!
//! Invariants: the sums are exactly those over `pods`; a pod is counted once, by uid, assumed or bound. A copy is
//! cheap, because preemption tries changes on copies.

use std::collections::BTreeMap;
use std::sync::Arc;

use apimachinery::Value;
use apimachinery::views::{View, corev1};
use kubeclient::ObjectText;
use placement::Taint;

use crate::labels::{Labels, labels_of};
use crate::lazy_object::LazyObject;
use crate::pod::{Pod, PodUid};
use crate::resources::Resources;
use crate::spread::{HOSTNAME, ZONE};

/// Position of a node in the cluster's table; it stays the same as long as the node exists.
pub(crate) type NodeId = usize;

#[derive(Clone, Debug, Default)]
pub(crate) struct Node {
    pub(crate) id: NodeId,
    pub(crate) name: Arc<str>,
    /// False if pods refer to the node but it has no Node object.
    pub(crate) exists: bool,
    pub(crate) labels: Arc<Labels>,
    /// The values of the two labels by which nearly every pod is spread.
    hostname: Option<Arc<str>>,
    zone: Option<Arc<str>>,
    pub(crate) taints: Arc<[Taint]>,
    pub(crate) unschedulable: bool,
    pub(crate) allocatable: Arc<Resources>,
    /// Sizes in bytes by name.
    pub(crate) images: Arc<BTreeMap<String, i64>>,
    /// Features that the node declares.
    pub(crate) features: Arc<[String]>,
    pub(crate) object: Arc<LazyObject>,
    /// Sum of the requests of `pods`.
    pub(crate) requested: Resources,
    /// The same sum with the default requests that scoring uses.
    pub(crate) requested_for_scoring: Resources,
    pods: Vec<Arc<Pod>>,
    /// Number of pods by priority.
    priorities: BTreeMap<i64, u32>,
    pods_with_ports: u32,
}

/// The differences between two versions of a Node object that matter for pods.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct NodeChange {
    pub(crate) added: bool,
    pub(crate) allocatable: bool,
    pub(crate) labels: bool,
    /// Taints, or whether the node is cordoned.
    pub(crate) taints: bool,
    pub(crate) features: bool,
}

impl Node {
    /// A node without a Node object and without pods.
    pub(crate) fn unknown(id: NodeId, name: Arc<str>) -> Node {
        Node { id, name, ..Node::default() }
    }

    /// Updates the node from its Node object and keeps its pods.
    pub(crate) fn update(&mut self, object: &Arc<Value>) -> NodeChange {
        let node = corev1::Node::of(object);
        let (spec, status) = (node.spec(), node.status());
        let labels = labels_of(object);
        let taints: Arc<[Taint]> = spec.taints().iter().map(Taint::of).collect();
        let unschedulable = spec.unschedulable();
        let allocatable = Resources::from_list(status.allocatable());
        let features: Arc<[String]> = status.declared_features().iter().map(str::to_owned).collect();
        let change = NodeChange {
            added: !self.exists,
            allocatable: *self.allocatable != allocatable,
            labels: *self.labels != labels,
            taints: self.taints != taints || self.unschedulable != unschedulable,
            features: self.features != features,
        };
        let images = status
            .images()
            .iter()
            .flat_map(|image| image.names().iter().map(move |name| (name.to_owned(), image.size_bytes())));
        self.name = node.metadata().name().into();
        self.exists = true;
        [self.hostname, self.zone] =
            [HOSTNAME, ZONE].map(|key| labels.get(key).map(|value| Arc::from(&**value)));
        self.labels = Arc::new(labels);
        self.taints = taints;
        self.unschedulable = unschedulable;
        self.allocatable = Arc::new(allocatable);
        self.images = Arc::new(images.collect());
        self.features = features;
        self.object = Arc::new(LazyObject::of_text(ObjectText::of(object)));
        change
    }

    /// The value of the label `topology_key`.
    pub(crate) fn domain(&self, topology_key: &str) -> Option<&str> {
        match topology_key {
            HOSTNAME => self.hostname.as_deref(),
            ZONE => self.zone.as_deref(),
            key => self.labels.get(key).map(String::as_str),
        }
    }

    /// Clears what came from the deleted Node object. Its pods may still exist.
    pub(crate) fn forget_object(&mut self) {
        *self = Node {
            id: self.id,
            name: self.name.clone(),
            requested: std::mem::take(&mut self.requested),
            requested_for_scoring: std::mem::take(&mut self.requested_for_scoring),
            pods: std::mem::take(&mut self.pods),
            priorities: std::mem::take(&mut self.priorities),
            pods_with_ports: self.pods_with_ports,
            ..Node::default()
        };
    }

    pub(crate) fn add_pod(&mut self, pod: Arc<Pod>) {
        self.remove_pod(&pod.uid);
        self.requested.add(&pod.requests.needed);
        self.requested_for_scoring.add(&pod.requests.scored_on_node);
        *self.priorities.entry(pod.priority).or_default() += 1;
        self.pods_with_ports += u32::from(!pod.host_ports.is_empty());
        self.pods.push(pod);
    }

    pub(crate) fn remove_pod(&mut self, uid: &PodUid) -> Option<Arc<Pod>> {
        let position = self.pods.iter().position(|pod| pod.uid == *uid)?;
        let pod = self.pods.swap_remove(position);
        self.requested.subtract(&pod.requests.needed);
        self.requested_for_scoring.subtract(&pod.requests.scored_on_node);
        if let Some(count) = self.priorities.get_mut(&pod.priority) {
            *count -= 1;
            if *count == 0 {
                self.priorities.remove(&pod.priority);
            }
        }
        self.pods_with_ports -= u32::from(!pod.host_ports.is_empty());
        Some(pod)
    }

    pub(crate) fn pods(&self) -> &[Arc<Pod>] {
        &self.pods
    }

    pub(crate) fn pod_count(&self) -> i64 {
        i64::try_from(self.pods.len()).unwrap_or(i64::MAX)
    }

    pub(crate) fn has_host_ports(&self) -> bool {
        self.pods_with_ports > 0
    }

    /// Whether the node has pods that this one may preempt.
    pub(crate) fn has_victims_for(&self, pod: &Pod) -> bool {
        pod.preempts && self.priorities.keys().next().is_some_and(|lowest| *lowest < pod.priority)
    }

    /// Region and zone.
    pub(crate) fn zone(&self) -> (&str, &str) {
        let either = |new: &str, old: &str| {
            self.labels.get(new).or_else(|| self.labels.get(old)).map_or("", |value| value)
        };
        (
            either("topology.kubernetes.io/region", "failure-domain.beta.kubernetes.io/region"),
            either("topology.kubernetes.io/zone", "failure-domain.beta.kubernetes.io/zone"),
        )
    }
}
