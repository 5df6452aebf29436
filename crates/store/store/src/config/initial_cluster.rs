//! Checks `--initial-cluster` for a member without data. A member with data ignores the flag.
//!
//! Source of the rules: etcd server/config `VerifyBootstrap` and `VerifyJoinExisting`.

use std::{
    net::{SocketAddr, ToSocketAddrs as _},
    time::{Duration, Instant},
};

use super::{ClusterState, Config, ConfigError, parse::invalid};
use crate::url::Url;

const RESOLVE_PAUSE: Duration = Duration::from_secs(1);

impl Config {
    /// Returns this member's peer URLs in `initial_cluster`.
    pub(crate) fn listed_peer_urls(&self) -> Vec<Url> {
        self.initial_cluster
            .iter()
            .filter(|(name, _)| *name == self.name)
            .map(|(_, url)| url.clone())
            .collect()
    }

    /// The member must be listed. In a new cluster, `is_same` must match its listed URLs with the advertised ones.
    pub(crate) fn check_cluster(&self, is_same: impl Fn(&Url, &Url) -> bool) -> Result<(), ConfigError> {
        if self.initial_cluster.is_empty() {
            return Ok(());
        }
        let listed = self.listed_peer_urls();
        if listed.is_empty() {
            return Err(ConfigError::NotInCluster(self.name.clone()));
        }
        for (name, url) in &self.initial_cluster {
            if self.initial_cluster.iter().any(|other| other.0 != *name && other.1 == *url) {
                return Err(invalid(
                    "initial-cluster",
                    &url.to_string(),
                    "initial cluster has duplicate url",
                ));
            }
        }

        let advertised = &self.initial_advertise_peer_urls;
        let covers = |all: &[Url], some: &[Url]| {
            some.iter().all(|url| all.contains(url) || all.iter().any(|other| is_same(url, other)))
        };
        if self.initial_cluster_state == ClusterState::Existing
            || covers(advertised, &listed) && covers(&listed, advertised)
        {
            return Ok(());
        }
        let entries: Vec<String> = listed.iter().map(|url| format!("{}={url}", self.name)).collect();
        let advertised: Vec<String> = advertised.iter().map(Url::to_string).collect();
        Err(ConfigError::PeerUrlsDiffer { listed: entries.join(","), advertised: advertised.join(",") })
    }
}

/// Whether the URLs differ at most in their hosts.
pub(super) fn may_resolve_alike(one: &Url, other: &Url) -> bool {
    one.tls == other.tls && one.port().is_some() && one.port() == other.port()
}

/// Whether the URLs name the same address. Blocks, and retries a host without an address until `deadline`.
pub(crate) fn resolve_alike(one: &Url, other: &Url, deadline: Instant) -> bool {
    if !may_resolve_alike(one, other) {
        return false;
    }
    let addresses = resolve(one, deadline);
    resolve(other, deadline).iter().any(|address| addresses.contains(address))
}

fn resolve(url: &Url, deadline: Instant) -> Vec<SocketAddr> {
    let Some(address) = url.host().zip(url.port()) else { return Vec::new() };
    loop {
        match address.to_socket_addrs() {
            Ok(found) => return found.collect(),
            Err(error) => tracing::warn!(%url, %error, "failed to resolve a peer URL"),
        }
        if Instant::now() >= deadline {
            return Vec::new();
        }
        std::thread::sleep(RESOLVE_PAUSE);
    }
}
