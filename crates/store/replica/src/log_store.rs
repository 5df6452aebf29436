//! openraft's log storage on top of our write-ahead log, with recent entries in memory.
//!
//! Invariants:
//! - An entry leaves memory only when it is on this member's disk.
//! - openraft's `io_completed` is called only from the log's owner thread, after the fsync.
//! - The term of the vote never falls, and term and candidate are on disk before openraft goes on.
//! - The log on disk is cut only behind the durable applied index. `purge` waits for it, because openraft takes the
//!   state file's last transaction for a snapshot, also if it is not synced yet.
//!
//! Not here: what is in memory (log_store/memory.rs), reading (log_store/reader.rs), bytes on disk (wal), when to purge
//! (purge.rs).

mod memory;
mod reader;

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{EntryPayload, LogState, OptionalSend};
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;
use wal::Wal;

use crate::codec;
use crate::environment::Environment;
use crate::fatal::{Fatal, FatalReason};
use crate::planted::{self, Bug};
use crate::raft_types::*;
use crate::recovered_log::RecoveredLog;
use crate::write_progress::WriteProgress;
use memory::LogMemory;

pub(crate) use memory::further;

/// Bounds of `LogStore::backlog_bytes_max`. The lower one holds until the memory budget is known, as during replay.
const BACKLOG_BYTES_MIN: usize = 4 << 20;
const BACKLOG_BYTES_MAX: usize = 128 << 20;
/// A follower takes no more entries while this many committed ones wait for apply.
pub(crate) const BACKLOG_ENTRIES_MAX: u64 = 16_384;

#[derive(Clone)]
pub(crate) struct LogStore {
    shared: Arc<Shared>,
}

struct Shared {
    wal: Wal,
    memory: Mutex<LogMemory>,
    /// Next index to apply: earlier entries may leave memory.
    applied_next: AtomicU64,
    /// Next index after the durable applied one.
    durable_next: watch::Receiver<u64>,
    /// Payload bytes that are not yet on disk.
    unwritten_size_bytes: AtomicU64,
    progress: WriteProgress,
    last_vote_sync: Mutex<Option<Range<Instant>>>,
    /// `LogMemory::flushed_next`. Changed only while `memory` is locked.
    stored_next: watch::Sender<u64>,
    /// Truncations that are not on disk yet.
    truncating: watch::Sender<usize>,
    fatal: Fatal,
    environment: Environment,
}

/// The content of a member's log, for checks that compare members. Positions are pairs of term and index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogView {
    pub vote_term: u64,
    pub purged: Option<(u64, u64)>,
    pub committed: Option<(u64, u64)>,
    pub last: Option<(u64, u64)>,
    /// Entries below this index are on disk.
    pub flushed_next: u64,
    /// The last entries, without gaps, in ascending order.
    pub newest: Vec<(u64, u64)>,
}

impl LogStore {
    /// `applied` is the position of the state file. No entries are in memory at first: followers and apply read older
    /// entries from disk.
    pub(crate) fn new(
        wal: Wal,
        recovered: &RecoveredLog,
        applied: Option<LogId>,
        durable_next: watch::Receiver<u64>,
        tail_size_bytes_max: usize,
        fatal: Fatal,
        environment: Environment,
    ) -> LogStore {
        let memory = LogMemory::new(recovered, tail_size_bytes_max);
        let shared = Shared {
            wal,
            stored_next: watch::Sender::new(memory.flushed_next),
            memory: Mutex::new(memory),
            applied_next: AtomicU64::new(next_index(applied.as_ref())),
            durable_next,
            unwritten_size_bytes: AtomicU64::new(0),
            progress: WriteProgress::default(),
            last_vote_sync: Mutex::default(),
            truncating: watch::Sender::new(0),
            fatal,
            environment,
        };
        LogStore { shared: Arc::new(shared) }
    }

    /// Entries that contradict the state file are also removed on disk, before anything is appended in their place.
    pub(crate) fn cut(&self, from_index: u64) {
        tracing::warn!(index = from_index, "truncating log entries that conflict with the committed state");
        self.truncate_disk(from_index);
    }

    /// Whether other members may take part in decisions that this member has not yet heard of. It is true before the
    /// first of them learns that it is a member.
    pub(crate) fn has_peers(&self) -> bool {
        self.shared.memory.lock().has_peers
    }

    /// The state machine calls this when everything below `next` is applied.
    pub(crate) fn applied(&self, next: u64) {
        let before = self.shared.applied_next.swap(next, Ordering::AcqRel);
        assert!(before <= next, "the applied index goes back from {before} to {next}");
    }

    pub(crate) fn set_memory_budget(&self, budget_bytes: usize) {
        self.shared.memory.lock().backlog_bytes_max =
            (budget_bytes / 16).clamp(BACKLOG_BYTES_MIN, BACKLOG_BYTES_MAX);
    }

    /// The size of the entries that may wait at each stage: for the log's disk, for apply, and for the state file.
    pub(crate) fn backlog_bytes_max(&self) -> usize {
        self.shared.memory.lock().backlog_bytes_max
    }

    /// Whether a follower should wait for its disk or for apply before it takes more entries.
    pub(crate) fn is_backlogged(&self, applied_next: u64) -> bool {
        let mut memory = self.shared.memory.lock();
        memory.evict(applied_next);
        memory.is_backlogged(applied_next)
    }

    pub(crate) fn unwritten_size_bytes(&self) -> u64 {
        self.shared.unwritten_size_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn stalled_for(&self) -> Duration {
        self.shared.progress.stalled_for()
    }

    pub(crate) fn last(&self) -> Option<LogId> {
        self.shared.memory.lock().last
    }

    /// The last vote, saved or about to be saved. Other members learn of a vote only after it is here.
    pub(crate) fn vote(&self) -> Option<Vote> {
        self.shared.memory.lock().vote
    }

    /// From when to when Raft last waited for a vote to reach the disk.
    pub(crate) fn last_vote_sync(&self) -> Option<Range<Instant>> {
        self.shared.last_vote_sync.lock().clone().filter(|_| !planted::is(Bug::VoteSyncIgnored))
    }

    pub(crate) fn term_of(&self, index: u64) -> Option<u64> {
        self.shared.memory.lock().terms.term_of(index)
    }

    pub(crate) fn committed(&self) -> Option<LogId> {
        self.shared.memory.lock().committed
    }

    pub(crate) fn purged(&self) -> Option<LogId> {
        self.shared.memory.lock().purged
    }

    /// With at most `newest_max` of its entries.
    pub(crate) fn view(&self, newest_max: usize) -> LogView {
        let memory = self.shared.memory.lock();
        let place = |id: &LogId| (id.leader_id.term, id.index);
        let indexes = memory.terms.indexes();
        let first = indexes.end.saturating_sub(newest_max as u64).max(indexes.start);
        let newest = (first..indexes.end).filter_map(|index| Some((memory.terms.term_of(index)?, index)));
        LogView {
            vote_term: memory.vote.map_or(0, |vote| vote.leader_id.term),
            purged: memory.purged.as_ref().map(place),
            committed: memory.committed.as_ref().map(place),
            last: memory.last.as_ref().map(place),
            flushed_next: memory.flushed_next,
            newest: newest.collect(),
        }
    }

    /// The index after the last entry on this member's disk.
    pub(crate) fn stored_next(&self) -> watch::Receiver<u64> {
        self.shared.stored_next.subscribe()
    }

    pub(crate) fn wal(&self) -> &Wal {
        &self.shared.wal
    }

    /// Resolves when all truncations are on disk. A snapshot's state is installed only after this: otherwise a crash in
    /// between would leave a log that contradicts the state.
    pub(crate) async fn truncated(&self) {
        let mut truncating = self.shared.truncating.subscribe();
        // Cannot fail: the sender lives as long as `self`.
        let _none = truncating.wait_for(|under_way| *under_way == 0).await;
    }

    /// If the log ends before the position of the state file (a snapshot was installed, but the log not cut), extends
    /// it to that position.
    pub(crate) async fn reach(&self, applied: Option<LogId>) -> io::Result<()> {
        let behind = next_index(self.shared.memory.lock().last.as_ref()) < next_index(applied.as_ref());
        match applied {
            Some(applied) if behind => RaftLogStorage::purge(&mut self.clone(), applied).await,
            Some(_) | None => Ok(()),
        }
    }

    /// Records that lost entries are no longer needed.
    pub(crate) async fn healed(&self) -> io::Result<()> {
        let (sender, healed) = oneshot::channel();
        self.shared.wal.healed(Box::new(move |result| drop(sender.send(result))));
        healed.await.map_err(|_| io::Error::other("the log stopped"))?
    }

    /// Writes an entry before openraft runs: the first one of a new cluster, or the one of `--force-new-cluster`.
    pub(crate) async fn bootstrap(&self, entry: RaftEntry) -> io::Result<()> {
        let (sender, receiver) = oneshot::channel();
        self.append_entries([entry], move |result| {
            let _ = sender.send(result);
        });
        receiver.await.map_err(|_| io::Error::other("the log stopped"))?
    }

    pub(crate) fn append_entries(
        &self,
        entries: impl IntoIterator<Item = RaftEntry>,
        done: impl FnOnce(io::Result<()>) + Send + 'static,
    ) {
        let (batch, epoch) = {
            let mut memory = self.shared.memory.lock();
            let note = |entry: &RaftEntry| {
                if let EntryPayload::Membership(membership) = &entry.payload {
                    memory.has_peers = membership.nodes().count() > 1;
                    memory.memberships.insert(entry.log_id.index, membership.clone());
                }
            };
            let batch: Vec<wal::Entry> = entries.into_iter().inspect(note).map(encoded).collect();
            for entry in &batch {
                memory.push(entry.clone());
            }
            memory.evict(self.shared.applied_next.load(Ordering::Acquire));
            (batch, memory.epoch)
        };
        let next = batch.last().map(|entry| entry.index + 1);
        let size = batch.iter().map(|entry| entry.payload.len() as u64).sum();
        self.shared.unwritten_size_bytes.fetch_add(size, Ordering::Relaxed);
        let (shared, write) = (self.shared.clone(), self.shared.progress.begin());
        let on_disk = move |result: io::Result<()>| {
            drop(write);
            shared.unwritten_size_bytes.fetch_sub(size, Ordering::Relaxed);
            match (&result, next) {
                (Ok(()), Some(next)) => shared.change(|memory| memory.flushed(next, epoch)),
                (Ok(()), None) => {}
                (Err(error), _) => shared.fatal.set(FatalReason::Log(error.to_string())),
            }
            done(result);
        };
        self.shared.wal.append(batch, Box::new(on_disk));
    }

    /// Not awaited: the log processes requests in order, so later entries are durable only after the truncation.
    fn truncate_disk(&self, from_index: u64) {
        let under_way = Truncating::begin(self.shared.clone());
        let done = self.done("truncate");
        self.shared.wal.truncate(
            from_index,
            Box::new(move |result| {
                done(result);
                drop(under_way);
            }),
        );
    }

    fn done(&self, what: &'static str) -> wal::Done {
        let fatal = self.shared.fatal.clone();
        Box::new(move |result| {
            if let Err(error) = result {
                fatal.set(FatalReason::Log(format!("{what}: {error}")));
            }
        })
    }
}

impl Shared {
    fn change(&self, change: impl FnOnce(&mut LogMemory)) {
        // `memory` is unlocked before receivers are woken, because they read it next.
        self.stored_next.send_if_modified(|next| {
            let mut memory = self.memory.lock();
            change(&mut memory);
            std::mem::replace(next, memory.flushed_next) != memory.flushed_next
        });
    }
}

/// Counts a truncation until it is on disk or the log has closed.
struct Truncating(Arc<Shared>);

impl Truncating {
    fn begin(shared: Arc<Shared>) -> Truncating {
        shared.truncating.send_modify(|under_way| *under_way += 1);
        Truncating(shared)
    }
}

impl Drop for Truncating {
    fn drop(&mut self) {
        self.0.truncating.send_modify(|under_way| *under_way -= 1);
    }
}

fn encoded(entry: RaftEntry) -> wal::Entry {
    wal::Entry {
        term: entry.log_id.leader_id.term,
        index: entry.log_id.index,
        payload: codec::entry_payload_bytes(&entry.payload),
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogStore;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let memory = self.shared.memory.lock();
        Ok(LogState { last_purged_log_id: memory.purged, last_log_id: memory.last })
    }

    async fn get_log_reader(&mut self) -> LogStore {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let began = Instant::now();
        let before = self.shared.memory.lock().vote.replace(*vote);
        assert!(
            before.is_none_or(|before| before.leader_id.term <= vote.leader_id.term),
            "vote {vote} is of an earlier term than {before:?}"
        );

        let (sender, receiver) = oneshot::channel();
        let (fatal, write) = (self.shared.fatal.clone(), self.shared.progress.begin());
        let done = move |result: io::Result<()>| {
            drop(write);
            if let Err(error) = &result {
                fatal.set(FatalReason::Log(format!("save vote: {error}")));
            }
            let _ = sender.send(result);
        };
        self.shared.wal.save_vote(codec::vote_bytes(vote), Box::new(done));

        // That the candidate has won is no promise to anybody, and waiting for it would hold up the first heartbeats.
        // openraft takes the return to mean that all earlier writes are on disk: there were none since the vote.
        let only_marks_winner =
            before.is_some_and(|before| before.leader_id == vote.leader_id && !before.committed);
        if (only_marks_winner && !planted::is(Bug::VoteSyncIgnored)) || planted::is(Bug::VoteNotSaved) {
            return Ok(());
        }

        receiver.await.map_err(|_| io::Error::other("the log stopped"))??;
        // A simulated disk takes its time once for each batch, but the vote's second copy has a sync of its own.
        self.shared.environment.simulate_access().await;
        *self.shared.last_vote_sync.lock() = Some(began..Instant::now());
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        self.shared.memory.lock().committed = committed;
        self.shared.wal.save_committed(codec::log_id_bytes(committed.as_ref()));
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.shared.memory.lock().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = RaftEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        self.append_entries(entries, move |result| callback.io_completed(result));
        Ok(())
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        if next_index(last_log_id.as_ref()) > next_index(self.last().as_ref()) {
            return Ok(());
        }
        self.shared.change(|memory| memory.truncate(last_log_id));
        self.truncate_disk(next_index(last_log_id.as_ref()));
        Ok(())
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        let mut durable_next = self.shared.durable_next.clone();
        durable_next
            .wait_for(|next| *next > upto.index || planted::is(Bug::PurgeAheadOfState))
            .await
            .map_err(|_| io::Error::other("the state file stopped before the log could be cut"))?;
        self.shared.change(|memory| memory.purge(upto));
        let payload: Bytes = codec::log_id_bytes(Some(&upto));
        self.shared.wal.purge(upto.index, payload, self.done("purge"));
        Ok(())
    }
}
