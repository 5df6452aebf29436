//! Finds this member's id and the first members: in the data directory, in the flags, or by asking other members.
//!
//! Invariant: as in etcd, a member with data keeps its ids and members whatever the `--initial-*` flags say. Peers
//! recognize the data of another cluster by its cluster id and lineage.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use replica::{Identity, Member, PeerTls};
use tokio_util::sync::CancellationToken;

use crate::{
    config::{ClusterState, Config, ConfigError, Discovery, resolve_alike},
    discovery::{self, DiscoveryError},
    layout,
    url::Url,
};

/// How long to wait for answers of the other members.
const DISCOVER_TIME_MAX: Duration = Duration::from_secs(5);
/// How long a new member waits for its DNS record. Source: etcd server/config `advertiseMatchesCluster`.
const RESOLVE_TIME_MAX: Duration = Duration::from_secs(30);

/// Why the identity of this member cannot be determined.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    #[error(transparent)]
    DataDir(#[from] replica::StartError),
    /// No longer returned. It remains for code that matches on it.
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

/// For a member without data, compares the advertised peer URLs with the listed ones by address, and takes the latter.
pub(crate) async fn match_peer_urls(config: &mut Config) -> Result<(), ConfigError> {
    let listed = config.listed_peer_urls();
    if listed.is_empty() || listed == config.initial_advertise_peer_urls || layout::has_data(&config.data_dir)
    {
        return Ok(());
    }

    let (copy, deadline) = (config.clone(), Instant::now() + RESOLVE_TIME_MAX);
    let check = move || copy.check_cluster(|one, other| resolve_alike(one, other, deadline));
    let checked = config.surroundings.blocking(check).await;
    // If the resolver's thread has failed, only equal URLs match.
    checked.unwrap_or_else(|_| config.check_cluster(|_, _| false))?;
    config.initial_advertise_peer_urls = listed;
    Ok(())
}

/// Also corrects `config.initial_cluster_state` if the data directory overrules it.
pub(crate) async fn bootstrap(
    config: &mut Config,
    tls: Option<&PeerTls>,
) -> Result<Bootstrap, BootstrapError> {
    let listed = first_members(config);
    if let Some(identity) = replica::stored_identity(&*config.surroundings.disk, &config.data_dir)? {
        // A member that has joined may have no log entry yet, and must not bootstrap the cluster in its flags.
        if listed.members.iter().all(|member| member.id != identity.member_id) {
            config.initial_cluster_state = ClusterState::Existing;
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
    let mut member_id = me.map(|me| me.id);
    if member_id.is_none() && config.surroundings.has_sockets() {
        let (members, urls) = (found.members.clone(), config.initial_advertise_peer_urls.clone());
        member_id =
            config.surroundings.blocking(move || find_by_address(&members, &urls)).await.unwrap_or_default();
    }
    let Some(member_id) = member_id else {
        return Err(BootstrapError::NotAMember { cluster: found.cluster_id, urls: own.join(",") });
    };
    let identity = Identity { cluster_id: found.cluster_id, member_id };
    Ok(Bootstrap { identity, members: found.members })
}

/// Finds a member that was added by its IP address and is started by its host name, or the reverse. Blocks.
fn find_by_address(members: &[Member], own: &[Url]) -> Option<u64> {
    let is_own = |url: Url| own.iter().any(|own| resolve_alike(own, &url, Instant::now()));
    let has_own_url =
        |member: &&Member| member.peer_urls.iter().filter_map(|url| url.parse().ok()).any(is_own);
    members.iter().find(has_own_url).map(|member| member.id)
}

fn texts(urls: &[Url]) -> Vec<String> {
    urls.iter().map(Url::to_string).collect()
}
