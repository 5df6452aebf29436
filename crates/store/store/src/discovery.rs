//! Finds the first members of a cluster by DNS SRV records (discovery/srv.rs) or at a discovery service
//! (discovery/service.rs).
//!
//! Invariants: only a member without an identity asks. It writes the result to its data directory before it gets an
//! identity, and later starts read it there. So a member whose first start was interrupted still knows the others, and
//! never takes itself for the only one. Not here: ids (bootstrap.rs).

mod service;
mod srv;

use std::{
    collections::BTreeSet,
    fs,
    io::{self, Write as _},
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

use tokio_util::sync::CancellationToken;

use crate::{
    config::{ClusterState, Config, Discovery},
    url::Url,
};

/// Name and peer URL of the first members, as in `Config::initial_cluster`.
type Cluster = Vec<(String, Url)>;

/// Why the first members were not found. The texts begin like etcd's where etcd has one.
#[derive(Debug, thiserror::Error)]
pub enum DiscoveryError {
    #[error("--discovery-srv: {0}")]
    Lookup(#[from] Box<dns::NoRecords>),
    #[error("cannot find local etcd member {name:?} in SRV records: {url} is none of {records}")]
    NotInRecords { name: String, url: Url, records: String },
    #[error(
        "{0} SRV records name this member, but the other members take each record for a member of its own"
    )]
    SeveralRecords(usize),
    #[error("discovery URL should not be set when joining existing initial cluster")]
    Existing,
    #[error("discovery: size key not found: put the number of members into {0}")]
    NoSize(String),
    #[error("discovery: size key is bad: {0} must hold a positive number")]
    BadSize(String),
    #[error(
        "discovery: cluster is full: use a new token for a new cluster, or `member add` to join this one"
    )]
    Full,
    #[error("discovery: invalid peer URL: {0:?}")]
    InvalidUrl(String),
    #[error("discovery cluster has duplicate {what} {value}")]
    Duplicate { what: &'static str, value: String },
    #[error("--discovery-endpoints: {0}")]
    Connect(#[from] wire::ConnectError),
    #[error("the discovery service refuses this member: {0}")]
    Refused(String),
    #[error("discovery: {path}: {source}", path = .path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("discovery was interrupted")]
    Interrupted,
}

/// If `config` asks for discovery, fills in its `initial_cluster`.
pub(crate) async fn fill_in(
    config: &mut Config,
    has_identity: bool,
    shutdown: &CancellationToken,
) -> Result<(), DiscoveryError> {
    let Some(discovery) = config.discovery.clone() else { return Ok(()) };
    if let Discovery::Service(service) = &discovery {
        config.initial_cluster_token.clone_from(&service.token);
    }
    let path = config.data_dir.join("member").join("discovered");
    let failed = |source| DiscoveryError::File { path: path.clone(), source };
    if has_identity {
        match read(&path) {
            Ok(cluster) => config.initial_cluster = cluster,
            // The data comes from a start without discovery, a snapshot or etcd, and has the members.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                config.initial_cluster_state = ClusterState::Existing;
            }
            Err(error) => return Err(failed(error)),
        }
        return Ok(());
    }
    let found = shutdown.run_until_cancelled(find(config, &discovery)).await;
    config.initial_cluster = found.ok_or(DiscoveryError::Interrupted)??;
    write(&path, &config.initial_cluster).map_err(failed)
}

async fn find(config: &Config, discovery: &Discovery) -> Result<Cluster, DiscoveryError> {
    let cluster = match discovery {
        Discovery::Srv(settings) => srv::members(config, settings).await?,
        Discovery::Service(_) if config.initial_cluster_state == ClusterState::Existing => {
            return Err(DiscoveryError::Existing);
        }
        Discovery::Service(settings) => service::join(config, settings).await?,
    };
    let mut urls = BTreeSet::new();
    if let Some((_, url)) = cluster.iter().find(|(_, url)| !urls.insert(url)) {
        return Err(DiscoveryError::Duplicate { what: "url", value: url.to_string() });
    }
    let peer_urls = urls.iter().map(|url| url.to_string()).collect::<Vec<_>>().join(",");
    tracing::info!(peer_urls, "discovered the first members");
    Ok(cluster)
}

fn read(path: &Path) -> io::Result<Cluster> {
    let entries: Vec<(String, String)> =
        serde_json::from_slice(&fs::read(path)?).map_err(io::Error::other)?;
    entries.into_iter().map(|(name, url)| Ok((name, url.parse().map_err(io::Error::other)?))).collect()
}

/// A partly written file is harmless: there is no identity yet, so the next start writes it again.
fn write(path: &Path, cluster: &Cluster) -> io::Result<()> {
    let entries: Vec<(&String, String)> = cluster.iter().map(|(name, url)| (name, url.to_string())).collect();
    let folder = path.parent().unwrap_or(path);
    fs::DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
    let mut file = fs::File::create(path)?;
    file.write_all(&serde_json::to_vec(&entries)?)?;
    file.sync_all()?;
    // The member's directory and the data directory may both be new.
    let folder = fs::canonicalize(folder)?;
    folder.ancestors().take(3).try_for_each(|folder| match fs::File::open(folder) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        opened => opened?.sync_all(),
    })
}
