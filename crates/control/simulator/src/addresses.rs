//! The addresses of simulated nodes and of their pods.
//!
//! Invariant: a new node has the IP families of the default ServiceCIDR, and stays out of the ServiceCIDRs that exist
//! then, and off the addresses of other nodes. A node keeps its addresses from then on.

use std::collections::HashSet;
use std::net::IpAddr;

use apimachinery::cidr::{Family, Range};
use apimachinery::views::corev1::{Node, NodeAddressType};
use apimachinery::views::networkingv1::ServiceCIDR;
use kubeclient::{Client, Error, ListOptions};
use reconciler::prelude::*;

/// The first byte of the addresses; the later ones are for clusters whose Services are in the way. 241 is reserved.
const NETWORKS: [u8; 3] = [10, 100, 241];
/// The first number whose pods do not fit into a network's `64.0.0` to `255.255.0`. From there on they are in the
/// reserved ranges from `242.0.0.0`, of which each network has four.
const OVERFLOW: u32 = 192 << 8;

/// Gives new nodes their addresses.
pub(crate) struct Allocator {
    services: ServiceNetwork,
    /// Addresses of nodes, and the first addresses of their pods' ranges.
    taken: HashSet<IpAddr>,
    /// The last number that was tried for a node without one of its own.
    last: u32,
}

/// What the cluster's Services use.
#[derive(Clone, Default)]
struct ServiceNetwork {
    /// IPv4 if there is none
    families: Vec<Family>,
    ranges: Vec<Range>,
}

/// Of one node; one of each for each family.
#[derive(Clone)]
pub(crate) struct Addresses {
    pub(crate) own: Vec<String>,
    pub(crate) of_pods: Vec<Range>,
}

impl Allocator {
    /// The numbers up to `count` are left to the nodes that have them in their names.
    pub(crate) async fn new(client: &Client, count: u32) -> Result<Allocator, Error> {
        Ok(Allocator { services: ServiceNetwork::read(client).await?, taken: HashSet::new(), last: count })
    }

    pub(crate) fn note(&mut self, node: Node<'_>) {
        self.taken.extend(Addresses::stored(node).marks());
    }

    /// Those of `number` if they are free.
    pub(crate) fn allocate(&mut self, mut number: Option<u32>) -> Addresses {
        loop {
            let addresses = self.services.addresses(number.take().unwrap_or_else(|| {
                self.last += 1;
                self.last
            }));
            if !addresses.marks().any(|mark| self.taken.contains(&mark)) {
                self.taken.extend(addresses.marks());
                return addresses;
            }
        }
    }
}

impl ServiceNetwork {
    async fn read(client: &Client) -> Result<ServiceNetwork, Error> {
        let mut network = ServiceNetwork::default();
        let listed = match Kind::ServiceCIDR.api(client).list(&ListOptions::default()).await {
            Err(error) if error.is_not_found() || error.is_forbidden() => return Ok(network),
            listed => listed?,
        };
        for cidr in listed.items.iter().map(ServiceCIDR::of) {
            let ranges = || cidr.spec().cidrs().iter().filter_map(Range::parse);
            network.ranges.extend(ranges());
            if cidr.meta().name() == "kubernetes" {
                network.families = ranges().map(Range::family).collect();
            }
        }
        Ok(network)
    }

    /// For the new node with this number.
    fn addresses(&self, number: u32) -> Addresses {
        let [_, block, high, low] = number.to_be_bytes();
        let candidate = |family: Family, index: u8| {
            let network = NETWORKS[usize::from(index)];
            let (own, of_pods) = match family {
                Family::V4 => (
                    format!("{network}.{}.{high}.{low}/32", 63_u8.checked_sub(block)?),
                    match number.checked_sub(OVERFLOW).map(u32::to_be_bytes) {
                        None => format!("{network}.{}.{low}.0/24", high + 64),
                        Some([_, block, high, low]) => {
                            format!("{}.{high}.{low}.0/24", (242 + 4 * index).checked_add(block)?)
                        }
                    },
                ),
                Family::V6 => (
                    format!("fd{network:02x}:63::{block:x}:{high:x}{low:02x}/128"),
                    format!("fd{network:02x}:64:{block:x}:{high:x}{low:02x}::/64"),
                ),
            };
            Some([Range::parse(&own)?, Range::parse(&of_pods)?])
        };
        let is_free = |ranges: &[Range; 2]| {
            !ranges.iter().any(|range| self.ranges.iter().any(|used| used.overlaps(*range)))
        };
        let families = if self.families.is_empty() { &[Family::V4][..] } else { &self.families };
        let chosen = families.iter().filter_map(|family| {
            let mut candidates = (0..).zip(NETWORKS).filter_map(|(index, _)| candidate(*family, index));
            candidates.find(is_free).or_else(|| candidate(*family, 0))
        });
        let (own, of_pods) = chosen.map(|[own, of_pods]| (own.address(0).to_string(), of_pods)).unzip();
        Addresses { own, of_pods }
    }
}

impl Addresses {
    /// Those of a stored node. What one with a number lacks is as in a cluster of IPv4; others must wait for theirs.
    pub(crate) fn of(node: Node<'_>, number: Option<u32>) -> Option<Addresses> {
        let stored = Addresses::stored(node);
        if stored.is_complete() {
            return Some(stored);
        }
        Some(stored.or(ServiceNetwork::default().addresses(number?)))
    }

    pub(crate) fn stored(node: Node<'_>) -> Addresses {
        let internal = node
            .status()
            .addresses()
            .iter()
            .filter(|address| address.type_enum() == NodeAddressType::InternalIP);
        let mut own: Vec<String> = internal.map(|address| address.address().to_owned()).collect();
        // A pod has at most one host address of each family.
        own.dedup_by_key(|address| address.contains(':'));
        own.truncate(2);
        let (ranges, first) = (node.spec().pod_cidrs(), node.spec().pod_cidr());
        let ranges = ranges.iter().chain(ranges.is_empty().then_some(first));
        Addresses { own, of_pods: ranges.filter_map(Range::parse).collect() }
    }

    pub(crate) fn is_complete(&self) -> bool {
        !self.own.is_empty() && !self.of_pods.is_empty()
    }

    /// With those of `other` in place of the missing ones.
    pub(crate) fn or(self, other: Addresses) -> Addresses {
        Addresses {
            own: if self.own.is_empty() { other.own } else { self.own },
            of_pods: if self.of_pods.is_empty() { other.of_pods } else { self.of_pods },
        }
    }

    fn marks(&self) -> impl Iterator<Item = IpAddr> {
        let own = self.own.iter().filter_map(|address| address.parse().ok());
        own.chain(self.of_pods.iter().map(|range| range.address(0)))
    }

    /// The addresses of a new pod, of which the first is not taken.
    pub(crate) fn for_pod(&self, is_taken: impl Fn(&str) -> bool) -> Option<Vec<String>> {
        let first = self.of_pods.first()?;
        let mut offsets = (2..=254).take_while(|offset| first.is_usable(first.address(*offset)));
        let offset = offsets.find(|offset| !is_taken(&first.address(*offset).to_string()))?;
        Some(self.of_pods.iter().map(|range| range.address(offset).to_string()).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_and_pods_have_the_families_of_the_services_and_other_addresses() {
        for (services, number, node, pod) in [
            (&[][..], 3, "10.63.0.3", "10.64.3.2"),
            (&["10.0.0.0/16"], 300, "10.63.1.44", "10.65.44.2"),
            (&[], 49_151, "10.63.191.255", "10.255.255.2"),
            (&[], 49_152, "10.63.192.0", "242.0.0.2"),
            (&[], 100_000, "10.62.134.160", "242.198.160.2"),
            (&["10.0.0.0/8"], 100_000, "100.62.134.160", "246.198.160.2"),
            (&["fd00::/108"], 100_000, "fd0a:63::1:86a0", "fd0a:64:1:86a0::2"),
            (&["10.63.0.0/16"], 1, "100.63.0.1", "100.64.1.2"),
            (&["10.0.0.0/8"], 3, "100.63.0.3", "100.64.3.2"),
            (&["fd00::/108"], 300, "fd0a:63::12c", "fd0a:64:0:12c::2"),
            (&["fd0a:63::/108", "10.0.0.0/16"], 1, "fd64:63::1,10.63.0.1", "fd64:64:0:1::2,10.64.1.2"),
        ] {
            let ranges: Vec<Range> = services.iter().copied().filter_map(Range::parse).collect();
            let families = ranges.iter().map(|range| range.family()).collect();
            let addresses = ServiceNetwork { families, ranges }.addresses(number);
            assert_eq!(addresses.own.join(","), node);
            assert_eq!(addresses.for_pod(|_| false).unwrap().join(","), pod);
        }
    }

    #[test]
    fn no_two_nodes_get_the_same_addresses() {
        let mut allocator = Allocator { services: ServiceNetwork::default(), taken: HashSet::new(), last: 2 };
        allocator.note(Node::of(&serde_json::json!({"spec": {"podCIDR": "10.64.3.0/24"}})));
        let given = [None, Some(1), Some(4), None].map(|number| allocator.allocate(number).own.concat());
        assert_eq!(given, ["10.63.0.4", "10.63.0.1", "10.63.0.5", "10.63.0.6"]);
    }
}
