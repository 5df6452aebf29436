//! The first members from DNS SRV records: each record is one member.
//!
//! Invariants: every member gets the same list from the same records, whichever host names it can resolve. Source of
//! the rules: etcd client/pkg/srv `GetCluster`.

use std::net::SocketAddr;

use futures_util::future::join_all;

use super::{Cluster, DiscoveryError};
use crate::{
    config::{ClusterState, Config, SrvDiscovery},
    url::{Place, Url},
};

/// Records have no member names, so the URL of another member stands for its name.
pub(super) async fn members(config: &Config, settings: &SrvDiscovery) -> Result<Cluster, DiscoveryError> {
    let found = settings.resolver.peers(&settings.domain, &settings.suffix).await?;
    if let Some(error) = &found.unanswered {
        tracing::warn!(%error, "failed to resolve during SRV discovery");
    }
    let url = |record: dns::Record| Url {
        tls: record.tls,
        place: Place::Tcp { host: record.host, port: record.port },
    };
    let records = join_all(found.records.into_iter().map(url).map(Resolved::new)).await;
    let advertised = join_all(config.initial_advertise_peer_urls.iter().cloned().map(Resolved::new)).await;
    if let Some(own) = advertised.iter().find(|own| !records.iter().any(|record| record.is_same(own))) {
        let records = records.iter().map(|record| record.url.to_string()).collect::<Vec<_>>().join(",");
        return Err(DiscoveryError::NotInRecords {
            name: config.name.clone(),
            url: own.url.clone(),
            records,
        });
    }
    let mut cluster = Cluster::new();
    for record in records {
        if advertised.iter().any(|own| own.is_same(&record)) {
            cluster.push((config.name.clone(), record.url));
        } else if advertised.iter().any(|own| own.has_same_place(&record)) {
            tracing::warn!(url = %record.url, "skipping an SRV record of this member with another scheme");
        } else {
            cluster.push((record.url.to_string(), record.url));
        }
    }
    let own = cluster.iter().filter(|(name, _)| *name == config.name).count();
    if own > 1 && own < cluster.len() && config.initial_cluster_state == ClusterState::New {
        return Err(DiscoveryError::SeveralRecords(own));
    }
    Ok(cluster)
}

/// A URL with the addresses of its host.
struct Resolved {
    url: Url,
    addresses: Vec<SocketAddr>,
}

impl Resolved {
    async fn new(url: Url) -> Resolved {
        let mut addresses = Vec::new();
        if let Place::Tcp { host, port } = &url.place {
            match tokio::net::lookup_host((host.as_str(), *port)).await {
                Ok(found) => addresses.extend(found),
                Err(error) => tracing::warn!(%url, %error, "the host of a member has no address yet"),
            }
        }
        Resolved { url, addresses }
    }

    fn has_same_place(&self, other: &Resolved) -> bool {
        self.url.place == other.url.place
            || self.addresses.iter().any(|address| other.addresses.contains(address))
    }

    fn is_same(&self, other: &Resolved) -> bool {
        self.url.tls == other.url.tls && self.has_same_place(other)
    }
}
