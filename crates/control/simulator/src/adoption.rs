//! Gives a simulated node what a kubelet would report and the node lacks: addresses, capacity, versions.
//!
//! Invariant: what a user or a real kubelet has written stays. Not here: its conditions (kubelet.rs).

use std::collections::HashMap;
use std::sync::Arc;

use apimachinery::views::corev1::{Node, NodeMut};
use parking_lot::Mutex;
use reconciler::prelude::*;
use rehearsal::nodes::VERSION_SUFFIX;

use crate::addresses::{Addresses, Allocator};
use crate::nodes::{is_running, kubelet_version, new_node, number};

/// Keys are nodes.
pub(crate) struct Adoption {
    count: u32,
    allocator: Mutex<Allocator>,
    /// By node, until it has them. That takes two writes, which may have to be repeated.
    reserved: Mutex<HashMap<Arc<str>, Addresses>>,
}

impl Adoption {
    pub(crate) fn new(count: u32, allocator: Allocator) -> Adoption {
        Adoption { count, allocator: Mutex::new(allocator), reserved: Mutex::default() }
    }

    fn reserve(&self, name: &Arc<str>) -> Addresses {
        let allocate = || self.allocator.lock().allocate(number(self.count, name));
        self.reserved.lock().entry(name.clone()).or_insert_with(allocate).clone()
    }
}

impl Controller for Adoption {
    fn name(&self) -> &'static str {
        "simulated-adoption"
    }

    fn watches(&self) -> &'static [Kind] {
        &[Kind::Node]
    }

    fn affected(&mut self, _: &Cache, change: &Change<'_>, keys: &mut Vec<Key>) {
        let node = change.new.map(Node::of).inspect(|node| self.allocator.get_mut().note(*node));
        if node.is_some_and(|node| is_running(self.count, node) && !is_complete(node)) {
            keys.push(change.key());
        } else {
            self.reserved.get_mut().remove(change.meta().name());
        }
    }

    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan {
        let node = context.cache.get::<Node>("", &key.name);
        let Some(node) = node.filter(|node| is_running(self.count, *node) && !is_complete(*node)) else {
            return Plan::default();
        };
        let stored = Addresses::stored(node);
        let (lacks_own, lacks_range) = (stored.own.is_empty(), stored.of_pods.is_empty());
        let addresses = match stored.is_complete() {
            true => stored,
            false => stored.or(self.reserve(&key.name)),
        };
        let usual = new_node(&key.name, &addresses, context.now);
        let (usual, mut completed) = (Node::of(&usual), node.to_json());
        let mut new = NodeMut::of(&mut completed);
        if lacks_range {
            new.spec().pod_cidr().set(usual.spec().pod_cidr());
            new.spec().pod_cidrs().set_json(usual.spec().pod_cidrs().json().clone());
            return Action::update(Kind::Node, completed).into();
        }
        let (status, usual) = (node.status(), usual.status());
        if lacks_own {
            let is_missing = |kind: &str| !status.addresses().iter().any(|known| known.type_() == kind);
            for address in usual.addresses().iter().filter(|address| is_missing(address.type_())) {
                new.status().addresses().push(address.json().clone());
            }
        }
        let capacity =
            [status.capacity(), status.allocatable()].into_iter().find(|amounts| !amounts.is_empty());
        let capacity = capacity.unwrap_or(usual.capacity());
        new.status().capacity().set_json(capacity.json().clone());
        if status.allocatable().is_empty() {
            new.status().allocatable().set_json(capacity.json().clone());
        }
        if status.node_info().kubelet_version().is_empty() {
            new.status().node_info().set_json(usual.node_info().json().clone());
        }
        if is_described_here(node) {
            new.status().node_info().kubelet_version().set(kubelet_version());
            new.status().declared_features().set_json(usual.declared_features().json().clone());
        }
        Action::status(Kind::Node, completed).into()
    }
}

/// Whether the node's versions are the simulator's, and follow its upgrades.
fn is_described_here(node: Node<'_>) -> bool {
    let version = node.status().node_info().kubelet_version();
    version.is_empty() || version.ends_with(VERSION_SUFFIX)
}

fn is_complete(node: Node<'_>) -> bool {
    let status = node.status();
    let is_current = status.node_info().kubelet_version() == kubelet_version();
    Addresses::stored(node).is_complete()
        && !status.capacity().is_empty()
        && !status.allocatable().is_empty()
        && (is_current || !is_described_here(node))
}
