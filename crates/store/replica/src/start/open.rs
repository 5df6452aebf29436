//! Opens a data directory (lock, identity, state file, log) and decides whether the member may use its data and vote.
//!
//! Invariants: a directory of another member or cluster is refused before it is changed. A member that lost entries or
//! votes is in quarantine before it hears from any leader.
//! Not here: applying the log (recover.rs).

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crate::config::{Config, Member};
use crate::data_dir::{DataDir, Mark, QuarantineReason};
use crate::force_new_cluster::{self, Forced};
use crate::ids::Identity;
use crate::lineage::Lineage;
use crate::log_owner::{self, OpenedLog};
use crate::log_version;
use crate::quarantine::{self, FirstStart};
use crate::raft_types::*;
use crate::recovered_log::RecoveredLog;
use crate::start_error::{Inconsistent, StartError};
use crate::state::{self, State};
use crate::state_file::{self, StateFile};

/// The previous process in the same directory may still be closing its files.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn lock(config: &Config) -> Result<DataDir, StartError> {
    let deadline = tokio::time::Instant::now() + LOCK_TIMEOUT;
    loop {
        match DataDir::open(config.surroundings.disk.clone(), &config.data_dir) {
            Err(StartError::Locked { .. }) if tokio::time::Instant::now() < deadline => {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            other => return Ok(other?.with_wal(config.wal_dir.clone())),
        }
    }
}

/// A directory without an identity gets that of this member.
pub(super) fn check_identity(data_dir: &DataDir, expected: Identity) -> Result<(), StartError> {
    match data_dir.identity()? {
        None => data_dir.set_identity(expected),
        Some(found) if found.cluster_id != expected.cluster_id => {
            Err(StartError::WrongCluster { found: found.cluster_id, expected: expected.cluster_id })
        }
        Some(found) if found.member_id != expected.member_id => {
            Err(StartError::WrongMember { found: found.member_id, expected: expected.member_id })
        }
        Some(_) => Ok(()),
    }
}

/// Why a directory is opened.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// `force_new_cluster` is a flag, which may have been left in a file.
    Serve,
    /// `force_new_cluster` is a command.
    Recover,
}

/// The data found on disk.
pub(super) struct Opened {
    pub(super) state: State,
    pub(super) log: OpenedLog,
    pub(super) recovered: RecoveredLog,
    pub(super) lineage: Lineage,
    /// Written to the log before anything else.
    pub(super) bootstrap: Option<RaftEntry>,
    /// The log's lost entries are given up, so the log counts as complete from now on.
    pub(super) healed: bool,
    pub(super) forced: Option<Forced>,
    /// Members that count as removed, whatever membership is applied.
    pub(super) removed_by_force: BTreeSet<u64>,
}

pub(super) async fn open(
    config: &Config,
    data_dir: &Arc<DataDir>,
    purpose: Purpose,
) -> Result<Opened, StartError> {
    let me = config.identity.member_id;
    if purpose == Purpose::Serve && data_dir.has(Mark::Diverged)? {
        return Err(Inconsistent { member: me }.into());
    }

    let (blocking_config, blocking_dir) = (config.clone(), data_dir.clone());
    let opening = config.surroundings.blocking(move || open_files(&blocking_config, &blocking_dir));
    let (state, log, recovered) = opening.await.map_err(|error| StartError::Raft(error.to_string()))??;
    // The identity does not matter here: a start writes it first, and may have ended right after.
    let empty = recovered.terms.is_empty() && recovered.purged.is_none() && state.applied_next() == 0;
    let lost = matches!(recovered.damage, wal::Damage::LostAcknowledged { .. });

    let is_forced = config.force_new_cluster
        && (purpose == Purpose::Recover
            || !empty && !force_new_cluster::flag_is_spent(data_dir, &recovered)?);
    let healed = check_damage(config, data_dir, &state, &recovered, is_forced)?;

    let stored = data_dir.lineage()?;
    let lineage =
        stored.filter(|_| !empty).unwrap_or_else(|| first_lineage(config, &state, &recovered, empty));
    if purpose == Purpose::Serve && stored != Some(lineage) {
        data_dir.set_lineage(lineage).map_err(lineage_not_written)?;
    }

    let bootstrap = if empty && !lost { begin_empty(config, data_dir).await? } else { None };
    let mut forced = None;
    if is_forced && bootstrap.is_none() {
        forced = Some(force_new_cluster::prepare(config, &state, &recovered).await?);
    }
    let removed_by_force =
        force_new_cluster::removed_by_force(me, forced.as_ref(), &recovered, &state.position());
    Ok(Opened { state, log, recovered, lineage, bootstrap, healed, forced, removed_by_force })
}

/// The lineage of a directory that records none.
fn first_lineage(config: &Config, state: &State, recovered: &RecoveredLog, empty: bool) -> Lineage {
    let first_state = state.read(|store, _| store.state_hash());
    if empty && config.new_cluster && config.initial_members.len() == 1 {
        // No other member has to agree on the id.
        return Lineage::blank(first_state).with_id(rand::random());
    }

    let applied = state.position().applied;
    let had_leader = recovered.last().into_iter().chain(applied).any(|id| id.leader_id.term > 0);
    if had_leader {
        Lineage::UNRECORDED
    } else if applied.is_some_and(|id| id.index > 0) {
        Lineage::restored(first_state)
    } else {
        Lineage::blank(first_state)
    }
}

pub(super) fn lineage_not_written(source: std::io::Error) -> StartError {
    StartError::Io { path: PathBuf::from("lineage"), source }
}

/// Whether lost entries are given up, so that the log counts as complete from now on.
fn check_damage(
    config: &Config,
    data_dir: &DataDir,
    state: &State,
    recovered: &RecoveredLog,
    is_forced: bool,
) -> Result<bool, StartError> {
    let (file, offset, last_good_index, acknowledged_index) = match &recovered.damage {
        wal::Damage::LostAcknowledged { file, offset, last_good_index, acknowledged_index } => {
            (file, offset, last_good_index, acknowledged_index)
        }
        wal::Damage::TornTail { file, offset, dropped_bytes } => {
            tracing::warn!(
                file = %file.display(), offset, dropped_bytes,
                "truncated a torn write at the end of the WAL; it was never acknowledged"
            );
            return Ok(false);
        }
        wal::Damage::None => return Ok(false),
    };
    if is_forced {
        tracing::error!(
            file = %file.display(), offset, last_good_index, acknowledged_index,
            "acknowledged log entries are lost permanently: the new cluster starts without them"
        );
        return Ok(true);
    }
    let voters = newest_voters(state, recovered, &config.initial_members);
    if voters.iter().all(|id| *id == config.identity.member_id) {
        return Err(StartError::Corrupt { file: file.clone(), offset: *offset });
    }
    tracing::error!(
        file = %file.display(), offset, last_good_index, acknowledged_index,
        "acknowledged log entries are lost: not voting until a leader has sent them again"
    );
    // If an emptied directory's new log is damaged, the member is still one that has forgotten its votes.
    if data_dir.quarantine().is_none() {
        set_quarantine(data_dir, QuarantineReason::Damaged)?;
    }
    Ok(false)
}

/// Returns the first entry of a new cluster's log, or puts the member in quarantine if its directory may have been
/// emptied.
async fn begin_empty(config: &Config, data_dir: &DataDir) -> Result<Option<RaftEntry>, StartError> {
    // A first start that ended before it wrote the first entry still counts as a first start.
    if !matches!(data_dir.quarantine(), None | Some(QuarantineReason::FirstStart)) {
        return Ok(None);
    }
    let emptied = if config.new_cluster {
        let first_start = quarantine::first_start(config).await;
        if first_start == FirstStart::Unknown {
            set_quarantine(data_dir, QuarantineReason::FirstStart)?;
        }
        first_start == FirstStart::HasHistory
    } else {
        let answers = quarantine::ask_members(config, config.initial_members.iter()).await;
        log_version::check(config, &answers)?;
        quarantine::was_started_before(config, &answers)
    };
    if emptied {
        tracing::warn!(
            "the data directory is empty but the cluster has a log: not voting until this member has caught up"
        );
        set_quarantine(data_dir, QuarantineReason::Emptied)?;
        return Ok(None);
    }
    if config.new_cluster { first_entry(&config.initial_members).map(Some) } else { Ok(None) }
}

fn set_quarantine(data_dir: &DataDir, reason: QuarantineReason) -> Result<(), StartError> {
    let path = PathBuf::from("quarantine");
    data_dir.set_quarantine(reason).map_err(|source| StartError::Io { path, source })
}

fn open_files(config: &Config, data_dir: &DataDir) -> Result<(State, OpenedLog, RecoveredLog), StartError> {
    let path = data_dir.state_file();
    let disk = &config.surroundings.disk;
    let (file, view, store) = state_file::or_damaged(&path, || {
        let file = Arc::new(StateFile::open(disk, &path, config.state_cache_size_bytes)?);
        let view = file.view()?;
        let store = match data_dir.checkpoint().restore(&view, config.limits.clone()) {
            Some(store) => store,
            None => state::restore(&view, config.limits.clone())?,
        };
        Ok::<_, StartError>((file, view, store))
    })?;
    // A state created from a backup has term 0 and never had a log.
    let ran_before = view.position.applied.is_some_and(|id| id.leader_id.term > 0);
    if ran_before && !data_dir.has_log() {
        return Err(StartError::NoLog { path: data_dir.wal() });
    }
    let mut log = wal::Config::new(data_dir.wal());
    log.segment_size_bytes = config.wal_segment_size_bytes;
    log.fsync = config.fsync;
    let Identity { cluster_id, member_id } = config.identity;
    log.identity = Some(wal::Identity { cluster_id, member_id });
    let (log, recovered) = log_owner::open(log, &config.surroundings).map_err(|error| match error {
        wal::OpenError::WrongIdentity { expected, found, .. } if expected.cluster_id != found.cluster_id => {
            StartError::WrongCluster { found: found.cluster_id, expected: expected.cluster_id }
        }
        wal::OpenError::WrongIdentity { expected, found, .. } => {
            StartError::WrongMember { found: found.member_id, expected: expected.member_id }
        }
        wal::OpenError::Locked { dir } => StartError::Locked { path: dir },
        other => StartError::Log(other),
    })?;
    let position = view.position.clone();
    drop(view);
    let recovered = RecoveredLog::read(&log.wal, recovered, position.applied)?;
    Ok((State::new(store, position, file, config.surroundings.clone()), log, recovered))
}

/// The voters in the newest membership, applied or logged.
fn newest_voters(state: &State, recovered: &RecoveredLog, initial: &[Member]) -> Vec<u64> {
    let voters: Vec<u64> = recovered.newest_membership(&state.position()).voter_ids().collect();
    if voters.is_empty() {
        return initial.iter().filter(|member| !member.is_learner).map(|member| member.id).collect();
    }
    voters
}

/// The first entry of a new cluster's log, with its members. Every member creates the same bytes.
pub(crate) fn first_entry(members: &[Member]) -> Result<RaftEntry, StartError> {
    let payload = openraft::EntryPayload::Membership(first_membership(members)?);
    Ok(RaftEntry { log_id: log_id(0, 0), payload })
}

pub(crate) fn first_membership(members: &[Member]) -> Result<Membership, StartError> {
    if members.iter().all(|member| member.is_learner) {
        return Err(StartError::Config("initial members: none of them votes".to_owned()));
    }

    let voters = members.iter().filter(|member| !member.is_learner).map(|member| member.id).collect();
    let node = |member: &Member| Node {
        name: member.name.clone(),
        peer_urls: member.peer_urls.clone(),
        joining: false,
    };
    let nodes: BTreeMap<u64, Node> = members.iter().map(|member| (member.id, node(member))).collect();
    Membership::new(vec![voters], nodes)
        .map_err(|error| StartError::Config(format!("initial cluster: {error}")))
}
