//! The addresses of simulated nodes and of their pods.
//!
//! Invariant: a new node has the IP families of the default ServiceCIDR, and stays out of the ServiceCIDRs that exist
//! then. A node keeps its addresses from then on.

use apimachinery::cidr::{Family, Range};
use apimachinery::views::corev1::Node;
use apimachinery::views::networkingv1::ServiceCIDR;
use kubeclient::{Client, Error, ListOptions};
use reconciler::prelude::*;

/// The first byte of the addresses; the later ones are for clusters whose Services are in the way. 241 is reserved.
const NETWORKS: [u8; 3] = [10, 100, 241];

/// What the cluster's Services use.
#[derive(Clone, Default)]
pub(crate) struct ServiceNetwork {
    /// IPv4 if there is none
    families: Vec<Family>,
    ranges: Vec<Range>,
}

/// Of one node; one of each for each family.
pub(crate) struct Addresses {
    pub(crate) own: Vec<String>,
    pub(crate) of_pods: Vec<Range>,
}

impl ServiceNetwork {
    pub(crate) async fn read(client: &Client) -> Result<ServiceNetwork, Error> {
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
    pub(crate) fn addresses(&self, number: u16) -> Addresses {
        let [high, low] = number.to_be_bytes();
        let candidate = |family: Family, network: u8| {
            let (own, of_pods) = match family {
                Family::V4 => (
                    format!("{network}.63.{high}.{low}/32"),
                    format!("{network}.{}.{low}.0/24", high.wrapping_add(64)),
                ),
                Family::V6 => (
                    format!("fd{network:02x}:63::{number:x}/128"),
                    format!("fd{network:02x}:64:0:{number:x}::/64"),
                ),
            };
            Some([Range::parse(&own)?, Range::parse(&of_pods)?])
        };
        let is_free = |ranges: &[Range; 2]| {
            !ranges.iter().any(|range| self.ranges.iter().any(|used| used.overlaps(*range)))
        };
        let families = if self.families.is_empty() { &[Family::V4][..] } else { &self.families };
        let chosen = families.iter().filter_map(|family| {
            let mut candidates = NETWORKS.into_iter().filter_map(|network| candidate(*family, network));
            candidates.find(is_free).or_else(|| candidate(*family, NETWORKS[0]))
        });
        let (own, of_pods) = chosen.map(|[own, of_pods]| (own.address(0).to_string(), of_pods)).unzip();
        Addresses { own, of_pods }
    }
}

impl Addresses {
    /// Those of a stored node. What it lacks is as in a cluster of IPv4.
    pub(crate) fn of(node: Node<'_>, number: u16) -> Addresses {
        let internal = node.status().addresses().iter().filter(|address| address.type_() == "InternalIP");
        let mut own: Vec<String> = internal.map(|address| address.address().to_owned()).collect();
        // A pod has at most one host address of each family.
        own.dedup_by_key(|address| address.contains(':'));
        own.truncate(2);
        let of_pods: Vec<Range> = node.spec().pod_cidrs().iter().filter_map(Range::parse).collect();
        let usual = || ServiceNetwork::default().addresses(number);
        Addresses {
            own: if own.is_empty() { usual().own } else { own },
            of_pods: if of_pods.is_empty() { usual().of_pods } else { of_pods },
        }
    }

    /// The addresses of a new pod, of which the first is not taken.
    pub(crate) fn for_pod(&self, is_taken: impl Fn(&str) -> bool) -> Option<Vec<String>> {
        let first = self.of_pods.first()?;
        let offset = (2..=254).find(|offset| !is_taken(&first.address(*offset).to_string()))?;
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
}
