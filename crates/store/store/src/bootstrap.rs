//! Finds this member's id and the first members: in the data directory, in the flags, or by asking other members.
//!
//! Invariants: ids in the data directory take precedence, so a restarted member keeps its ids whatever the flags say.
//! A data directory of another cluster is refused before anything is written.

use std::{collections::BTreeMap, time::Duration};

use replica::{Identity, Member, PeerTls};
use tokio_util::sync::CancellationToken;

use crate::{
    config::{ClusterState, Config, Discovery},
    discovery::{self, DiscoveryError},
    url::Url,
};

/// How long to wait for answers of the other members.
const DISCOVER_TIME_MAX: Duration = Duration::from_secs(5);

/// Why the identity of this member cannot be determined.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    #[error(transparent)]
    DataDir(#[from] replica::StartError),
    #[error(
        "data directory {path} belongs to member {stored_member:x} of cluster {stored_cluster:x}, but the flags describe member {flags_member:x} of cluster {flags_cluster:x}: use another --data-dir, or --initial-cluster-state=existing if the cluster has changed since"
    )]
    OtherCluster {
        path: String,
        stored_member: u64,
        stored_cluster: u64,
        flags_member: u64,
        flags_cluster: u64,
    },
    #[error("--initial-cluster-state=existing: {0}")]
    Discover(#[from] replica::DiscoverError),
    #[error(
        "--initial-cluster-state=existing: no member of cluster {cluster:x} has the peer URLs {urls}: add this member first"
    )]
    NotAMember { cluster: u64, urls: String },
    #[error("--initial-cluster-state=existing needs the other members in --initial-cluster")]
    NoOtherMembers,
    #[error(transparent)]
    Discovery(#[from] DiscoveryError),
}

/// The identity of this member, and the members known at the start.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Bootstrap {
    pub identity: Identity,
    pub members: Vec<Member>,
}

/// Runs the discovery of the first members, if `config` asks for one.
pub(crate) async fn run_discovery(
    config: &mut Config,
    shutdown: &CancellationToken,
) -> Result<(), BootstrapError> {
    if config.discovery.is_none() {
        return Ok(());
    }
    let has_identity = replica::stored_identity(&*config.surroundings.disk, &config.data_dir)?.is_some();
    Ok(discovery::fill_in(config, has_identity, shutdown).await?)
}

/// `from_etcd`: the data was imported from etcd. Then, as in etcd, flags that describe another cluster are accepted.
pub(crate) async fn bootstrap(
    config: &Config,
    tls: Option<&PeerTls>,
    from_etcd: bool,
) -> Result<Bootstrap, BootstrapError> {
    let listed = first_members(config);
    if let Some(identity) = replica::stored_identity(&*config.surroundings.disk, &config.data_dir)? {
        if !from_etcd {
            check_cluster(config, identity, listed.identity)?;
        }
        return Ok(Bootstrap { identity, members: listed.members });
    }
    match config.initial_cluster_state {
        ClusterState::New => Ok(listed),
        ClusterState::Existing => discover(config, tls).await,
    }
}

/// Member ids and cluster id that follow from the flags of a new cluster.
pub(crate) fn first_members(config: &Config) -> Bootstrap {
    let mut urls: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (name, url) in &config.initial_cluster {
        urls.entry(name).or_default().push(url.to_string());
    }
    if urls.is_empty() {
        urls.insert(&config.name, texts(&config.initial_advertise_peer_urls));
    }
    let mut own = 0;
    let mut members = Vec::new();
    for (name, mut peer_urls) in urls {
        peer_urls.sort();
        let id = replica::member_id(&peer_urls, &config.initial_cluster_token, None);
        if name == config.name {
            own = id;
        }
        // Every member writes the same first log entry, but from SRV records it cannot know the names of the others.
        let name = if matches!(config.discovery, Some(Discovery::Srv(_))) { "" } else { name };
        members.push(Member {
            id,
            name: name.to_owned(),
            peer_urls,
            client_urls: Vec::new(),
            is_learner: false,
        });
    }
    let ids: Vec<u64> = members.iter().map(|member| member.id).collect();
    Bootstrap { identity: Identity { cluster_id: replica::cluster_id(&ids), member_id: own }, members }
}

/// Refuses a data directory if both its cluster id and its member id differ from those in the flags. One difference is
/// accepted, because operators update --initial-cluster by hand when members change.
fn check_cluster(config: &Config, stored: Identity, flags: Identity) -> Result<(), BootstrapError> {
    let other = stored.cluster_id != flags.cluster_id && stored.member_id != flags.member_id;
    let is_exempt =
        config.initial_cluster_state == ClusterState::Existing || config.operations.force_new_cluster;
    if !other || is_exempt {
        return Ok(());
    }
    Err(BootstrapError::OtherCluster {
        path: config.data_dir.display().to_string(),
        stored_member: stored.member_id,
        stored_cluster: stored.cluster_id,
        flags_member: flags.member_id,
        flags_cluster: flags.cluster_id,
    })
}

/// Asks the listed members for the member list, and finds this member in it by its peer URLs.
async fn discover(config: &Config, tls: Option<&PeerTls>) -> Result<Bootstrap, BootstrapError> {
    let mut own = texts(&config.initial_advertise_peer_urls);
    // An SRV record may have another name for this member's address.
    let listed = config.initial_cluster.iter().filter(|(name, _)| *name == config.name);
    let aliases = listed.filter(|(_, url)| !config.initial_advertise_peer_urls.contains(url));
    own.extend(aliases.map(|(_, url)| url.to_string()));
    let others: Vec<String> = config
        .initial_cluster
        .iter()
        .map(|(_, url)| url.to_string())
        .filter(|url| !own.contains(url))
        .collect();
    if others.is_empty() {
        return Err(BootstrapError::NoOtherMembers);
    }
    let found = replica::discover(&config.surroundings.network, &others, tls, DISCOVER_TIME_MAX).await?;
    let me = found.members.iter().find(|member| member.peer_urls.iter().any(|url| own.contains(url)));
    let Some(me) = me else {
        return Err(BootstrapError::NotAMember { cluster: found.cluster_id, urls: own.join(",") });
    };
    let identity = Identity { cluster_id: found.cluster_id, member_id: me.id };
    Ok(Bootstrap { identity, members: found.members })
}

fn texts(urls: &[Url]) -> Vec<String> {
    urls.iter().map(Url::to_string).collect()
}
