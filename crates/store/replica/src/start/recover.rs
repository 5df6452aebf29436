//! Replays the log of an opened member up to the last entry known to be committed, without contacting other members.

use std::collections::BTreeSet;
use std::sync::Arc;

use openraft::RaftLogReader;

use super::open::{Opened, Purpose, check_identity, lineage_not_written, lock, open};
use crate::config::Config;
use crate::data_dir::{DataDir, Mark};
use crate::fatal::Fatal;
use crate::flusher::{self, Checkpointer, Defragmenter, Flusher, Pace};
use crate::force_new_cluster::{self, Forced};
use crate::leases::Leases;
use crate::log_owner::LogOwner;
use crate::log_store::LogStore;
use crate::metrics::Counters;
use crate::own_lineage::OwnLineage;
use crate::planted::{self, Bug};
use crate::raft_types::*;
use crate::start_error::StartError;
use crate::state_machine::StateMachine;
use crate::waiters::Waiters;

/// A member with the state from its disk, before Raft runs.
pub(crate) struct RecoveredMember {
    pub(crate) machine: StateMachine,
    pub(crate) flusher: Flusher,
    pub(crate) log_owner: LogOwner,
    pub(super) removed_by_force: BTreeSet<u64>,
}

/// Opens a directory without starting any server.
pub(crate) async fn recover(config: &Config) -> Result<RecoveredMember, StartError> {
    let data_dir = Arc::new(lock(config).await?);
    check_identity(&data_dir, config.identity)?;
    let opened = open(config, &data_dir, Purpose::Recover).await?;
    recover_opened(config, data_dir, opened).await
}

pub(super) async fn recover_opened(
    config: &Config,
    data_dir: Arc<DataDir>,
    opened: Opened,
) -> Result<RecoveredMember, StartError> {
    let Opened { state, log, recovered, lineage, bootstrap, healed, forced, removed_by_force } = opened;
    let lineage = Arc::new(OwnLineage::new(lineage, data_dir.clone()));
    let environment = config.surroundings.clone();
    let (wal, log_owner) = log.start(&environment);
    let fatal = Fatal::new(&data_dir);
    let state = Arc::new(state);
    // If a member is the only one of its cluster, everything on its disk is committed and may have been acknowledged.
    // With `--force-new-cluster` this holds only after its election.
    let newest = recovered.newest_membership(&state.position());
    let me = config.identity.member_id;
    let decides_alone = newest.voter_ids().eq([me]) && forced.is_none();
    let log = LogStore::new(
        wal,
        &recovered,
        state.position().applied,
        state.durable_watch(),
        config.log_tail_size_bytes,
        fatal.clone(),
        environment.clone(),
    );
    if let Some(from_index) = recovered.cut_from {
        log.cut(from_index);
    }
    if healed || bootstrap.is_some() || forced.is_some() {
        log.reach(state.position().applied).await.map_err(StartError::Replay)?;
    }
    if let Some(entry) = bootstrap {
        log.bootstrap(entry).await.map_err(StartError::Replay)?;
    }
    let is_forced = forced.is_some();
    if let Some(forced) = forced.filter(Forced::removes_members) {
        forced.write(&log).await.map_err(StartError::Replay)?;
        let first_state = state.read(|store, _| store.state_hash());
        lineage.set(lineage.get().recovered(first_state)).map_err(lineage_not_written)?;
    }
    if healed {
        log.healed().await.map_err(StartError::Replay)?;
    }
    if is_forced {
        force_new_cluster::end_quarantine(&data_dir)?;
        data_dir.set(Mark::Removed, false)?;
    }
    let (flusher_handle, inbox) = flusher::channel();
    let mut machine = StateMachine {
        member_id: config.identity.member_id,
        state: state.clone(),
        lineage,
        waiters: Waiters::new(),
        leases: Arc::new(Leases::new(config.lease_checkpoint_interval)),
        log,
        flusher: flusher_handle.clone(),
        data_dir: data_dir.clone(),
        disk: environment.disk.clone(),
        environment: environment.clone(),
        counters: Arc::new(Counters::default()),
        slow_apply: config.slow_apply,
        log_version: config.limits.log_version,
        fatal: fatal.clone(),
    };
    let pace = Pace {
        compact_keys_max: config.compact_keys_max.max(1),
        compact_pause: config.compact_pause,
        flush_interval: config.flush_interval,
        sync_interval: config.state_sync_interval,
        scrub: config.scrub.clone(),
        compresses: config.compresses_state,
    };
    let checkpointer = Checkpointer::new(data_dir.checkpoint(), config.checkpoint_cost_bytes_min());
    let copy = data_dir.defragmented_state_file();
    let slices = (checkpointer, state.with_core(|core| Defragmenter::new(config, copy, &core.file)));
    let flusher = Flusher::start(flusher_handle, inbox, state, fatal, environment, pace, slices)
        .map_err(|source| StartError::Io { path: data_dir.state_file(), source })?;
    replay(&mut machine, decides_alone).await?;
    Ok(RecoveredMember { machine, flusher, log_owner, removed_by_force })
}

/// Applies the entries known to be committed, so that reads right after the start see them. If this member is the only
/// one, these are at least all acknowledged entries.
async fn replay(machine: &mut StateMachine, decides_alone: bool) -> Result<(), StartError> {
    let purged_next = next_index(machine.log.purged().as_ref());
    let mut next = machine.state.applied_next();
    if purged_next > next {
        return Err(StartError::Gap { log_first: purged_next, state_last: next.saturating_sub(1) });
    }
    let end = match decides_alone || planted::is(Bug::ReplaysUncommitted) {
        true => u64::MAX,
        false => next_index(machine.log.committed().as_ref()),
    };
    let started = tokio::time::Instant::now();
    let first = next;
    while next < end {
        let entries = machine.log.limited_get_log_entries(next, end).await.map_err(StartError::Replay)?;
        if entries.is_empty() {
            break;
        }
        next += entries.len() as u64;
        machine.wait_for_state_file().await;
        machine.replay(entries).map_err(StartError::Replay)?;
    }
    if next > first {
        tracing::info!(entries = next - first, took = ?started.elapsed(), "replayed the log");
    }
    Ok(())
}
