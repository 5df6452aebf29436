//! This machine's addresses and networks, and the name or address by which other machines reach it.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::str::FromStr;
use std::{fmt, io};

use anyhow::{Context as _, Result};
use apimachinery::cidr::Range;
use if_addrs::IfAddr;
use serde::{Deserialize, Serialize};

/// Ranges of Services, in the order of preference. Simulated nodes and their pods use none of them.
const SERVICE_RANGES: [&str; 4] = ["10.0.0.0/16", "10.43.0.0/16", "172.30.0.0/16", "192.168.128.0/17"];

/// The value of `--advertise`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Host {
    Address(IpAddr),
    Name(String),
}

/// A host, and its address at the start of the member.
#[derive(Clone, Debug)]
pub struct Advertised {
    pub host: Host,
    pub address: IpAddr,
}

impl Host {
    /// For a URL.
    pub fn with_port(&self, port: u16) -> String {
        match self {
            Host::Address(address) => SocketAddr::new(*address, port).to_string(),
            Host::Name(name) => format!("{name}:{port}"),
        }
    }

    /// The reverse of `with_port`.
    pub fn split_port(text: &str) -> Option<(Host, u16)> {
        let (host, port) = text.rsplit_once(':')?;
        Some((host.parse().ok()?, port.parse().ok()?))
    }

    pub fn name(&self) -> Option<String> {
        match self {
            Host::Address(_) => None,
            Host::Name(name) => Some(name.clone()),
        }
    }

    pub async fn resolve(&self) -> Result<Advertised> {
        let found = tokio::net::lookup_host(self.with_port(0)).await;
        let found = found.with_context(|| format!("cannot resolve {self}"))?.map(|found| found.ip());
        let best = found.min_by_key(|address| (address.is_loopback(), !is_own(*address), address.is_ipv6()));
        let mut address = best.with_context(|| format!("{self} has no address"))?;

        // Debian maps a machine's own name to 127.0.1.1, where no other machine reaches it.
        if address.is_loopback() && self.name().is_some_and(|name| name != "localhost") {
            let own = interfaces().map(|interface| interface.ip()).min_by_key(IpAddr::is_ipv6);
            address = own.with_context(|| format!("{self} has only the address {address}"))?;
        }
        Ok(Advertised { host: self.clone(), address })
    }
}

#[derive(Debug, thiserror::Error)]
#[error("must be one IP address of this machine, such as 10.0.0.1, or its DNS name")]
pub struct HostError;

impl FromStr for Host {
    type Err = HostError;

    fn from_str(text: &str) -> Result<Host, HostError> {
        match text.trim_matches(['[', ']']).parse::<IpAddr>() {
            Ok(address) if address.is_unspecified() || address.is_multicast() => Err(HostError),
            Ok(address) => Ok(Host::Address(address)),
            Err(_) => {
                rustls::pki_types::DnsName::try_from(text).map_err(|_| HostError)?;
                Ok(Host::Name(text.trim_end_matches('.').to_ascii_lowercase()))
            }
        }
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Host::Address(address) => address.fmt(f),
            Host::Name(name) => name.fmt(f),
        }
    }
}

impl TryFrom<String> for Host {
    type Error = HostError;

    fn try_from(text: String) -> Result<Host, HostError> {
        text.parse()
    }
}

impl From<Host> for String {
    fn from(host: Host) -> String {
        host.to_string()
    }
}

/// Whether an interface of this machine has the address. Behind NAT, none has the advertised one.
pub fn is_own(address: IpAddr) -> bool {
    match if_addrs::get_if_addrs() {
        Ok(all) => address.is_loopback() || all.iter().any(|interface| interface.ip() == address),
        // A sandbox may forbid the list.
        Err(_) => {
            !UdpSocket::bind((address, 0)).is_err_and(|error| error.kind() == io::ErrorKind::AddrNotAvailable)
        }
    }
}

pub fn own_networks() -> Vec<Range> {
    let networks = interfaces().map(|interface| match interface {
        IfAddr::V4(own) => format!("{}/{}", own.ip, own.prefixlen),
        IfAddr::V6(own) => format!("{}/{}", own.ip, own.prefixlen),
    });
    networks.filter_map(|network| Range::parse(&network)).collect()
}

/// Without loopback, and without the interface on which kube-proxy puts the addresses of Services.
fn interfaces() -> impl Iterator<Item = IfAddr> {
    let all = if_addrs::get_if_addrs().unwrap_or_default().into_iter();
    let real = all.filter(|it| !it.is_loopback() && !it.is_link_local() && it.name != "kube-ipvs0");
    real.map(|interface| interface.addr)
}

/// The range of Services of a new cluster.
pub fn service_range(avoided: &[Range]) -> Result<&'static str> {
    let is_free = |text: &&str| {
        Range::parse(text).is_some_and(|range| avoided.iter().all(|network| !network.overlaps(range)))
    };
    SERVICE_RANGES.into_iter().find(is_free).context(
        "the networks of this machine overlap every usual range of Services; choose one with \
         --service-cluster-ip-range",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn services_avoid_the_networks_of_the_machine() {
        let chosen = |networks: &[&str]| {
            let networks: Vec<Range> = networks.iter().map(|text| Range::parse(text).unwrap()).collect();
            service_range(&networks).ok()
        };
        assert_eq!(chosen(&["192.168.1.5/24", "fd00::2/64"]), Some("10.0.0.0/16"));
        assert_eq!(chosen(&["10.0.0.5/24"]), Some("10.43.0.0/16"));
        assert_eq!(chosen(&["10.9.0.5/8"]), Some("172.30.0.0/16"));
        assert_eq!(chosen(&["0.0.0.0/0"]), None);
    }

    #[test]
    fn a_host_is_one_address_or_a_name() {
        for (text, in_url) in
            [("[fd00::1]", "[fd00::1]:1"), ("10.0.0.1", "10.0.0.1:1"), ("A.Lan.", "a.lan:1")]
        {
            let host: Host = text.parse().unwrap();
            assert_eq!(host.with_port(1), in_url);
            assert_eq!(Host::split_port(in_url), Some((host, 1)));
        }
        for text in ["", "0.0.0.0", "224.0.0.1", "10.0.0", "10.0.0.256", "a.lan:6443", "https://a.lan"] {
            assert!(text.parse::<Host>().is_err(), "{text}");
        }
    }
}
