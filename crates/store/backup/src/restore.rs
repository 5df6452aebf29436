//! Restores the state at a revision or a time: a base, then the segments behind it.
//!
//! Invariants: every revision from the base to the wanted one is there, or the restore fails. The result depends only
//! on the backup and the revision, so the members of a new cluster can each restore it. Memory is bounded by a few
//! files and the keys that have leases.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use mvcc::{LeaseTime, Row, Saved};
use replica::NewState;

use crate::archive::{BaseFile, READ_AHEAD, Segment};
use crate::messages::{Body, Head, MetaRow, State, time_of};
use crate::record::Ancestor;
use crate::timeline::Located;
use crate::{Archive, Change, Error, Files, Moment};

/// For a lease that ended so soon that the backup did not see it.
const UNKNOWN_TTL_S: i64 = 60;

/// Called with the bytes done and the total.
pub type Progress<'a> = &'a dyn Fn(u64, u64);

#[derive(Clone, Copy, Debug)]
pub enum Wanted {
    Newest,
    Revision(i64),
    /// The state at that time, if the backup knows it.
    Time {
        time_ms: i64,
    },
}

/// A state that the backup should be able to restore.
pub struct Point {
    pub revision: i64,
    /// The newest that the backup has.
    pub end: Moment,
    /// Limits changes of users and roles, which have no revision.
    time_ms_max: i64,
    /// Those that it can begin with, oldest first.
    bases: Vec<(BaseFile, Head)>,
    chain: Vec<Segment>,
}

/// Gets the changes of a restore, in order.
pub(crate) type Sink<'a> = &'a mut dyn FnMut(Vec<Change>) -> Result<(), Error>;

/// What a restore has besides changes.
pub(crate) struct Restored {
    moment: Moment,
    files: Files,
    meta: Vec<Row>,
}

/// What has been restored so far.
struct Replay<'a> {
    point: &'a Point,
    sink: Sink<'a>,
    ancestors: Vec<String>,
    reached: Moment,
    compacted: i64,
    auth: Vec<MetaRow>,
    files: Files,
    /// Whether `files` were read at the wanted revision or later, so that they have the keys for all of its data.
    has_late_files: bool,
    ttls_s: BTreeMap<i64, i64>,
    leases_of_keys: BTreeMap<Bytes, i64>,
}

impl Archive {
    /// The newest state in a segment that can be read.
    #[doc(hidden)]
    pub async fn end(&self) -> Result<Moment, Error> {
        for file in self.chain().await?.into_iter().rev() {
            match self.open(file.file).await {
                Err(error) if error.is_loss() => {}
                opened => return Ok(opened?.head.moment()),
            }
        }
        Err(Error::Empty(self.target.to_string()))
    }

    pub async fn find(&self, wanted: Wanted) -> Result<Point, Error> {
        let (mut bases, loss) = self.open_bases().await?;
        let (Some((_, first)), Some((newest, last))) = (bases.first(), bases.last()) else {
            return Err(loss.unwrap_or_else(|| Error::Empty(self.target.to_string())));
        };
        let (beginning, mut end) = (first.moment(), last.moment());
        let chain = self.chain().await?;
        for file in chain.iter().rev() {
            match self.open(file.file.clone()).await {
                Ok(opened) if opened.head.revision < end.revision => {}
                Ok(opened) => end = opened.head.moment(),
                // Neither the newest base nor an earlier state needs it.
                Err(error)
                    if error.is_loss()
                        && (file.last <= newest.segment || !matches!(wanted, Wanted::Newest)) =>
                {
                    continue;
                }
                Err(error) => return Err(error),
            }
            break;
        }
        let (revision, time_ms_max) = match wanted {
            Wanted::Newest => (end.revision, i64::MAX),
            Wanted::Revision(revision) if revision > end.revision => return Err(Error::TooLate(end)),
            Wanted::Revision(revision) => (revision, i64::MAX),
            Wanted::Time { time_ms } => {
                let states: Vec<Moment> = bases.iter().map(|(_, head)| head.moment()).collect();
                match self.locate(time_ms, &states, &chain).await? {
                    Located::Exact(revision) => (revision, time_ms),
                    Located::Unknown { error, .. } => return Err(error),
                }
            }
        };

        bases.retain(|(_, head)| is_in_time(head.moment(), revision, time_ms_max));
        if bases.is_empty() {
            return Err(loss.unwrap_or(Error::TooEarly(beginning)));
        }
        Ok(Point { revision, end, time_ms_max, bases, chain })
    }

    /// Fills the state. With `raised`, the store goes on at that revision, and everything before counts as compacted.
    /// Returns the revision with its time, and the files that were kept with the data.
    pub async fn restore(
        &self,
        point: &Point,
        raised: Option<i64>,
        state: &mut NewState,
        progress: Progress<'_>,
    ) -> Result<(Moment, Files), Error> {
        let mut add = |changes: Vec<Change>| {
            state.add(changes.into_iter().map(Change::into_row).collect()).map_err(Error::store)
        };
        let Restored { moment, files, meta } = self.replay_into(point, raised, &mut add, progress).await?;
        state.add(meta).map_err(Error::store)?;
        Ok((moment, files))
    }

    /// The keys that exist in that state, with their values.
    #[doc(hidden)]
    pub async fn read_keys(
        &self,
        point: &Point,
        progress: Progress<'_>,
    ) -> Result<(Moment, BTreeMap<Bytes, Bytes>), Error> {
        let mut keys = BTreeMap::new();
        let mut apply = |changes: Vec<Change>| {
            for change in changes {
                if change.is_deletion() {
                    keys.remove(&change.key);
                } else {
                    // Copies, which do not keep a whole file in memory.
                    keys.insert(Bytes::copy_from_slice(&change.key), Bytes::copy_from_slice(&change.value));
                }
            }
            Ok(())
        };
        let restored = self.replay_into(point, None, &mut apply, progress).await?;
        Ok((restored.moment, keys))
    }

    pub(crate) async fn replay_into(
        &self,
        point: &Point,
        raised: Option<i64>,
        sink: Sink<'_>,
        progress: Progress<'_>,
    ) -> Result<Restored, Error> {
        let (base, head) = point.bases.last().ok_or_else(|| Error::Empty(self.target.to_string()))?;
        let parts =
            self.parts_of(base, head, &self.parts().await?).into_iter().collect::<Result<Vec<_>, _>>()?;
        let (mut chain, mut segment) = (point.chain.clone(), base.segment);
        chain.retain(|file| file.last > segment);
        // Where the wanted revision is among the segments is estimated.
        let share =
            (point.revision - head.revision) as f64 / (point.end.revision - head.revision).max(1) as f64;
        let replayed_bytes = chain.iter().map(|file| file.file.size_bytes).sum::<u64>() as f64 * share;
        let total_bytes = parts.iter().map(|part| part.size_bytes).sum::<u64>() + replayed_bytes as u64;
        let mut done_bytes = 0;
        let mut advance = |size_bytes| {
            done_bytes += size_bytes;
            progress(done_bytes.min(total_bytes), total_bytes);
        };
        let mut replay = Replay::begin(point, sink, head, self.read(base.file.clone()).await?.1);
        let mut reading = stream::iter(parts.iter().map(|part| self.read(part.clone()))).buffered(READ_AHEAD);
        for part in &parts {
            let Some((_, body)) = reading.next().await.transpose()? else { break };
            replay.add(body.changes)?;
            advance(part.size_bytes);
        }
        while let Err(error) = self.replay(&chain, &mut segment, &mut replay, &mut advance).await {
            // The cluster may have merged the file since it was listed.
            let now = if matches!(error, Error::Missing(_)) { self.chain().await? } else { Vec::new() };
            let next = |chain: &[Segment]| {
                chain.iter().find(|file| file.last > segment).map(|file| file.file.name.clone())
            };
            if next(&now).is_some() && next(&now) != next(&chain) {
                chain = now;
            } else if replay.reached.revision == point.revision
                && (error.is_loss() || matches!(error, Error::Gap { .. }))
            {
                break;
            } else {
                return Err(error);
            }
        }
        if replay.reached.revision < point.revision {
            return Err(self.missing(segment + 1, 0));
        }
        Ok(replay.finish(&self.id, raised))
    }

    /// Applies the segments after `segment`, and counts it up.
    async fn replay(
        &self,
        chain: &[Segment],
        segment: &mut u64,
        replay: &mut Replay<'_>,
        advance: &mut impl FnMut(u64),
    ) -> Result<(), Error> {
        let behind = &chain[chain.partition_point(|file| file.last <= *segment)..];
        let mut reading =
            stream::iter(behind.iter().map(|file| self.read(file.file.clone()))).buffered(READ_AHEAD / 2);
        for file in behind {
            if file.first > *segment + 1 {
                return Err(self.missing(*segment + 1, file.first - 1));
            }
            let Some((head, body)) = reading.next().await.transpose()? else { break };
            replay.apply(&head, body)?;
            *segment = file.last;
            advance(file.file.size_bytes);
            if head.revision > replay.point.revision && replay.has_late_files {
                break;
            }
        }
        Ok(())
    }
}

impl Point {
    /// Chooses the base before, for when a file is lost. False if there is none.
    pub fn fall_back(&mut self) -> bool {
        self.bases.pop();
        !self.bases.is_empty()
    }
}

impl<'a> Replay<'a> {
    fn begin(point: &'a Point, sink: Sink<'a>, head: &Head, manifest: Body) -> Replay<'a> {
        let State { compacted, auth, files, .. } = manifest.states.into_iter().next().unwrap_or_default();
        Replay {
            point,
            sink,
            ancestors: manifest.ancestors,
            reached: head.moment(),
            compacted,
            auth,
            files,
            has_late_files: head.revision == point.revision,
            ttls_s: manifest.leases,
            leases_of_keys: BTreeMap::new(),
        }
    }

    fn apply(
        &mut self,
        head: &Head,
        Body { mut changes, moments, leases, states, .. }: Body,
    ) -> Result<(), Error> {
        let (after, wanted) = (self.reached.revision, self.point.revision);
        if head.after > after && after < wanted {
            return Err(Error::Gap { from: self.reached, to: head.moment() });
        }
        changes.retain(|change| change.revision > after && change.revision <= wanted);
        self.add(changes)?;
        self.ttls_s.extend(leases);
        if head.revision > after && after < wanted {
            let revision = head.revision.min(wanted);
            self.reached = Moment { revision, time_ms: time_of(&moments, revision).unwrap_or(head.time_ms) };
        }
        // Earlier ones are in the base.
        for state in states.into_iter().filter(|state| state.revision >= after) {
            let moment = Moment { revision: state.revision, time_ms: state.time_ms };
            let is_in_time = is_in_time(moment, wanted, self.point.time_ms_max);
            if !state.files.is_empty() && (is_in_time || !self.has_late_files) {
                self.files = state.files;
            }
            self.has_late_files |= state.revision >= wanted;
            if is_in_time {
                self.compacted = self.compacted.max(state.compacted);
                if !state.auth.is_empty() {
                    self.auth = state.auth;
                }
            }
        }
        Ok(())
    }

    fn add(&mut self, changes: Vec<Change>) -> Result<(), Error> {
        for Change { key, lease, .. } in &changes {
            match lease {
                0 => self.leases_of_keys.remove(key),
                // A copy, which does not keep the whole file in memory.
                _ => self.leases_of_keys.insert(Bytes::copy_from_slice(key), *lease),
            };
        }
        (self.sink)(changes)
    }

    /// `id` is that of the backup.
    fn finish(self, id: &str, raised: Option<i64>) -> Restored {
        let revision = raised.unwrap_or(self.reached.revision);
        let compacted = Some(raised.unwrap_or(self.compacted)).filter(|revision| *revision >= 0);
        let lease = |id: i64| {
            let ttl_s = self.ttls_s.get(&id).copied().unwrap_or(UNKNOWN_TTL_S);
            Saved::Lease(LeaseTime { id, ttl_s, remaining_s: 0 })
        };
        let leases = self.leases_of_keys.into_values().collect::<BTreeSet<i64>>().into_iter().map(lease);
        let parent = Ancestor { id: id.to_owned(), revision: self.reached.revision };
        let ancestors = Saved::Member(parent.into_attributes(self.ancestors));
        let saved = [Saved::Revision(revision), Saved::Restored(revision), ancestors].into_iter();
        let rows = saved.chain(compacted.map(Saved::CompactScheduled)).chain(leases).map(Saved::into_row);
        let auth = self.auth.into_iter().map(|row| Row::Meta(row.key, row.value));
        Restored { moment: self.reached, files: self.files, meta: rows.chain(auth).collect() }
    }
}

/// The time decides only within the wanted revision, because the clock may have been set since earlier ones.
fn is_in_time(moment: Moment, wanted: i64, time_ms_max: i64) -> bool {
    moment.revision < wanted || moment.revision == wanted && moment.time_ms <= time_ms_max
}
