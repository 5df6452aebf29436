//! Finds pods by their labels, by their affinity terms and by their claims without looking at each pod.
//!
//! Invariants: contains exactly the pods that count on nodes. Pods with the same labels, such as those of one
//! ReplicaSet, share an entry, so a selector is evaluated once for all of them.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use crate::labels::Labels;
use crate::node::NodeId;
use crate::pod::Pod;
use crate::pod_affinity::PodAffinity;

/// Number of pods by node.
pub(crate) type PodsByNode = HashMap<NodeId, i64>;

#[derive(Debug, Default)]
pub(crate) struct PodIndex {
    /// By namespace, then by labels and whether the pods are being deleted.
    by_labels: BTreeMap<String, HashMap<(Arc<Labels>, bool), PodsByNode>>,
    /// By the text of the terms.
    by_affinity: HashMap<String, (Arc<PodAffinity>, PodsByNode)>,
    /// By namespace and the name of a claim that is not ephemeral.
    claims: HashMap<(String, String), PodsByNode>,
}

impl PodIndex {
    pub(crate) fn add(&mut self, pod: &Pod, node: NodeId) {
        if !self.by_labels.contains_key(&pod.namespace) {
            self.by_labels.insert(pod.namespace.clone(), HashMap::new());
        }
        if let Some(groups) = self.by_labels.get_mut(&pod.namespace) {
            *groups.entry((pod.labels.clone(), pod.deleting)).or_default().entry(node).or_default() += 1;
        }
        if let Some(affinity) = &pod.affinity {
            let entry = self.by_affinity.entry(affinity.identity.clone());
            let (_, places) = entry.or_insert_with(|| (affinity.clone(), PodsByNode::new()));
            *places.entry(node).or_default() += 1;
        }
        for claim in pod.claims.iter().filter(|claim| !claim.ephemeral) {
            let places = self.claims.entry((pod.namespace.clone(), claim.name.clone())).or_default();
            *places.entry(node).or_default() += 1;
        }
    }

    pub(crate) fn remove(&mut self, pod: &Pod, node: NodeId) {
        if let Some(groups) = self.by_labels.get_mut(&pod.namespace) {
            let key = (pod.labels.clone(), pod.deleting);
            if let Some(places) = groups.get_mut(&key)
                && leave(places, &node)
            {
                groups.remove(&key);
            }
            if groups.is_empty() {
                self.by_labels.remove(&pod.namespace);
            }
        }
        if let Some(affinity) = &pod.affinity
            && let Some((_, places)) = self.by_affinity.get_mut(&affinity.identity)
            && leave(places, &node)
        {
            self.by_affinity.remove(&affinity.identity);
        }
        for claim in pod.claims.iter().filter(|claim| !claim.ephemeral) {
            let key = (pod.namespace.clone(), claim.name.clone());
            if self.claims.get_mut(&key).is_some_and(|places| leave(places, &node)) {
                self.claims.remove(&key);
            }
        }
    }

    /// Replaces the pod's labels by the equal ones of other pods, to save memory.
    pub(crate) fn share_labels(&self, pod: &mut Pod) {
        let groups = self.by_labels.get(&pod.namespace);
        if let Some(((labels, _), _)) =
            groups.and_then(|groups| groups.get_key_value(&(pod.labels.clone(), false)))
        {
            pod.labels = labels.clone();
        }
    }

    pub(crate) fn namespaces(&self) -> impl Iterator<Item = &str> {
        self.by_labels.keys().map(String::as_str)
    }

    /// Pods of a namespace: their labels, whether they are being deleted, and where they are.
    pub(crate) fn in_namespace(&self, namespace: &str) -> impl Iterator<Item = (&Labels, bool, &PodsByNode)> {
        let groups = self.by_labels.get(namespace).into_iter().flatten();
        groups.map(|((labels, deleting), places)| (&**labels, *deleting, places))
    }

    /// Pods with affinity terms, and where they are.
    pub(crate) fn with_affinity(&self) -> impl Iterator<Item = (&PodAffinity, &PodsByNode)> {
        self.by_affinity.values().map(|(affinity, places)| (&**affinity, places))
    }

    /// The nodes with pods that use a claim.
    pub(crate) fn users_of(&self, namespace: &str, claim: &str) -> impl Iterator<Item = NodeId> {
        let places = self.claims.get(&(namespace.to_owned(), claim.to_owned()));
        places.into_iter().flat_map(PodsByNode::keys).copied()
    }
}

/// Counts one pod less. True if the map is empty then.
fn leave(counts: &mut PodsByNode, key: &NodeId) -> bool {
    if let Some(count) = counts.get_mut(key) {
        *count -= 1;
        if *count == 0 {
            counts.remove(key);
        }
    }
    counts.is_empty()
}
