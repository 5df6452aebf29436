//! Why a member does not start, or its data directory cannot be created or opened.

use std::net::SocketAddr;
use std::path::PathBuf;

use crate::codec::CodecError;
use crate::state::RestoreError;
use crate::state_file::StateFileError;

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(
        "data directory belongs to another cluster: it says {found:x}, the configuration says {expected:x}"
    )]
    WrongCluster { found: u64, expected: u64 },
    #[error(
        "data directory belongs to another member: it says {found:x}, the configuration says {expected:x}"
    )]
    WrongMember { found: u64, expected: u64 },
    #[error("{path} is held by another process")]
    Locked { path: PathBuf },
    #[error("listen tcp {addr}: bind: address already in use")]
    PortInUse { addr: SocketAddr },
    /// Acknowledged data is damaged, and no other member has a copy.
    #[error(
        "{file} is damaged at offset {offset}: acknowledged entries are lost, and a single member cannot get them \
         back; restore a snapshot, or start an empty data directory"
    )]
    Corrupt { file: PathBuf, offset: u64 },
    #[error(
        "the log begins at index {log_first}, the state file ends at {state_last}: entries between are missing"
    )]
    Gap { log_first: u64, state_last: u64 },
    #[error("configuration: {0}")]
    Config(String),
    /// The cluster that `--force-new-cluster` would replace still has a leader.
    #[error(
        "--force-new-cluster: the cluster lives: {name} ({member:x}) at {url} follows the leader {leader:x}, and what \
         it acknowledges would be lost. Start this member without the flag; if this member is to go on alone, stop \
         the others first"
    )]
    StillLed { name: String, member: u64, url: String, leader: u64 },
    /// Votes and acknowledged entries may be in a log in another directory.
    #[error("no log in {path}, but the member has run before: give the --wal-dir that it had")]
    NoLog { path: PathBuf },
    #[error("{path}: {source}")]
    Io {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    #[error("listen unix {path}: {source}", path = .path.display())]
    ListenFile { path: std::path::PathBuf, source: std::io::Error },
    #[error("listen tcp {addr}: {source}")]
    Listen {
        addr: SocketAddr,
        #[source]
        source: std::io::Error,
    },
    #[error(transparent)]
    StateFile(#[from] StateFileError),
    #[error(transparent)]
    Restore(#[from] RestoreError),
    #[error("write-ahead log: {0}")]
    Log(#[from] wal::OpenError),
    #[error("write-ahead log: {0}")]
    LogContent(#[from] CodecError),
    #[error("replay the log: {0}")]
    Replay(#[source] std::io::Error),
    /// The member has an empty directory, and this build cannot apply the cluster's log.
    #[error("cannot join: {}", mvcc::newer(*.version, *.applies))]
    NewerCluster { version: u32, applies: u32 },
    #[error("raft: {0}")]
    Raft(String),
    #[error(transparent)]
    Inconsistent(#[from] Inconsistent),
}

/// The member must not serve its data.
#[derive(Debug, thiserror::Error)]
#[error("{member:x} found data inconsistency with peers")]
pub struct Inconsistent {
    pub member: u64,
}
