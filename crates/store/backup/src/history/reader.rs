//! Walks through the past, newest first: the member's own state, its backup, then the backups that it descends from.
//!
//! Invariants: the changes of each key arrive in descending order, some of them twice. A file that is lost is passed,
//! and named if the collector still needs something then.

use std::ops::{Range, RangeInclusive};
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use mvcc::{EventsBound, KeyRange, RangeCursor, RangeError, RangeQuery};

use super::History;
use crate::archive::{BaseFile, Opened, READ_AHEAD};
use crate::messages::{Head, Index, time_of};
use crate::record::Ancestor;
use crate::target::Listed;
use crate::{Archive, Change, Error, Moment};

/// Then the answer has what was found so far. It is below the timeout of a request to the API server.
pub(super) const BACKUP_TIME_MAX: Duration = Duration::from_secs(40);
/// The store's history can only be read forwards, so it is read in windows of so many revisions.
const WINDOW: i64 = 4096;
/// A window with more changes than this is read again as a shorter one.
const WINDOW_SIZE_BYTES_MAX: usize = 32 << 20;
pub(super) const STEP: EventsBound = EventsBound { revisions_max: 256, size_bytes_max: 1 << 20 };

/// Makes an answer of changes.
pub(super) trait Collector {
    fn range(&self) -> &KeyRange;

    fn wants(&self, key: &[u8]) -> bool;

    fn add(&mut self, change: &Change) -> Result<(), Error>;

    /// Says that all changes after this moment have arrived.
    fn reached(&mut self, moment: Moment);

    fn is_done(&self) -> bool;

    /// Whether it lacks only one earlier value of some keys, which any older state has.
    fn lacks_only_values(&self) -> bool {
        false
    }
}

pub(super) struct Reader<'a> {
    history: &'a History,
    search: &'a mut dyn Collector,
    limits: Vec<String>,
    /// The store has the changes from this revision on.
    compacted: i64,
    /// The member's clock knows the revisions from this one on.
    timed: i64,
}

/// A backup, and its revisions that are this cluster's past.
struct Generation {
    archive: Archive,
    /// The parent has the earlier ones.
    revisions: RangeInclusive<i64>,
}

/// How far back a backup has reached.
#[derive(Clone, Copy)]
struct Beginning {
    moment: Moment,
    /// Whether nothing has expired, so that the parent's changes come right before.
    is_first: bool,
}

impl Reader<'_> {
    /// Returns sentences about what could not be seen.
    pub(super) async fn read(history: &History, search: &mut dyn Collector) -> Result<Vec<String>, Error> {
        let (revision, compacted) =
            history.handle.read(|store, _| (store.revision(), store.compact_revision().max(1)));
        let timed = history.clock.start().map_or(revision, |start| start.revision) + 1;
        let mut reader = Reader { history, search, limits: Vec::new(), compacted, timed };

        // Only the backup has times of the revisions before the member's start.
        let recent = compacted.max(timed);
        reader.read_store(recent..revision + 1).await?;

        if reader.search.lacks_only_values() {
            reader.read_older(recent).await?;
        }

        let mut beginning = None;
        if let Some(archive) = history.archive().filter(|_| !reader.search.is_done()) {
            match tokio::time::timeout(BACKUP_TIME_MAX, reader.read_generations(archive, recent)).await {
                Ok(Ok(oldest)) => beginning = oldest,
                Ok(Err(error @ (Error::TooLarge(_) | Error::Store(_)))) => return Err(error),
                Ok(Err(error)) => reader.limits.push(format!("The backup cannot be read: {error}.")),
                Err(_) => reader
                    .limits
                    .push(format!("The search of the backup was ended after {BACKUP_TIME_MAX:?}.")),
            }
        }

        reader.read_older(recent).await?;
        reader.limits.extend(reader.describe_beginning(beginning));
        reader.limits.dedup();
        Ok(reader.limits)
    }

    fn describe_beginning(&self, of_backup: Option<Moment>) -> Option<String> {
        if self.search.is_done() || self.compacted == 1 {
            return None;
        }
        if let Some(beginning) = of_backup.filter(|beginning| beginning.revision < self.compacted) {
            return Some(format!("The history begins with the backup, at {beginning}."));
        }
        let hint = if self.history.settings.is_none() { "; --backup-to keeps more" } else { "" };
        Some(format!(
            "The history begins at {}, where the store was compacted{hint}.",
            self.moment(self.compacted)
        ))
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
        let (range, mut window) = (self.search.range().clone(), WINDOW);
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
        let query =
            RangeQuery { revision: self.compacted, ..RangeQuery::latest(self.search.range().clone()) };
        let mut cursor = RangeCursor::new(query);
        while !cursor.is_done() && !self.search.is_done() {
            let plan =
                |store: &mvcc::Store| store.range_piece(&mut cursor, STEP.revisions_max, STEP.size_bytes_max);
            let piece = self.history.handle.read_piece::<RangeError>(plan).await.map_err(Error::store)?;
            cursor.take(piece).into_iter().try_for_each(|kv| self.add_own(Change::new(0, false, kv)))?;
        }
        Ok(())
    }

    /// Reads what is before `recent`, and returns where the oldest backup begins.
    async fn read_generations(&mut self, own: Archive, recent: i64) -> Result<Option<Moment>, Error> {
        let mut ancestors = Ancestor::all(&self.history.handle).into_iter();
        let (mut archive, mut upto) = (own.clone(), i64::MAX);
        let mut oldest = None;
        loop {
            let parent = ancestors.next();
            let revisions = parent.as_ref().map_or(0, |parent| parent.revision + 1)..=upto;
            let generation = Generation { archive: archive.clone(), revisions };
            let beginning = match self.read_chain(&generation, recent).await {
                // The writer has merged it.
                Err(Error::Missing(_)) => self.read_chain(&generation, recent).await?,
                read => read?,
            };
            oldest = beginning.map(|beginning| beginning.moment).or(oldest);

            match parent.filter(|_| beginning.is_some_and(|beginning| beginning.is_first)) {
                Some(parent) if !self.search.is_done() => {
                    upto = parent.revision;
                    archive = Archive { id: parent.id, ..archive };
                }
                _ => break,
            }
        }

        // For what the ancestors no longer have.
        if archive.id != own.id && !self.search.is_done() {
            self.read_base(&own, &own.bases().await?, 0, 0..=i64::MAX).await?;
        }
        Ok(oldest)
    }

    /// `None` if the backup is not there, or its beginning was not needed.
    async fn read_chain(&mut self, generation: &Generation, recent: i64) -> Result<Option<Beginning>, Error> {
        let Generation { archive, revisions } = generation;
        let all = 0..=*revisions.end();
        let is_own = *revisions.end() == i64::MAX;
        let (chain, bases) = (archive.chain().await?, archive.bases().await?);
        let files = chain.iter().rev().map(|file| open(archive, file.file.clone()));
        let mut files = stream::iter(files).buffered(READ_AHEAD);

        // The file that was read before, which is the next one in time.
        let mut later: Option<(u64, Head)> = None;
        let mut loss = None;
        for file in chain.iter().rev() {
            let (opened, index) = match files.next().await {
                Some(Ok(opened)) => opened,
                Some(Err(error @ Error::Damaged { .. })) => {
                    loss = Some(error);
                    continue;
                }
                Some(Err(error)) => return Err(error),
                None => break,
            };
            if opened.head.after > *all.end() {
                loss = None;
                continue;
            }

            let end = opened.head.moment();
            let resumed = match later {
                None if is_own && end.revision + 1 < recent => {
                    self.read_older(recent).await?;
                    Some(self.moment(self.compacted)).filter(|start| end.revision + 1 < start.revision)
                }
                None if !is_own && end.revision < *all.end() => {
                    Some(Moment { revision: *all.end(), time_ms: 0 })
                }
                Some((segment, head)) if head.after > end.revision => {
                    self.read_base(archive, &bases, segment, all.clone()).await?;
                    Some(Moment { revision: head.after, time_ms: 0 })
                }
                _ => None,
            };
            if self.search.is_done() {
                return Ok(None);
            }
            let cause = loss.take().map(|loss| format!(": {loss}")).unwrap_or_default();
            self.limits.extend(resumed.map(|to| format!("The history has a gap from {end} to {to}{cause}.")));

            if opened.head.after < recent {
                self.search.reached(end);
                match self.read_file(&opened, &index, all.clone()).await {
                    Err(error @ Error::Damaged { .. }) => {
                        loss = Some(error);
                        // So the next file finds the gap.
                        later = Some((file.last, Head { after: end.revision, ..opened.head }));
                        continue;
                    }
                    read => read?,
                }
                self.search.reached(Moment { revision: opened.head.after, time_ms: 0 });
            }
            later = Some((file.first, opened.head));

            let has_base = bases.iter().any(|base| (file.first..=file.last).contains(&(base.segment + 1)));
            if has_base && self.search.lacks_only_values() {
                self.read_base(archive, &bases, file.first - 1, all.clone()).await?;
            }
        }

        let Some((segment, _)) = later else { return Ok(None) };
        let is_first = segment == 1;
        let wanted = if is_first { revisions.clone() } else { all };
        let moment = self.read_base(archive, &bases, segment, wanted).await?;
        Ok(moment.map(|moment| Beginning { moment, is_first }))
    }

    /// Reads the first whole base from this segment on, for the values that are older than the segments.
    async fn read_base(
        &mut self,
        archive: &Archive,
        bases: &[BaseFile],
        segment: u64,
        revisions: RangeInclusive<i64>,
    ) -> Result<Option<Moment>, Error> {
        for base in bases.iter().filter(|base| base.segment >= segment) {
            match self.read_parts(archive, base, &revisions).await {
                Ok(moment) => return Ok(Some(moment)),
                Err(error) if error.is_loss() => {
                    self.limits.push(format!("A base of the backup is lost: {error}."))
                }
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    async fn read_parts(
        &mut self,
        archive: &Archive,
        base: &BaseFile,
        revisions: &RangeInclusive<i64>,
    ) -> Result<Moment, Error> {
        let head = archive.open(base.file.clone()).await?.head;
        self.search.reached(head.moment());
        for part in archive.parts_of(base, &head, &archive.parts().await?).into_iter().rev() {
            if !self.search.is_done() {
                let (opened, index) = open(archive, part?).await?;
                self.read_file(&opened, &index, revisions.clone()).await?;
            }
        }
        Ok(head.moment())
    }

    async fn read_file(
        &mut self,
        opened: &Opened,
        index: &Index,
        revisions: RangeInclusive<i64>,
    ) -> Result<(), Error> {
        if index.has(|key| self.search.wants(key)) {
            let body = opened.body().await?;
            for change in body.changes.into_iter().rev().filter(|change| revisions.contains(&change.revision))
            {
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
