//! The newest records in memory, for watchers, reads, and the flusher.
//!
//! Invariants: records are in ascending order, and no revision between the first and the last is missing. A record
//! stays at least until the flusher has reported it as written. Above the limits the oldest records are removed, even
//! if a reader needs them. Each record is given to the flusher once, in order. Records are verified whenever they are
//! read. Each of the first `CHANGES_AT_ONCE_MAX + 1` records of a revision begins a run (recent/run.rs).
//! Not here: rows other than records (unflushed.rs), older history (history.rs), when to flush.

mod run;

pub use run::PackedRows;
pub(crate) use run::Run;

use crate::events::{Event, EventBatch};
use crate::keys::Revision;
use crate::rows::{RecordsError, Row};
use bytes::Bytes;
use std::collections::VecDeque;

/// A revision with more changes is long.
pub(crate) const CHANGES_AT_ONCE_MAX: usize = 4_096;
/// Room for more records than this is given back after a large write.
const CAPACITY_KEPT: usize = 1 << 17;

pub(crate) struct Recent {
    records: VecDeque<Run>,
    /// Number of `records`, from the front, that are in the state file.
    flushed: usize,
    /// Number of `records`, from the front, that were given to the flusher.
    taken: usize,
    /// Records of the next run that were given to the flusher.
    taken_of_next: usize,
    /// Of all records, including overhead.
    memory_bytes: usize,
    unflushed_size_bytes: usize,
    memory_bytes_max: usize,
    revisions_max: usize,
}

impl Recent {
    pub(crate) fn new(memory_bytes_max: usize, revisions_max: usize) -> Recent {
        Recent {
            records: VecDeque::new(),
            flushed: 0,
            taken: 0,
            taken_of_next: 0,
            memory_bytes: 0,
            unflushed_size_bytes: 0,
            memory_bytes_max,
            revisions_max,
        }
    }

    /// `replaced`: the record of an earlier revision that this one replaces.
    pub(crate) fn push(&mut self, revision: Revision, bytes: Bytes, replaced: Option<Revision>) {
        if let Some(last) = self.records.back().map(Run::last) {
            let next = [Revision::new(last.main, last.sub + 1), Revision::new(last.main + 1, 0)];
            assert!(next.contains(&revision), "record {revision} follows {last} without a gap");
        }
        let replaced = replaced.unwrap_or_default();
        self.unflushed_size_bytes += bytes.len();

        if revision.sub > CHANGES_AT_ONCE_MAX as i64
            && let Some(last) = self.records.back_mut()
        {
            let before_bytes = last.memory_bytes();
            if last.pack(&bytes, replaced) {
                self.memory_bytes += last.memory_bytes() - before_bytes;
                return;
            }
        }

        let run = Run::new(revision, bytes, replaced);
        self.memory_bytes += run.memory_bytes();
        self.records.push_back(run);
    }

    /// Removes the oldest records above the limits.
    pub(crate) fn trim(&mut self) {
        assert!(self.flushed <= self.taken, "only records that the flusher took can be written");
        while self.flushed > 0 && self.is_above_bounds() {
            let Some(oldest) = self.records.pop_front() else { return };
            self.memory_bytes -= oldest.memory_bytes();
            self.flushed -= 1;
            self.taken -= 1;
        }
        if self.records.capacity() > CAPACITY_KEPT.max(4 * self.records.len()) {
            self.records.shrink_to(2 * self.records.len());
        }
    }

    fn is_above_bounds(&self) -> bool {
        let revisions = match (self.records.front(), self.records.back()) {
            (Some(first), Some(last)) => usize::try_from(last.main - first.main + 1).unwrap_or(usize::MAX),
            _ => 0,
        };
        self.memory_bytes > self.memory_bytes_max || revisions > self.revisions_max
    }

    /// The bytes of a record, if it is here.
    pub(crate) fn read(&self, revision: Revision) -> Option<Bytes> {
        let first = self.records.front().filter(|first| first.first() <= revision)?;
        // Every revision has at least one record, so the wanted one is at this index or a later one.
        let at_least = usize::try_from(revision.main - first.main).ok()?;
        let mut reach = 1;
        while self.records.get(at_least + reach).is_some_and(|own| own.first() <= revision) {
            reach *= 2;
        }
        let (mut start, mut end) = (at_least, self.records.len().min(at_least + reach));
        while start < end {
            let middle = start + (end - start) / 2;
            let own = self.records.get(middle)?;
            if own.last() < revision {
                start = middle + 1;
            } else if own.first() > revision {
                end = middle;
            } else {
                return Some(own.record((revision.sub - own.first().sub) as usize));
            }
        }
        None
    }

    /// The oldest revision of which all records are here.
    pub(crate) fn first(&self) -> Option<i64> {
        self.records.front().map(|run| run.main + i64::from(run.first().sub != 0))
    }

    /// Index of the first record of this revision or a later one.
    pub(crate) fn place_of(&self, main: i64) -> usize {
        self.records.partition_point(|own| own.main < main)
    }

    /// The changes of the revision that begins at `place`, which is advanced to the next revision.
    pub(crate) fn batch(&self, place: &mut usize) -> Result<Option<EventBatch>, RecordsError> {
        let Some(revision) = self.records.get(*place).map(|first| first.main) else { return Ok(None) };
        let runs = self.runs_at(*place);
        let mut events = Vec::with_capacity(runs.clone().map(Run::len).sum());
        for run in runs {
            for event in run.events() {
                events.push(event?);
            }
            *place += 1;
        }
        Ok(Some(EventBatch { revision, events }))
    }

    /// The runs from `place` to the end of their revision.
    pub(crate) fn runs_at(&self, place: usize) -> impl Iterator<Item = &Run> + Clone {
        let main = self.records.get(place).map(|first| first.main);
        self.records.range(place..).take_while(move |own| Some(own.main) == main)
    }

    /// The changes from this one to the end of its revision; `None` if it is not here.
    pub(crate) fn events_from(
        &self,
        first: Revision,
    ) -> Option<impl Iterator<Item = Result<Event, RecordsError>>> {
        self.records.front().filter(|oldest| oldest.first() <= first)?;
        let rest = self.records.range(self.records.partition_point(|own| own.last() < first)..);
        let runs = rest.take_while(move |own| own.main == first.main);
        Some(runs.flat_map(move |run| run.positions_from(first).map(move |at| run.event(at))))
    }

    /// Whether the revision that begins at `place` has more than `CHANGES_AT_ONCE_MAX` changes.
    pub(crate) fn is_long(&self, place: usize) -> bool {
        let main = |place| self.records.get(place).map(|own| own.main);
        main(place + CHANGES_AT_ONCE_MAX).is_some_and(|later| Some(later) == main(place))
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// Records after `after` that are not in the state file, in ascending order.
    pub(crate) fn unflushed_after(&self, after: Revision) -> impl Iterator<Item = (Revision, Bytes)> {
        let behind = self.records.partition_point(|own| own.last() <= after);
        let unflushed = self.records.range(behind.max(self.flushed)..);
        let from = Revision::new(after.main, after.sub + 1);
        unflushed
            .flat_map(move |run| run.positions_from(from).map(move |at| (run.revision(at), run.record(at))))
    }

    pub(crate) fn unflushed_size_bytes(&self) -> usize {
        self.unflushed_size_bytes
    }

    /// At most `count_max` of the records up to revision `main` that were not given to the flusher yet.
    pub(crate) fn take(&mut self, main: i64, count_max: usize) -> Vec<Row> {
        self.take_packed(main, count_max).iter().flat_map(PackedRows::rows).collect()
    }

    pub(crate) fn take_packed(&mut self, main: i64, mut count_max: usize) -> Vec<PackedRows> {
        let mut taken = Vec::new();
        while count_max > 0
            && let Some(run) = self.records.get(self.taken).filter(|run| run.main <= main)
        {
            let start = self.taken_of_next;
            let count = count_max.min(run.len() - start);
            taken.push(PackedRows { run: run.clone(), positions: start..start + count });

            count_max -= count;
            self.taken_of_next += count;
            if self.taken_of_next == run.len() {
                self.taken += 1;
                self.taken_of_next = 0;
            }
        }
        taken
    }

    /// The state file has the records up to `upto`. Records that were never given to the flusher are not counted,
    /// whatever the caller says.
    pub(crate) fn flushed(&mut self, upto: Revision) {
        while self.flushed < self.taken
            && let Some(own) = self.records.get(self.flushed)
            && own.last() <= upto
        {
            self.unflushed_size_bytes -= own.size_bytes();
            self.flushed += 1;
        }
        let is_all_flushed = self.flushed == self.records.len();
        assert_eq!(
            is_all_flushed,
            self.unflushed_size_bytes == 0,
            "each record is counted until it is written"
        );
        self.trim();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MANY: usize = 1 << 20;

    fn push(recent: &mut Recent, main: i64, sub: i64) {
        recent.push(Revision::new(main, sub), Bytes::from(format!("{main}.{sub}")), None);
    }

    /// Revisions 2 to 5, one record each.
    fn filled(revisions_max: usize) -> Recent {
        let mut recent = Recent::new(MANY, revisions_max);
        (2..6).for_each(|main| push(&mut recent, main, 0));
        recent
    }

    fn text(recent: &Recent, main: i64, sub: i64) -> Option<String> {
        recent.read(Revision::new(main, sub)).map(|bytes| String::from_utf8(bytes.to_vec()).unwrap())
    }

    #[test]
    fn records_go_once_they_are_flushed_and_beyond_the_bounds() {
        let mut recent = filled(2);
        recent.trim();
        assert_eq!(recent.first(), Some(2), "nobody else has it");
        assert_eq!(recent.take(99, MANY).len(), 4);
        assert!(recent.take(99, MANY).is_empty());
        recent.flushed(Revision::new(2, 0));
        assert_eq!((text(&recent, 2, 0), text(&recent, 3, 0).as_deref()), (None, Some("3.0")));
        assert_eq!(recent.unflushed_size_bytes(), 9);
        recent.flushed(Revision::new(9, 0));
        assert_eq!((recent.first(), recent.unflushed_size_bytes()), (Some(4), 0));
        assert_eq!(text(&recent, 5, 0).as_deref(), Some("5.0"), "within the bounds it goes on answering");
        assert_eq!(recent.unflushed_after(Revision::default()).count(), 0);
    }

    #[test]
    fn the_bound_counts_what_records_take_in_memory() {
        let mut recent = Recent::new(2 * (3 + run::RUN_OVERHEAD_BYTES), MANY);
        (2..6).for_each(|main| push(&mut recent, main, 0));
        recent.take(99, MANY);
        recent.flushed(Revision::new(5, 0));
        assert_eq!((recent.first(), recent.memory_bytes), (Some(4), recent.memory_bytes_max));
    }

    #[test]
    fn records_that_were_not_given_out_cannot_be_forgotten() {
        let mut recent = filled(0);
        recent.take(99, MANY);
        push(&mut recent, 6, 0);
        recent.flushed(Revision::new(9, 0));
        assert_eq!(text(&recent, 6, 0).as_deref(), Some("6.0"));
        assert_eq!(recent.take(99, MANY), vec![Row::Record(Revision::new(6, 0), Bytes::from_static(b"6.0"))]);
    }

    #[test]
    fn every_record_is_found_however_many_a_revision_has() {
        let counts = [1, 1, 5, 1, 200, 1, 1, 30, 2];
        for gone in [0, 1, 4, 100] {
            let mut recent = Recent::new(MANY, MANY);
            for (main, count) in (2..).zip(counts) {
                (0..count).for_each(|sub| push(&mut recent, main, sub));
            }
            recent.take(99, MANY);
            recent.flushed(Revision::new(99, 0));
            let all: Vec<Revision> = recent.records.iter().map(Run::first).collect();
            for _ in 0..gone {
                recent.memory_bytes_max = recent.memory_bytes - 1;
                recent.trim();
            }
            for (place, revision) in all.into_iter().enumerate() {
                let expected = (place >= gone).then(|| format!("{}.{}", revision.main, revision.sub));
                assert_eq!(text(&recent, revision.main, revision.sub), expected, "{gone} gone");
            }
            for (main, count) in (2..).zip(counts) {
                assert_eq!(text(&recent, main, count), None);
            }
            for main in [1, 99, i64::MAX] {
                assert_eq!(text(&recent, main, 0), None);
            }
        }
    }

    #[test]
    fn packed_deletions_take_little_memory_and_read_back_as_written() {
        use crate::record::{PutState, encode_delete, encode_put};

        let mut recent = Recent::new(0, MANY);
        let mut written = Vec::new();
        for sub in 0..50_000 {
            let revision = Revision::new(3, sub);
            let key = format!("/registry/events/{}", sub * 7 % 1234).into_bytes();
            let record = match sub % 1000 {
                0 => encode_put(revision, &key, b"v", PutState { create_revision: 2, version: 2, lease: 0 }),
                _ => encode_delete(revision, &key),
            };
            recent.push(revision, record.bytes.clone(), Some(Revision::new(2, sub)));
            written.push((revision, record.bytes));
        }
        assert!(recent.memory_bytes() < 50 * written.len());

        assert!(written.iter().all(|(revision, bytes)| recent.read(*revision).as_ref() == Some(bytes)));
        assert!(recent.unflushed_after(written[5050].0).eq(written[5051..].iter().cloned()));
        let replaced = recent.events_from(written[5050].0).unwrap().map(|event| event.unwrap().replaced);
        assert!(replaced.eq((5050..50_000).map(|sub| Some(Revision::new(2, sub)))));

        for portion in written.chunks(77) {
            let rows = portion.iter().map(|(revision, bytes)| Row::Record(*revision, bytes.clone()));
            assert!(rows.eq(recent.take(3, 77)));
            recent.flushed(portion.last().unwrap().0);
        }
        assert_eq!((recent.memory_bytes(), recent.unflushed_size_bytes()), (0, 0));
    }

    #[test]
    fn a_revision_that_lost_its_beginning_is_not_told() {
        let mut recent = Recent::new(MANY, MANY);
        (0..3).for_each(|sub| push(&mut recent, 2, sub));
        recent.take(99, MANY);
        recent.flushed(Revision::new(2, 2));
        recent.memory_bytes_max = recent.memory_bytes - 1;
        recent.trim();
        assert_eq!(recent.first(), Some(3));
        push(&mut recent, 3, 0);
        assert_eq!((recent.first(), recent.place_of(3)), (Some(3), 2));
    }
}
