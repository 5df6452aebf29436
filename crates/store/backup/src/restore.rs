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
use crate::{Archive, Change, Error, Files, Moment};

/// For a lease that ended so soon that the backup did not see it.
const UNKNOWN_TTL_S: i64 = 60;

/// Called with the bytes done and the total.
pub type Progress<'a> = &'a dyn Fn(u64, u64);

#[derive(Clone, Copy, Debug)]
pub enum Wanted {
    Newest,
    Revision(i64),
    /// The last state that is known to have existed by then.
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

/// What has been restored so far.
struct Replay<'a> {
    point: &'a Point,
    state: &'a mut NewState,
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
    pub async fn find(&self, wanted: Wanted) -> Result<Point, Error> {
        let (mut bases, mut loss) = (Vec::new(), None);
        for base in self.bases().await? {
            match self.open(base.file.clone()).await {
                Ok(opened) => bases.push((base, opened.head)),
                Err(error) if error.is_loss() => loss = Some(error),
                Err(error) => return Err(error),
            }
        }
        let (Some((_, first)), Some((_, last))) = (bases.first(), bases.last()) else {
            return Err(loss.unwrap_or_else(|| Error::Empty(self.target.to_string())));
        };
        let (beginning, mut end) = (first.moment(), last.moment());
        let chain = self.chain().await?;
        for file in chain.iter().rev() {
            match self.open(file.file.clone()).await {
                Ok(opened) if opened.head.revision < end.revision => {}
                Ok(opened) => end = opened.head.moment(),
                // Earlier states do not need it.
                Err(error) if error.is_loss() && !matches!(wanted, Wanted::Newest) => continue,
                Err(error) => return Err(error),
            }
            break;
        }
        let (revision, time_ms_max) = match wanted {
            Wanted::Newest => (end.revision, i64::MAX),
            Wanted::Revision(revision) if revision > end.revision => return Err(Error::TooLate(end)),
            Wanted::Revision(revision) => (revision, i64::MAX),
            Wanted::Time { time_ms } => {
                let base = bases
                    .iter()
                    .rfind(|(_, head)| head.time_ms <= time_ms)
                    .ok_or(Error::TooEarly(beginning))?;
                (self.revision_at(time_ms, base, &chain).await?, time_ms)
            }
        };
        bases.retain(|(_, head)| head.revision <= revision && head.time_ms <= time_ms_max);
        if bases.is_empty() {
            return Err(loss.unwrap_or(Error::TooEarly(beginning)));
        }
        Ok(Point { revision, end, time_ms_max, bases, chain })
    }

    async fn revision_at(
        &self,
        time_ms: i64,
        (base, head): &(BaseFile, Head),
        chain: &[Segment],
    ) -> Result<i64, Error> {
        let (mut reached, mut segment) = (head.moment(), base.segment);
        let behind = || chain.iter().filter(|file| file.last > base.segment);
        let mut files = stream::iter(behind().map(|file| self.open(file.file.clone()))).buffered(READ_AHEAD);
        for file in behind() {
            if file.first > segment + 1 {
                return Err(self.missing(segment + 1, file.first - 1));
            }
            let Some(opened) = files.next().await.transpose()? else { break };
            if opened.head.after > reached.revision {
                return Err(Error::Gap { from: reached, to: opened.head.moment() });
            }
            if opened.head.time_ms > time_ms {
                let earlier =
                    opened.body().await?.moments.into_iter().filter(|moment| moment.time_ms <= time_ms);
                return Ok(earlier.map(|moment| moment.revision).fold(reached.revision, i64::max));
            }
            segment = file.last;
            reached = if opened.head.revision < reached.revision { reached } else { opened.head.moment() };
        }
        Ok(reached.revision)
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
        let mut replay = Replay::begin(point, state, head, self.read(base.file.clone()).await?.1);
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
        replay.finish(raised)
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
    fn begin(point: &'a Point, state: &'a mut NewState, head: &Head, manifest: Body) -> Replay<'a> {
        let State { compacted, auth, files, .. } = manifest.states.into_iter().next().unwrap_or_default();
        Replay {
            point,
            state,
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
        Body { mut changes, moments, leases, states }: Body,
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
            let is_in_time = state.revision <= wanted && state.time_ms <= self.point.time_ms_max;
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
        self.state.add(changes.into_iter().map(Change::into_row).collect()).map_err(Error::store)
    }

    fn finish(self, raised: Option<i64>) -> Result<(Moment, Files), Error> {
        let revision = raised.unwrap_or(self.reached.revision);
        let compacted = Some(raised.unwrap_or(self.compacted)).filter(|revision| *revision >= 0);
        let lease = |id: i64| {
            let ttl_s = self.ttls_s.get(&id).copied().unwrap_or(UNKNOWN_TTL_S);
            Saved::Lease(LeaseTime { id, ttl_s, remaining_s: 0 })
        };
        let leases = self.leases_of_keys.into_values().collect::<BTreeSet<i64>>().into_iter().map(lease);
        let saved = [Saved::Revision(revision), Saved::Restored(revision)].into_iter();
        let rows = saved.chain(compacted.map(Saved::CompactScheduled)).chain(leases).map(Saved::into_row);
        let auth = self.auth.into_iter().map(|row| Row::Meta(row.key, row.value));
        self.state.add(rows.chain(auth).collect()).map_err(Error::store)?;
        Ok((self.reached, self.files))
    }
}
