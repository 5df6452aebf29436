//! Routes to the pods of other nodes.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::IpAddr;

use anyhow::{Result, ensure};
use apimachinery::cidr::{Family, Range};
use apimachinery::meta;
use apimachinery::views::View as _;
use apimachinery::views::corev1::Node;
use machines::nodes::Description;
use serde::Deserialize;

use crate::addresses::{self, Link};
use crate::tools;

/// Marks our routes. /etc/iproute2/rt_protos gives it to no other program.
const PROTOCOL: &str = "98";
const NAMED_MAX: usize = 3;

/// Another node.
#[derive(Debug, PartialEq)]
pub(crate) struct Peer {
    name: String,
    addresses: Vec<IpAddr>,
    ranges: Vec<Range>,
}

/// A line of `ip -json route`.
#[derive(Deserialize)]
struct Route {
    dst: String,
    gateway: Option<IpAddr>,
    dev: Option<String>,
    protocol: Option<String>,
}

#[derive(Debug, Default, PartialEq)]
struct Wanted {
    /// `via ADDRESS` or `dev INTERFACE`, by destination.
    routes: BTreeMap<String, String>,
    /// Nodes that are in no network of this machine.
    unreachable: Vec<String>,
}

impl Peer {
    pub(crate) fn of(node: Node<'_>) -> Peer {
        let internal = node.status().addresses().iter().filter(|address| address.type_() == "InternalIP");
        Peer {
            name: meta::of(node.json()).name().to_owned(),
            addresses: internal.filter_map(|address| address.address().parse().ok()).collect(),
            ranges: node.spec().pod_cidrs().iter().filter_map(Range::parse).collect(),
        }
    }

    pub(crate) fn ranges(&self) -> &[Range] {
        &self.ranges
    }
}

/// Fails, after it has set all others, if there is no direct route to a node.
pub(super) async fn set_up(
    peers: &[&Peer],
    cluster: &Description,
    families: &[Family],
    interface: Option<&str>,
) -> Result<()> {
    let links = addresses::links();
    let mut unreachable = Vec::new();
    for &family in families {
        let present = list(family).await?;
        let foreign: Vec<Range> = present
            .iter()
            .filter(|route| !route.is_own())
            .filter_map(|route| Range::parse(&route.dst))
            .collect();
        let mut wanted = wanted(peers, &cluster.pod_ranges(), &links, &foreign, family);

        // The machine's own packet to a Service needs a route before kube-proxy's rules see it.
        if let Some(interface) = interface.filter(|_| present.iter().all(|route| route.dst != "default")) {
            let ranges = cluster.service_ranges().into_iter();
            let ranges = ranges.filter(|range| range.family() == family && !foreign.contains(range));
            wanted.routes.extend(ranges.map(|range| (range.to_string(), format!("dev {interface}"))));
        }

        apply(family, &changes(&present, &wanted.routes)).await?;
        unreachable.extend(wanted.unreachable);
    }

    let count = unreachable.len();
    unreachable.truncate(NAMED_MAX);
    ensure!(
        count == 0,
        "this node has no direct route to {count} of the others, such as {}, so pods there and here cannot reach each \
         other. Set `nodes: {{network: false}}` in the --config of the members, and install flannel or Cilium",
        unreachable.join(", ")
    );
    Ok(())
}

pub(super) async fn remove() -> Result<()> {
    for family in [Family::V4, Family::V6] {
        apply(family, &changes(&list(family).await?, &BTreeMap::new())).await?;
    }
    Ok(())
}

impl Route {
    fn is_own(&self) -> bool {
        self.protocol.as_deref() == Some(PROTOCOL)
    }

    fn target(&self) -> String {
        match self.gateway {
            Some(gateway) => format!("via {gateway}"),
            None => format!("dev {}", self.dev.as_deref().unwrap_or_default()),
        }
    }
}

/// `foreign` has the destinations of the routes of the administrator and of other programs, without the default one.
fn wanted(peers: &[&Peer], all_pods: &[Range], links: &[Link], foreign: &[Range], family: Family) -> Wanted {
    let is_neighbour = |address: &&IpAddr| {
        links.iter().any(|link| link.network.is_usable(**address) && link.address != **address)
    };
    // A node chooses its own range if it registers with one, and must not draw other traffic to itself.
    let is_of_pods = |range: &&Range| all_pods.is_empty() || all_pods.iter().any(|all| covers(*all, **range));

    let mut wanted = Wanted::default();
    // A node without an address has no kubelet yet.
    for peer in peers.iter().filter(|peer| !peer.addresses.is_empty()) {
        let range = peer.ranges.iter().filter(|range| range.family() == family).find(is_of_pods);
        let Some(&range) = range.filter(|range| !foreign.contains(range)) else { continue };

        match peer.addresses.iter().filter(|address| Family::of(**address) == family).find(is_neighbour) {
            Some(gateway) => drop(wanted.routes.insert(range.to_string(), format!("via {gateway}"))),
            // A VPN replaces the default route with two halves.
            None if foreign.iter().any(|wider| covers(*wider, range) && !wider.has_parts(1)) => {}
            None => wanted.unreachable.push(peer.name.clone()),
        }
    }
    wanted
}

fn covers(wider: Range, range: Range) -> bool {
    wider.overlaps(range) && wider.host_bits() >= range.host_bits()
}

/// Lines for `ip -batch`.
fn changes(present: &[Route], wanted: &BTreeMap<String, String>) -> String {
    let own: BTreeMap<&String, String> =
        present.iter().filter(|route| route.is_own()).map(|route| (&route.dst, route.target())).collect();

    let mut lines = String::new();
    for range in own.keys().filter(|range| !wanted.contains_key(**range)) {
        let _ = writeln!(lines, "route delete {range} proto {PROTOCOL}");
    }
    for (range, target) in wanted.iter().filter(|(range, target)| own.get(range) != Some(target)) {
        let _ = writeln!(lines, "route replace {range} {target} proto {PROTOCOL}");
    }
    lines
}

async fn list(family: Family) -> Result<Vec<Route>> {
    let shown = tools::call("ip", &[flag(family), "-json", "-Numeric", "route", "show"]).await?;
    Ok(if shown.trim().is_empty() { Vec::new() } else { serde_json::from_str(&shown)? })
}

async fn apply(family: Family, lines: &str) -> Result<()> {
    if !lines.is_empty() {
        tools::feed("ip", &[flag(family), "-force", "-batch", "-"], lines).await?;
    }
    Ok(())
}

fn flag(family: Family) -> &'static str {
    match family {
        Family::V4 => "-4",
        Family::V6 => "-6",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(text: &str) -> Range {
        Range::parse(text).unwrap()
    }

    fn routes(text: &str) -> Vec<Route> {
        serde_json::from_str(text).unwrap()
    }

    #[test]
    fn only_nodes_in_a_network_of_the_machine_get_a_route() {
        let peer = |name: &str, addresses: &[&str], pods: &str| Peer {
            name: name.to_owned(),
            addresses: addresses.iter().map(|text| text.parse().unwrap()).collect(),
            ranges: vec![range(pods)],
        };
        let peers = [
            peer("near", &["fd00::2", "192.168.7.2"], "10.244.1.0/24"),
            peer("far", &["192.168.8.2"], "10.244.2.0/24"),
            peer("new", &[], "10.244.3.0/24"),
            peer("greedy", &["192.168.7.3"], "10.0.0.0/8"),
            peer("routed by hand", &["192.168.7.4"], "10.244.4.0/24"),
            peer("behind a router that knows it", &["192.168.9.2"], "10.244.200.0/24"),
        ];
        let address = "192.168.7.1".parse().unwrap();
        let links = [Link { interface: "eth0".to_owned(), address, network: range("192.168.7.0/24") }];

        let foreign = ["10.244.4.0/24", "10.244.128.0/17", "0.0.0.0/1"].map(range);

        let wanted = wanted(&peers.each_ref(), &[range("10.244.0.0/16")], &links, &foreign, Family::V4);
        assert_eq!(wanted.routes, [("10.244.1.0/24".to_owned(), "via 192.168.7.2".to_owned())].into());
        assert_eq!(wanted.unreachable, ["far"]);
    }

    #[test]
    fn only_marked_routes_are_deleted_and_only_changed_ones_are_set() {
        let present = routes(
            r#"[{"dst": "default", "gateway": "192.168.7.9"},
                {"dst": "10.244.0.0/24", "dev": "binnacle0", "protocol": "2"},
                {"dst": "10.244.1.0/24", "gateway": "192.168.7.2", "protocol": "98"},
                {"dst": "10.244.2.0/24", "gateway": "192.168.7.3", "protocol": "98"},
                {"dst": "10.244.3.0/24", "gateway": "192.168.7.4", "protocol": "98"}]"#,
        );
        let wanted = [("10.244.1.0/24", "via 192.168.7.2"), ("10.244.2.0/24", "via 192.168.7.5")];
        let wanted = wanted.map(|(range, target)| (range.to_owned(), target.to_owned())).into();

        assert_eq!(
            changes(&present, &wanted),
            "route delete 10.244.3.0/24 proto 98\nroute replace 10.244.2.0/24 via 192.168.7.5 proto 98\n"
        );
    }
}
