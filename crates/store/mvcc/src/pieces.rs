//! Long reads at one revision, in pieces; the store continues between them.
//!
//! Invariants: all pieces use the revision of the first one, and each is limited in rows, bytes and examined keys.
//! Together they equal the answer of a single read (range.rs) at that revision. A sorted read first examines every key
//! and keeps the best ones up to the limit, without their values unless it sorts by value. Neither sorting
//! (`RangeCursor::arrange`) nor reading a piece's records (`Piece::read_next`) needs the store, so both can run without
//! its lock.
//! Not here: authorization (authorize.rs).

use crate::command::{RangeQuery, SortOrder, SortTarget};
use crate::index::State;
use crate::keys::{KeyRange, KeyValue};
use crate::leases::Leases;
use crate::range::{AnswerRow, compare_states, passes, sort, stored};
use crate::reply::RangeError;
use crate::rows::{Records, RecordsError};
use crate::space::KeySpace;
use bytes::Bytes;
use std::collections::VecDeque;

/// Keys examined per piece, so that counting a huge range does not block others for long.
const PIECE_KEYS_MAX: usize = 16_384;
/// Above twice the limit, the found rows are reduced to the limit. Not below this number, because that requires
/// sorting.
const CUT_ROWS_MIN: usize = 8_192;

/// The most rows that a sorted read with this limit keeps.
pub(crate) fn sorted_rows_max(limit: usize) -> usize {
    limit.saturating_mul(2).max(CUT_ROWS_MIN).saturating_add(PIECE_KEYS_MAX)
}

/// State of a long read between two pieces.
#[derive(Clone, Debug)]
pub struct RangeCursor {
    query: RangeQuery,
    /// 0 until the first piece.
    revision: i64,
    phase: Phase,
    /// Number of keys in the range, and of those that pass the filters.
    count: i64,
    passed: i64,
    found: Found,
}

#[derive(Clone, Debug)]
enum Phase {
    /// Examines these keys.
    Look(KeyRange),
    /// Sorted reads: every key was examined.
    Sort,
    /// Sorted reads: returns the found rows.
    Give,
    Done,
}

/// Rows that a sorted read keeps until it has examined every key.
#[derive(Clone, Debug)]
enum Found {
    /// Nothing: the answer is in key order, and pieces return rows directly.
    InOrder,
    States(VecDeque<(Bytes, State)>),
    /// Sorted by value.
    Pairs(VecDeque<KeyValue>),
}

impl RangeCursor {
    pub fn new(query: RangeQuery) -> RangeCursor {
        let found = match query.sort {
            _ if query.count_only => Found::InOrder,
            None | Some((SortTarget::Key, SortOrder::Ascend)) => Found::InOrder,
            Some((SortTarget::Value, _)) => Found::Pairs(VecDeque::new()),
            Some(_) => Found::States(VecDeque::new()),
        };
        let phase = Phase::Look(query.range.clone());
        RangeCursor { query, revision: 0, phase, count: 0, passed: 0, found }
    }

    /// A read for which "the latest revision" is `latest`.
    pub(crate) fn at(query: RangeQuery, latest: i64) -> RangeCursor {
        let revision = if query.revision > 0 { query.revision } else { latest };
        RangeCursor { revision, ..RangeCursor::new(query) }
    }

    /// The keys that were not examined yet, if the next piece reads their records.
    pub(crate) fn unread(&self) -> Option<&KeyRange> {
        match (&self.phase, &self.found) {
            _ if self.query.count_only || self.query.keys_only => None,
            (Phase::Look(rest), Found::InOrder) if !self.more() => Some(rest),
            (Phase::Look(rest), Found::Pairs(_)) => Some(rest),
            _ => None,
        }
    }

    /// The revision of the first piece; 0 before it.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Whether there are no more pieces. Only then are `count` and `more` complete.
    pub fn is_done(&self) -> bool {
        matches!(self.phase, Phase::Done)
    }

    pub fn count(&self) -> i64 {
        self.count
    }

    pub fn more(&self) -> bool {
        !self.query.count_only && self.query.limit > 0 && self.passed > self.query.limit
    }

    /// Number of rows that `arrange` would sort; 0 if there is nothing to do.
    pub fn unsorted(&self) -> usize {
        let kept = match &self.found {
            Found::InOrder => 0,
            Found::States(states) => states.len(),
            Found::Pairs(pairs) => pairs.len(),
        };
        let is_long = kept >= self.query.rows_max().saturating_mul(2).max(CUT_ROWS_MIN);
        match self.phase {
            Phase::Sort => kept,
            Phase::Look(_) if is_long => kept,
            Phase::Look(_) | Phase::Give | Phase::Done => 0,
        }
    }

    /// Sorts the found rows and drops those beyond the limit. Call it between pieces, so that the store is not blocked
    /// by it; otherwise the next piece does it.
    pub fn arrange(&mut self) {
        if self.unsorted() > 0 {
            let limit = self.query.rows_max();
            match (&mut self.found, self.query.sort) {
                (Found::States(states), Some((target, order))) => {
                    sort(states.make_contiguous(), order, |left, right| compare_states(target, left, right));
                    states.truncate(limit);
                }
                (Found::Pairs(pairs), Some((_, order))) => {
                    sort(pairs.make_contiguous(), order, |left, right| left.value.cmp(&right.value));
                    pairs.truncate(limit);
                }
                (Found::InOrder | Found::States(_) | Found::Pairs(_), _) => {}
            }
        }
        if let Phase::Sort = self.phase {
            self.phase = Phase::Give;
        }
    }

    /// The rows of a piece whose records were all read; none if they must still be sorted.
    pub fn take(&mut self, piece: Piece) -> Vec<KeyValue> {
        let known = piece.rows.into_iter().map(|row| match row {
            AnswerRow::Known(kv) => kv,
            AnswerRow::Stored(revision) => panic!("record {revision} of a piece was not read"),
        });
        match &mut self.found {
            Found::Pairs(pairs) if piece.is_for_sorting => {
                pairs.extend(known);
                Vec::new()
            }
            Found::InOrder | Found::States(_) | Found::Pairs(_) => known.collect(),
        }
    }
}

/// Rows of a long read: values from memory, and the records that must be read from the state file.
#[derive(Debug)]
pub struct Piece {
    rows: Vec<AnswerRow>,
    /// Rows before this index are complete.
    read: usize,
    keys_only: bool,
    is_for_sorting: bool,
    /// Number of keys that were examined for it.
    pub(crate) examined: usize,
    /// The store's revision when the piece was created.
    pub revision: i64,
}

impl Piece {
    /// The rows that were read.
    pub(crate) fn rows(&self) -> impl Iterator<Item = &KeyValue> {
        self.rows.iter().filter_map(|row| if let AnswerRow::Known(kv) = row { Some(kv) } else { None })
    }

    /// Whether records must be read from the state file.
    pub fn wants_records(&self) -> bool {
        self.rows.iter().any(|row| matches!(row, AnswerRow::Stored(_)))
    }

    /// Reads one more record, which must be unchanged since the piece was created. `false`: all were read.
    pub fn read_next(&mut self, records: &dyn Records) -> Result<bool, RecordsError> {
        while let Some(row) = self.rows.get_mut(self.read) {
            if let AnswerRow::Stored(revision) = *row {
                *row = AnswerRow::Known(stored(records, revision, self.keys_only)?);
                self.read += 1;
                return Ok(true);
            }
            self.read += 1;
        }
        Ok(false)
    }
}

/// A piece under construction, with its limits.
struct PieceBuilder {
    piece: Piece,
    size_bytes: usize,
    rows_max: usize,
    size_bytes_max: usize,
}

impl PieceBuilder {
    fn is_full(&self) -> bool {
        self.piece.rows.len() >= self.rows_max.max(1) || self.size_bytes >= self.size_bytes_max.max(1)
    }

    fn push(&mut self, row: AnswerRow, state: Option<&State>) {
        self.size_bytes += match (&row, state) {
            (AnswerRow::Stored(_), Some(state)) => state.size_bytes as usize,
            (AnswerRow::Known(kv), _) => kv.size_bytes(),
            (AnswerRow::Stored(_), None) => 0,
        };
        self.piece.rows.push(row);
    }
}

impl KeySpace {
    pub(crate) fn range_piece(
        &self,
        leases: &Leases,
        cursor: &mut RangeCursor,
        rows_max: usize,
        size_bytes_max: usize,
    ) -> Result<Piece, RangeError> {
        if !cursor.is_done() {
            if cursor.revision == 0 {
                cursor.revision =
                    if cursor.query.revision > 0 { cursor.query.revision } else { self.revision };
            }
            self.check_revision(cursor.revision)?;
        }
        self.next_piece(leases, cursor, rows_max, size_bytes_max)
    }

    /// Like `range_piece`, for a cursor whose revision is set and can be read.
    pub(crate) fn next_piece(
        &self,
        leases: &Leases,
        cursor: &mut RangeCursor,
        rows_max: usize,
        size_bytes_max: usize,
    ) -> Result<Piece, RangeError> {
        let piece = Piece {
            rows: Vec::new(),
            read: 0,
            keys_only: cursor.query.keys_only,
            is_for_sorting: false,
            examined: 0,
            revision: self.revision,
        };
        let mut taking = PieceBuilder { piece, size_bytes: 0, rows_max, size_bytes_max };
        cursor.arrange();
        match std::mem::replace(&mut cursor.phase, Phase::Done) {
            Phase::Look(rest) => self.look(leases, cursor, &rest, &mut taking)?,
            Phase::Sort | Phase::Give => self.give(leases, cursor, &mut taking)?,
            Phase::Done => {}
        }
        Ok(taking.piece)
    }

    fn look(
        &self,
        leases: &Leases,
        cursor: &mut RangeCursor,
        rest: &KeyRange,
        taking: &mut PieceBuilder,
    ) -> Result<(), RangeError> {
        if let Found::Pairs(_) = cursor.found {
            taking.piece.is_for_sorting = true;
            taking.piece.keys_only = false;
        }
        let keys_only = taking.piece.keys_only;
        let mut keys = self.index.range(rest);
        while let Some(history) = keys.next() {
            if taking.is_full() || taking.piece.examined >= PIECE_KEYS_MAX {
                cursor.phase = Phase::Look(starting_at(rest, Bytes::copy_from_slice(keys.key())));
                return Ok(());
            }
            let only_counts =
                cursor.query.count_only || matches!(cursor.found, Found::InOrder) && cursor.more();
            if only_counts && let Some(passed) = keys.pass_block(cursor.revision) {
                taking.piece.examined += passed.keys;
                cursor.count += passed.live;
                continue;
            }
            taking.piece.examined += 1;
            let Some(state) = history.at(cursor.revision).filter(State::is_live) else { continue };
            cursor.count += 1;
            if cursor.query.count_only || !passes(&cursor.query, &state) {
                continue;
            }
            cursor.passed += 1;
            match &mut cursor.found {
                Found::InOrder if cursor.query.limit > 0 && cursor.passed > cursor.query.limit => {}
                Found::InOrder | Found::Pairs(_) => {
                    taking.push(self.find(leases, keys_only, keys.key(), state)?, Some(&state));
                }
                Found::States(states) => states.push_back((Bytes::copy_from_slice(keys.key()), state)),
            }
        }
        cursor.phase = match cursor.found {
            Found::InOrder => Phase::Done,
            Found::States(_) | Found::Pairs(_) => Phase::Sort,
        };
        Ok(())
    }

    fn give(
        &self,
        leases: &Leases,
        cursor: &mut RangeCursor,
        taking: &mut PieceBuilder,
    ) -> Result<(), RangeError> {
        let keys_only = cursor.query.keys_only;
        while !taking.is_full() {
            match &mut cursor.found {
                Found::InOrder => return Ok(()),
                Found::States(states) => {
                    let Some((key, state)) = states.pop_front() else { return Ok(()) };
                    taking.push(self.find(leases, keys_only, &key, state)?, Some(&state));
                }
                Found::Pairs(pairs) => {
                    let Some(mut kv) = pairs.pop_front() else { return Ok(()) };
                    if keys_only {
                        kv.value = Bytes::new();
                    }
                    taking.push(AnswerRow::Known(kv), None);
                }
            }
        }
        cursor.phase = Phase::Give;
        Ok(())
    }
}

fn starting_at(range: &KeyRange, start: Bytes) -> KeyRange {
    match range {
        KeyRange::Key(_) => KeyRange::Key(start),
        KeyRange::Span { end, .. } => KeyRange::Span { start, end: end.clone() },
        KeyRange::From(_) => KeyRange::From(start),
    }
}
