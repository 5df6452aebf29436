//! Determines the address of this machine for a server that listens on all addresses and has no advertised one.
//!
//! Like kube-apiserver, it uses an address of the interface with the default route. Source: apimachinery util/net
//! `ChooseHostInterface`. macOS has no such files, so a server there advertises loopback.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::LazyLock;

/// `None` if the machine has no default route.
pub(super) fn host_address() -> Option<Ipv4Addr> {
    static ADDRESS: LazyLock<Option<Ipv4Addr>> =
        LazyLock::new(|| choose(&read("/proc/net/route"), &read("/proc/net/fib_trie")));
    *ADDRESS
}

pub(super) fn host_address_v6() -> Option<Ipv6Addr> {
    static ADDRESS: LazyLock<Option<Ipv6Addr>> =
        LazyLock::new(|| choose_v6(&read("/proc/net/ipv6_route"), &read("/proc/net/if_inet6")));
    *ADDRESS
}

fn read(path: &str) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

/// The first address of global scope on an interface with a default route. All numbers are hexadecimal.
fn choose_v6(routes: &str, addresses: &str) -> Option<Ipv6Addr> {
    fn rows(text: &str) -> impl Iterator<Item = Vec<&str>> {
        text.lines().map(|line| line.split_whitespace().collect())
    }
    let mut defaults: Vec<(&str, &str)> = rows(routes)
        .filter_map(|row| match row[..] {
            [_, "00", _, _, _, metric, _, _, _, interface] if interface != "lo" => Some((metric, interface)),
            _ => None,
        })
        .collect();
    defaults.sort_unstable();
    defaults.into_iter().find_map(|(_, wanted)| {
        rows(addresses).find_map(|row| match row[..] {
            [address, _, _, "00", _, interface] if interface == wanted => {
                u128::from_str_radix(address, 16).ok().map(Ipv6Addr::from)
            }
            _ => None,
        })
    })
}

struct Route<'r> {
    interface: &'r str,
    destination: u32,
    is_direct: bool,
    metric: u32,
    mask: u32,
}

impl<'r> Route<'r> {
    /// A line of `/proc/net/route`. Addresses are hexadecimal numbers with their bytes in network order.
    fn parse(line: &'r str) -> Option<Route<'r>> {
        let parts: Vec<&str> = line.split_whitespace().collect();
        let address = |part: usize| {
            let number = u32::from_str_radix(parts.get(part)?, 16).ok()?;
            Some(u32::from_be_bytes(number.to_ne_bytes()))
        };
        Some(Route {
            interface: parts.first().copied()?,
            destination: address(1)?,
            is_direct: address(2)? == 0,
            metric: parts.get(6)?.parse().ok()?,
            mask: address(7)?,
        })
    }
}

/// The first address of this machine that is not in the network of another interface.
fn choose(routes: &str, addresses: &str) -> Option<Ipv4Addr> {
    let routes: Vec<Route<'_>> = routes.lines().skip(1).filter_map(Route::parse).collect();
    let default = routes.iter().filter(|route| route.mask == 0).min_by_key(|route| route.metric)?;
    let others = || routes.iter().filter(|route| route.is_direct && route.interface != default.interface);
    let is_other = |address: Ipv4Addr| {
        others().any(|route| route.mask != 0 && u32::from(address) & route.mask == route.destination)
    };
    own(addresses).find(|address| !address.is_loopback() && !is_other(*address))
}

/// Addresses of this machine: in `/proc/net/fib_trie` each one is followed by its type.
fn own(addresses: &str) -> impl Iterator<Item = Ipv4Addr> {
    let mut last = None;
    addresses.lines().filter_map(move |line| match line.trim().strip_prefix("|-- ") {
        Some(address) => {
            last = address.parse().ok();
            None
        }
        None => last.filter(|_| line.trim() == "/32 host LOCAL"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD: &str = "Iface Destination Gateway Flags RefCnt Use Metric Mask MTU Window IRTT\n";

    fn own_addresses(addresses: &[&str]) -> String {
        let line = |address: &&str| format!("     |-- {address}\n        /32 host LOCAL\n");
        let lines: String = addresses.iter().map(line).collect();
        format!("Main:\n  +-- 0.0.0.0/0 3 0 5\n     |-- 10.0.0.0\n        /24 link UNICAST\n{lines}")
    }

    #[test]
    fn an_address_of_ipv6_is_global_and_on_the_interface_with_the_default_route() {
        let route = |length: &str, interface: &str| format!("0 {length} 0 00 0 00000400 1 0 3 {interface}\n");
        let addresses = "fe800000000000000000000000000002 02 40 20 80 eth0\n\
                         fd000000000000000000000000000001 03 40 00 80 cni0\n\
                         20010db8000000000000000000000002 02 40 00 80 eth0\n";
        let others = route("40", "cni0") + &route("00", "lo");
        assert_eq!(choose_v6(&others, addresses), None);
        assert_eq!(choose_v6(&(others + &route("00", "eth0")), addresses), "2001:db8::2".parse().ok());
    }

    #[test]
    fn the_interface_with_the_default_route_says_how_others_reach_us() {
        let addresses = own_addresses(&["10.88.0.1", "127.0.0.1", "192.0.2.2"]);
        let bridge = "cni0 0000580A 00000000 0001 0 0 0 0000FFFF 0 0 0\n";
        let network = "eth0 000200C0 00000000 0001 0 0 0 00FFFFFF 0 0 0\n";
        // Some clouds give each machine a separate network with a route only to the gateway.
        let gateway = "eth0 010200C0 00000000 0005 0 0 0 FFFFFFFF 0 0 0\n";
        let default = "eth0 00000000 010200C0 0003 0 0 100 00000000 0 0 0\n";
        for (routes, expected) in [
            ([default, network, bridge], Some([192, 0, 2, 2])),
            ([default, gateway, bridge], Some([192, 0, 2, 2])),
            ([network, bridge, ""], None),
        ] {
            let host_address = choose(&format!("{HEAD}{}", routes.concat()), &addresses);
            assert_eq!(host_address, expected.map(Ipv4Addr::from), "{routes:?}");
        }
    }
}
