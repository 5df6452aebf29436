//! History for watchers, from memory if possible, otherwise from records, always in whole revisions.
//!
//! Invariants: the result has no gaps. A revision without its records is an error. Every revision has changes, except
//! that a restored backup may lack some up to the revision at which it was restored (`KeySpace::restored`). The store
//! decides which records a call reads from the state file; reading them does not need the store
//! (`StoredHistory::read`), so apply can continue. A long revision can be read in parts (history/reader.rs).
//! Not here: the watches.

mod reader;

pub use reader::RevisionReader;

use crate::events::{Event, EventBatch, EventKind, EventsBound};
use crate::keys::{KeyRange, KeyValue, Revision};
use crate::recent::CHANGES_AT_ONCE_MAX;
use crate::record;
use crate::reply::EventsError;
use crate::rows::{Records, RecordsError, ScanBound, Scanned, noted};
use crate::space::KeySpace;
use crate::work::Slice;
use bytes::Bytes;
use std::ops::Range;
use std::sync::Arc;

/// Records read per scan.
const SCAN: ScanBound = ScanBound { rows_max: 512, size_bytes_max: 1024 * 1024 };
/// Records examined in one call, including those outside of the range.
const LOOKED_AT_MAX: usize = 16_384;
/// Up to this number of keys, and of records per key, the index names the records. Otherwise the file is searched.
const NAMED_KEYS_MAX: usize = 16;
const NAMED_PER_KEY_MAX: usize = 1_024;

/// Source of the history of a range of keys.
#[derive(Debug)]
pub enum History {
    Known(HistoryPart),
    Stored(StoredHistory),
}

#[derive(Debug)]
pub struct HistoryPart {
    /// Revisions that changed keys of the range, with these changes.
    pub batches: Vec<Arc<EventBatch>>,
    /// The part contains everything before this revision.
    pub next_revision: i64,
}

/// A part of the history that is only in the state file.
#[derive(Debug)]
pub struct StoredHistory {
    range: KeyRange,
    from: i64,
    end: i64,
    restored: i64,
    bound: EventsBound,
    /// The range's records up to `end`; `None`: the file is searched.
    named: Option<Vec<Revision>>,
    /// Whether the part may end before a long revision.
    ends_early: bool,
}

/// A revision in memory that has too many changes for one call, between two slices.
#[derive(Debug)]
pub struct LongRevision {
    next: Revision,
    events: Vec<Event>,
}

/// The result of reading a slice of a `LongRevision`.
#[derive(Debug)]
pub enum LongHistory {
    Unfinished(LongRevision),
    Known(HistoryPart),
    /// The rest is only in the state file by now: ask `Store::history`.
    Stored,
}

impl KeySpace {
    pub(crate) fn long_revision(&self, revisions: &Range<i64>) -> Option<LongRevision> {
        let main = revisions.start.max(FIRST_CHANGED);
        let is_here = (self.in_memory_from()..revisions.end.min(self.revision + 1)).contains(&main);
        let is_long = is_here && self.recent.is_long(self.recent.place_of(main));
        is_long.then(|| LongRevision { next: Revision::new(main, 0), events: Vec::new() })
    }

    pub(crate) fn read_long(
        &self,
        range: &KeyRange,
        mut long: LongRevision,
        mut slice: Slice,
    ) -> Result<LongHistory, RecordsError> {
        let Some(rest) = self.recent.events_from(long.next) else { return Ok(LongHistory::Stored) };
        for event in rest {
            if slice.is_over() {
                return Ok(LongHistory::Unfinished(long));
            }
            let event = event?;
            slice.record(event.kv.size_bytes());
            long.next.sub += 1;
            long.events.extend(range.contains(&event.kv.key).then_some(event));
        }
        let batch = EventBatch { revision: long.next.main, events: long.events };
        let batches = (!batch.events.is_empty()).then(|| Arc::new(batch)).into_iter().collect();
        Ok(LongHistory::Known(HistoryPart { batches, next_revision: long.next.main + 1 }))
    }

    pub(crate) fn events(
        &self,
        records: &dyn Records,
        from_revision: i64,
        bound: EventsBound,
    ) -> Result<Vec<Arc<EventBatch>>, EventsError> {
        let mut told = Bounded::new(bound);
        let mut from = from_revision.max(FIRST_CHANGED);
        let in_memory_from = self.in_memory_from();
        if from < in_memory_from {
            self.check_history(from_revision)?;
            let (range, restored) = (KeyRange::all(), self.restored);
            let stored = StoredHistory {
                range,
                from,
                end: in_memory_from,
                restored,
                bound,
                named: None,
                ends_early: false,
            };
            from = stored.search(records, &mut told)?;
        }
        if from >= in_memory_from {
            self.remembered(&KeyRange::all(), from..i64::MAX, &mut told)?;
        }
        Ok(told.batches)
    }

    /// History of a range of keys in these revisions, as much as one call returns.
    pub(crate) fn history(
        &self,
        range: &KeyRange,
        revisions: Range<i64>,
        bound: EventsBound,
    ) -> Result<History, EventsError> {
        let (from, end) = (revisions.start.max(FIRST_CHANGED), revisions.end.min(self.revision + 1));
        let in_memory_from = self.in_memory_from();
        if from >= in_memory_from || from >= end {
            let mut told = Bounded::new(bound);
            let next_revision = self.remembered(range, from..end, &mut told)?;
            return Ok(History::Known(HistoryPart { batches: told.batches, next_revision }));
        }
        self.check_history(revisions.start)?;
        let mut end = end.min(in_memory_from);
        let named = self.named(range, from, &mut end);
        let (range, restored) = (range.clone(), self.restored);
        Ok(History::Stored(StoredHistory { range, from, end, restored, bound, named, ends_early: true }))
    }

    /// Events from this revision on are in memory.
    pub(crate) fn in_memory_from(&self) -> i64 {
        self.recent.first().unwrap_or(self.revision + 1)
    }

    fn check_history(&self, from_revision: i64) -> Result<(), EventsError> {
        let compact_revision = self.compaction.scheduled;
        if from_revision < compact_revision {
            return Err(EventsError::Compacted { compact_revision });
        }
        Ok(())
    }

    /// Takes history from memory. Returns the revision at which to continue.
    fn remembered(
        &self,
        range: &KeyRange,
        revisions: Range<i64>,
        told: &mut Bounded,
    ) -> Result<i64, RecordsError> {
        let end = revisions.end.min(self.revision + 1);
        let mut place = self.recent.place_of(revisions.start);
        let begin = place;
        let mut next = revisions.start;
        while next < end && !told.is_full() && place - begin < LOOKED_AT_MAX {
            if place > begin && self.recent.is_long(place) {
                break;
            }
            let Some(mut batch) = self.recent.batch(&mut place)? else { break };
            assert_eq!(batch.revision, next, "history has no gaps");
            next = batch.revision + 1;
            batch.events.retain(|event| range.contains(&event.kv.key));
            told.push(batch);
        }
        Ok(next)
    }

    /// The records of a range before `end`, in ascending order, if it has few keys. If a key has too many records,
    /// `end` is lowered.
    fn named(&self, range: &KeyRange, from: i64, end: &mut i64) -> Option<Vec<Revision>> {
        let mut named: Vec<Revision> = Vec::new();
        let mut upto = *end;
        for (count, history) in self.index.range(range).enumerate() {
            if count == NAMED_KEYS_MAX {
                return None;
            }
            let before = named.len();
            named.extend(history.revisions(from, upto).take(NAMED_PER_KEY_MAX));
            if named.len() - before == NAMED_PER_KEY_MAX {
                // The last revision may have more changes of the key.
                upto = named.last().map_or(upto, |last| last.main);
            }
        }
        if upto <= from {
            return None;
        }
        named.retain(|revision| revision.main < upto);
        named.sort_unstable();
        *end = upto;
        Some(named)
    }

    /// Records after `after`, from the state file and then those that are not in it yet.
    pub(crate) fn rows_after(
        &self,
        records: &dyn Records,
        after: Revision,
        bound: ScanBound,
    ) -> Result<Scanned, RecordsError> {
        let mut scanned = records.scan(Revision::new(after.main, after.sub + 1), bound)?;
        if scanned.is_last {
            let last = scanned.rows.last().map_or(after, |(revision, _)| *revision);
            scanned.take(self.recent.unflushed_after(last).map(Ok::<_, RecordsError>), bound)?;
        }
        Ok(scanned)
    }

    /// The key's value before the event; `None` for a creation, or if compaction has removed it.
    pub(crate) fn previous(
        &self,
        records: &dyn Records,
        event: &Event,
    ) -> Result<Option<KeyValue>, RecordsError> {
        let Some(revision) = self.replaced_by(event) else { return Ok(None) };
        match self.record(records, revision) {
            Ok(record) => Ok(Some(record.kv)),
            Err(RecordsError::Missing { .. }) if self.before(event) != Some(revision) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The record that the event replaced.
    pub(crate) fn replaced_by(&self, event: &Event) -> Option<Revision> {
        if event.kind == EventKind::Put && event.kv.version == 1 {
            return None;
        }
        event.replaced.or_else(|| self.before(event))
    }

    /// The same according to the index.
    fn before(&self, event: &Event) -> Option<Revision> {
        let state = self.index.get(&event.kv.key)?.at(event.kv.mod_revision - 1)?;
        state.is_live().then_some(state.revision)
    }
}

/// The store starts at revision 1, which has no changes.
const FIRST_CHANGED: i64 = 2;

impl StoredHistory {
    /// The records must be those at the time of the store's decision, or later ones without a compaction in between.
    pub fn read(&self, records: &dyn Records) -> Result<HistoryPart, RecordsError> {
        let mut told = Bounded::new(self.bound);
        let next_revision = match &self.named {
            Some(named) => self.read_named(records, named, &mut told)?,
            None => self.search(records, &mut told)?,
        };
        Ok(HistoryPart { batches: told.batches, next_revision })
    }

    fn read_named(
        &self,
        records: &dyn Records,
        named: &[Revision],
        told: &mut Bounded,
    ) -> Result<i64, RecordsError> {
        for changes in named.chunk_by(|one, next| one.main == next.main) {
            let Some(revision) = changes.first().map(|first| first.main) else { continue };
            if told.is_full() {
                return Ok(revision);
            }
            let mut events = Vec::with_capacity(changes.len());
            for revision in changes {
                let bytes = records.read(*revision)?.ok_or(RecordsError::Missing { revision: *revision });
                events.push(event(records, *revision, &noted(records, bytes)?)?);
            }
            told.push(EventBatch { revision, events });
        }
        Ok(self.end)
    }

    /// Examines all records from `from` on. Returns the revision at which to continue.
    fn search(&self, records: &dyn Records, told: &mut Bounded) -> Result<i64, RecordsError> {
        let mut after = Revision::new(self.from, -1);
        let mut open = EventBatch { revision: self.from, events: Vec::new() };
        let mut looked_at = 0;
        loop {
            let next = Revision::new(after.main, after.sub + 1);
            let Scanned { rows, is_last, .. } = records.scan(next, SCAN)?;
            for (revision, bytes) in rows {
                if revision.main > open.revision {
                    let next = revision.main.min(self.end);
                    self.check_gap(open.revision, after, next)?;
                    told.push(std::mem::replace(
                        &mut open,
                        EventBatch { revision: next, events: Vec::new() },
                    ));
                    if next == self.end || told.is_full() || looked_at >= LOOKED_AT_MAX {
                        return Ok(next);
                    }
                }
                // A long revision is left to the next call, so that the caller can read it in parts.
                if open.events.len() > CHANGES_AT_ONCE_MAX && open.revision > self.from && self.ends_early {
                    return Ok(open.revision);
                }
                after = revision;
                looked_at += 1;
                let event = event(records, revision, &bytes)?;
                if self.range.contains(&event.kv.key) {
                    open.events.push(event);
                }
            }
            if is_last {
                self.check_gap(open.revision, after, self.end)?;
                told.push(open);
                return Ok(self.end);
            }
        }
    }

    /// Checks a gap: after the records of `revision`, of which `last` is the last one if there are any, none was found
    /// before `next`.
    fn check_gap(&self, revision: i64, last: Revision, next: i64) -> Result<(), RecordsError> {
        let has_records = last.main == revision && last.sub >= 0;
        let first_without = revision + i64::from(has_records);
        let first_missing = first_without.max(self.restored + 1);
        if first_missing < next {
            return Err(RecordsError::Missing { revision: Revision::new(first_missing, 0) });
        }
        Ok(())
    }
}

fn event(records: &dyn Records, revision: Revision, bytes: &Bytes) -> Result<Event, RecordsError> {
    let record = noted(records, record::decode(revision, bytes))?;
    let kind = if record.is_delete { EventKind::Delete } else { EventKind::Put };
    Ok(Event { kind, kv: record.kv, replaced: None })
}

/// Collects batches up to a limit; the first one is always accepted.
struct Bounded {
    bound: EventsBound,
    size_bytes: usize,
    batches: Vec<Arc<EventBatch>>,
}

impl Bounded {
    fn new(bound: EventsBound) -> Bounded {
        Bounded { bound, size_bytes: 0, batches: Vec::new() }
    }

    fn is_full(&self) -> bool {
        !self.batches.is_empty()
            && (self.batches.len() >= self.bound.revisions_max
                || self.size_bytes >= self.bound.size_bytes_max)
    }

    /// Ignores a batch without events.
    fn push(&mut self, batch: EventBatch) {
        if !batch.events.is_empty() {
            self.size_bytes += batch.size_bytes();
            self.batches.push(Arc::new(batch));
        }
    }
}
