//! The addresses of this machine that the node uses.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use anyhow::{Context as _, Result, ensure};
use apimachinery::cidr::{Family, Range};
use if_addrs::IfAddr;
use machines::network::Host;
use machines::nodes::Description;

/// Of this node's pods.
pub(crate) const BRIDGE: &str = "binnacle0";
/// Reserved for documentation, so only a default route leads there. Nothing is sent to them.
const FAR_AWAY: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(203, 0, 113, 1)), IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1))];

/// An address of an interface.
pub(crate) struct Link {
    pub(crate) interface: String,
    pub(crate) address: IpAddr,
    pub(crate) network: Range,
}

/// Without loopback, the bridge of the pods, and the interface on which kube-proxy puts the addresses of Services.
pub(crate) fn links() -> Vec<Link> {
    let link = |interface: if_addrs::Interface| {
        let length = match &interface.addr {
            IfAddr::V4(own) => own.prefixlen,
            IfAddr::V6(own) => own.prefixlen,
        };
        let network = Range::parse(&format!("{}/{length}", interface.ip()))?;
        Some(Link { address: interface.ip(), interface: interface.name, network })
    };

    let all = if_addrs::get_if_addrs().unwrap_or_default().into_iter();
    let real = all.filter(|it| !it.is_loopback() && !it.is_link_local());
    real.filter(|it| ![BRIDGE, "kube-ipvs0"].contains(&it.name.as_str())).filter_map(link).collect()
}

pub(crate) fn interface_of(address: IpAddr) -> Option<String> {
    links().into_iter().find(|link| link.address == address).map(|link| link.interface)
}

/// The source address of the default route, else that of any interface.
pub fn of_default_route() -> Option<IpAddr> {
    let any = || links().into_iter().map(|link| link.address).min_by_key(IpAddr::is_ipv6);
    FAR_AWAY.into_iter().find_map(source_for).or_else(any)
}

/// The first is the node's main address. A second one is for the other family of the cluster's pods.
pub(crate) async fn choose(given: &[IpAddr], cluster: &Description) -> Result<Vec<IpAddr>> {
    let mut chosen = given.to_vec();
    if chosen.is_empty() {
        chosen.push(toward_members(cluster).await.context("this machine has no route to a member")?);
    }

    let links = links();
    for address in &chosen {
        ensure!(links.iter().any(|link| link.address == *address), "no interface has the address {address}");
    }

    let interface = interface_of(chosen[0]);
    for family in cluster.pod_ranges().into_iter().map(Range::family) {
        if chosen.iter().all(|address| Family::of(*address) != family) {
            let beside = links.iter().filter(|link| Some(&link.interface) == interface.as_ref());
            chosen.extend(beside.map(|link| link.address).find(|address| Family::of(*address) == family));
        }
    }
    Ok(chosen)
}

async fn toward_members(cluster: &Description) -> Option<IpAddr> {
    if cluster.members.is_empty() {
        return of_default_route();
    }

    for url in &cluster.members {
        let Some((host, _)) = Host::split_port(url.trim_start_matches("https://")) else { continue };
        let Ok(found) = host.resolve().await else { continue };
        match source_for(found.address) {
            Some(own) if own.is_loopback() => return of_default_route(),
            Some(own) => return Some(own),
            None => {}
        }
    }
    None
}

fn source_for(destination: IpAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind(SocketAddr::new(Family::of(destination).address(0), 0)).ok()?;
    socket.connect((destination, 1)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}
