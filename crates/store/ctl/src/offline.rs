//! Functions for data directories without a running member.
//!
//! The store implements them, and this crate does not depend on the store. So the caller of `main` passes them in.

use std::path::{Path, PathBuf};

/// Called with the bytes done and the total. Returning `false` stops the work.
pub type Progress<'a> = &'a dyn Fn(u64, u64) -> bool;

/// Each function blocks and returns one line about its result or its error.
#[derive(Clone, Copy)]
pub struct Offline {
    pub restore: fn(&SnapshotRestore, Progress<'_>) -> Result<String, String>,
    pub defragment: fn(&Path, Progress<'_>) -> Result<String, String>,
}

/// The flags of `snapshot restore`, with etcdutl's defaults.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotRestore {
    pub snapshot: PathBuf,
    pub name: String,
    pub initial_cluster: String,
    pub initial_cluster_token: String,
    pub initial_advertise_peer_urls: String,
    pub data_dir: PathBuf,
    pub skip_hash_check: bool,
    pub bump_revision: u64,
    pub mark_compacted: bool,
}
