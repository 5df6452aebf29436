//! The interface of a running member to the rest of the process.

mod status;
mod stop;

use std::collections::BTreeSet;
use std::future::Future;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{SystemTime, UNIX_EPOCH};

use futures_util::future::BoxFuture;
use mvcc::{
    Applied, Caller, Command, EventsBound, EventsError, HashKv, HistoryPart, KeyRange, Piece, RangeError,
    Records, Revision, Store,
};
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::watch;

use crate::cluster::Cluster;
use crate::codec::{MembershipChange, MembershipError, Question};
use crate::config::Member;
use crate::corruption::{self, Comparison};
use crate::data_dir::QuarantineReason;
use crate::fatal::{Fatal, FatalReason};
use crate::flusher::FlushError;
use crate::fork_check::ForkCheck;
use crate::ids::{self, Identity};
use crate::leader_transfer;
use crate::leadership::{LeaderContact, Leadership, leads_alone};
use crate::leases::LeaseRemaining;
use crate::lessor::{LeaseError, Lessor};
use crate::lineage::Lineage;
use crate::log_store::LogView;
use crate::membership::{self, MembershipChanges};
use crate::metrics::Counters;
use crate::planted::{self, Bug};
use crate::proposer::{Prepared, ProposeError, Proposer};
use crate::read_index::{ReadError, ReadIndex};
use crate::state_file::StateFile;
use crate::storage::Storage;
use crate::voting::Voting;
pub use status::Status;
pub(crate) use stop::Lifetime;

/// A running member. Clones refer to the same member.
#[derive(Clone)]
pub struct Handle {
    parts: Arc<Parts>,
}

/// What the handle calls. Only start/assemble.rs knows how the parts are connected; no part knows this struct.
pub(crate) struct Parts {
    pub cluster: Arc<Cluster>,
    pub storage: Arc<Storage>,
    pub voting: Arc<Voting>,
    pub fork_check: Arc<ForkCheck>,
    pub contact: Arc<LeaderContact>,
    pub proposer: Arc<Proposer>,
    pub read_index: ReadIndex,
    pub lessor: Arc<Lessor>,
    pub membership: Arc<MembershipChanges>,
    pub counters: Arc<Counters>,
    pub fatal: Fatal,
    pub lifetime: Lifetime,
}

impl Handle {
    pub(crate) fn new(parts: Parts) -> Handle {
        Handle { parts: Arc::new(parts) }
    }

    pub(crate) fn parts(&self) -> &Parts {
        &self.parts
    }

    pub fn identity(&self) -> Identity {
        self.parts.cluster.config.identity
    }

    #[doc(hidden)]
    pub fn lineage(&self) -> Lineage {
        self.parts.cluster.peers.lineage.get()
    }

    /// Like `lineage`, but with its id, which the first proposal supplies.
    #[doc(hidden)]
    pub async fn wait_for_lineage(&self) -> Result<Lineage, ProposeError> {
        if self.lineage().awaited_state().is_some() {
            let no_effect = Command::LeaseCheckpoint(mvcc::LeaseCheckpoint { leases: Vec::new() });
            self.propose(Caller::System, no_effect).await?;
        }
        Ok(self.lineage())
    }

    /// The lineages that `set_ancestors` has named, also before a restart.
    #[doc(hidden)]
    pub fn ancestors(&self) -> Vec<Lineage> {
        self.parts.cluster.peers.lineage.ancestors()
    }

    /// From now on, members of these lineages that call this one are told that they were removed.
    #[doc(hidden)]
    pub fn set_ancestors(&self, ancestors: &[Lineage]) -> std::io::Result<()> {
        self.parts.cluster.peers.lineage.set_ancestors(ancestors)
    }

    /// Whether the leader of another cluster with the same CA counts this member's address among its own.
    #[doc(hidden)]
    pub fn hears_foreign_leader(&self) -> bool {
        let cluster = &self.parts.cluster;
        let last_call = *cluster.peers.lineage.last_foreign_leader.lock();
        last_call.is_some_and(|at| at.elapsed() < 3 * cluster.config.answer_timeout())
    }

    /// Whether `fatal` has resolved because this member's data is not that of its cluster.
    #[doc(hidden)]
    pub fn has_diverged(&self) -> bool {
        self.parts.fatal.has_diverged()
    }

    /// Reads all records on every member that answers, and compares their checksums.
    #[doc(hidden)]
    pub fn compare_data(&self) -> BoxFuture<'_, Result<Comparison, RangeError>> {
        Box::pin(corruption::compare_with_others(&self.parts.cluster, &self.parts.storage.state))
    }

    /// The content of its log, with at most `newest_max` of the entries in memory.
    pub fn log(&self, newest_max: usize) -> LogView {
        self.parts.storage.log.view(newest_max)
    }

    /// Proposes a command and waits until it is applied on this member. Any member accepts any command.
    pub async fn propose(&self, caller: Caller, command: Command) -> Result<Applied, ProposeError> {
        self.parts.proposer.propose(caller, command).await
    }

    /// Like `propose`, for a caller that has waited already: ends at `deadline`.
    pub async fn propose_by(
        &self,
        caller: Caller,
        command: Command,
        deadline: tokio::time::Instant,
    ) -> Result<Applied, ProposeError> {
        self.parts.proposer.propose_by(caller, command, deadline).await
    }

    /// The first half of `propose_by`. A caller that waits for the second half does not need to keep the command.
    pub fn prepare(&self, caller: Caller, command: Command) -> Result<Prepared, ProposeError> {
        self.parts.proposer.prepare(caller, command)
    }

    /// The second half of `propose_by`. Call it right after the first one.
    pub async fn propose_prepared(
        &self,
        prepared: Prepared,
        deadline: tokio::time::Instant,
    ) -> Result<Applied, ProposeError> {
        self.parts.proposer.propose_prepared(prepared, deadline).await
    }

    /// After this, `read` includes everything that any member acknowledged before the call.
    pub async fn read_barrier(&self) -> Result<(), ReadError> {
        if self.parts.fatal.is_stale() {
            return Err(ReadError::Stopped);
        }
        if self.decides_alone() {
            return Ok(());
        }
        let Parts { cluster, read_index, .. } = &*self.parts;
        match read_index.index(true, cluster.config.request_timeout).await {
            Ok(_) => Ok(()),
            Err(ReadError::Timeout { .. }) if cluster.leader().is_none() => Err(ReadError::NoLeader),
            Err(error) => Err(error),
        }
    }

    /// Whether only this member acknowledges writes, and has applied all that others may have acknowledged: earlier
    /// leaders, and members that have just left. It applies its own before it acknowledges them.
    fn decides_alone(&self) -> bool {
        let Parts { cluster, storage, voting, .. } = &*self.parts;
        let leadership = *cluster.leadership.borrow();
        storage.state.applied_term.load(Ordering::Acquire) == leadership.term
            && !storage.log.has_peers()
            && (storage.state.applied_next() >= cluster.peers.sent_next.load(Ordering::Acquire)
                || planted::is(Bug::DecidesAloneEarly))
            && !voting.is_quarantined()
            && leads_alone(&cluster.raft.server_metrics().borrow_watched(), leadership)
    }

    /// This member's current state. Apply waits meanwhile, so `f` must be short.
    pub fn read<T>(&self, f: impl FnOnce(&Store, &dyn Records) -> T) -> T {
        self.parts.storage.state.read(f)
    }

    /// One piece of a long read: `plan` plans it on the current state; its records are read while apply and Raft go on.
    pub async fn read_piece<E: From<RangeError>>(
        &self,
        plan: impl FnOnce(&Store) -> Result<Piece, E>,
    ) -> Result<Piece, E> {
        self.parts.storage.state.read_piece(plan).await
    }

    /// Call this before a `read` that needs these records: they are read from a slow disk while apply and Raft go on.
    pub async fn read_ahead(&self, wanted: impl FnOnce(&Store) -> Vec<Revision>) {
        self.parts.storage.state.read_ahead(wanted).await;
    }

    /// Call this before `Store::events` with this revision: records on disk are read while apply and Raft go on.
    pub async fn read_history_ahead(&self, from_revision: i64) {
        self.parts.storage.state.read_history_ahead(from_revision).await;
    }

    /// History of a range of keys in these revisions, as much as one call returns. Apply and Raft go on meanwhile.
    pub async fn history(
        &self,
        range: &KeyRange,
        revisions: Range<i64>,
        bound: EventsBound,
    ) -> Result<HistoryPart, EventsError> {
        self.history_in_parts(range, revisions, bound).await?.whole().await
    }

    /// Like `history`, without the memory for all events of a long revision.
    #[doc(hidden)]
    pub async fn history_in_parts(
        &self,
        range: &KeyRange,
        revisions: Range<i64>,
        bound: EventsBound,
    ) -> Result<crate::HistoryRead, EventsError> {
        self.parts.storage.state.history(range, revisions, bound).await
    }

    /// Scales the queues between the leader, the log, apply and the state file to the member's memory.
    #[doc(hidden)]
    pub fn set_memory_budget(&self, budget_bytes: usize) {
        self.parts.storage.log.set_memory_budget(budget_bytes);
    }

    /// The directory whose lock this process holds.
    #[doc(hidden)]
    pub fn member_dir(&self) -> std::path::PathBuf {
        self.parts.cluster.config.data_dir.join("member")
    }

    /// The last measurement of the member's disk.
    #[doc(hidden)]
    pub fn disk_space(&self) -> crate::DiskSpace {
        self.parts.storage.space.last()
    }

    /// Changes with each measurement: soon after entries were applied, and at least every second.
    #[doc(hidden)]
    pub fn disk_space_watch(&self) -> watch::Receiver<crate::DiskSpace> {
        self.parts.storage.space.watch()
    }

    /// Changes when events up to a new revision are readable, and after a snapshot was installed.
    pub fn revision_watch(&self) -> watch::Receiver<i64> {
        self.parts.storage.state.revision_watch()
    }

    /// Highest index applied on this member.
    pub fn applied_index(&self) -> u64 {
        self.parts.storage.state.applied_next().saturating_sub(1)
    }

    /// Resolves when this member has applied everything up to `index`, which may never happen.
    pub async fn applied(&self, index: u64) {
        let mut applied = self.parts.storage.state.applied_watch();
        if applied.wait_for(|next| *next > index).await.is_err() {
            // The member has stopped; the caller will be cancelled soon.
            std::future::pending::<()>().await;
        }
    }

    /// Renews a lease; returns its granted time. `None`: there is no such lease.
    pub async fn lease_renew(&self, id: i64) -> Result<Option<i64>, LeaseError> {
        let answer = self.parts.lessor.ask_leader(&Question::LeaseRenew { id }).await?;
        Ok(answer.map(|lease| lease.granted_ttl_s))
    }

    /// Measured by the leader's clock. `None`: there is no such lease.
    pub async fn lease_remaining(&self, id: i64) -> Result<Option<LeaseRemaining>, LeaseError> {
        self.parts.lessor.ask_leader(&Question::LeaseRemaining { id }).await
    }

    /// The cluster's log version, and the highest one that this member supports.
    pub fn log_versions(&self) -> (u32, u32) {
        (self.parts.storage.state.log_version(), self.parts.cluster.config.limits.log_version)
    }

    /// Whether the member started with an empty directory and cannot vote yet. Until it can, no other member should be
    /// stopped.
    pub fn is_new_here(&self) -> bool {
        let reason = self.parts.voting.quarantine;
        self.parts.voting.is_quarantined()
            && matches!(reason, Some(QuarantineReason::FirstStart | QuarantineReason::Emptied))
    }

    /// Whether this member has heard from a leader, or has led, since its start.
    pub fn has_had_leader(&self) -> bool {
        self.parts.contact.has_had_leader()
    }

    /// Whether the log or the state file has finished no write for longer than a client waits.
    pub fn is_disk_stalled(&self) -> bool {
        self.parts.storage.is_disk_stalled()
    }

    /// Whether a change of the voters has been under way for longer than an election timeout.
    pub fn is_member_change_overdue(&self) -> bool {
        self.parts.membership.is_overdue() && self.voters().len() > 1
    }

    /// The applied membership on this member, with the published attributes, by id.
    pub fn members(&self) -> Vec<Member> {
        membership::members(&self.parts.cluster.raft, &self.parts.storage.state)
    }

    /// The voter sets in the newest membership of this member's log. Each must agree by majority. There are two during
    /// a change, otherwise one.
    pub fn voters(&self) -> Vec<BTreeSet<u64>> {
        let metrics = self.parts.cluster.raft.metrics();
        metrics.borrow_watched().membership_config.membership().get_joint_config().clone()
    }

    /// Returns the new member and the new list.
    pub async fn add_member(
        &self,
        peer_urls: Vec<String>,
        is_learner: bool,
    ) -> Result<(Member, Vec<Member>), MembershipError> {
        let now_s = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
        let id = ids::member_id(&peer_urls, "", Some(i64::try_from(now_s).unwrap_or(i64::MAX)));
        let members = self.change(MembershipChange::Add { id, peer_urls, is_learner }).await?;
        let member =
            members.iter().find(|member| member.id == id).cloned().ok_or(MembershipError::MemberNotFound)?;
        Ok((member, members))
    }

    pub async fn promote_member(&self, id: u64) -> Result<Vec<Member>, MembershipError> {
        self.change(MembershipChange::Promote { id }).await
    }

    pub async fn remove_member(&self, id: u64) -> Result<Vec<Member>, MembershipError> {
        self.change(MembershipChange::Remove { id }).await
    }

    pub async fn update_member(
        &self,
        id: u64,
        peer_urls: Vec<String>,
    ) -> Result<Vec<Member>, MembershipError> {
        self.change(MembershipChange::Update { id, peer_urls }).await
    }

    async fn change(&self, change: MembershipChange) -> Result<Vec<Member>, MembershipError> {
        self.parts.membership.change(change).await?;
        Ok(self.members())
    }

    /// Only on the leader.
    pub async fn move_leader(&self, to: u64) -> Result<(), MembershipError> {
        leader_transfer::move_leader(&self.parts.cluster, to).await
    }

    pub fn leader_watch(&self) -> watch::Receiver<Leadership> {
        self.parts.cluster.leadership.clone()
    }

    /// Resolves when the member must end: its disk or Raft failed, or it was removed.
    pub fn fatal(&self) -> impl Future<Output = FatalReason> + Send + use<> {
        let fatal = self.parts.fatal.clone();
        async move { fatal.wait().await }
    }

    /// Transfers leadership to the most up-to-date member, then stops.
    pub fn transfer_leadership_and_stop(&self) -> BoxFuture<'_, ()> {
        // Boxed, so that it is compiled once, with this crate.
        Box::pin(async {
            let cluster = &self.parts.cluster;
            if cluster.leads()
                && let Some(to) = leader_transfer::best_successor(cluster).await
                && !leader_transfer::transfer(cluster, to, cluster.election_timeout()).await
            {
                tracing::warn!("leadership was not transferred in time");
            }
            self.stop().await;
        })
    }

    /// Stops, after everything applied was written to the state file.
    pub fn stop(&self) -> BoxFuture<'_, ()> {
        // Boxed, so that it is compiled once, with this crate.
        Box::pin(self.stop_once(true))
    }

    /// Stops without further writes, like a crash of the process.
    pub async fn kill(&self) {
        self.stop_once(false).await;
    }

    /// Checksum of the records up to a revision (0: the current one), computed in steps, so that apply can go on in
    /// between.
    pub async fn hash_kv(&self, revision: i64) -> Result<HashKv, RangeError> {
        self.parts.storage.state.hash_kv(revision).await
    }

    /// Returns when everything applied so far is in the state file and fsynced.
    pub async fn flush(&self) -> Result<(), FlushError> {
        self.parts.storage.flusher.flush().await
    }

    /// Like `flush`, and returns when the state file has given its free space back. The member goes on serving.
    pub async fn defragment(&self) -> Result<(), crate::DefragmentError> {
        let storage = &self.parts.storage;
        if storage.space.last().is_full() {
            return Err(crate::DefragmentError::Failed("the disk is full".to_owned()));
        }

        storage.flusher.defragment().await?;
        storage.space.wait_for_room().await;
        Ok(())
    }

    pub(crate) fn state_file(&self) -> Arc<StateFile> {
        self.parts.storage.state.with_core(|core| Arc::clone(&core.file))
    }
}
