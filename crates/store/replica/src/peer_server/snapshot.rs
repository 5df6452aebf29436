//! Receives a snapshot from the leader, and keeps an interrupted one until its sender goes on (peers/snapshot.rs).
//!
//! Invariant: one task at a time writes the incoming file. It holds the lock until its last write has ended, whenever
//! the sender disconnects.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::{Buf as _, Bytes};
use futures_util::{Stream, StreamExt as _};
use openraft::Snapshot;
use supervise::Tasks;
use tokio::sync::{Mutex, mpsc};
use tokio::time::Instant;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Status;

use super::{VOTES_LOST_TEXT, stopped};
use crate::cluster::Cluster;
use crate::codec::{self, SnapshotAnswer};
use crate::data_dir::DataDir;
use crate::fatal::{Fatal, FatalReason};
use crate::leadership::LeaderContact;
use crate::log_store::LogStore;
use crate::metrics::{Counters, InFlight};
use crate::peers::retention::GIVE_UP_TIMEOUTS;
use crate::raft_types::*;
use crate::snapshot::{Import, SnapshotBody, SnapshotError};
use crate::space::Space;
use crate::state::RestoreError;
use crate::voting::Voting;

const OUTRANKED_TEXT: &str =
    "the member's log ends in a later term than the snapshot; one of the sender's term is needed";

/// Whether a log that ends at this term and index has entries of a later term before the snapshot's end. Such entries
/// were never committed; their leader did not have the entries in the snapshot. When openraft cuts the log, it assumes
/// that such a log is ahead of the snapshot (`LogIdList::purge`: a failed `debug_assert`, otherwise an inconsistent
/// order). The sender will soon have applied an entry of its own term, so its next snapshot is accepted.
fn outranks(last: Option<(u64, u64)>, snapshot: Option<LogId>) -> bool {
    let (Some((term, index)), Some(snapshot)) = (last, snapshot) else { return false };
    index < snapshot.index && term > snapshot.leader_id.term
}

/// What is left of the last transfer on a direct stream.
pub(crate) struct LastTransfer {
    id: u64,
    ended: Instant,
    end: End,
}

enum End {
    Interrupted(Box<Partial>),
    /// The answer may not have reached the sender.
    Installed(Vote),
}

struct Partial {
    import: Import,
    frames: u64,
    began: Instant,
}

pub(crate) struct SnapshotReceiver {
    pub cluster: Arc<Cluster>,
    pub log: LogStore,
    pub data_dir: Arc<DataDir>,
    pub voting: Arc<Voting>,
    pub contact: Arc<LeaderContact>,
    pub counters: Arc<Counters>,
    pub fatal: Fatal,
    pub tasks: Tasks,
    pub space: Arc<Space>,
    /// Locked while a state file is received.
    pub last: Arc<Mutex<Option<LastTransfer>>>,
}

impl SnapshotReceiver {
    /// Receives a snapshot on a gRPC stream. Returns this member's vote.
    pub(super) async fn receive_whole(
        self: Arc<Self>,
        from: u64,
        mut frames: impl Stream<Item = Bytes> + Send + Unpin + 'static,
    ) -> Result<Vote, Status> {
        let Ok(mut last) = self.last.clone().try_lock_owned() else {
            return Err(Status::resource_exhausted("another snapshot is being received"));
        };
        let receiving = self.tasks.clone().spawn_with_result("snapshot receiver", async move {
            self.discard(last.take().map(|last| last.end)).await;
            match self.receive(from, self.begin(), &mut frames, |_| {}).await? {
                End::Installed(vote) => Ok(vote),
                interrupted => {
                    self.discard(Some(interrupted)).await;
                    Err(stopped(SnapshotError::Gone))
                }
            }
        });
        receiving.await.map_err(stopped)?
    }

    /// Receives a snapshot, or the rest of one, on a direct stream. Returns the answers.
    pub(super) fn receive_direct(
        self: Arc<Self>,
        from: u64,
        mut payloads: impl Stream<Item = Bytes> + Send + Unpin + 'static,
    ) -> impl Stream<Item = Bytes> + Send + 'static {
        // Unbounded, but there is one answer for each frame.
        let (answers, receiver) = mpsc::unbounded_channel();
        self.tasks.clone().spawn_isolated("snapshot receiver", async move {
            let Some(Ok(id)) = payloads.next().await.map(|mut first| first.try_get_u64_le()) else { return };
            // Fails only if the connection has ended.
            let answer = |answer| drop(answers.send(codec::snapshot_answer_bytes(&answer)));
            self.resume(from, id, &mut payloads, answer).await;
            // The sender closes first, because a proxy may drop the last answer otherwise.
            payloads.count().await;
            drop(answers);
            self.expire().await;
        });
        UnboundedReceiverStream::new(receiver)
    }

    /// Closes an interrupted snapshot, which writes to the data directory.
    pub(crate) async fn close(&self) {
        drop(self.last.lock().await.take());
    }

    fn begin(&self) -> Box<Partial> {
        let (config, path) = (&self.cluster.config, self.data_dir.incoming_state_file());
        let mut import = Import::new(config.surroundings.disk.clone(), path, config.state_cache_size_bytes);
        import.compresses = config.compresses_state;
        Box::new(Partial { import, frames: 0, began: Instant::now() })
    }

    async fn discard(&self, end: Option<End>) {
        if let Some(End::Interrupted(partial)) = end {
            // Fails only after a panic, which is logged.
            let _discarded =
                self.cluster.config.surroundings.blocking(move || partial.import.discard()).await;
        }
    }

    async fn resume(
        &self,
        from: u64,
        id: u64,
        frames: &mut (impl Stream<Item = Bytes> + Unpin),
        answer: impl Fn(SnapshotAnswer),
    ) {
        let mut last = self.last.lock().await;
        let end = match last.take() {
            Some(last) if last.id == id => last.end,
            other => {
                self.discard(other.map(|other| other.end)).await;
                End::Interrupted(self.begin())
            }
        };
        let end = match end {
            End::Interrupted(partial) => {
                self.receive(from, partial, frames, |taken| answer(SnapshotAnswer::Taken(taken))).await
            }
            installed => Ok(installed),
        };
        match &end {
            Ok(End::Interrupted(_)) => {}
            Ok(End::Installed(vote)) => answer(SnapshotAnswer::Installed(*vote)),
            Err(status) => answer(SnapshotAnswer::Refused(status.message().to_owned())),
        }
        *last = end.ok().map(|end| LastTransfer { id, ended: Instant::now(), end });
    }

    /// Deletes an interrupted snapshot when its sender has given up.
    async fn expire(&self) {
        let kept = GIVE_UP_TIMEOUTS * self.cluster.config.answer_timeout();
        tokio::time::sleep(kept).await;
        // A task that holds the lock does this itself later.
        if let Ok(mut last) = self.last.try_lock() {
            self.discard(last.take_if(|last| last.ended.elapsed() >= kept).map(|last| last.end)).await;
        }
    }

    /// Takes frames until the last one, and lets Raft install the snapshot. `taken` gets their number, also at first.
    async fn receive(
        &self,
        from: u64,
        mut partial: Box<Partial>,
        frames: &mut (impl Stream<Item = Bytes> + Unpin),
        taken: impl Fn(u64),
    ) -> Result<End, Status> {
        let peer = self.cluster.peers.meters.of(from);
        let _receiving = InFlight::begin(&self.counters.snapshots_being_received);
        // Counted as failed until everything has arrived, because every earlier return is a failure.
        peer.snapshot_receive_failures.fetch_add(1, Ordering::Relaxed);
        if self.space.refuses_snapshots() {
            return Err(stopped(SnapshotError::NoRoom));
        }
        while !partial.import.is_complete() {
            taken(partial.frames);
            let Some(frame) = frames.next().await else { return Ok(End::Interrupted(partial)) };
            self.contact.touch();
            let written =
                self.cluster.config.surroundings.blocking(move || match partial.import.take(frame) {
                    Ok(()) => Ok(partial),
                    Err(error) => {
                        partial.import.discard();
                        Err(error)
                    }
                });
            let written = written.await.map_err(stopped)?;
            if matches!(written, Err(SnapshotError::NoRoom)) {
                self.space.note_snapshot(false);
            }
            partial = written.map_err(stopped)?;
            partial.frames += 1;
        }
        self.space.note_snapshot(true);
        let vote = self.install(partial.import).await?;
        self.counters.snapshots_received.fetch_add(1, Ordering::Relaxed);
        peer.snapshot_receive_failures.fetch_sub(1, Ordering::Relaxed);
        peer.snapshots_received.fetch_add(1, Ordering::Relaxed);
        self.counters.snapshot_receive.observe(partial.began.elapsed());
        Ok(End::Installed(vote))
    }

    async fn install(&self, import: Import) -> Result<Vote, Status> {
        let config = &self.cluster.config;
        let limits = config.limits.clone();
        let finished = config.surroundings.blocking(move || import.finish(limits));
        let finished = finished.await.map_err(stopped)?;
        if let Err(SnapshotError::Restore(RestoreError::Store {
            source: mvcc::RestoreError::Newer { version, applies },
            ..
        })) = &finished
        {
            self.fatal.set(FatalReason::Newer(mvcc::newer(*version, *applies)));
        }
        let (vote, prepared) = finished.map_err(stopped)?;
        if !self.voting.min_term.admits(vote.leader_id.term) {
            return Err(Status::unavailable(VOTES_LOST_TEXT));
        }
        if outranks(self.log.view(0).last, prepared.position.applied) {
            return Err(Status::unavailable(OUTRANKED_TEXT));
        }
        self.counters.snapshot_sync.observe(prepared.synced_in);
        let meta = SnapshotMeta {
            last_log_id: prepared.position.applied,
            last_membership: prepared.position.membership.clone(),
        };
        let snapshot = Snapshot { meta, snapshot: SnapshotBody::Incoming(Box::new(prepared)) };
        Ok(self.cluster.raft.install_full_snapshot(vote, snapshot).await.map_err(stopped)?.vote)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Five terms: entries 51 to 100 of the third leader reached one member, and the fourth leader wrote entry 50. The
    /// fifth leader has the former, committed them with its own entry 101, and sends a snapshot of the state before it.
    #[test]
    fn a_snapshot_that_ends_in_an_earlier_term_than_a_shorter_log_is_refused() {
        let table = [
            ((4, 50), (3, 100), true),
            ((4, 50), (5, 101), false),
            ((3, 50), (3, 100), false),
            ((2, 50), (3, 100), false),
            ((4, 100), (3, 100), false),
            ((4, 120), (3, 100), false),
        ];
        for (last, (term, index), refused) in table {
            assert_eq!(outranks(Some(last), Some(log_id(term, index))), refused, "{last:?} {term} {index}");
        }
        assert!(!outranks(None, Some(log_id(3, 100))));
        assert!(!outranks(Some((4, 50)), None));
    }
}
