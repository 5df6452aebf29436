//! The state that decisions are made on: nodes with their pods, and what pods refer to, as last seen by the watches,
//! plus the pods whose binding is not yet seen.
//!
//! Invariants: a pod counts on at most one node. An assumed pod counts on its node from the decision until the watch
//! confirms the binding or the binding fails. The state is changed in place, one event at a time, and never during a
//! decision. Nodes are listed zone by zone in turn, so that a search that ends early has seen all zones.

mod index;
mod workloads;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use apimachinery::version::Release;
use apimachinery::{Value, meta};

use crate::devices::Devices;
use crate::labels::{Labels, labels_of};
use crate::node::{Node, NodeChange, NodeId};
use crate::pod::{Pod, PodUid};
use crate::storage::Storage;

use index::PodIndex;
pub(crate) use workloads::{DisruptionBudget, WorkloadKind, Workloads};

#[derive(Debug, Default)]
pub(crate) struct Cluster {
    /// Includes nodes without a Node object to which pods refer, and free slots.
    nodes: Vec<Node>,
    ids: HashMap<Arc<str>, NodeId>,
    free: Vec<NodeId>,
    /// The nodes with a Node object, in the order in which they are tried.
    order: Vec<NodeId>,
    order_is_stale: bool,
    /// The node of each counted pod.
    node_of_pod: HashMap<PodUid, NodeId>,
    /// Pods that were assigned to a node and are not yet confirmed by the watch.
    assumed: HashMap<PodUid, Arc<Pod>>,
    /// Pods for which room is being made, by node.
    nominated: BTreeMap<NodeId, Vec<Arc<Pod>>>,
    /// Number of nodes that have an image.
    images: HashMap<String, u32>,
    pub(crate) pods: PodIndex,
    namespaces: BTreeMap<String, Labels>,
    pub(crate) storage: Storage,
    pub(crate) workloads: Workloads,
    pub(crate) devices: Devices,
    /// That of the API server. Where releases of kube-scheduler differ, the plugins follow this one.
    pub(crate) release: Release,
}

/// For unknown namespaces.
static NO_LABELS: Labels = Labels::new();

impl Cluster {
    pub(crate) fn of_release(release: Release) -> Cluster {
        Cluster { release, devices: Devices::of_release(release), ..Cluster::default() }
    }

    /// Updates the order of the nodes after changes. Call it before `nodes`.
    pub(crate) fn update_node_order(&mut self) {
        if !std::mem::take(&mut self.order_is_stale) {
            return;
        }
        let mut zones: BTreeMap<(&str, &str), Vec<&Node>> = BTreeMap::new();
        for node in self.nodes.iter().filter(|node| node.exists) {
            zones.entry(node.zone()).or_default().push(node);
        }
        let mut zones: Vec<Vec<&Node>> = zones.into_values().collect();
        for zone in &mut zones {
            zone.sort_by(|left, right| left.name.cmp(&right.name));
        }
        let most = zones.iter().map(Vec::len).max().unwrap_or(0);
        let rounds = (0..most).flat_map(|round| zones.iter().filter_map(move |zone| zone.get(round)));
        let order = rounds.map(|node| node.id).collect();
        self.order = order;
    }

    /// Nodes with a Node object, in the order in which they are tried.
    pub(crate) fn nodes(&self) -> impl ExactSizeIterator<Item = &Node> {
        self.order.iter().map(|id| &self.nodes[*id])
    }

    pub(crate) fn node_count(&self) -> usize {
        self.order.len()
    }

    /// The node at a position of the order.
    pub(crate) fn node_at(&self, position: usize) -> &Node {
        &self.nodes[self.order[position]]
    }

    pub(crate) fn node_by_id(&self, id: NodeId) -> &Node {
        &self.nodes[id]
    }

    /// One more than the highest id.
    pub(crate) fn ids_max(&self) -> usize {
        self.nodes.len()
    }

    pub(crate) fn node(&self, name: &str) -> Option<&Node> {
        self.ids.get(name).map(|id| &self.nodes[*id]).filter(|node| node.exists)
    }

    /// The slot of a node; created if it does not exist.
    fn place(&mut self, name: &str) -> NodeId {
        if let Some(id) = self.ids.get(name) {
            return *id;
        }
        let id = self.free.pop().unwrap_or_else(|| {
            self.nodes.push(Node::default());
            self.nodes.len() - 1
        });
        let name: Arc<str> = name.into();
        self.nodes[id] = Node::unknown(id, name.clone());
        self.ids.insert(name, id);
        id
    }

    fn free_if_unused(&mut self, id: NodeId) {
        let node = &self.nodes[id];
        if !node.exists && node.pods().is_empty() {
            self.ids.remove(&node.name);
            self.nominated.remove(&id);
            self.free.push(id);
        }
    }

    /// Adds or updates a node. Pods seen before their Node object are kept.
    pub(crate) fn update_node(&mut self, object: &Arc<Value>) -> NodeChange {
        let id = self.place(meta::of(object).name());
        self.count_images(id, false);
        let change = self.nodes[id].update(object);
        self.count_images(id, true);
        self.order_is_stale |= change.added || change.labels;
        change
    }

    pub(crate) fn remove_node(&mut self, name: &str) {
        let Some(id) = self.ids.get(name).copied() else { return };
        self.count_images(id, false);
        self.nodes[id].forget_object();
        self.order_is_stale = true;
        self.free_if_unused(id);
    }

    fn count_images(&mut self, id: NodeId, add: bool) {
        let images = self.nodes[id].images.clone();
        for name in images.keys() {
            match (self.images.get_mut(name), add) {
                (Some(count), true) => *count += 1,
                (Some(count), false) if *count > 1 => *count -= 1,
                (Some(_), false) => drop(self.images.remove(name)),
                (None, true) => drop(self.images.insert(name.clone(), 1)),
                (None, false) => {}
            }
        }
    }

    /// Number of nodes that have an image.
    pub(crate) fn nodes_with_image(&self, image: &str) -> u32 {
        self.images.get(image).copied().unwrap_or(0)
    }

    /// Updates a pod from the watch: counts it on its node, or removes it if it has finished. Confirms an assumed
    /// pod. Returns the node that gained free resources, if any.
    pub(crate) fn update_pod(&mut self, pod: Arc<Pod>) -> Option<NodeId> {
        if pod.node_name.is_empty() {
            return None; // an assumed pod stays assumed until the watch shows its binding
        }
        self.assumed.remove(&pod.uid);
        self.withdraw_nomination(&pod.uid);
        let before = self.uncount(&pod.uid);
        if pod.terminal {
            return before;
        }
        let id = self.place(&pod.node_name);
        self.count(id, pod);
        before.filter(|before| *before != id)
    }

    /// Removes a deleted pod. Returns the node that gained free resources.
    pub(crate) fn remove_pod(&mut self, uid: &PodUid) -> Option<NodeId> {
        self.assumed.remove(uid);
        self.withdraw_nomination(uid);
        self.uncount(uid)
    }

    /// Counts a pod on its chosen node before its binding is written.
    pub(crate) fn assume(&mut self, pod: Arc<Pod>, node: &str) {
        self.assumed.insert(pod.uid.clone(), pod.clone());
        self.withdraw_nomination(&pod.uid);
        self.uncount(&pod.uid);
        let id = self.place(node);
        self.count(id, pod);
    }

    /// Removes an assumed pod after its binding failed. False if the watch has confirmed the pod meanwhile.
    pub(crate) fn forget_assumed(&mut self, uid: &PodUid) -> bool {
        let was_assumed = self.assumed.remove(uid).is_some();
        if was_assumed {
            self.uncount(uid);
        }
        was_assumed
    }

    pub(crate) fn is_assumed(&self, uid: &PodUid) -> bool {
        self.assumed.contains_key(uid)
    }

    /// The pod as it counts on its node.
    pub(crate) fn counted(&self, uid: &PodUid) -> Option<&Arc<Pod>> {
        self.nodes[*self.node_of_pod.get(uid)?].pods().iter().find(|pod| pod.uid == *uid)
    }

    fn count(&mut self, id: NodeId, pod: Arc<Pod>) {
        self.node_of_pod.insert(pod.uid.clone(), id);
        self.pods.add(&pod, id);
        self.nodes[id].add_pod(pod);
    }

    fn uncount(&mut self, uid: &PodUid) -> Option<NodeId> {
        let id = self.node_of_pod.remove(uid)?;
        if let Some(pod) = self.nodes[id].remove_pod(uid) {
            self.pods.remove(&pod, id);
        }
        self.free_if_unused(id);
        Some(id)
    }

    /// Numbers of nodes, pods, and pods that the watch has not confirmed.
    pub(crate) fn sizes(&self) -> [(&'static str, usize); 3] {
        [("nodes", self.order.len()), ("pods", self.node_of_pod.len()), ("assumed_pods", self.assumed.len())]
    }

    /// Reserves room on a node for a pod that waits for it. Pods of lower priority cannot use it.
    pub(crate) fn nominate(&mut self, pod: Arc<Pod>, node: &str) {
        self.withdraw_nomination(&pod.uid);
        if let Some(id) = self.ids.get(node) {
            self.nominated.entry(*id).or_default().push(pod);
        }
    }

    pub(crate) fn withdraw_nomination(&mut self, uid: &PodUid) {
        if self.nominated.is_empty() {
            return;
        }
        self.nominated.retain(|_, pods| {
            pods.retain(|pod| pod.uid != *uid);
            !pods.is_empty()
        });
    }

    /// The node on which room is reserved for a pod.
    pub(crate) fn nominated_node(&self, uid: &PodUid) -> Option<NodeId> {
        self.nominated.iter().find(|(_, pods)| pods.iter().any(|pod| pod.uid == *uid)).map(|(id, _)| *id)
    }

    pub(crate) fn nominated(&self, id: NodeId) -> &[Arc<Pod>] {
        self.nominated.get(&id).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn update_namespace(&mut self, object: &Value) {
        self.namespaces.insert(meta::of(object).name().to_owned(), labels_of(object));
    }

    pub(crate) fn remove_namespace(&mut self, name: &str) {
        self.namespaces.remove(name);
    }

    pub(crate) fn namespace_labels(&self, name: &str) -> &Labels {
        self.namespaces.get(name).unwrap_or(&NO_LABELS)
    }
}

#[cfg(test)]
mod tests;
