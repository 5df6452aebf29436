//! Detects that this member has applied entries that its leader lacks.
//!
//! Raft rules that out, unless the disks of a majority were rolled back, as to snapshots of virtual machines. openraft
//! compares no entry below the commit index, so the member would go on with other data. The rolled-back members may
//! also use a term again, so equal log ids prove nothing: after a start, the member compares checksums of entries.
//!
//! Invariants: a member answers no linearizable read as a follower before that comparison. A member whose log has
//! forked stops, and does not start with this data again.
//! Not here: other lineages (lineage.rs), the periodic comparison of all data (corruption/self_check.rs).

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::{Instant, timeout_at};

use crate::cluster::Cluster;
use crate::codec::{Answer, EntryDigest, LogSample, Question};
use crate::data_dir::Mark;
use crate::fatal::{Fatal, FatalReason};
use crate::peers::AskError;
use crate::raft_types::*;
use crate::storage::Storage;

pub(crate) struct ForkCheck {
    cluster: Arc<Cluster>,
    storage: Arc<Storage>,
    fatal: Fatal,
    at_start: LogPosition,
    is_verified: AtomicBool,
    /// Calls of leaders wait for the comparison only until then, because this member may be unable to reach them.
    wait_deadline: OnceLock<Instant>,
}

/// How far this member had come at one moment.
#[derive(Clone, Copy)]
struct LogPosition {
    applied: LogId,
    last: LogId,
    /// A leader of this term or a later one has every applied entry.
    term: u64,
}

impl LogPosition {
    fn read(storage: &Storage) -> LogPosition {
        let applied = storage.state.with_core(|core| core.position.applied).unwrap_or(log_id(0, 0));
        let last = storage.log.last().unwrap_or(applied);
        // A damaged log may have lost the vote, and then no leader is known to be current.
        let voted = storage.log.vote().map(|vote| vote.leader_id.term);
        let term = voted.filter(|term| *term >= applied.leader_id.term).unwrap_or(u64::MAX);
        LogPosition { applied, last, term }
    }
}

impl ForkCheck {
    pub(crate) fn new(cluster: Arc<Cluster>, storage: Arc<Storage>, fatal: Fatal) -> ForkCheck {
        let at_start = LogPosition::read(&storage);
        let has_no_history = at_start.applied.max(at_start.last).leader_id.term == 0;
        let is_verified = AtomicBool::new(has_no_history);
        ForkCheck { cluster, storage, fatal, at_start, is_verified, wait_deadline: OnceLock::new() }
    }

    /// Whether Raft may get a call of this leader. The first calls after a start wait for the comparison.
    pub(crate) async fn admits_leader(&self, leader: u64) -> bool {
        if !self.is_verified.load(Ordering::Acquire) {
            let deadline =
                *self.wait_deadline.get_or_init(|| Instant::now() + self.cluster.election_timeout());
            if Instant::now() < deadline {
                let _verified = timeout_at(deadline, self.verify(leader)).await;
            }
        }
        !self.fatal.has_diverged()
    }

    /// Whether Raft may get this request. Comparing terms costs no call, and works with leaders of any release.
    pub(crate) fn admits_request(&self, request: &AppendRequest) -> bool {
        let own = LogPosition::read(&self.storage);
        if request.vote.leader_id.term >= own.term {
            let ids = request.prev_log_id.into_iter().chain(request.entries.iter().map(|entry| entry.log_id));
            let mut applied = ids.take_while(|id| id.index <= own.applied.index);
            if let Some(id) = applied.find(|id| self.has_applied_other_term(own, *id)) {
                self.stop(request.vote.leader_id.voted_for, id.index);
            }
        }
        !self.fatal.has_diverged()
    }

    /// Returns whether the log that this member started with is known to match that of a leader.
    pub(crate) async fn verify(&self, leader: u64) -> bool {
        if !self.is_verified.load(Ordering::Acquire) && self.compare(leader, self.at_start).await {
            self.is_verified.store(true, Ordering::Release);
        }
        self.is_verified.load(Ordering::Acquire) && !self.fatal.has_diverged()
    }

    /// Compares the present log. A rollback that includes the memory of the machines restarts no member.
    pub(crate) async fn compare_again(&self, leader: u64) {
        self.compare(leader, LogPosition::read(&self.storage)).await;
    }

    /// Returns `false` if the logs have forked, or if no current leader has answered.
    async fn compare(&self, leader: u64, own: LogPosition) -> bool {
        let question = Question::LogSample { applied_index: own.applied.index, last_index: own.last.index };
        let deadline = Instant::now() + self.cluster.peers.first_answer_timeout();
        let sample = match self.cluster.ask(leader, &question, deadline).await {
            Ok(Answer::LogSample(sample)) => sample,
            // The leader runs an older release, so only terms can be compared.
            Err(AskError::NotUnderstood(_)) => return true,
            Ok(_) | Err(_) => return false,
        };

        if let Some(index) = self.find_fork(own, &sample).await {
            self.stop(leader, index);
            return false;
        }
        self.storage.log.vote().is_none_or(|vote| sample.term >= vote.leader_id.term)
    }

    /// Returns an index at which the logs differ although Raft says that they cannot.
    async fn find_fork(&self, own: LogPosition, leader: &LogSample) -> Option<u64> {
        let is_current = leader.term >= own.term;
        let lacks_applied = is_current && leader.last_index < own.applied.index;
        let lacks_its_own = leader.term == own.last.leader_id.term && leader.last_index < own.last.index;
        if lacks_applied || lacks_its_own {
            return Some(leader.last_index + 1);
        }

        for theirs in &leader.entries {
            // A deposed leader may have entries that were never committed.
            let must_match = is_current || theirs.index <= leader.applied_index;
            if must_match && self.has_applied_other_term(own, log_id(theirs.term, theirs.index)) {
                return Some(theirs.index);
            }
            let ours = self.read_digest(theirs.index).await;
            if ours.is_some_and(|ours| ours.term == theirs.term && ours.checksum != theirs.checksum) {
                return Some(theirs.index);
            }
        }
        None
    }

    fn has_applied_other_term(&self, own: LogPosition, id: LogId) -> bool {
        let (log, applied_term) = (&self.storage.log, own.applied.leader_id.term);
        if id.index >= own.applied.index {
            return id.index == own.applied.index && id != own.applied;
        }
        // Right after a snapshot was installed, the log may still have entries that were never committed.
        let is_log_applied = log.term_of(own.applied.index) == Some(applied_term);
        id.leader_id.term > applied_term
            || is_log_applied && log.term_of(id.index).is_some_and(|term| term != id.leader_id.term)
    }

    /// The leader's side of the comparison.
    pub(crate) async fn answer(&self, their_applied_index: u64, their_last_index: u64) -> Answer {
        let Some(term) = self.read_leading_term() else { return Answer::NotLeader };
        let applied_index = self.storage.state.applied_next().saturating_sub(1);
        let last_index = self.storage.last_index();

        let indexes = BTreeSet::from([
            their_applied_index.min(applied_index),
            their_applied_index.min(last_index),
            their_last_index.min(last_index),
        ]);
        let mut entries = Vec::new();
        for index in indexes {
            entries.extend(self.read_digest(index).await);
        }

        // A later leader may have truncated the log meanwhile.
        if self.read_leading_term() != Some(term) {
            return Answer::NotLeader;
        }
        Answer::LogSample(LogSample { term, applied_index, last_index, entries })
    }

    fn read_leading_term(&self) -> Option<u64> {
        let term = self.storage.log.vote()?.leader_id.term;
        let receiver = self.cluster.raft.server_metrics();
        let raft = receiver.borrow_watched();
        (raft.state.is_leader() && raft.vote.leader_id.term == term).then_some(term)
    }

    /// `None` if the log does not have the entry.
    async fn read_digest(&self, index: u64) -> Option<EntryDigest> {
        self.storage.log.term_of(index)?;
        let entry = self.storage.log.read(index, index + 1).await.ok()?.pop()?;
        let checksum = match &entry.payload {
            // A proposal has a random id, so no other history has the same bytes.
            EntryPayload::Normal(Payload(bytes)) => crc32c::crc32c(bytes),
            EntryPayload::Blank | EntryPayload::Membership(_) => 0,
        };
        (entry.log_id.index == index).then_some(EntryDigest {
            index,
            term: entry.log_id.leader_id.term,
            checksum,
        })
    }

    fn stop(&self, leader: u64, index: u64) {
        self.fatal.record(Mark::Diverged);
        self.fatal.set_diverged(FatalReason::Raft(format!(
            "this member has log entries that the leader {leader:x} lacks, such as entry {index}: the other members \
             were rolled back to an earlier state. To follow them, start this member with an empty data directory. \
             To keep this member's data instead, stop the others and recover this one"
        )));
    }
}
