//! Configuration of a member, as plain data. Not here: parsing flags (store).

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crate::environment::Environment;
use crate::ids::Identity;
use crate::scrub::ScrubPace;

/// A member as clients see it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    pub id: u64,
    /// Empty until the member has started and published it.
    pub name: String,
    pub peer_urls: Vec<String>,
    pub client_urls: Vec<String>,
    pub is_learner: bool,
}

/// TLS between members: one configuration for each direction, including client authentication. It is read before each
/// handshake, because certificates can change while a member runs. Both must offer `h2`.
#[derive(Clone)]
pub struct PeerTls {
    pub server: Arc<dyn Fn() -> Arc<rustls::ServerConfig> + Send + Sync>,
    pub client: Arc<dyn Fn() -> Arc<rustls::ClientConfig> + Send + Sync>,
}

impl std::fmt::Debug for PeerTls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PeerTls")
    }
}

#[derive(Clone, Debug)]
pub struct Config {
    pub identity: Identity,
    pub name: String,
    /// Created with mode 0700.
    pub data_dir: PathBuf,
    /// The initial members of a new cluster, the same list on each of them. Used only if `new_cluster` is set and the
    /// data directory is empty.
    pub initial_members: Vec<Member>,
    pub new_cluster: bool,
    /// Makes this member, with its data, the only member of its cluster; see force_new_cluster.rs. No effect without
    /// data.
    pub force_new_cluster: bool,
    pub listen_peer_urls: Vec<SocketAddr>,
    /// More socket files to listen on.
    pub listen_peer_files: Vec<PathBuf>,
    pub advertise_peer_urls: Vec<String>,
    pub peer_tls: Option<PeerTls>,
    pub heartbeat_interval_ms: u64,
    pub election_timeout_ms: u64,
    pub pre_vote: bool,
    /// Log entries kept behind the durable applied index, for followers that lag. At least 1.
    pub snapshot_count: u64,
    pub fsync: bool,
    pub wal_segment_size_bytes: u64,
    /// Time between two transactions of the state file that wait for the disk. Under load, at most a second.
    pub state_sync_interval: Duration,
    /// redb's page cache.
    pub state_cache_size_bytes: usize,
    /// Whether new records are compressed in the state file. Release 0.1.0 cannot open such a file.
    pub compresses_state: bool,
    /// Recent log entries kept in memory.
    pub log_tail_size_bytes: usize,
    /// Time between two transactions of the state file.
    pub flush_interval: Duration,
    /// Size of a snapshot frame sent to another member, and of a slice of a defragmentation.
    pub snapshot_chunk_size_bytes: usize,
    pub limits: mvcc::Limits,
    pub request_size_bytes_max: usize,
    /// Timeout of a proposal or a read.
    pub request_timeout: Duration,
    /// Limit of this member's pending client proposals, and of the distance between the committed and the applied
    /// index. Source: etcd server/etcdserver/v3_server.go `maxGapBetweenApplyAndCommitIndex`.
    pub proposals_max: usize,
    pub learners_max: usize,
    pub strict_reconfig_check: bool,
    /// The operating system's, or a simulation's.
    pub surroundings: Environment,
    /// Compare data with the other members before serving, and refuse to start if it differs.
    pub initial_corrupt_check: bool,
    /// Interval at which the leader compares all data with the other members; `None`: never.
    pub corrupt_check_interval: Option<Duration>,
    /// Interval at which the leader looks for a compaction whose result was not compared yet; `None`: never.
    pub compact_hash_check_interval: Option<Duration>,
    /// Interval at which the remaining time of longer leases is written to the log; `None`: never, and a new leader
    /// gives each lease its full time again.
    pub lease_checkpoint_interval: Option<Duration>,
    /// An apply that takes longer is logged.
    pub slow_apply: Duration,
    /// The directory of the log; `None`: below the data directory.
    pub wal_dir: Option<PathBuf>,
    /// Keys per step of a compaction, and the pause between two steps.
    pub compact_keys_max: usize,
    pub compact_pause: Duration,
    /// Log entries kept however large the log is, if the disk has room.
    pub log_entries_min: u64,
    /// How the state file is read in search of damage.
    pub scrub: ScrubPace,
}

/// How much a member keeps in memory and processes at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Buffers {
    /// Recent log entries.
    pub log_tail_size_bytes: usize,
    /// Recent changes for watchers.
    pub event_log_revisions: usize,
    /// Time between two transactions of the state file.
    pub flush_interval: Duration,
    /// Size of a snapshot frame.
    pub snapshot_chunk_size_bytes: usize,
    /// See `mvcc::Limits::slice_steps`.
    pub slice_steps: usize,
}

impl Default for Buffers {
    fn default() -> Buffers {
        Buffers {
            log_tail_size_bytes: 2 << 20,
            event_log_revisions: mvcc::Limits::default().event_log_revisions,
            flush_interval: Duration::from_millis(100),
            snapshot_chunk_size_bytes: 1 << 20,
            slice_steps: mvcc::Limits::default().slice_steps,
        }
    }
}

impl Buffers {
    /// Minimal sizes for tests, so that small runs use the code that otherwise needs full buffers.
    pub fn tiny() -> Buffers {
        Buffers {
            log_tail_size_bytes: 0,
            event_log_revisions: 1,
            flush_interval: Duration::from_millis(1),
            snapshot_chunk_size_bytes: 500,
            slice_steps: 1,
        }
    }
}

/// The longest time whose writes a start after a power cut has to replay.
pub const STATE_SYNC_INTERVAL: Duration = Duration::from_secs(1);

impl Config {
    /// etcd's defaults.
    pub fn new(
        identity: Identity,
        name: impl Into<String>,
        data_dir: impl Into<PathBuf>,
        initial_members: Vec<Member>,
        listen_peer_urls: Vec<SocketAddr>,
    ) -> Config {
        let buffers = Buffers::default();
        let advertised = initial_members.iter().find(|member| member.id == identity.member_id);
        let advertise_peer_urls = advertised.map(|member| member.peer_urls.clone()).unwrap_or_default();
        Config {
            identity,
            name: name.into(),
            data_dir: data_dir.into(),
            initial_members,
            new_cluster: true,
            force_new_cluster: false,
            listen_peer_urls,
            listen_peer_files: Vec::new(),
            advertise_peer_urls,
            peer_tls: None,
            heartbeat_interval_ms: 100,
            election_timeout_ms: 1_000,
            pre_vote: true,
            snapshot_count: 100_000,
            fsync: true,
            wal_segment_size_bytes: 64 << 20,
            state_sync_interval: STATE_SYNC_INTERVAL,
            state_cache_size_bytes: 4 << 20,
            compresses_state: true,
            log_tail_size_bytes: buffers.log_tail_size_bytes,
            flush_interval: buffers.flush_interval,
            snapshot_chunk_size_bytes: buffers.snapshot_chunk_size_bytes,
            limits: mvcc::Limits::default(),
            request_size_bytes_max: 1_572_864,
            request_timeout: Duration::from_millis(5_000 + 2 * 1_000),
            proposals_max: 5_000,
            learners_max: 1,
            strict_reconfig_check: true,
            surroundings: Environment::system(),
            initial_corrupt_check: false,
            corrupt_check_interval: None,
            compact_hash_check_interval: None,
            lease_checkpoint_interval: None,
            slow_apply: Duration::from_millis(100),
            wal_dir: None,
            compact_keys_max: 1_000,
            compact_pause: Duration::from_millis(2),
            log_entries_min: 5_000,
            scrub: ScrubPace::default(),
        }
    }

    /// How long another member may be silent before a call or a connection counts as failed. Every timeout between
    /// members is a multiple of it, so that `--election-timeout` alone adapts a cluster to a slow network.
    pub(crate) fn answer_timeout(&self) -> Duration {
        Duration::from_millis(self.election_timeout_ms).max(Duration::from_secs(1))
    }

    pub fn set_buffers(&mut self, buffers: Buffers) {
        self.log_tail_size_bytes = buffers.log_tail_size_bytes;
        self.limits.event_log_revisions = buffers.event_log_revisions;
        self.limits.slice_steps = buffers.slice_steps;
        self.flush_interval = buffers.flush_interval;
        self.snapshot_chunk_size_bytes = buffers.snapshot_chunk_size_bytes;
    }

    /// What a start may have to read before the index gets a checkpoint: 256 MiB. It follows the buffers, so that
    /// small runs with `Buffers::tiny` have checkpoints, too.
    pub(crate) fn checkpoint_cost_bytes_min(&self) -> u64 {
        (self.log_tail_size_bytes as u64).saturating_mul(128).max(4096)
    }

    /// A state file in which less is free is defragmented only on request: 32 MiB. It follows the buffers, too.
    pub(crate) fn defragment_size_bytes_min(&self) -> u64 {
        self.checkpoint_cost_bytes_min() / 8
    }
}
