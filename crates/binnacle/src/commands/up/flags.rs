//! The flags of `up` that its folder remembers, and the addresses that follow from them.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::Result;
use apimachinery::version::Release;
use machines::agreed::Agreed;
use machines::folder::Folder;
use machines::network::{Advertised, Host};
use serde::{Deserialize, Serialize};

use crate::cli::{API_PORTS, PEER_PORTS, PageAddress, STORE_PORTS, Up};
use crate::config_file::Parts;
use crate::ports::{self, PortRequest, Reserved};

const FILE: &str = "flags.json";

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Flags {
    api: Option<SocketAddr>,
    store: Option<SocketAddr>,
    peer: Option<SocketAddr>,
    pub(super) advertise: Option<Host>,
    pub(super) tls_san: Vec<String>,
    pub(super) controllers: Option<String>,
    pub(super) emulated_version: Option<String>,
    /// Absolute.
    config: Option<PathBuf>,
    pub(super) status_page: Option<PageAddress>,
    pub(super) name: Option<String>,
    pub(super) with_node: bool,
}

impl Flags {
    pub(super) fn read(dir: &Path) -> Result<Flags> {
        Ok(durable::read_json(dir, FILE)?.unwrap_or_default())
    }

    pub(super) fn write(&self, folder: &Folder) -> Result<()> {
        // A library's caller asks for free ports, which says nothing about those of a later `up`.
        let earlier = Flags::read(folder.path())?;
        let chosen = |now: Option<SocketAddr>, earlier| now.filter(|address| address.port() != 0).or(earlier);
        let (api, store) = (chosen(self.api, earlier.api), chosen(self.store, earlier.store));
        folder.write_json(FILE, &Flags { api, store, peer: chosen(self.peer, earlier.peer), ..self.clone() })
    }

    pub(super) fn overridden_by(self, options: &Up) -> Result<Flags> {
        Ok(Flags {
            api: options.api.or(self.api),
            store: options.store.or(self.store),
            peer: options.peer.or(self.peer),
            advertise: options.advertise.clone().or(self.advertise),
            tls_san: if options.tls_san.is_empty() { self.tls_san } else { options.tls_san.clone() },
            controllers: options.controllers.as_ref().map(ToString::to_string).or(self.controllers),
            emulated_version: options
                .emulated_version
                .map(|release| release.to_string())
                .or(self.emulated_version),
            config: options.config.as_ref().map(std::path::absolute).transpose()?.or(self.config),
            status_page: options.status_page.or(self.status_page),
            name: options.lifetime.background.name.clone().or(self.name),
            with_node: options.with_node.unwrap_or(self.with_node),
        })
    }

    pub(super) fn controllers(&self, by_default: &str) -> Result<controllers::Selection> {
        self.controllers.as_deref().unwrap_or(by_default).parse().map_err(anyhow::Error::msg)
    }

    pub(super) fn parts(&self, of_cluster: &Agreed) -> Result<Parts> {
        let release = self.emulated_version.as_deref().map_or(Ok(Release::DEFAULT), Release::emulated)?;
        Parts::read(self.config.as_deref(), release, of_cluster)
    }

    /// For a member that listens at these addresses of API server, store and peers. Returns those of its next start.
    pub(super) fn advertise(
        &mut self,
        advertised: &Advertised,
        listening: [SocketAddr; 3],
    ) -> [SocketAddr; 3] {
        [self.api, self.store, self.peer] = listening.map(Some);
        self.advertise = Some(advertised.host.clone());
        listening.map(|given| listener(given, Some(advertised.address)))
    }

    pub(super) fn peer_port(&self) -> u16 {
        self.peer.map_or(PEER_PORTS[0], |address| address.port())
    }

    /// For the next cluster in the folder. Its store has no TLS, so it must listen on loopback.
    pub(super) fn stop_advertising(&mut self) {
        if self.advertise.take().is_some() {
            for address in [&mut self.store, &mut self.peer].into_iter().flatten() {
                address.set_ip(Ipv4Addr::LOCALHOST.into());
            }
        }
    }

    /// Also returns the addresses of the API server, the store and its peer port.
    pub(super) fn reserve(&mut self, advertised: Option<IpAddr>) -> Result<(Reserved, [SocketAddr; 3])> {
        let request = |flag, what, given: Option<SocketAddr>, port| PortRequest {
            flag,
            what,
            addresses: vec![listener(given.unwrap_or((Ipv4Addr::LOCALHOST, port).into()), advertised)],
            ports_only: false,
            fixed: false,
        };
        let mut requests = [
            request("--api", "the API server", self.api, API_PORTS[0]),
            request("--store", "the store", self.store, STORE_PORTS[0]),
            request("--peer", "the store's peers", self.peer, PEER_PORTS[0]),
        ];
        let reserved = ports::reserve(&mut requests)?;
        let addresses = requests.map(|request| request.addresses[0]);
        // Other machines must find a port that the system has chosen again.
        if self.advertise.is_some() {
            for (flag, address) in [&mut self.api, &mut self.store, &mut self.peer].into_iter().zip(addresses)
            {
                flag.iter_mut().for_each(|given| given.set_port(address.port()));
            }
        }
        Ok((reserved, addresses))
    }
}

/// An advertised address need not be that of an interface, so all of them are listened on, unless a flag names one.
fn listener(given: SocketAddr, advertised: Option<IpAddr>) -> SocketAddr {
    let address = match advertised.filter(|_| given.ip().is_loopback()) {
        None => given.ip(),
        Some(advertised) if advertised.is_loopback() => advertised,
        Some(IpAddr::V4(_)) => Ipv4Addr::UNSPECIFIED.into(),
        Some(IpAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
    };
    (address, given.port()).into()
}
