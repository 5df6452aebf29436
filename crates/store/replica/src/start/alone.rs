//! The command that makes a stopped member a cluster of one, after the operator has seen what that may lose.
//!
//! Not here: the steps, which `--force-new-cluster` shares (force_new_cluster.rs).

use std::sync::Arc;

use futures_util::future::LocalBoxFuture;

use super::open::{self, Opened, Purpose};
use super::recover::{RecoveredMember, recover_opened};
use crate::config::Config;
use crate::data_dir::Mark;
use crate::force_new_cluster::{self, FormerMember};
use crate::log_store::further;
use crate::start_error::StartError;

/// What a recovery would keep and give up.
#[doc(hidden)]
#[non_exhaustive]
pub struct Recovery {
    /// The last entry that this member has.
    pub last_index: u64,
    pub removed: Vec<FormerMember>,
    /// The member lacks entries that it has acknowledged itself.
    pub has_lost_entries: bool,
    /// A comparison has shown that its data differs from that of a majority.
    pub has_diverged: bool,
    /// The cluster has gone on without this member.
    pub was_removed: bool,
}

/// Returns `false`, and leaves the member as it was, if `confirm` does.
#[doc(hidden)]
pub fn recover_alone(
    mut config: Config,
    confirm: &dyn Fn(&Recovery) -> bool,
) -> LocalBoxFuture<'_, Result<bool, StartError>> {
    config.force_new_cluster = true;
    config.new_cluster = false;

    // Boxed, so that it is compiled once, with this crate.
    Box::pin(async move {
        let data_dir = Arc::new(open::lock(&config).await?);
        open::check_identity(&data_dir, config.identity)?;
        let opened = open::open(&config, &data_dir, Purpose::Recover).await?;

        let last = further(opened.recovered.last(), opened.state.position().applied);
        let recovery = Recovery {
            last_index: last.map_or(0, |id| id.index),
            removed: former_members(&config, &opened).await?,
            has_lost_entries: opened.healed || data_dir.quarantined(),
            has_diverged: data_dir.has(Mark::Diverged)?,
            was_removed: data_dir.has(Mark::Removed)?,
        };
        if !confirm(&recovery) {
            opened.log.wal.close();
            return Ok(false);
        }

        let RecoveredMember { machine, flusher, log_owner, .. } =
            recover_opened(&config, data_dir.clone(), opened).await?;
        flusher.stop(true).await;
        machine.log.wal().close();
        machine.state.with_core(|core| core.file.close());
        log_owner.ended().await;

        data_dir.set(Mark::Diverged, false)?;
        Ok(true)
    })
}

async fn former_members(config: &Config, opened: &Opened) -> Result<Vec<FormerMember>, StartError> {
    if let Some(forced) = opened.forced.as_ref().filter(|forced| forced.removes_members()) {
        return Ok(forced.removed.clone());
    }

    // Restored data knows no other member, but the cluster that the flags describe may still run.
    let others = config.initial_members.iter().filter(|member| member.name != config.name);
    force_new_cluster::refuse_if_led(config, others.cloned().collect(), None).await
}
