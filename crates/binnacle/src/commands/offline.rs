//! Offline operations of `ctl` on a data directory: restore and defragment.
//!
//! Not here: parsing the flags (crate `ctl`), the work itself (crates `store` and `replica`).

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use ctl::{Offline, Program, Progress, SnapshotRestore};
use store::backup::restore::{Options, restore};

/// Passed to `ctl`, which does not depend on the store.
pub(crate) const OFFLINE: Offline = Offline { restore: from_snapshot, defragment };

fn from_snapshot(asked: &SnapshotRestore, progress: Progress<'_>) -> Result<String, String> {
    let SnapshotRestore {
        snapshot,
        name,
        initial_cluster,
        initial_cluster_token,
        initial_advertise_peer_urls,
        data_dir,
        skip_hash_check,
        bump_revision,
        mark_compacted,
    } = asked.clone();
    let options = Options {
        snapshot,
        name,
        initial_cluster,
        initial_cluster_token,
        initial_advertise_peer_urls,
        data_dir,
        skip_hash_check,
        bump_revision,
        mark_compacted,
    };
    let restored = restore(&options, progress).map_err(|error| error.to_string())?;
    Ok(format!(
        "restored snapshot {} to {}: member {:x} of cluster {:x}, revision {}",
        options.snapshot.display(),
        options.data_dir.display(),
        restored.member_id,
        restored.cluster_id,
        restored.revision
    ))
}

/// Cannot be cancelled and reports no progress, because redb's compaction offers neither.
fn defragment(data_dir: &Path, _progress: Progress<'_>) -> Result<String, String> {
    let done = replica::defragment(&store::own_data_dir(data_dir)).map_err(|error| error.to_string())?;
    let (dir, before, after) = (data_dir.display(), done.before_bytes, done.after_bytes);
    Ok(format!("defragmented {dir}: {before} bytes before, {after} after"))
}

/// `binnacle store restore`.
pub(crate) fn store_restore(arguments: &[OsString]) -> ExitCode {
    let words = ["snapshot", "restore"].into_iter().map(OsString::from);
    ctl::main(Program::Etcdutl, words.chain(arguments.iter().cloned()).collect(), OFFLINE)
}
