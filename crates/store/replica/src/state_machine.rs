//! Applies committed entries in log order, in memory only.
//!
//! Invariants: the position is updated under the same lock as the state. Waiters and watchers are notified after an
//! entry is readable. An entry or record that cannot be decoded or read stops the member. A long entry is applied in
//! slices; until the last one, readers and the flusher see the state and the position before it.
//! Not here: what commands do (mvcc), the format of snapshots (snapshot.rs).

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use mvcc::{Applied, ApplyError, Applying, Command, DecodeError, Proposal};
use openraft::storage::{ApplyResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder, Snapshot};
use tokio::time::Instant;
use wal::Disk;

use crate::data_dir::DataDir;
use crate::environment::Environment;
use crate::fatal::{Fatal, FatalReason};
use crate::flusher::FlusherHandle;
use crate::leases::Leases;
use crate::log_store::LogStore;
use crate::metrics::Counters;
use crate::own_lineage::OwnLineage;
use crate::planted::{self, Bug};
use crate::raft_types::*;
use crate::slow_apply;
use crate::snapshot::{Prepared, SnapshotBody};
use crate::state::{Core, State};
use crate::waiters::{Outcome, Waiters};

/// Limits of what is applied under one lock. Other tasks of the runtime run in between.
const BATCH_ENTRIES_MAX: usize = 128;
const LOCK_TIME_MAX: Duration = Duration::from_millis(5);
/// About what an applied entry takes in memory beyond its payload.
const ENTRY_OVERHEAD_BYTES: usize = 256;

#[derive(Clone)]
pub(crate) struct StateMachine {
    pub member_id: u64,
    pub state: Arc<State>,
    pub lineage: Arc<OwnLineage>,
    pub waiters: Arc<Waiters>,
    pub leases: Arc<Leases>,
    pub log: LogStore,
    pub flusher: FlusherHandle,
    pub data_dir: Arc<DataDir>,
    pub disk: Arc<dyn Disk>,
    pub environment: Environment,
    pub counters: Arc<Counters>,
    /// An apply that takes longer is logged.
    pub slow_apply: Duration,
    /// The highest log version that this member applies.
    pub log_version: u32,
    pub fatal: Fatal,
}

pub(crate) type SnapshotOf =
    openraft::Snapshot<openraft::vote::leader_id_std::CommittedLeaderId<u64>, Membership, SnapshotBody>;

struct Decoded {
    log_id: LogId,
    payload: DecodedPayload,
}

enum DecodedPayload {
    Blank,
    Proposal(Box<Proposal>),
    Membership(Membership),
}

/// Entries that are not applied yet.
struct Batch<'a> {
    entries: &'a [Decoded],
    /// The first one, if it is between two slices, and the time that they took.
    begun: Option<(Applying<'a>, Duration)>,
}

fn apply_membership(core: &mut Core, log_id: LogId, membership: &Membership) {
    let before: Vec<u64> = core.position.membership.nodes().map(|(id, _)| *id).collect();
    for id in before {
        if membership.get_node(&id).is_none() && !core.position.removed.contains(&id) {
            core.position.removed.push(id);
        }
    }
    // Only `--force-new-cluster` can add a removed member again.
    core.position.removed.retain(|id| membership.get_node(id).is_none());
    core.position.membership = StoredMembership::new(Some(log_id), membership.clone());
}

fn decoded(entry: RaftEntry) -> io::Result<Decoded> {
    let payload = match entry.payload {
        EntryPayload::Blank => DecodedPayload::Blank,
        EntryPayload::Normal(Payload(bytes)) => {
            let proposal = Proposal::decode(bytes.slice(1..)).map_err(|error| {
                let hint = match error {
                    DecodeError::Tag { .. } | DecodeError::Format(_) => {
                        "; perhaps a newer build of binnacle wrote it: start this member with that build"
                    }
                    _ => "",
                };
                io::Error::new(
                    io::ErrorKind::InvalidData,
                    format!("log entry {}: {error}{hint}", entry.log_id.index),
                )
            })?;
            DecodedPayload::Proposal(Box::new(proposal))
        }
        EntryPayload::Membership(membership) => DecodedPayload::Membership(membership),
    };
    Ok(Decoded { log_id: entry.log_id, payload })
}

/// Counts entries instead of the rows that they produce, so that one large deletion does not hold up later entries.
pub(crate) fn backlog_bytes(entries: &[RaftEntry]) -> usize {
    let payload_bytes = |entry: &RaftEntry| match &entry.payload {
        EntryPayload::Normal(Payload(bytes)) => bytes.len(),
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    };
    entries.iter().map(|entry| ENTRY_OVERHEAD_BYTES + payload_bytes(entry)).sum()
}

impl StateMachine {
    /// Applied entries stay in memory until the state file has them, so apply must not run far ahead of it.
    pub(crate) async fn wait_for_state_file(&self) {
        self.flusher.wait_for_backlog(self.log.backlog_bytes_max()).await;
    }

    /// Applies entries from the log before openraft runs.
    pub(crate) fn replay(&mut self, entries: Vec<RaftEntry>) -> io::Result<()> {
        for batch in entries.chunks(BATCH_ENTRIES_MAX) {
            let batch = batch.iter().cloned().map(decoded).collect::<io::Result<Vec<_>>>()?;
            let mut batch = Batch { entries: &batch, begun: None };
            while !batch.entries.is_empty() {
                self.apply_some(&mut batch)?;
            }
        }
        self.flusher.add_backlog(backlog_bytes(&entries));
        self.log.applied(self.state.applied_next());
        Ok(())
    }

    /// Applies at most `BATCH_ENTRIES_MAX` committed entries.
    async fn apply_committed(&mut self, entries: Vec<RaftEntry>) -> io::Result<()> {
        let batch = entries.into_iter().map(decoded).collect::<io::Result<Vec<_>>>()?;
        let commands = batch.iter().filter_map(|entry| match &entry.payload {
            DecodedPayload::Proposal(proposal) => Some(&proposal.command),
            DecodedPayload::Blank | DecodedPayload::Membership(_) => None,
        });
        self.environment.simulate_access().await;
        self.state.read_ahead(|store| store.records_for(commands)).await;
        let mut batch = Batch { entries: &batch, begun: None };
        loop {
            self.apply_some(&mut batch)?;
            if batch.entries.is_empty() {
                return Ok(());
            }
            tokio::task::yield_now().await;
            if let Some((applying, _)) = &batch.begun {
                self.state.read_ahead(|store| store.records_for_slice(applying)).await;
            }
        }
    }

    /// Applies entries under one lock: short ones until `LOCK_TIME_MAX`, or one slice of a long one.
    fn apply_some(&self, batch: &mut Batch<'_>) -> io::Result<()> {
        let mut outcomes = Vec::new();
        self.state.change(|core| {
            let locked = Instant::now();
            while let Some((entry, rest)) = batch.entries.split_first() {
                let expected = next_index(core.position.applied.as_ref());
                assert_eq!(entry.log_id.index, expected, "entries are applied in log order, each once");

                let is_long = batch.begun.is_some();
                match &entry.payload {
                    DecodedPayload::Blank => {}
                    DecodedPayload::Membership(membership) => {
                        apply_membership(core, entry.log_id, membership)
                    }
                    DecodedPayload::Proposal(proposal) => {
                        let Some(applied) =
                            self.apply_slice(core, entry.log_id, proposal, &mut batch.begun)?
                        else {
                            break;
                        };
                        if proposal.member == self.member_id {
                            outcomes.push((proposal.id, applied));
                        }
                    }
                }
                core.position.applied = Some(entry.log_id);
                batch.entries = rest;
                if is_long || locked.elapsed() >= LOCK_TIME_MAX {
                    break;
                }
            }
            self.flusher.nudge(core.store.unflushed_size_bytes());
            io::Result::Ok(())
        })?;
        if planted::is(Bug::AnswersSwapped) && outcomes.len() > 1 {
            let mut ids: Vec<u64> = outcomes.iter().map(|(id, _)| *id).collect();
            ids.rotate_left(1);
            outcomes.iter_mut().zip(ids).for_each(|(outcome, id)| outcome.0 = id);
        }
        if planted::is(Bug::AnswerLost) && outcomes.len() > 1 {
            outcomes.pop();
        }
        for (id, applied) in outcomes {
            self.waiters.complete(id, Outcome::Applied(applied));
        }
        // After the answers: tasks run in the order in which they are woken, and clients wait for those.
        self.state.announce();
        Ok(())
    }

    /// `None`: the entry needs more slices, and `begun` is set.
    fn apply_slice<'a>(
        &self,
        core: &mut Core,
        log_id: LogId,
        proposal: &'a Proposal,
        begun: &mut Option<(Applying<'a>, Duration)>,
    ) -> io::Result<Option<Applied>> {
        if let Command::LogVersion { version } = proposal.command
            && version > self.log_version
        {
            let reason = mvcc::newer(version, self.log_version);
            self.fatal.set(FatalReason::Newer(reason.clone()));
            return Err(io::Error::other(reason));
        }
        if begun.is_none() {
            self.lineage.derive_id(&core.store, proposal)?;
        }
        let (applying, took) = begun.get_or_insert_with(|| {
            let term = match &proposal.command {
                Command::LeaseExpire(expire) if planted::is(Bug::ExpireAnyTerm) => expire.term,
                _ => log_id.leader_id.term,
            };
            // During replay and on other members no caller waits, so reads of a transaction are skipped.
            let caller_waits = proposal.member == self.member_id && self.waiters.waits(proposal.id);
            (Applying::new(term, proposal, caller_waits), Duration::ZERO)
        });
        let begin = Instant::now();
        let applied = core.store.apply_slice(core.file.as_ref(), applying);
        let slice_took = begin.elapsed();
        self.state.took(slice_took);
        *took += slice_took;
        let (Some(applied), took) = (applied, *took) else { return Ok(None) };
        *begun = None;
        if took > self.slow_apply {
            self.counters.applied.slow.fetch_add(1, Ordering::Relaxed);
            slow_apply::warn(took, self.slow_apply, &proposal.command, &applied);
        }
        if let Err(ApplyError::Records(error)) = &applied.result {
            self.fatal.set(FatalReason::StateFile(error.to_string()));
            return Err(io::Error::other(error.to_string()));
        }
        self.leases.observe(&proposal.command, &applied);
        self.counters.applied.count(&proposal.command, &applied, took);
        Ok(Some(applied))
    }

    async fn install(&mut self, prepared: Prepared) -> io::Result<()> {
        let Prepared { mut store, position, file, synced_in: _ } = prepared;
        let target = self.data_dir.state_file();
        let next = next_index(position.applied.as_ref());
        let (before, term) =
            (self.state.applied_next().saturating_sub(1), position.applied.map(|id| id.leader_id.term));
        // Before the state changes and without its lock, because the disk may take long. Meanwhile the flusher writes
        // to the old file, which has no name any more; the snapshot includes those rows.
        let (disk, from, to) = (self.disk.clone(), file.path().to_owned(), target.clone());
        let state = self.state.clone();
        let naming = self.environment.blocking(move || {
            let _naming = state.naming.lock();
            state.with_core(|core| core.file.replaced());
            let directory = to.parent().unwrap_or(&to);
            if planted::is(Bug::StateRemovedFirst) {
                disk.remove(&to)?;
                disk.sync_directory(directory)?;
            }
            disk.rename(&from, &to)?;
            if planted::is(Bug::InstallNotSynced) { Ok(()) } else { disk.sync_directory(directory) }
        });
        naming.await.map_err(io::Error::other)??;
        let old = self.state.change(|core| {
            store.succeed(&core.store);
            self.flusher.nudge(store.unflushed_size_bytes());
            std::mem::replace(core, Core { store, position, file: Arc::new(file.renamed(target)) })
        });
        self.log.applied(next);
        self.state.durable(next);
        self.state.announce_install();
        tracing::info!(
            "current-applied-index" = before,
            "incoming-leader-snapshot-index" = next.saturating_sub(1),
            "incoming-leader-snapshot-term" = term.unwrap_or(0),
            "applied snapshot"
        );
        // Freeing a large state takes too long for Raft's thread.
        self.environment.blocking(move || drop(old)).await.map_err(io::Error::other)
    }

    fn current_snapshot(&self) -> io::Result<Option<SnapshotOf>> {
        let file = self.state.with_core(|core| core.file.clone());
        let view = file.view().map_err(io::Error::other)?;
        if view.position.applied.is_none() {
            return Ok(None);
        }
        let meta = SnapshotMeta {
            last_log_id: view.position.applied,
            last_membership: view.position.membership.clone(),
        };
        Ok(Some(Snapshot { meta, snapshot: SnapshotBody::Outgoing(view) }))
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotBody;
    type SnapshotBuilder = StateMachine;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let position = self.state.position();
        Ok((position.applied, position.membership))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<(RaftEntry, Option<ApplyResponder<TypeConfig>>), io::Error>>
            + Unpin
            + OptionalSend,
    {
        let mut responders = Vec::new();
        loop {
            let mut batch = Vec::new();
            while batch.len() < BATCH_ENTRIES_MAX {
                let Some(item) = entries.next().await else { break };
                let (entry, responder) = item?;
                batch.push(entry);
                responders.extend(responder);
            }
            let last = batch.len() < BATCH_ENTRIES_MAX;
            while !batch.is_empty() {
                self.wait_for_state_file().await;
                let loaded = self.log.load(&batch).await?;
                batch.drain(..loaded.len());
                let size_bytes = backlog_bytes(&loaded);
                self.apply_committed(loaded).await?;
                self.flusher.add_backlog(size_bytes);
                self.log.applied(self.state.applied_next());
                if !batch.is_empty() {
                    tokio::task::yield_now().await;
                }
            }
            for responder in responders.drain(..) {
                responder.send(());
            }
            if last {
                return Ok(());
            }
            tokio::task::yield_now().await;
        }
    }

    async fn get_snapshot_builder(&mut self) -> StateMachine {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        _meta: &SnapshotMeta,
        snapshot: SnapshotBody,
    ) -> Result<(), io::Error> {
        match snapshot {
            SnapshotBody::Incoming(prepared) => {
                self.log.truncated().await;
                let result = self.install(*prepared).await;
                if let Err(error) = &result {
                    self.fatal.set(FatalReason::StateFile(format!("install snapshot: {error}")));
                }
                result
            }
            // This member's own view at the start; the state already equals it.
            SnapshotBody::Outgoing(_) => Ok(()),
        }
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<SnapshotOf>, io::Error> {
        self.current_snapshot()
    }
}

impl RaftSnapshotBuilder<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotBody;

    /// Builds nothing: the state file at its applied index is the snapshot.
    async fn build_snapshot(&mut self) -> Result<SnapshotOf, io::Error> {
        self.current_snapshot()?.ok_or_else(|| io::Error::other("nothing is applied yet"))
    }
}
