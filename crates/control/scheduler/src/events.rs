//! Events that could make a waiting pod schedulable. Each plugin decides which of them matter for the pods that it has
//! rejected (`Plugin::should_requeue`).

use crate::node::{Node, NodeChange};
use crate::pod::Pod;
use crate::rejection::EXTENDER;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Event<'a> {
    /// A node was added or changed.
    Node {
        node: &'a Node,
        change: NodeChange,
    },
    NodeDeleted,
    /// A pod left the node, or released the room that was reserved for it there. A pod whose labels or requests change
    /// leaves in its old form.
    PodRemoved {
        pod: &'a Pod,
        node: &'a Node,
    },
    /// A pod was placed on a node, or its labels changed.
    PodPlaced {
        pod: &'a Pod,
    },
    /// A persistent volume claim was added or changed.
    Claim {
        namespace: &'a str,
        name: &'a str,
    },
    /// A volume, a storage class, or what a driver offers was added or changed.
    Storage,
    /// The labels of a namespace changed.
    Namespace,
    /// A resource claim was added or changed. `freed`: others can have its devices now.
    DeviceClaim {
        namespace: &'a str,
        name: &'a str,
        freed: bool,
    },
    /// A device class or a list of devices was added or changed.
    Devices,
}

impl Event<'_> {
    /// Whether the event can matter to a plugin at all. Placed pods are the most frequent events.
    pub(crate) fn concerns(&self, plugin: &str) -> bool {
        let by_others = ["InterPodAffinity", "PodTopologySpread", EXTENDER];
        !matches!(self, Event::PodPlaced { .. }) || by_others.contains(&plugin)
    }

    /// Whether a node was added, or changed in a way for which `matters` is true.
    pub(crate) fn node(&self, matters: impl Fn(&NodeChange) -> bool) -> Option<&Node> {
        match self {
            Event::Node { node, change } if change.added || matters(change) => Some(node),
            _ => None,
        }
    }

    /// Whether a claim of the pod, or what volumes depend on, has changed.
    pub(crate) fn concerns_claims(&self, pod: &Pod) -> bool {
        match self {
            Event::Claim { namespace, name } => {
                pod.namespace == *namespace && pod.claims.iter().any(|claim| claim.name == *name)
            }
            Event::Storage => !pod.claims.is_empty(),
            _ => false,
        }
    }
}
