//! Assigns each node a range of pod addresses, if the cluster's range is configured.
//!
//! Invariants: a single key stands for all nodes, and the writes of a plan are in the cache before the next one, so no
//! two nodes get the same range. Ranges are assigned in turn, because routes to a deleted node may outlast it.
//! Source of rules and texts: upstream's `pkg/controller/nodeipam`, `RangeAllocator`.

mod ranges;

use apimachinery::cidr::Range;
use apimachinery::views::corev1::{Node, NodeMut};
use reconciler::prelude::*;
use serde_json::json;

pub use ranges::PodRanges;
pub(crate) use ranges::{ClusterRanges, MaskSizes};

/// Limit of nodes per plan.
const BURST_MAX: usize = 500;

/// The only key stands for all nodes.
pub(crate) struct NodeIpamController {
    /// Empty if another program assigns the ranges.
    ranges: PodRanges,
    /// For each of the cluster's ranges, the number of the part at which the search for a free one begins.
    next: Vec<u128>,
}

impl NodeIpamController {
    pub(crate) fn new(ranges: PodRanges) -> NodeIpamController {
        NodeIpamController { next: vec![0; ranges.pools.len()], ranges }
    }

    fn serves(&self, node: Node<'_>) -> bool {
        self.ranges.label.is_none_or(|label| node.meta().label(label).is_some())
    }
}

impl Controller for NodeIpamController {
    fn name(&self) -> &'static str {
        "node-ipam-controller"
    }

    fn watches(&self) -> &'static [Kind] {
        &[Kind::Node]
    }

    fn affected(&mut self, _: &Cache, change: &Change<'_>, keys: &mut Vec<Key>) {
        let node = change.of::<Node>().filter(|node| {
            node.differs(|node| node.spec().pod_cidr()) || node.differs(|node| self.serves(node))
        });
        let Some(node) = node.filter(|_| !self.ranges.pools.is_empty()) else { return };
        keys.push(Key::new("", ""));
        if let Some((_, assigned)) = node.old.zip(node.new) {
            for (pool, next) in self.ranges.pools.iter().zip(&mut self.next) {
                if let Some((_, last)) = ranges_of(assigned).find_map(|range| pool.numbers_of(range)) {
                    *next = last.saturating_add(1);
                }
            }
        }
    }

    fn plan(&self, context: &Context<'_>, _: &Key) -> Plan {
        let mut plan = Plan::default();
        let nodes = || context.cache.all::<Node>();
        let waits =
            |node: Node<'_>| node.spec().pod_cidr().is_empty() && !node.is_terminating() && self.serves(node);
        if !nodes().any(&waits) {
            return plan;
        }
        let taken: Vec<Range> =
            nodes().flat_map(ranges_of).chain(self.ranges.reserved.iter().copied()).collect();
        let mut free: Vec<_> =
            self.ranges.pools.iter().zip(&self.next).map(|(pool, next)| pool.free(&taken, *next)).collect();
        for node in nodes().filter(|node| waits(*node)).take(BURST_MAX) {
            let parts: Option<Vec<String>> = free.iter_mut().map(Iterator::next).collect();
            let Some(parts) = parts.filter(|parts| !parts.is_empty()) else {
                let text = format!("Node {} status is now: CIDRNotAvailable", node.meta().name());
                plan.push(Action::event(node, "CIDRNotAvailable", text));
                continue;
            };
            let mut changed = node.to_json();
            NodeMut::of(&mut changed).spec().pod_cidr().set(&parts[0]);
            NodeMut::of(&mut changed).spec().pod_cidrs().set_json(json!(parts));
            plan.push(Action::update(Kind::Node, changed));
        }
        plan
    }
}

fn ranges_of(node: Node<'_>) -> impl Iterator<Item = Range> {
    node.spec().pod_cidrs().iter().filter_map(Range::parse)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_cluster::TestCluster;

    #[test]
    fn every_node_gets_a_part_of_its_own() {
        let mut cluster = TestCluster::with_flags(0, "--cluster-cidr=10.244.0.0/22,fd00::/48");
        let taken = json!({"metadata": {"name": "b"}, "spec": {"podCIDR": "10.244.1.0/24", "podCIDRs": ["10.244.1.0/24"]}});
        cluster.create(Kind::Node, taken).unwrap();
        for name in ["a", "c", "d", "e"] {
            cluster.create(Kind::Node, json!({"metadata": {"name": name}})).unwrap();
        }
        cluster.settle();
        let range = |name: &str| cluster.get::<Node>(name).spec().pod_cidr().to_owned();
        assert_eq!(
            ["a", "b", "c", "d", "e"].map(range),
            ["10.244.0.0/24", "10.244.1.0/24", "10.244.2.0/24", "10.244.3.0/24", ""]
        );
        assert_eq!(cluster.get::<Node>("c").spec().pod_cidrs().get(1), Some("fd00:0:0:1::/64"));
        assert!(
            cluster.events.contains(&"CIDRNotAvailable: Node e status is now: CIDRNotAvailable".to_owned())
        );
    }
}
