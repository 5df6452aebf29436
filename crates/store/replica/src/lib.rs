//! A member of a replicated store: Raft (openraft) over the write-ahead log, `mvcc` as the state machine, gRPC between
//! members.
//!
//! Invariants:
//! - A proposal is answered by local apply and is in the log at most once.
//! - A linearizable read uses a leader confirmation that began after the read.
//! - A lease never expires early.
//! - An unknown outcome is reported as unknown.
//! - A failed write to a disk stops the member.
//!
//! Not here: what commands mean (mvcc), the format of the log (wal), client protocols (store).

mod backup;
mod checkpoint;
mod cluster;
mod codec;
mod config;
mod corruption;
#[doc(hidden)]
pub mod crash_suite;
mod damage;
mod data_dir;
mod defragment;
mod environment;
mod fatal;
mod first_election;
mod flusher;
mod follower_commit;
mod force_new_cluster;
mod fork_check;
mod forward;
#[doc(hidden)]
pub mod fuzzing;
mod handle;
mod histogram;
mod ids;
mod leader_transfer;
mod leadership;
mod leases;
mod lessor;
mod lineage;
mod log_owner;
mod log_store;
mod log_version;
mod membership;
mod metrics;
mod own_lineage;
mod peer_server;
mod peers;
#[doc(hidden)]
pub mod planted;
mod prober;
mod proposer;
mod purge;
mod quarantine;
mod raft;
mod raft_types;
mod read_ahead;
mod read_index;
mod recovered_log;
#[doc(hidden)]
pub mod restored;
mod scrub;
mod slow_apply;
mod snapshot;
mod space;
mod space_monitor;
mod stall;
mod start;
mod start_error;
mod state;
mod state_file;
mod state_machine;
mod storage;
#[doc(hidden)]
pub mod storage_suite;
mod timers;
mod voting;
mod waiters;
mod write_progress;

pub use backup::{BackupError, Frozen, NewState};
pub use codec::MembershipError;
pub use config::{Buffers, Config, Member, PeerTls, STATE_SYNC_INTERVAL};
pub use corruption::Comparison;
pub use data_dir::{stored_identity, stored_lineage};
pub use defragment::{Defragmented, defragment};
pub use environment::Environment as Surroundings;
pub use environment::{BoxFuture, Environment, Latency, Listener, Network, Stream, Threads, listen_tcp};
pub use fatal::FatalReason;
pub use flusher::{DefragmentError, FlushError};
pub use force_new_cluster::{FormerMember, FormerState};
pub use handle::{Handle, Status};
pub use histogram::{Durations, Histogram};
pub use ids::{Identity, cluster_id, member_id};
pub use leadership::Leadership;
pub use leases::LeaseRemaining;
pub use lessor::LeaseError;
pub use lineage::Lineage;
pub use log_store::LogView;
pub use metrics::{
    APPLY_BUCKETS_S, AppliedMetrics, ApplyDurations, CompactionMetrics, Metrics, PeerMetrics, operation_name,
};
pub use peers::{DiscoverError, Discovered, LinkError, discover};
pub use proposer::{Prepared, ProposeError};
pub use read_index::ReadError;
pub use scrub::ScrubPace;
#[doc(hidden)]
pub use space::DiskSpace;
pub use start::{Recovery, recover_alone, reopen_peer_ports, start};
pub use start_error::{Inconsistent, StartError};
pub use state::RestoreError;
#[doc(hidden)]
pub use state::{HistoryRead, LongRevision};
pub use state_file::StateFileError;
/// Bounds of `Metrics::wal.fsync_buckets`, in seconds.
pub use wal::{FSYNC_BUCKETS_S, PollBackoff};
