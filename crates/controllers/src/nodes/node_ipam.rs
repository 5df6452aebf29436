//! Assigns each node a range of pod addresses, if the cluster's range is configured.
//!
//! Invariant: a single key stands for all nodes, and the writes of a plan are in the cache before the next one, so no
//! two nodes get the same range. Source of rules and texts: upstream's `pkg/controller/nodeipam`, `RangeAllocator`.

use apimachinery::cidr::{Family, Range};
use apimachinery::views::corev1::{Node, NodeMut};
use reconciler::prelude::*;
use serde_json::json;

/// Source: upstream's defaults of `--node-cidr-mask-size-ipv4` and `-ipv6`.
const LENGTH_V4: u32 = 24;
const LENGTH_V6: u32 = 64;
/// Limit of nodes per plan.
const BURST_MAX: usize = 500;

/// The only key stands for all nodes.
pub(crate) struct NodeIpamController {
    /// Empty if another program assigns the ranges.
    pub(crate) ranges: PodRanges,
}

impl Controller for NodeIpamController {
    fn name(&self) -> &'static str {
        "node-ipam-controller"
    }

    fn watches(&self) -> &'static [Kind] {
        &[Kind::Node]
    }

    fn affected(&mut self, _: &Cache, change: &Change<'_>, keys: &mut Vec<Key>) {
        if !self.ranges.0.is_empty()
            && change.of::<Node>().is_some_and(|node| node.differs(|node| node.spec().pod_cidr()))
        {
            keys.push(Key::new("", ""));
        }
    }

    fn plan(&self, context: &Context<'_>, _: &Key) -> Plan {
        plan(&self.ranges, context)
    }
}

/// The ranges to divide among nodes: one, or one per address family.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PodRanges(Vec<Range>);

impl std::str::FromStr for PodRanges {
    type Err = String;

    fn from_str(text: &str) -> Result<PodRanges, String> {
        PodRanges::parse(text).map_err(|error| error.to_string())
    }
}

#[derive(Debug, thiserror::Error)]
enum PodRangesError {
    #[error("{0:?} is not a range like 10.244.0.0/16")]
    Invalid(String),
    #[error("{range} is smaller than the part of one node, /{length}")]
    TooSmall { range: String, length: u32 },
    #[error("at most one range of each family of addresses")]
    RepeatedFamily,
}

impl PodRanges {
    fn parse(text: &str) -> Result<PodRanges, PodRangesError> {
        let mut ranges = Vec::new();
        for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
            let range = Range::parse(part).ok_or_else(|| PodRangesError::Invalid(part.to_owned()))?;
            if !range.has_parts(length(range)) {
                return Err(PodRangesError::TooSmall { range: part.to_owned(), length: length(range) });
            }
            if ranges.iter().any(|known: &Range| known.family() == range.family()) {
                return Err(PodRangesError::RepeatedFamily);
            }
            ranges.push(range);
        }
        Ok(PodRanges(ranges))
    }
}

fn length(range: Range) -> u32 {
    if range.family() == Family::V6 { LENGTH_V6 } else { LENGTH_V4 }
}

/// Numbers of free subranges, in order. `taken` contains the first and the last number of each node's range.
fn free(mut taken: Vec<(u128, u128)>) -> impl Iterator<Item = u128> {
    taken.sort_unstable();
    let (mut next, mut taken) = (0_u128, taken.into_iter().peekable());
    std::iter::from_fn(move || {
        while let Some((_, last)) = taken.next_if(|(first, _)| *first <= next) {
            next = next.max(last.saturating_add(1));
        }
        next += 1;
        Some(next - 1)
    })
}

fn plan(ranges: &PodRanges, context: &Context<'_>) -> Plan {
    let mut plan = Plan::default();
    let nodes = || context.cache.all::<Node>();
    let waits = |node: Node<'_>| node.spec().pod_cidr().is_empty() && !node.is_terminating();
    if !nodes().any(&waits) {
        return plan;
    }
    let parts_of = |range: &Range| {
        let (range, length) = (*range, length(*range));
        let known = nodes().flat_map(|node| node.spec().pod_cidrs());
        let taken = known.filter_map(|known| range.parts_of(Range::parse(known)?, length));
        free(taken.collect()).map_while(move |number| range.part(length, number))
    };
    let mut free: Vec<_> = ranges.0.iter().map(parts_of).collect();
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_cluster::TestCluster;

    #[test]
    fn every_node_gets_a_part_of_its_own() {
        let mut cluster = TestCluster::new(0);
        cluster.add(NodeIpamController { ranges: "10.244.0.0/22,fd00::/48".parse().unwrap() });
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

    #[test]
    fn ranges_that_no_node_can_use_are_refused() {
        for text in ["10.244.0.0", "10.244.0.0/25", "10.0.0.0/16,10.1.0.0/16"] {
            assert!(text.parse::<PodRanges>().is_err(), "{text}");
        }
    }
}
