//! Finds out from the index how much memory a read will take, so that a member can refuse it before it reads records.
//!
//! Invariants: a call examines a limited number of keys. The result is an upper bound if nothing is written between
//! the first call and the read.
//! Not here: the read (pieces.rs).

use crate::command::{RangeQuery, SortOrder, SortTarget};
use crate::index::State;
use crate::pieces::sorted_rows_max;
use crate::range::passes;
use crate::record::HEADER_SIZE_BYTES;
use crate::store::Store;
use bytes::Bytes;

/// Memory of a row that waits to be sorted, in addition to its key or record.
const SORTED_ROW_BYTES: usize = 160;

/// The size of a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadSize {
    /// Rows of the answer, and the size of their records; without values if the read asks for keys only.
    pub rows: usize,
    pub size_bytes: usize,
    /// Memory for the rows that are sorted.
    pub sorting_bytes: usize,
}

/// The measurement of one read between two calls.
#[derive(Debug, Default)]
pub struct Measuring {
    resume: Option<Bytes>,
    rows: usize,
    answered: Sum,
    sorted: Sum,
}

#[derive(Debug, Default)]
struct Sum {
    total: usize,
    largest: usize,
}

impl Sum {
    fn add(&mut self, size_bytes: usize) {
        self.total += size_bytes;
        self.largest = self.largest.max(size_bytes);
    }

    /// An upper bound for any `count` of the rows.
    fn of(&self, count: usize) -> usize {
        self.total.min(self.largest.saturating_mul(count))
    }
}

impl Store {
    /// One slice of a measurement; `None`: there are more.
    pub fn measure(&self, query: &RangeQuery, measuring: &mut Measuring) -> Option<ReadSize> {
        if query.count_only {
            return Some(ReadSize::default());
        }
        let at = if query.revision > 0 { query.revision } else { self.space.revision };
        let limit = query.rows_max();
        let sort = query.sort.filter(|sort| *sort != (SortTarget::Key, SortOrder::Ascend));
        let (from, mut slice) = (measuring.resume.take(), self.slice());
        let mut keys = self.space.index.rest(&query.range, from.as_deref());
        while let Some(history) = keys.next() {
            if sort.is_none() && measuring.rows == limit {
                break;
            }
            if !slice.key() {
                measuring.resume = Some(Bytes::copy_from_slice(keys.key()));
                return None;
            }
            let found = history.at(at).filter(State::is_live).filter(|state| passes(query, state));
            let Some(record_bytes) = found.map(|state| state.size_bytes as usize) else { continue };
            measuring.rows += 1;
            measuring.answered.add(if query.keys_only {
                HEADER_SIZE_BYTES + keys.key().len()
            } else {
                record_bytes
            });
            match sort {
                Some((SortTarget::Value, _)) => measuring.sorted.add(SORTED_ROW_BYTES + record_bytes),
                Some(_) => measuring.sorted.add(SORTED_ROW_BYTES + keys.key().len()),
                None => {}
            }
        }
        Some(ReadSize {
            rows: measuring.rows.min(limit),
            size_bytes: measuring.answered.of(limit),
            sorting_bytes: measuring.sorted.of(sorted_rows_max(limit)),
        })
    }
}
