//! The states of a block, as rows of equal size. Each number takes as many bytes as the largest one of its column.
//!
//! Invariants: a row is found by its position alone. A number that does not fit makes all rows wider. Rows are added at
//! the end and removed from the front in constant time on average, because one key can have millions.
//! Not here: which key a row belongs to (block.rs).

use super::State;
use crate::keys::Revision;

const COLUMNS: usize = 6;
const MAIN: usize = 0;
const SUB: usize = 1;
const CREATE_REVISION: usize = 2;
const VERSION: usize = 3;
const SIZE: usize = 4;
const CHECKSUM: usize = 5;

/// Numbers are read and written as eight bytes, so that many follow the last row.
const PADDING: usize = 8;

/// The largest number of each width. With 16 entries, an index needs no check.
const LARGEST: [u64; 16] = {
    let (mut largest, mut width) = ([u64::MAX; 16], 0);
    while width < 8 {
        largest[width] = (1 << (8 * width)) - 1;
        width += 1;
    }
    largest
};

type Row = [u64; COLUMNS];

#[derive(Default)]
pub(super) struct States {
    bytes: Vec<u8>,
    /// Bytes at the front whose rows were removed.
    removed: usize,
    len: usize,
    /// Where each column begins in a row, and the size of a row.
    offsets: [u8; COLUMNS + 1],
}

impl States {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    #[inline(always)]
    pub(super) fn main(&self, at: usize) -> i64 {
        self.number(self.bytes_from(at), MAIN).cast_signed()
    }

    #[inline(always)]
    pub(super) fn get(&self, at: usize) -> (State, u32) {
        let row = self.bytes_from(at);
        let state = State {
            revision: Revision::new(
                self.number(row, MAIN).cast_signed(),
                self.number(row, SUB).cast_signed(),
            ),
            create_revision: self.number(row, CREATE_REVISION).cast_signed(),
            version: self.number(row, VERSION).cast_signed(),
            size_bytes: self.number(row, SIZE) as u32,
        };
        (state, self.number(row, CHECKSUM) as u32)
    }

    pub(super) fn insert(&mut self, at: usize, state: State, checksum: u32) {
        let mut row = [0; COLUMNS];
        row[MAIN] = state.revision.main.cast_unsigned();
        row[SUB] = state.revision.sub.cast_unsigned();
        row[CREATE_REVISION] = state.create_revision.cast_unsigned();
        row[VERSION] = state.version.cast_unsigned();
        row[SIZE] = u64::from(state.size_bytes);
        row[CHECKSUM] = u64::from(checksum);
        if (0..COLUMNS).any(|column| row[column] > self.largest(column)) {
            self.widen(&row);
        }
        self.insert_row(at, &row);
    }

    pub(super) fn remove_first(&mut self, count: usize) {
        self.removed += count * self.row_size();
        self.len -= count;
        if self.removed > self.bytes.len() / 4 {
            *self = self.fitted();
        }
    }

    /// A copy without spare capacity.
    pub(super) fn fitted(&self) -> States {
        States { bytes: self.bytes[self.removed..].to_vec(), removed: 0, ..*self }
    }

    /// Keeps the capacity.
    pub(super) fn clear(&mut self) {
        self.bytes.clear();
        (self.removed, self.len, self.offsets) = Default::default();
    }

    #[cfg(test)]
    pub(super) fn capacity_bytes(&self) -> usize {
        self.bytes.capacity()
    }

    #[inline]
    fn row_size(&self) -> usize {
        usize::from(self.offsets[COLUMNS])
    }

    /// The largest number that fits into the column.
    #[inline(always)]
    fn largest(&self, column: usize) -> u64 {
        LARGEST[usize::from(self.offsets[column + 1] - self.offsets[column]) % LARGEST.len()]
    }

    #[inline(always)]
    fn bytes_from(&self, at: usize) -> &[u8] {
        debug_assert!(at < self.len);
        &self.bytes[self.removed + at * self.row_size()..]
    }

    /// The padding ensures eight bytes. Without a panic here, the compiler leaves out what a caller ignores.
    #[inline(always)]
    fn number(&self, row: &[u8], column: usize) -> u64 {
        let offset = usize::from(self.offsets[column]);
        let eight = row.get(offset..offset + 8).and_then(<[u8]>::first_chunk);
        eight.map_or(0, |eight| u64::from_le_bytes(*eight)) & self.largest(column)
    }

    fn insert_row(&mut self, at: usize, row: &Row) {
        let mut packed = [0; 8 * COLUMNS];
        for (number, offset) in row.iter().zip(self.offsets) {
            packed[usize::from(offset)..][..8].copy_from_slice(&number.to_le_bytes());
        }
        if self.bytes.is_empty() {
            self.bytes.resize(PADDING, 0);
        }
        let offset = self.removed + at * self.row_size();
        let packed = &packed[..self.row_size()];
        replace(&mut self.bytes, offset..offset, packed);
        self.len += 1;
    }

    fn widen(&mut self, row: &Row) {
        let mut wider = States::default();
        for (column, number) in row.iter().enumerate() {
            let bits = u64::BITS - (number | self.largest(column)).leading_zeros();
            wider.offsets[column + 1] = wider.offsets[column] + bits.div_ceil(8) as u8;
        }
        if self.len > 0 {
            wider.bytes.reserve_exact(self.bytes.capacity().max((self.len + 1) * wider.row_size() + PADDING));
            for at in 0..self.len {
                wider.insert_row(at, &std::array::from_fn(|column| self.number(self.bytes_from(at), column)));
            }
            (self.bytes, self.removed) = (wider.bytes, 0);
        }
        self.offsets = wider.offsets;
    }
}

/// Replaces a part by at least as many bytes. The capacity grows by an eighth: doubling would waste memory.
pub(super) fn replace(bytes: &mut Vec<u8>, part: std::ops::Range<usize>, with: &[u8]) {
    let (len, more) = (bytes.len(), with.len() - part.len());
    if len + more > bytes.capacity() {
        bytes.reserve_exact(more + len / 8);
    }
    bytes.resize(len + more, 0);
    bytes.copy_within(part.end..len, part.end + more);
    bytes[part.start..][..with.len()].copy_from_slice(with);
}
