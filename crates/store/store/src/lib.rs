//! A member of the store with etcd's interface: gRPC services, HTTP, flags, bootstrap.
//!
//! A member runs entirely on the caller's tokio runtime, preferably a current-thread one. convert.rs validates
//! requests once, status.rs creates all errors, and writes go through the replica's log.
//! Not here: the log and Raft (`replica`), the effect of commands (`mvcc`).

mod auth;
mod backlog;
pub mod backup;
mod bootstrap;
mod budget;
mod cluster;
pub mod command;
mod compaction;
mod config;
mod connection;
mod context;
mod convert;
mod discovery;
mod election;
mod etcd_dir;
mod fair_queue;
mod flags;
#[doc(hidden)]
pub mod fuzzing;
mod gate;
mod health;
mod http;
mod jwt;
mod kv;
mod layout;
mod lease;
mod lock;
mod long;
mod maintenance;
mod member;
mod metered;
mod metrics;
mod metrics_page;
mod nested;
mod notify;
mod passwords;
pub mod past;
#[doc(hidden)]
pub mod planted;
pub mod proxy;
mod queue;
#[doc(hidden)]
pub mod recovery;
#[doc(hidden)]
pub mod restored;
mod serve;
mod services;
mod serving;
mod shortage;
mod status;
mod tls;
mod tokens;
mod url;
mod watch;
mod watch_hub;

pub use bootstrap::BootstrapError;
pub use config::{
    AutoCompaction, ClusterState, Config, ConfigError, Discovery, DiscoveryLogin, DiscoveryService,
    Operations, SocketOptions, SrvDiscovery, TlsFiles, TlsRules, TlsVersions,
};
pub use discovery::DiscoveryError;
pub use etcd_dir::{EtcdDirError, LogError};
pub use flags::{FlagError, Flags};
pub use jwt::{Jwt, JwtError};
pub use layout::own_data_dir;
pub use member::{Ports, RunError, StartError, Store, start, start_with_backup};
pub use metrics::read_descriptors;
pub use serve::ListenError;
pub use serving::Serving;
pub use tls::TlsError;
pub use url::{Place, Url, UrlError};

/// The etcd version that this store behaves like. Kubernetes and etcd's tools choose features by it.
pub const VERSION: &str = "3.6.6";
/// The cluster version and the storage version that etcd would report.
pub const CLUSTER_VERSION: &str = "3.6.0";
pub const STORAGE_VERSION: &str = "3.6.0";

/// `3.6` of `3.6.0`.
fn minor_version(version: &str) -> &str {
    version.rsplit_once('.').map_or(version, |(minor, _patch)| minor)
}
