//! A running member: random operations of its disk layer, as a leader, clients and its own timers cause them.
//!
//! Invariant: the requests come in openraft's order. Only committed entries are applied, a purge is requested while a
//! snapshot is still being installed, and a truncation is not awaited.
//! Not here: checking the result (check.rs).

use std::time::Duration;

use openraft::storage::{RaftLogStorage, RaftStateMachine};
use tokio::sync::oneshot;
use wal::sim_disk::SimDisk;
use wal::sim_disk::crash::Random;

use super::check::{Found, shows};
use super::model::{Event, EventLog, Guarantees, Model};
use super::{CACHE_SIZE_BYTES, Kind, ME, Report};
use crate::raft_types::*;
use crate::snapshot::{Import, SnapshotBody};
use crate::start::RecoveredMember;

/// Longer than the flusher's interval, shorter than the interval of its durable flushes.
const FLUSHED: Duration = Duration::from_millis(110);
/// Time for a few slices of a compaction.
const COMPACTED: Duration = Duration::from_millis(7);

pub(super) struct Run<'a> {
    pub recovered: &'a mut RecoveredMember,
    pub disk: SimDisk,
    pub story: EventLog,
    pub model: &'a mut Model,
    pub random: &'a mut Random,
    pub report: &'a mut Report,
    kind: Kind,
    /// First index after the member's log.
    end: u64,
    /// The uncommitted part of its log.
    tail: Vec<RaftEntry>,
    term: u64,
    truncations: usize,
}

impl<'a> Run<'a> {
    /// Continues from a recovered member. As after contact with a leader, entries that contradict the committed ones
    /// are removed.
    pub(super) fn new(
        (recovered, disk): (&'a mut RecoveredMember, SimDisk),
        (kind, promise): (Kind, Guarantees),
        model: &'a mut Model,
        random: &'a mut Random,
        report: &'a mut Report,
        found: &Found,
    ) -> Run<'a> {
        let story = EventLog::new(disk.clone(), promise);
        let term_of = |id: Option<LogId>| id.map_or(0, |id| id.leader_id.term);
        let committed = model.chain.last().map(|entry| entry.log_id);
        let term = found.vote_term.max(term_of(committed)).max(term_of(found.last)) + 1;
        let mut life = Run {
            recovered,
            disk,
            story,
            model,
            random,
            report,
            kind,
            end: 0,
            tail: Vec::new(),
            term,
            truncations: 0,
        };
        life.end = next_index(found.last.as_ref());
        // The recovered state must survive the next crash, because other members rely on it.
        life.story.tell(Event::Begun);
        if let Some(last) = found.last {
            life.story.tell(Event::Logged { last, truncations: 0 });
        }
        let ours = |entry: &&RaftEntry| life.model.is_committed(&entry.log_id);
        let beyond = found.entries.iter().find(|entry| !ours(entry)).map(|entry| entry.log_id.index);
        if let Some(beyond) = beyond {
            if beyond < life.model.next_index() {
                life.truncate(beyond);
            } else {
                life.tail =
                    found.entries.iter().filter(|entry| entry.log_id.index >= beyond).cloned().collect();
            }
        }
        life
    }

    pub(super) async fn step(&mut self) -> Result<(), String> {
        match self.random.below(28) {
            0..=6 => self.append().await?,
            7..=11 => self.apply().await?,
            12..=14 => tokio::time::sleep(FLUSHED).await,
            15 => self.flush().await?,
            16 => self.defragment().await?,
            17 => tokio::time::sleep(COMPACTED).await,
            18 => self.vote().await?,
            19 | 20 => self.purge().await?,
            21 | 22 if !self.tail.is_empty() => {
                let kept = self.random.below(self.tail.len() as u64) as usize;
                self.truncate(self.tail[kept].log_id.index);
            }
            23..=26 if self.kind != Kind::Alone => self.snapshot().await?,
            27 => self.quarantine()?,
            _ => self.append().await?,
        }
        self.observe()
    }

    /// Records everything visible from outside as a guarantee.
    fn observe(&mut self) -> Result<(), String> {
        shows(self.recovered, self.model)?;
        let state = &self.recovered.machine.state;
        let promise = self.story.promise();
        if state.durable_next() > promise.durable_next {
            self.story.tell(Event::Durable(state.durable_next()));
        }
        let logged_next = next_index(promise.logged.as_ref()).max(promise.durable_next);
        if let Some(index) = state.applied_next().min(logged_next).checked_sub(1)
            && index >= promise.answered_next
        {
            let revision = self.model.shown[index as usize].revision;
            self.story.tell(Event::Answered { index, revision });
        }
        Ok(())
    }

    fn new_entry(&mut self) -> RaftEntry {
        let last = self.tail.last().or(self.model.chain.last()).map(|entry| entry.log_id.leader_id.term);
        let index = self.model.next_index() + self.tail.len() as u64;
        let payload = self.model.payload(self.random, index);
        let entry = RaftEntry { log_id: log_id(self.term, index), payload };
        self.model.know(&entry, last);
        entry
    }

    /// Entries from a leader, or the member's own as the leader; awaited or not.
    async fn append(&mut self) -> Result<(), String> {
        let mut batch = Vec::new();
        for _ in 0..self.random.below(3) + 1 {
            let entry = match self.model.chain.get(self.end as usize) {
                Some(entry) => entry.clone(),
                None => {
                    let entry = self.new_entry();
                    match self.kind {
                        // The only member of a cluster commits an entry as soon as it is on its disk, and never
                        // truncates its log.
                        Kind::Alone => self.model.commit(entry.clone()),
                        Kind::Founder | Kind::Joining => self.tail.push(entry.clone()),
                    }
                    entry
                }
            };
            self.end = entry.log_id.index + 1;
            batch.push(entry);
        }
        let Some(last) = batch.last().map(|entry| entry.log_id) else { return Ok(()) };
        let (sender, written) = oneshot::channel();
        let (story, truncations) = (self.story.clone(), self.truncations);
        self.recovered.machine.log.append_entries(batch, move |result| {
            if result.is_ok() {
                story.tell(Event::Logged { last, truncations });
            }
            // Some requests have no waiting caller.
            let _ = sender.send(result);
        });
        if self.random.below(3) > 0 {
            written.await.map_err(|_| "the log stopped".to_owned())?.map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    async fn apply(&mut self) -> Result<(), String> {
        // The only member's disk is its quorum.
        let logged_next = next_index(self.story.promise().logged.as_ref());
        let may = if self.kind == Kind::Alone { self.end.min(logged_next) } else { self.end };
        let count = self.tail.iter().take_while(|entry| entry.log_id.index < may).count();
        for entry in self.tail.drain(..self.random.below(count as u64 + 1) as usize) {
            self.model.commit(entry);
        }
        let next = self.recovered.machine.state.applied_next();
        let end = self.model.next_index().min(may);
        if next >= end {
            return Ok(());
        }
        let to_text = |error: std::io::Error| error.to_string();
        if self.random.below(2) == 0 {
            let committed = self.model.chain[end as usize - 1].log_id;
            self.recovered.machine.log.save_committed(Some(committed)).await.map_err(to_text)?;
        }
        let until = next + 1 + self.random.below(end - next);
        let entries = self.recovered.machine.log.read(next, until).await.map_err(to_text)?;
        self.recovered.machine.replay(entries).map_err(to_text)
    }

    async fn flush(&mut self) -> Result<(), String> {
        self.report.flushes += 1;
        self.recovered.machine.flusher.flush().await.map_err(|error| error.to_string())
    }

    /// The following writes meet a copy that has just begun, or one that has just ended.
    async fn defragment(&mut self) -> Result<(), String> {
        let patience = [Duration::from_micros(500), Duration::from_secs(60)][self.random.below(2) as usize];
        let done = tokio::time::timeout(patience, self.recovered.machine.flusher.defragment()).await;
        done.unwrap_or(Ok(())).map_err(|error| error.to_string())?;
        self.append().await?;
        self.apply().await?;
        self.flush().await
    }

    async fn vote(&mut self) -> Result<(), String> {
        self.term += 1;
        let vote = Vote::new(self.term, ME);
        self.recovered.machine.log.save_vote(&vote).await.map_err(|error| error.to_string())?;
        self.story.tell(Event::Voted(self.term));
        Ok(())
    }

    /// Requests the purge before the state file has reached the index, as openraft may.
    async fn purge(&mut self) -> Result<(), String> {
        let Some(applied) = self.recovered.machine.state.applied_next().checked_sub(1) else { return Ok(()) };
        let upto = applied.saturating_sub(self.random.below(4));
        if upto < next_index(self.recovered.machine.log.purged().as_ref()) {
            return Ok(());
        }
        let upto = self.model.chain[upto as usize].log_id;
        let mut log = self.recovered.machine.log.clone();
        let purging = tokio::spawn(async move { log.purge(upto).await });
        tokio::task::yield_now().await;
        if self.random.below(2) == 0 {
            self.append().await?;
        }
        self.flush().await?;
        self.report.purges += 1;
        purging.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
    }

    fn truncate(&mut self, from: u64) {
        let last = match from.checked_sub(self.model.next_index() + 1) {
            Some(kept) => self.tail[kept as usize].log_id,
            None => self.model.chain[from as usize - 1].log_id,
        };
        self.story.tell(Event::Truncated { last });
        self.truncations += 1;
        self.report.truncations += 1;
        let mut log = self.recovered.machine.log.clone();
        // Ready at once.
        let asked =
            futures_util::FutureExt::now_or_never(async move { log.truncate_after(Some(last)).await });
        assert!(matches!(asked, Some(Ok(()))), "a truncation is only ordered");
        self.tail.retain(|entry| entry.log_id.index < from);
        self.end = from;
        self.term += 1;
    }

    /// A snapshot from a leader that is further ahead; sometimes interrupted.
    async fn snapshot(&mut self) -> Result<(), String> {
        if let Some(first) = self.tail.first() {
            self.truncate(first.log_id.index);
        }
        for _ in 0..self.random.below(6) {
            let entry = self.new_entry();
            self.model.commit(entry);
        }
        let index = self.model.next_index() - 1;
        if index < self.recovered.machine.state.applied_next() {
            return Ok(());
        }
        let to_text = |error: crate::snapshot::SnapshotError| error.to_string();
        let disk: std::sync::Arc<dyn wal::Disk> = std::sync::Arc::new(self.disk.clone());
        let path = self.recovered.machine.data_dir.incoming_state_file();
        let mut import = Import::new(disk, path, CACHE_SIZE_BYTES);
        let mut frames = self.model.frames(index)?;
        let whole = self.random.below(5) > 0;
        frames.truncate(if whole { usize::MAX } else { 2 });
        for frame in frames {
            import.take(frame).map_err(to_text)?;
        }
        if !whole {
            return Ok(());
        }
        let (_, prepared) = import.finish(mvcc::Limits::default()).map_err(to_text)?;
        let upto = self.model.chain[index as usize].log_id;
        let meta = SnapshotMeta {
            last_log_id: Some(upto),
            last_membership: self.model.shown[index as usize].membership.clone(),
        };
        let mut log = self.recovered.machine.log.clone();
        let purging = tokio::spawn(async move { log.purge(upto).await });
        tokio::task::yield_now().await;
        let body = SnapshotBody::Incoming(Box::new(prepared));
        self.recovered.machine.install_snapshot(&meta, body).await.map_err(|error| error.to_string())?;
        purging.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
        self.end = self.end.max(index + 1);
        self.report.snapshots += 1;
        Ok(())
    }

    fn quarantine(&mut self) -> Result<(), String> {
        let directory = self.recovered.machine.data_dir.clone();
        let wanted = !directory.quarantined();
        let promise = self.story.promise();
        // A member ends its quarantine after an entry that it has applied and flushed.
        if !wanted && promise.logged.is_none() && promise.durable_next == 0 {
            return Ok(());
        }
        self.story.tell(Event::Quarantined(None));
        let done = if wanted {
            directory.set_quarantine(crate::data_dir::QuarantineReason::Damaged)
        } else {
            directory.clear_quarantine()
        };
        done.map_err(|error| error.to_string())?;
        self.story.tell(Event::Quarantined(Some(wanted)));
        Ok(())
    }
}
