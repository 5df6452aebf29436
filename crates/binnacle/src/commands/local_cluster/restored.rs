//! Prepares the directory of a local cluster into which a snapshot was restored.
//!
//! Invariant: restored data never starts beside earlier data, whose majority would undo the restore.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use durable::Durability;
use store::restored::{Contents, inspect};
use terminal::say;

use super::Plan;

/// Returns whether the cluster starts from a snapshot. Members without data must then join instead of bootstrapping.
pub(super) fn prepare(root: &Path, plans: &[Plan]) -> Result<bool> {
    // `--data-dir` may have named the directory of the cluster or of a member, instead of a data directory.
    if let Some(first) = plans.first() {
        move_restored(root, &first.dir.join("data"))?;
    }
    let (mut restored, mut earlier) = (Vec::new(), Vec::new());
    for plan in plans {
        let data_dir = plan.dir.join("data");
        move_restored(&plan.dir, &data_dir)?;
        match inspect(&data_dir, None)? {
            Contents::Empty => {}
            Contents::Restored | Contents::AwaitingFirstWrite => restored.push(data_dir),
            _ => earlier.push(data_dir),
        }
    }
    if restored.is_empty() {
        return Ok(false);
    }

    ensure!(
        earlier.is_empty(),
        "a snapshot was restored into {0}, but there is other data in {1}. To start from the snapshot, move {1} away. \
         To keep the other data, move {0} away",
        join_paths(&restored),
        join_paths(&earlier)
    );
    if !root.join("pki/ca.key").exists() {
        say(&format!(
            "{} has no pki directory, so the cluster gets a new CA and rejects earlier kubeconfigs and tokens",
            root.display()
        ));
    }
    Ok(true)
}

fn move_restored(from: &Path, data_dir: &Path) -> Result<()> {
    let (source, target) = (from.join("member"), data_dir.join("member"));
    if !source.exists() || inspect(from, None)? != Contents::Restored {
        return Ok(());
    }
    ensure!(
        inspect(data_dir, None)? == Contents::Empty,
        "both {} and {} hold data; move one of them away",
        source.display(),
        data_dir.display()
    );
    Durability::Synced
        .create_dir(data_dir)
        .and_then(|()| fs::rename(&source, &target))
        .and_then(|()| Durability::Synced.sync_name(&target))
        .with_context(|| format!("cannot move {} to {}", source.display(), target.display()))
}

fn join_paths(paths: &[PathBuf]) -> String {
    paths.iter().map(|path| path.display().to_string()).collect::<Vec<_>>().join(" and ")
}
