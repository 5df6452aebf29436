//! The history of keys, searched from now backwards: in the member's own state, then in the backup.
//!
//! Invariants: an answer says how far back the search could see, and what it could not read. No search runs on the
//! caller's thread, which may be Raft's. Not here: who may ask (store, apiserver).

mod search;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, stream};
use mvcc::{EventsBound, KeyRange, RangeCursor, RangeError, RangeQuery};
use prost::Message;
use replica::Handle;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use self::search::Search;
use crate::archive::{BaseFile, Opened, READ_AHEAD};
use crate::clock::Clock;
use crate::messages::{Head, Index, time_of};
use crate::target::{Listed, blocking};
use crate::{Archive, Change, Error, Moment, Settings};

const SEARCHES_MAX: usize = 4;
/// Then the answer has what was found so far. It is below the timeout of a request to the API server.
const BACKUP_TIME_MAX: Duration = Duration::from_secs(40);
/// The store's history can only be read forwards, so it is read in windows of so many revisions.
const WINDOW: i64 = 4096;
/// A window with more changes than this is read again as a shorter one.
const WINDOW_SIZE_BYTES_MAX: usize = 32 << 20;
const STEP: EventsBound = EventsBound { revisions_max: 256, size_bytes_max: 1 << 20 };

#[derive(Clone, PartialEq, Message)]
pub struct Query {
    #[prost(bytes = "bytes", tag = 1)]
    pub key: Bytes,
    #[prost(bool, tag = 2)]
    pub is_prefix: bool,
    /// Most changes of each key.
    #[prost(uint32, tag = 3)]
    pub limit: u32,
    /// Only keys that do not exist, each with its deletion and the changes back to its last creation.
    #[prost(bool, tag = 4)]
    pub only_deleted: bool,
    /// With `only_deleted`: the first revision or the first time of these deletions. `None`: only the newest one.
    #[prost(message, optional, tag = 5)]
    pub since: Option<Moment>,
    /// With `is_prefix`: keys before this one are left out.
    #[prost(bytes = "bytes", tag = 6)]
    pub from: Bytes,
}

#[derive(Clone, PartialEq, Message)]
pub struct Answer {
    /// By key, and newest first.
    #[prost(message, repeated, tag = 1)]
    pub changes: Vec<Change>,
    /// Sentences about what the search could not see. Empty if it has found all that was asked for.
    #[prost(string, repeated, tag = 2)]
    pub limits: Vec<String>,
    /// The query for the deleted keys that had no room in this answer.
    #[prost(message, optional, tag = 3)]
    pub rest: Option<Query>,
}

/// The past of one member.
#[derive(Clone)]
pub struct History {
    pub(crate) handle: Handle,
    pub(crate) clock: Arc<Clock>,
    pub(crate) settings: Option<Settings>,
    searches: Arc<Semaphore>,
}

/// One search under way.
struct Reader<'a> {
    history: &'a History,
    search: Search,
    limits: Vec<String>,
    /// The store has the changes from this revision on.
    compacted: i64,
    /// The member's clock knows the revisions from this one on.
    timed: i64,
}

impl History {
    pub fn new(handle: Handle, settings: Option<Settings>) -> History {
        History { handle, clock: Arc::default(), settings, searches: Arc::new(Semaphore::new(SEARCHES_MAX)) }
    }

    /// Notes the times of revisions, as long as the member runs.
    pub fn keep_time(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.clock.run(&self.handle))
    }

    /// The answer has every change that was acknowledged before the call.
    pub fn read(&self, query: Query) -> BoxFuture<'_, Result<Answer, Error>> {
        Box::pin(async move {
            let place = self.searches.clone().acquire_owned().await.map_err(Error::store)?;
            self.handle.read_barrier().await.map_err(Error::store)?;
            let (history, runtime, stop) =
                (self.clone(), tokio::runtime::Handle::current(), CancellationToken::new());
            let _stop_on_drop = stop.clone().drop_guard();
            let searching = blocking(move || {
                let _place = place;
                runtime.block_on(stop.run_until_cancelled(history.search(&query)))
            });
            searching.await?.unwrap_or_else(|| Err(Error::store("the search was cancelled")))
        })
    }

    /// The revision that created the key; `None` if the key does not exist.
    #[doc(hidden)]
    pub fn create_revision(&self, key: Bytes) -> BoxFuture<'_, Result<Option<i64>, Error>> {
        Box::pin(async move {
            self.handle.read_barrier().await.map_err(Error::store)?;

            let mut cursor = RangeCursor::new(RangeQuery::latest(KeyRange::Key(key)));
            let plan =
                |store: &mvcc::Store| store.range_piece(&mut cursor, STEP.revisions_max, STEP.size_bytes_max);
            let piece = self.handle.read_piece::<RangeError>(plan).await.map_err(Error::store)?;
            Ok(cursor.take(piece).into_iter().next().map(|kv| kv.create_revision))
        })
    }

    async fn search(&self, query: &Query) -> Result<Answer, Error> {
        loop {
            let (revision, compacted) =
                self.handle.read(|store, _| (store.revision(), store.compact_revision().max(1)));
            let timed = self.clock.start().map_or(revision, |start| start.revision) + 1;
            let mut reader =
                Reader { history: self, search: Search::new(query), limits: Vec::new(), compacted, timed };
            match reader.read(revision).await {
                Err(Error::Store(_)) if self.handle.read(|store, _| store.compact_revision()) > compacted => {
                    continue;
                }
                read => read?,
            }
            let since_ms = query.since.map_or(0, |since| since.time_ms);
            let start = self
                .clock
                .start()
                .filter(|start| since_ms != 0 && since_ms < start.time_ms && start.revision > compacted);
            if let Some(start) = start.filter(|_| self.settings.is_none()) {
                reader.limits.push(format!(
                    "Changes before the member's start at {start} have no times; ask by revision."
                ));
            }
            return Ok(reader.search.into_answer(query, reader.limits));
        }
    }
}

impl Reader<'_> {
    async fn read(&mut self, revision: i64) -> Result<(), Error> {
        // Only the backup has times of the revisions before the member's start.
        let recent = self.compacted.max(self.timed);
        self.read_store(recent..revision + 1).await?;
        let archive =
            self.history.settings.as_ref().and_then(|settings| settings.archive(&self.history.handle));
        let mut beginning = None;
        if let Some(archive) = archive.filter(|_| !self.search.is_done()) {
            let read = tokio::time::timeout(BACKUP_TIME_MAX, self.read_backup(&archive, recent)).await;
            match read {
                Ok(Ok(oldest)) => beginning = oldest,
                Ok(Err(error @ (Error::TooLarge(_) | Error::Store(_)))) => return Err(error),
                Ok(Err(error)) => self.limits.push(format!("The backup cannot be read: {error}.")),
                Err(_) => {
                    self.limits.push(format!("The search of the backup was ended after {BACKUP_TIME_MAX:?}."))
                }
            }
        }
        self.read_older(recent).await?;
        let beginning = beginning.filter(|beginning: &Moment| beginning.revision < self.compacted);
        match beginning {
            _ if self.search.is_done() || self.compacted == 1 => {}
            Some(beginning) => {
                self.limits.push(format!("The history begins with the backup, at {beginning}."))
            }
            None => {
                let beginning = self.moment(self.compacted);
                let hint = if self.history.settings.is_none() { "; --backup-to keeps more" } else { "" };
                self.limits
                    .push(format!("The history begins at {beginning}, where the store was compacted{hint}."));
            }
        }
        Ok(())
    }

    fn moment(&self, revision: i64) -> Moment {
        Moment {
            revision,
            time_ms: if revision < self.timed { 0 } else { self.history.clock.time_by(revision) },
        }
    }

    fn add_own(&mut self, change: Change) -> Result<(), Error> {
        self.search.add(&Change { time_ms: self.moment(change.revision).time_ms, ..change })
    }

    async fn read_store(&mut self, mut revisions: Range<i64>) -> Result<(), Error> {
        let (range, mut window) = (self.search.range.clone(), WINDOW);
        while !revisions.is_empty() && !self.search.is_done() {
            let start = revisions.start.max(revisions.end - window);
            let (mut changes, mut size_bytes, mut next) = (Vec::new(), 0, start);
            while next < revisions.end && size_bytes <= WINDOW_SIZE_BYTES_MAX {
                let read = self.history.handle.history(&range, next..revisions.end, STEP).await;
                let part = read.map_err(Error::store)?;
                let found = part.batches.iter().flat_map(|batch| Change::of_batch(batch));
                for change in found.filter(|change| self.search.wants(&change.key)) {
                    size_bytes += change.size_bytes();
                    changes.push(change);
                }
                next = part.next_revision;
            }
            if next < revisions.end {
                window = next - start;
                continue;
            }
            window = WINDOW.min(2 * window);
            changes.into_iter().rev().try_for_each(|change| self.add_own(change))?;
            self.search.reached(self.moment(start - 1));
            revisions.end = start;
        }
        Ok(())
    }

    /// The rest of what the store has: the changes before `recent`, and the values at the compaction.
    async fn read_older(&mut self, recent: i64) -> Result<(), Error> {
        self.read_store(self.compacted..recent).await?;
        let query = RangeQuery { revision: self.compacted, ..RangeQuery::latest(self.search.range.clone()) };
        let mut cursor = RangeCursor::new(query);
        while !cursor.is_done() && !self.search.is_done() {
            let plan =
                |store: &mvcc::Store| store.range_piece(&mut cursor, STEP.revisions_max, STEP.size_bytes_max);
            let piece = self.history.handle.read_piece::<RangeError>(plan).await.map_err(Error::store)?;
            cursor.take(piece).into_iter().try_for_each(|kv| self.add_own(Change::new(0, false, kv)))?;
        }
        Ok(())
    }

    /// Reads what is before `recent`, and returns where the backup begins.
    async fn read_backup(&mut self, archive: &Archive, recent: i64) -> Result<Option<Moment>, Error> {
        match self.read_chain(archive, recent).await {
            // The writer has merged it.
            Err(Error::Missing(_)) => self.read_chain(archive, recent).await,
            read => read,
        }
    }

    async fn read_chain(&mut self, archive: &Archive, recent: i64) -> Result<Option<Moment>, Error> {
        let (chain, bases) = (archive.chain().await?, archive.bases().await?);
        let files = chain.iter().rev().map(|file| open(archive, file.file.clone()));
        let mut files = stream::iter(files).buffered(READ_AHEAD);
        // The file that was read before, which is the next one in time.
        let mut later: Option<(u64, Head)> = None;
        for file in chain.iter().rev() {
            let Some((opened, index)) = files.next().await.transpose()? else { break };
            let end = opened.head.moment();
            let resumed = match later {
                None if end.revision + 1 < recent => {
                    self.read_older(recent).await?;
                    Some(self.moment(self.compacted)).filter(|start| end.revision + 1 < start.revision)
                }
                Some((segment, head)) if head.after > end.revision => {
                    self.read_base(archive, &bases, segment).await?;
                    Some(Moment { revision: head.after, time_ms: 0 })
                }
                _ => None,
            };
            if self.search.is_done() {
                return Ok(None);
            }
            self.limits.extend(resumed.map(|to| format!("The history has a gap from {end} to {to}.")));
            self.search.reached(end);
            if opened.head.after < recent {
                self.read_file(&opened, &index).await?;
            }
            later = Some((file.first, opened.head));
        }
        match later {
            Some((segment, _)) => self.read_base(archive, &bases, segment).await,
            None => Ok(None),
        }
    }

    /// Reads the first base from this segment on, for the values that are older than the segments.
    async fn read_base(
        &mut self,
        archive: &Archive,
        bases: &[BaseFile],
        segment: u64,
    ) -> Result<Option<Moment>, Error> {
        let Some(base) = bases.iter().find(|base| base.segment >= segment) else { return Ok(None) };
        let head = archive.open(base.file.clone()).await?.head;
        self.search.reached(head.moment());
        for part in archive.parts_of(base, &head, &archive.parts().await?).into_iter().rev() {
            if !self.search.is_done() {
                let (opened, index) = open(archive, part?).await?;
                self.read_file(&opened, &index).await?;
            }
        }
        Ok(Some(head.moment()))
    }

    async fn read_file(&mut self, opened: &Opened, index: &Index) -> Result<(), Error> {
        if index.has(|key| self.search.wants(key)) {
            let body = opened.body().await?;
            for change in body.changes.into_iter().rev() {
                self.search.add(&Change {
                    time_ms: time_of(&body.moments, change.revision).unwrap_or(0),
                    ..change
                })?;
            }
        }
        Ok(())
    }
}

async fn open(archive: &Archive, file: Listed) -> Result<(Opened, Index), Error> {
    let opened = archive.open(file).await?;
    let index = opened.index().await?;
    Ok((opened, index))
}
