//! Settings of one member, set in code or parsed from flags. `Config::check` validates them.
//!
//! Not here: from flags to settings (config/parse.rs), the syntax of flags (flags.rs), ids of the first members
//! (bootstrap.rs).

mod discovery;
mod initial_cluster;
mod operations;
mod parse;
mod suites;
mod tls_flags;

use std::{net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use crate::{jwt::Jwt, url::Url};

pub use discovery::{Discovery, DiscoveryLogin, DiscoveryService, SrvDiscovery};
pub(crate) use initial_cluster::resolve_alike;
pub use operations::Operations;

/// Defaults of the quota and of the request limit. Source: etcd server/etcdserver/quota.go, embed/config.go.
pub(crate) const QUOTA_BYTES_DEFAULT: i64 = 2 * 1024 * 1024 * 1024;
pub(crate) const REQUEST_SIZE_BYTES_MAX_DEFAULT: usize = 1_572_864;
/// How much longer a gRPC message may be than the request limit. Source: etcd api/v3rpc/grpc.go `grpcOverheadBytes`.
pub(crate) const MESSAGE_OVERHEAD_BYTES: usize = 512 * 1024;
/// Longest election timeout. Source: etcd embed/config.go `maxElectionMs`.
const ELECTION_TIMEOUT_MS_MAX: u64 = 50_000;

/// Whether the member starts a new cluster or joins a running one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClusterState {
    New,
    Existing,
}

/// Certificate files of a listener.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TlsFiles {
    pub cert_file: PathBuf,
    pub key_file: PathBuf,
    /// Certificate and key for connections that this member opens. `None`: the same as for the listener.
    pub client_files: Option<(PathBuf, PathBuf)>,
    /// CA certificates for the other side. If set, the other side must present a certificate.
    pub trusted_ca_file: Option<PathBuf>,
    pub client_cert_auth: bool,
    /// Certificate revocation list, in PEM or DER form.
    pub crl_file: Option<PathBuf>,
    /// Accepted common names of the other side's certificate. Empty accepts any.
    pub allowed_common_names: Vec<String>,
    /// The other side's certificate must be valid for one of these host names. Empty accepts any.
    pub allowed_hostnames: Vec<String>,
    /// The member generated the certificate. Without a CA, peers are then not verified.
    pub self_signed: bool,
}

/// TLS settings for connections of clients and peers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TlsRules {
    pub versions: TlsVersions,
    /// Cipher suites for TLS 1.2, best first. Empty allows all.
    pub cipher_suites: Vec<rustls::CipherSuite>,
}

/// Options of every listening socket.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SocketOptions {
    /// SO_REUSEPORT: other processes may listen on the same port, and the kernel distributes the connections.
    pub reuse_port: bool,
}

/// When history is compacted automatically.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AutoCompaction {
    Off,
    /// How long history is kept.
    Periodic(Duration),
    /// How many revisions are kept.
    Revision(i64),
}

/// Settings of one member.
#[derive(Debug, Clone)]
pub struct Config {
    pub name: String,
    pub data_dir: PathBuf,
    pub listen_client_urls: Vec<Url>,
    pub listen_peer_urls: Vec<Url>,
    pub listen_metrics_urls: Vec<Url>,
    pub socket_options: SocketOptions,
    pub advertise_client_urls: Vec<Url>,
    pub initial_advertise_peer_urls: Vec<Url>,
    /// Name and peer URL of the first members, one entry per URL. Empty: a cluster of this member only.
    /// A member with data ignores it, like the other `initial_` settings.
    pub initial_cluster: Vec<(String, Url)>,
    pub initial_cluster_state: ClusterState,
    pub initial_cluster_token: String,
    /// Replaces `initial_cluster`.
    pub discovery: Option<Discovery>,
    pub client_tls: Option<TlsFiles>,
    pub peer_tls: Option<TlsFiles>,
    /// Generate a certificate if `client_tls` is missing.
    pub client_auto_tls: bool,
    /// Generate a certificate if `peer_tls` is missing. Peers are then not verified.
    pub peer_auto_tls: bool,
    pub self_signed_validity_years: u32,
    pub tls_rules: TlsRules,
    pub heartbeat_interval_ms: u64,
    pub election_timeout_ms: u64,
    pub snapshot_count: u64,
    pub pre_vote: bool,
    pub fsync: bool,
    /// Value of the flag: 0 means the default, a negative number means no quota.
    pub quota_backend_bytes: i64,
    /// Memory for the index, leases, answers, writes and watches. 0 means half of what the process may use.
    pub memory_budget_bytes: usize,
    /// 0 means as many as take a quarter of the memory budget.
    pub watches_max: usize,
    pub txn_operations_max: usize,
    pub request_size_bytes_max: usize,
    pub concurrent_streams_max: u32,
    /// Least time between a client's pings during a call. 0 means five minutes.
    pub keepalive_min_time: Duration,
    pub keepalive_interval: Option<Duration>,
    pub keepalive_timeout: Duration,
    pub watch_progress_interval: Duration,
    /// A snapshot ends if the client reads nothing, or too little, for this long.
    pub snapshot_stall_timeout: Duration,
    /// Batches of events buffered for one watch stream. Above that, the stream reads history. No flag.
    pub watch_inbox_entries_max: usize,
    /// Sizes of the replica's buffers. No flag.
    pub buffers: replica::Buffers,
    pub auto_compaction: AutoCompaction,
    pub learners_max: usize,
    pub strict_reconfig_check: bool,
    /// Lifetime of an unused simple token.
    pub auth_token_ttl: Duration,
    /// `None`: simple tokens.
    pub jwt: Option<Arc<Jwt>>,
    pub bcrypt_cost: u32,
    /// Also export histograms of request durations.
    pub metrics_extensive: bool,
    /// Serve `/debug/pprof/`.
    pub debug: bool,
    /// Serve the JSON gateway, `/v3/`.
    pub gateway: bool,
    /// Web origins whose pages may use HTTP. `*` allows any.
    pub cors_origins: Vec<String>,
    /// Accepted `Host` headers of HTTP requests without TLS. `*` allows any.
    pub allowed_hosts: Vec<String>,
    /// Refuse HTTP requests that a browser sends for a web page, whatever `cors_origins` says. Addresses and
    /// `localhost` count as allowed hosts then. No flag.
    pub refuses_web_pages: bool,
    /// Size of a log segment; the same as in etcd.
    pub log_segment_size_bytes: u64,
    /// Longest time until applied entries are synced to the state file. No flag.
    pub state_sync_interval: Duration,
    /// Disk, network, clock and randomness: the system's or a simulation's. The client port always uses the system's
    /// network. A simulated member has no client port; use `Store::routes`.
    pub surroundings: replica::Environment,
    pub operations: Operations,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum TlsVersions {
    #[default]
    From12,
    Only12,
    Only13,
}

/// Why the settings are invalid. The texts are etcd's where etcd has one.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum ConfigError {
    #[error("invalid value {value:?} for flag -{name}: {reason}")]
    Value { name: &'static str, value: String, reason: String },
    #[error(
        "--election-timeout[{election}ms] should be at least as 5 times as --heartbeat-interval[{heartbeat}ms]"
    )]
    ElectionTooShort { election: u64, heartbeat: u64 },
    #[error("--election-timeout[{0}ms] is too long, and should be set less than {ELECTION_TIMEOUT_MS_MAX}ms")]
    ElectionTooLong(u64),
    #[error("--heartbeat-interval must be >0 (set to 0ms)")]
    NoHeartbeat,
    #[error("--advertise-client-urls is required when --listen-client-urls is set explicitly")]
    NoAdvertisedUrl,
    #[error("couldn't find local name {0:?} in the initial cluster configuration")]
    NotInCluster(String),
    #[error("--initial-cluster has {listed} but missing from --initial-advertise-peer-urls={advertised}")]
    PeerUrlsDiffer { listed: String, advertised: String },
    #[error("malformed entry {0:?} in --initial-cluster, want name=URL")]
    ClusterEntry(String),
    #[error(
        "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \"discovery-endpoints\" or \
         \"discovery-srv\""
    )]
    SeveralBootstraps,
    #[error("both --discovery-token and --discovery-endpoints must be set")]
    HalfDiscovery,
    #[error("--{0} needs at least one URL")]
    NoUrl(&'static str),
    #[error("{cert} and {key} must be given together")]
    HalfKeyPair { cert: &'static str, key: &'static str },
    #[error("{url} needs TLS: give --{cert} and --{key}")]
    NoCertificate { url: Url, cert: &'static str, key: &'static str },
    #[error("--{auth} needs --{authority}, the CA to verify certificates with")]
    NoAuthority { auth: &'static str, authority: &'static str },
    #[error(
        "AllowedCNs and AllowedHostnames are mutually exclusive (cns={common_names:?}, hostnames={hostnames:?})"
    )]
    TwoNameRules { common_names: String, hostnames: String },
    #[error("{0} and {1}: a socket file cannot have both")]
    TwoKinds(Url, Url),
    #[error("unknown auto-compaction-mode {0:?}")]
    CompactionMode(String),
    #[error("--{0} must not be empty")]
    Empty(&'static str),
    #[error(
        "cannot specify both flags: --{flag}={value} and --feature-gates={gates} at the same time, please just use \
         --feature-gates={gates}"
    )]
    FlagAndGate { flag: &'static str, value: String, gates: String },
    #[error("setting enable-lease-checkpoint-persist requires enable-lease-checkpoint")]
    PersistWithoutCheckpoint,
}

impl Config {
    /// etcd's defaults: a new cluster of one member on 127.0.0.1:2379 and 127.0.0.1:2380.
    pub fn new(name: impl Into<String>, data_dir: impl Into<PathBuf>) -> Config {
        let client = vec![Url::http(SocketAddr::from(([127, 0, 0, 1], 2379)))];
        let peer = vec![Url::http(SocketAddr::from(([127, 0, 0, 1], 2380)))];
        Config {
            name: name.into(),
            data_dir: data_dir.into(),
            listen_client_urls: client.clone(),
            listen_peer_urls: peer.clone(),
            listen_metrics_urls: Vec::new(),
            socket_options: SocketOptions::default(),
            advertise_client_urls: client,
            initial_advertise_peer_urls: peer,
            initial_cluster: Vec::new(),
            initial_cluster_state: ClusterState::New,
            initial_cluster_token: "etcd-cluster".to_owned(),
            discovery: None,
            client_tls: None,
            peer_tls: None,
            client_auto_tls: false,
            peer_auto_tls: false,
            self_signed_validity_years: 1,
            tls_rules: TlsRules::default(),
            heartbeat_interval_ms: 100,
            election_timeout_ms: 1000,
            snapshot_count: 100_000,
            pre_vote: true,
            fsync: true,
            quota_backend_bytes: 0,
            memory_budget_bytes: 0,
            watches_max: 0,
            txn_operations_max: 128,
            request_size_bytes_max: REQUEST_SIZE_BYTES_MAX_DEFAULT,
            concurrent_streams_max: u32::MAX,
            keepalive_min_time: Duration::from_secs(5),
            keepalive_interval: Some(Duration::from_secs(2 * 3600)),
            keepalive_timeout: Duration::from_secs(20),
            watch_progress_interval: Duration::from_secs(600),
            snapshot_stall_timeout: Duration::from_secs(60),
            watch_inbox_entries_max: crate::watch_hub::inbox::INBOX_ENTRIES_MAX,
            buffers: replica::Buffers::default(),
            auto_compaction: AutoCompaction::Off,
            learners_max: 1,
            strict_reconfig_check: true,
            auth_token_ttl: Duration::from_secs(300),
            jwt: None,
            bcrypt_cost: 10,
            metrics_extensive: false,
            debug: false,
            gateway: true,
            cors_origins: vec!["*".to_owned()],
            allowed_hosts: vec!["*".to_owned()],
            refuses_web_pages: false,
            log_segment_size_bytes: 64 << 20,
            state_sync_interval: replica::STATE_SYNC_INTERVAL,
            surroundings: replica::Environment::system(),
            operations: Operations::default(),
        }
    }

    /// The quota in bytes. `None` if there is none.
    pub fn quota_bytes(&self) -> Option<i64> {
        match self.quota_backend_bytes {
            0 => Some(QUOTA_BYTES_DEFAULT),
            bytes if bytes < 0 => None,
            bytes => Some(bytes),
        }
    }

    /// How long a request may take. Source: etcd server/config `ReqTimeout`, 5 s and two election timeouts.
    pub fn request_timeout(&self) -> Duration {
        Duration::from_secs(5) + 2 * Duration::from_millis(self.election_timeout_ms)
    }

    /// Checks rules that involve several settings.
    pub fn check(&self) -> Result<(), ConfigError> {
        for (name, list) in [
            ("listen-client-urls", &self.listen_client_urls),
            ("listen-peer-urls", &self.listen_peer_urls),
            ("advertise-client-urls", &self.advertise_client_urls),
            ("initial-advertise-peer-urls", &self.initial_advertise_peer_urls),
        ] {
            if list.is_empty() {
                return Err(ConfigError::NoUrl(name));
            }
        }
        if self.name.is_empty() {
            return Err(ConfigError::Empty("name"));
        }
        if self.heartbeat_interval_ms == 0 {
            return Err(ConfigError::NoHeartbeat);
        }
        if self.election_timeout_ms > ELECTION_TIMEOUT_MS_MAX {
            return Err(ConfigError::ElectionTooLong(self.election_timeout_ms));
        }
        if self.election_timeout_ms / 5 < self.heartbeat_interval_ms {
            let (election, heartbeat) = (self.election_timeout_ms, self.heartbeat_interval_ms);
            return Err(ConfigError::ElectionTooShort { election, heartbeat });
        }
        let need = |list: &[Url], missing: bool, cert, key| match list.iter().find(|url| url.tls) {
            Some(url) if missing => Err(ConfigError::NoCertificate { url: url.clone(), cert, key }),
            _ => Ok(()),
        };
        let client = self.client_tls.is_none() && !self.client_auto_tls;
        let peer = self.peer_tls.is_none() && !self.peer_auto_tls;
        need(&self.listen_client_urls, client, "cert-file", "key-file")?;
        need(&self.listen_metrics_urls, client, "cert-file", "key-file")?;
        need(&self.listen_peer_urls, peer, "peer-cert-file", "peer-key-file")?;
        for list in [&self.listen_client_urls, &self.listen_metrics_urls] {
            let sockets = || list.iter().filter(|url| url.socket().is_some());
            for url in sockets() {
                if let Some(other) = sockets().find(|other| other.place == url.place && other.tls != url.tls)
                {
                    return Err(ConfigError::TwoKinds(url.clone(), other.clone()));
                }
            }
        }
        // Host names are resolved when the member bootstraps.
        match self.check_cluster(initial_cluster::may_resolve_alike) {
            Err(_) if crate::layout::has_data(&self.data_dir) => Ok(()),
            checked => checked,
        }
    }
}
