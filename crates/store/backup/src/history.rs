//! The history of keys, searched from now backwards: in the member's own state, then in the backup.
//!
//! Invariants: an answer says how far back the search could see, and what it could not read. No search runs on the
//! caller's thread, which may be Raft's. Not here: who may ask (store, apiserver).

mod reader;
mod search;
mod window;

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use mvcc::{KeyRange, RangeCursor, RangeError, RangeQuery};
use prost::Message;
use replica::Handle;
use tokio::sync::Semaphore;

use self::reader::{Collector, Reader, STEP};
use self::search::Search;
use self::window::Window;
pub use self::window::{Former, Versions, WindowAnswer, WindowQuery};
use crate::clock::Clock;
use crate::target::on_own_thread;
use crate::timeline::Located;
use crate::{Archive, Change, Error, Moment, Settings};

const SEARCHES_MAX: usize = 4;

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
        self.off_thread(async move |history| {
            let (search, mut limits) = history.collect(|| Search::new(&query)).await?;
            let since_ms = query.since.map_or(0, |since| since.time_ms);
            if since_ms != 0 && history.settings.is_none() {
                limits.extend(history.untimed(since_ms));
            }
            Ok(search.into_answer(&query, limits))
        })
    }

    /// The keys that have changed since a moment, with what they were then.
    #[doc(hidden)]
    pub fn read_window(&self, query: WindowQuery) -> BoxFuture<'_, Result<WindowAnswer, Error>> {
        self.off_thread(async move |history| {
            let (revision, doubt) = match query.since.time_ms {
                0 => (query.since.revision, None),
                time_ms => history.revision_at(time_ms).await,
            };
            let since = revision.max(query.revision_min);

            let (window, mut limits) = history.collect(|| Window::new(&query, since)).await?;
            limits.extend(doubt.filter(|_| since == revision));
            Ok(window.into_answer(limits))
        })
    }

    fn off_thread<T: Send + 'static>(
        &self,
        search: impl AsyncFnOnce(History) -> Result<T, Error> + Send + 'static,
    ) -> BoxFuture<'_, Result<T, Error>> {
        Box::pin(async move {
            let place = self.searches.clone().acquire_owned().await.map_err(Error::store)?;
            self.handle.read_barrier().await.map_err(Error::store)?;

            let history = self.clone();
            on_own_thread(async move || {
                let _place = place;
                search(history).await
            })
            .await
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

    /// Also returns sentences about what could not be seen. Begins again after a compaction.
    async fn collect<C: Collector>(&self, begin: impl Fn() -> C) -> Result<(C, Vec<String>), Error> {
        loop {
            let compacted = self.handle.read(|store, _| store.compact_revision());
            let mut collector = begin();
            match Reader::read(self, &mut collector).await {
                Err(Error::Store(_)) if self.handle.read(|store, _| store.compact_revision()) > compacted => {
                }
                limits => return Ok((collector, limits?)),
            }
        }
    }

    fn archive(&self) -> Option<Archive> {
        self.settings.as_ref()?.archive(&self.handle)
    }

    /// With a sentence if it is not exact.
    async fn revision_at(&self, time_ms: i64) -> (i64, Option<String>) {
        if let Some(revision) = self.clock.revision_at(time_ms) {
            return (revision, None);
        }
        let Some(archive) = self.archive() else {
            return match self.untimed(time_ms) {
                Some(doubt) => (self.clock.start().map_or(0, |start| start.revision), Some(doubt)),
                None => (0, None),
            };
        };

        let locating = async {
            let bases: Vec<Moment> =
                archive.open_bases().await?.0.iter().map(|(_, head)| head.moment()).collect();
            archive.locate(time_ms, &bases, &archive.chain().await?).await
        };
        let located = tokio::time::timeout(reader::BACKUP_TIME_MAX / 4, locating).await;
        let start = self.clock.start().map_or(0, |start| start.revision);
        match located.unwrap_or_else(|_| Err(Error::store("it is too slow"))) {
            Ok(Located::Exact(revision)) => (revision, None),
            // The search says where the history begins.
            Ok(Located::Unknown { error: Error::TooEarly(_), .. }) => (0, None),
            Ok(Located::Unknown { revision, error }) => {
                (revision, Some(format!("That time is taken for revision {revision}: {error}.")))
            }
            Err(error) => (start, Some(format!("The backup cannot be read: {error}."))),
        }
    }

    /// A sentence if the store has changes from before its start, and the time is among them.
    fn untimed(&self, time_ms: i64) -> Option<String> {
        let compacted = self.handle.read(|store, _| store.compact_revision().max(1));
        let start =
            self.clock.start().filter(|start| time_ms < start.time_ms && start.revision > compacted)?;
        Some(format!("Changes before the member's start at {start} have no times; ask by revision."))
    }
}
