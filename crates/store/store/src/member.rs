//! Starts one member and stops it in the reverse order.
//!
//! Start: certificates, listeners, discovery, identity, replica, services, client port. Stop: no new requests,
//! running requests end, leadership is handed over, the replica closes its files.

mod ports;

use std::{net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use replica::{Handle, PeerTls};
use supervise::Tasks;
use tokio::net::TcpSocket;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;

use crate::{
    bootstrap::{self, Bootstrap, BootstrapError},
    compaction,
    config::{ClusterState, Config, ConfigError, Discovery},
    connection::Scope,
    context::{Context, Internals},
    etcd_dir::{self, EtcdDirError},
    layout,
    past::Past,
    serve::{self, ListenError, Listener},
    services::Services,
    tls::{self, TlsError},
    url::Url,
};
pub use ports::Ports;

/// How long running requests may take at shutdown.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(3);
/// Pause between checks whether the member can answer a linearizable read.
const READY_PAUSE: Duration = Duration::from_millis(10);

/// Why a member does not start. Each error is one line for the operator.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error(transparent)]
    Listen(#[from] ListenError),
    #[error(transparent)]
    EtcdDir(#[from] EtcdDirError),
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    #[error(transparent)]
    Replica(#[from] replica::StartError),
}

/// Why a running member stopped by itself.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    #[error("{0}")]
    Fatal(String),
}

/// A running member.
pub struct Store {
    internals: Internals,
    services: Services,
    client_urls: Vec<Url>,
    shutdown: CancellationToken,
    background: Tasks,
    ports: Ports,
}

/// Starts a member, which runs until `shutdown`. It answers requests once a leader is known: see [`Store::ready`].
pub fn start(config: Config, shutdown: CancellationToken) -> BoxFuture<'static, Result<Store, StartError>> {
    start_with_backup(config, None, shutdown)
}

/// Like `start`, with a continuous backup.
pub fn start_with_backup(
    config: Config,
    backup: Option<backup::Settings>,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Result<Store, StartError>> {
    // Boxed, so that it is compiled once, with this crate.
    Box::pin(start_unboxed(config, backup, shutdown))
}

async fn start_unboxed(
    mut config: Config,
    backup: Option<backup::Settings>,
    shutdown: CancellationToken,
) -> Result<Store, StartError> {
    config.check()?;
    sign_own(&mut config)?;
    let client_tls = ports::client_tls(&config)?;
    let peer_tls = peer_tls(&config)?;
    let listeners = listen(&config).await?;
    let client_urls: Vec<Url> = listeners.iter().flat_map(|listener| listener.urls.clone()).collect();
    etcd_dir::resolve_data_dir(&mut config, &shutdown).await?;
    bootstrap::match_peer_urls(&mut config).await?;
    bootstrap::run_discovery(&mut config, &shutdown).await?;
    let Bootstrap { identity, members } = bootstrap::bootstrap(&mut config, peer_tls.as_ref()).await?;
    let mut peer_addresses: Vec<SocketAddr> = Vec::new();
    let mut peer_files: Vec<PathBuf> = Vec::new();
    for url in &config.listen_peer_urls {
        match url.socket() {
            Some(path) => peer_files.push(path.to_owned()),
            None => peer_addresses.push(serve::resolve(url).await?),
        }
    }
    check_peer_ports(&config, &peer_addresses)?;

    let listed_members = members.len();
    let mut replica = replica_config(&config, Bootstrap { identity, members }, peer_tls);
    replica.listen_peer_urls = peer_addresses;
    replica.listen_peer_files = peer_files;
    // The replica gets a token of its own, because it must outlive the running requests after `shutdown`.
    let handle = replica::start(replica, CancellationToken::new()).await?;
    if listed_members > 1 && handle.members().iter().map(|member| member.id).eq([identity.member_id]) {
        tracing::warn!(
            "the data directory belongs to a single-member cluster, so the other members in --initial-cluster are \
             ignored. To restore several members as one cluster, pass --initial-cluster to `snapshot restore`"
        );
    }

    let past = match Past::start(handle.clone(), backup) {
        Ok(past) => past,
        Err(error) => {
            handle.stop().await;
            return Err(error.into());
        }
    };
    let context = Arc::new(Context::new(handle.clone(), past, config, shutdown.clone()));
    let internals = Internals { context: context.clone(), handle };
    let services = Services::new(context.clone());
    let ports = Ports::new(&internals, &services);
    let background = background(&internals, &ports);
    ports.serve(&context.config, listeners, client_tls);
    tracing::info!(
        member_id = %format!("{:x}", identity.member_id),
        cluster_id = %format!("{:x}", identity.cluster_id),
        client_urls = %urls_text(&client_urls),
        "member started"
    );
    Ok(Store { internals, services, client_urls, shutdown, background, ports })
}

/// Fails a first start with a wrong peer address before that address determines the ids in the data directory.
fn check_peer_ports(config: &Config, addresses: &[SocketAddr]) -> Result<(), replica::StartError> {
    if !config.surroundings.has_sockets()
        || config.socket_options.reuse_port
        || layout::has_data(&config.data_dir)
    {
        return Ok(());
    }
    for &addr in addresses {
        // The socket does not listen, so peers do not take the member for a running one.
        let socket = if addr.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() };
        let bound = socket.and_then(|socket| socket.set_reuseaddr(true).and_then(|()| socket.bind(addr)));
        bound.map_err(|source| match source.kind() {
            std::io::ErrorKind::AddrInUse => replica::StartError::PortInUse { addr },
            _ => replica::StartError::Listen { addr, source },
        })?;
    }
    Ok(())
}

/// Without the addresses to listen on.
pub(crate) fn replica_config(
    config: &Config,
    bootstrap: Bootstrap,
    peer_tls: Option<PeerTls>,
) -> replica::Config {
    let Bootstrap { identity, members } = bootstrap;
    let mut replica = replica::Config::new(identity, &config.name, &config.data_dir, members, Vec::new());
    replica.advertise_peer_urls = config.initial_advertise_peer_urls.iter().map(Url::to_string).collect();
    replica.peer_tls = peer_tls;
    replica.heartbeat_interval_ms = config.heartbeat_interval_ms;
    replica.election_timeout_ms = config.election_timeout_ms;
    replica.snapshot_count = config.snapshot_count;
    replica.new_cluster = config.initial_cluster_state == ClusterState::New;
    replica.pre_vote = config.pre_vote;
    replica.fsync = config.fsync;
    // The replica takes 0 for "no quota".
    replica.limits.quota_bytes =
        config.quota_bytes().and_then(|bytes| u64::try_from(bytes).ok()).unwrap_or(0);
    replica.request_size_bytes_max = config.request_size_bytes_max;
    replica.request_timeout = config.request_timeout();
    replica.learners_max = config.learners_max;
    replica.wal_segment_size_bytes = config.log_segment_size_bytes;
    replica.state_sync_interval = config.state_sync_interval;
    replica.set_buffers(config.buffers);
    replica.surroundings = config.surroundings.clone();
    if config.socket_options.reuse_port {
        replica.surroundings.share_ports();
    }
    replica.strict_reconfig_check = config.strict_reconfig_check;
    config.operations.apply_to(&mut replica);
    replica
}

pub(crate) fn peer_tls(config: &Config) -> Result<Option<PeerTls>, TlsError> {
    let Some(files) = &config.peer_tls else { return Ok(None) };
    let server = tls::server(files, &config.tls_rules, false)?;
    let domain = match &config.discovery {
        Some(Discovery::Srv(srv)) => Some(srv.domain.clone()),
        Some(Discovery::Service(_)) | None => None,
    };
    let client = tls::peer_client(files, &config.tls_rules, domain)?;
    Ok(Some(PeerTls {
        server: Arc::new(move || server.current()),
        client: Arc::new(move || client.current()),
    }))
}

/// Generates certificates for `--auto-tls` and `--peer-auto-tls`, if none are given and a URL needs them.
pub(crate) fn sign_own(config: &mut Config) -> Result<(), TlsError> {
    let folder = config.data_dir.join("fixtures");
    let years = config.self_signed_validity_years;
    let needs = |urls: &[Url]| urls.iter().any(|url| url.tls);
    let mut client_urls = config.listen_client_urls.clone();
    client_urls.extend_from_slice(&config.listen_metrics_urls);
    if config.client_auto_tls && config.client_tls.is_some() {
        tracing::warn!("ignoring client auto TLS since certs given");
    } else if config.client_auto_tls && needs(&client_urls) {
        config.client_tls = Some(tls::self_signed::files(&folder.join("client"), &client_urls, years)?);
    }
    if config.peer_auto_tls && config.peer_tls.is_some() {
        tracing::warn!("ignoring peer auto TLS since certs given");
    } else if config.peer_auto_tls {
        config.peer_tls =
            Some(tls::self_signed::files(&folder.join("peer"), &config.listen_peer_urls, years)?);
    }
    Ok(())
}

async fn listen(config: &Config) -> Result<Vec<Listener>, ListenError> {
    if !config.surroundings.has_sockets() {
        return Ok(Vec::new());
    }
    let options = config.socket_options;
    let mut listeners = Listener::bind_all(&config.listen_client_urls, Scope::Everything, options).await?;
    listeners.extend(Listener::bind_all(&config.listen_metrics_urls, Scope::Metrics, options).await?);
    Ok(listeners)
}

/// Starts the background tasks, which end at shutdown.
fn background(internals: &Internals, ports: &Ports) -> Tasks {
    let Internals { context, handle } = internals.clone();
    let tasks = context.tasks.group();
    tasks.spawn("watch hub", async move {
        context.hub.run(handle, &context.config.surroundings, context.shutdown.clone()).await;
    });
    let (publisher, ports) = (internals.clone(), ports.clone());
    tasks.spawn("member attributes", async move {
        tokio::select! {
            () = publish(&publisher, &ports) => {}
            () = publisher.context.shutdown.cancelled() => {}
        }
    });
    tasks.spawn("automatic compaction", compaction::run(internals.clone()));
    tasks.spawn("space alarm", crate::shortage::run(internals.clone()));
    let Internals { context, handle } = internals.clone();
    tasks.spawn("token expiry", async move { context.tokens.track_ages(&handle, &context.shutdown).await });
    // A simulation has no wall clock.
    if internals.context.config.surroundings.has_sockets() {
        let past = internals.context.past.clone();
        tasks.spawn("times of revisions", async move { past.history().keep_time().await });
    }
    tasks
}

/// Publishes this member's name and client URLs until the cluster knows them, then reports readiness.
async fn publish(internals: &Internals, ports: &Ports) {
    let Internals { context, handle } = internals;
    ports.publish().await;
    // Operators who restart members one by one wait for this report before they restart the next one.
    while handle.is_new_here() {
        tokio::time::sleep(READY_PAUSE).await;
    }
    // etcd's test suites wait for these lines: older versions for the first two, newer ones for the third.
    tracing::info!(name = %context.config.name, "published local member to cluster through raft");
    tracing::info!(cluster_version = crate::CLUSTER_VERSION, "enabled capabilities for version");
    tracing::info!("ready to serve client requests");
    crate::notify::ready();
}

impl Store {
    /// Access to the replica, for features that etcd's API lacks.
    pub fn handle(&self) -> Handle {
        self.internals.handle.clone()
    }

    /// The history of keys, and the state of the continuous backup.
    pub fn past(&self) -> Past {
        self.internals.context.past.clone()
    }

    #[doc(hidden)]
    pub fn serving(&self) -> crate::Serving {
        crate::Serving(self.internals.clone())
    }

    pub fn ports(&self) -> Ports {
        self.ports.clone()
    }

    /// The services, for calls in this process.
    pub fn routes(&self) -> Routes {
        self.services.routes()
    }

    /// A client of this member for the same process.
    pub fn client(&self) -> wire::Client {
        self.services.client()
    }

    /// Client URLs of this member at its start. A port of 0 is replaced by the real one.
    pub fn client_urls(&self) -> &[Url] {
        &self.client_urls
            [..self.internals.context.config.listen_client_urls.len().min(self.client_urls.len())]
    }

    /// Waits until this member can answer a linearizable read and counts for the quorum, or until shutdown.
    pub async fn ready(&self) {
        while !self.shutdown.is_cancelled() && self.internals.context.barrier().await.is_err() {
            tokio::time::sleep(READY_PAUSE).await;
        }
        while !self.shutdown.is_cancelled() && self.internals.handle.is_new_here() {
            tokio::time::sleep(READY_PAUSE).await;
        }
    }

    /// Runs until `shutdown` or a fatal error, then stops everything in order.
    pub fn stopped(self) -> BoxFuture<'static, Result<(), RunError>> {
        // Boxed, so that it is compiled once, with this crate.
        Box::pin(self.stopped_unboxed())
    }

    async fn stopped_unboxed(self) -> Result<(), RunError> {
        let fatal = tokio::select! {
            () = self.shutdown.cancelled() => None,
            reason = self.internals.handle.fatal() => Some(reason.to_string()),
            failure = self.background.failed() => Some(failure.to_string()),
        };
        self.ports.stop.cancel();
        // After a fatal error, this ends watch streams and background tasks.
        self.shutdown.cancel();
        if tokio::time::timeout(DRAIN_TIME_MAX, self.ports.serving.wait()).await.is_err() {
            tracing::warn!("the member stopped before all running requests ended");
        }
        self.internals.context.past.finish_backup().await;
        self.background.abort();
        match fatal {
            None => self.internals.handle.transfer_leadership_and_stop().await,
            Some(_) => self.internals.handle.stop().await,
        }
        for tasks in [&self.background, &self.ports.serving, &self.internals.context.tasks] {
            tasks.abort();
            tasks.wait().await;
        }
        fatal.map_or(Ok(()), |reason| Err(RunError::Fatal(reason)))
    }
}

fn urls_text(urls: &[Url]) -> String {
    urls.iter().map(Url::to_string).collect::<Vec<_>>().join(",")
}
