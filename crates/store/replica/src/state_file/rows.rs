//! The two tables of a state file: keys, checksums, and inserting rows.
//!
//! Not here: transactions (state_file.rs).

use std::ops::Bound;

use bytes::{BufMut, Bytes};
use mvcc::{Revision, Row};
use redb::{Database, ReadableDatabase as _, TableDefinition};

use super::Position;
use super::compression::is_compressed;
use crate::planted::{self, Bug};

/// Key: main revision in the high 64 bits, sub revision in the low 64. New records are only appended.
pub(super) const RECORDS: TableDefinition<u128, &[u8]> = TableDefinition::new("records");
/// Keys with the prefix `m/` belong to the key space, `r/` to the replica.
pub(super) const META: TableDefinition<&[u8], &[u8]> = TableDefinition::new("meta");

pub(super) const STORE_PREFIX: &[u8] = b"m/";
pub(super) const FORMAT_KEY: &[u8] = b"r/format";
pub(super) const APPLIED_KEY: &[u8] = b"r/applied";
pub(super) const CHECKPOINT_KEY: &[u8] = b"r/index";
/// A file has this format until it gets a compressed record, so that older builds open it as long as they can.
pub(super) const FORMAT_PLAIN: u8 = 1;
pub(super) const FORMAT_COMPRESSED: u8 = 2;
/// Limit of rows inserted through one cursor. The cursor copies them into one growing buffer. A large buffer was
/// returned to the kernel and zeroed again each time, which took a sixth of all CPU time under load.
const APPEND_ROWS_MAX: usize = 128;
/// Deleted records whose revisions differ by no more than this are removed in one scan.
const NEAR_REVISIONS_MAX: u64 = 4;

pub(super) fn create_tables(database: &Database) -> Result<(), redb::Error> {
    let existing = database.begin_read()?;
    if existing.open_table(RECORDS).is_ok()
        && let Ok(meta) = existing.open_table(META)
        && redb::ReadableTable::get(&meta, FORMAT_KEY)?.is_some()
    {
        return Ok(());
    }
    drop(existing);
    let transaction = database.begin_write()?;
    {
        transaction.open_table(RECORDS)?;
        let mut meta = transaction.open_table(META)?;
        if redb::ReadableTable::get(&meta, FORMAT_KEY)?.is_none() {
            meta.insert(FORMAT_KEY, sealed(FORMAT_KEY, &[FORMAT_PLAIN]).as_slice())?;
        }
    }
    transaction.commit()?;
    Ok(())
}

pub(super) fn write_position(
    transaction: &redb::WriteTransaction,
    position: &Position,
) -> Result<(), redb::Error> {
    let mut meta = transaction.open_table(META)?;
    meta.insert(APPLIED_KEY, sealed(APPLIED_KEY, &position.to_bytes()).as_slice())?;
    Ok(())
}

pub(super) fn write_checkpoint_id(
    transaction: &redb::WriteTransaction,
    id: &[u8],
) -> Result<(), redb::Error> {
    transaction.open_table(META)?.insert(CHECKPOINT_KEY, sealed(CHECKPOINT_KEY, id).as_slice())?;
    Ok(())
}

pub(super) fn write_rows(transaction: &redb::WriteTransaction, rows: &[Row]) -> Result<(), redb::Error> {
    let mut records = transaction.open_table(RECORDS)?;
    let mut meta = transaction.open_table(META)?;
    if rows.iter().any(|row| matches!(row, Row::Record(_, stored) if is_compressed(stored))) {
        meta.insert(FORMAT_KEY, sealed(FORMAT_KEY, &[FORMAT_COMPRESSED]).as_slice())?;
    }
    let mut rest = rows;
    while !rest.is_empty() {
        // Consecutive records are inserted through a cursor at the end of the table, which costs half as much as single
        // inserts.
        let run = rest.iter().take_while(|row| matches!(row, Row::Record(..))).count();
        let (ahead, behind) = rest.split_at(run);
        for chunk in ahead.chunks(APPEND_ROWS_MAX) {
            append_records(&mut records, chunk)?;
        }
        rest = behind;

        if let Some(neighbours @ [_, _, ..]) = rest.chunk_by(are_near_deletions).next() {
            remove_records(&mut records, neighbours)?;
            rest = &rest[neighbours.len()..];
            continue;
        }

        let Some((row, behind)) = rest.split_first() else { break };
        rest = behind;
        match row {
            Row::Record(revision, bytes) => {
                records.insert(record_key(*revision), bytes.as_ref())?;
            }
            Row::DeleteRecord(revision) => {
                records.remove(record_key(*revision))?;
            }
            Row::Meta(key, _) if planted::is(Bug::RevisionLeftOut) && key == "revision" && compacts(rows) => {
            }
            Row::Meta(key, value) => {
                let key = store_key(key);
                meta.insert(key.as_slice(), sealed(&key, value).as_slice())?;
            }
            Row::DeleteMeta(key) => {
                meta.remove(store_key(key).as_slice())?;
            }
        }
    }
    Ok(())
}

fn are_near_deletions(one: &Row, next: &Row) -> bool {
    let (Row::DeleteRecord(one), Row::DeleteRecord(next)) = (one, next) else { return false };
    one < next && next.main.abs_diff(one.main) <= NEAR_REVISIONS_MAX
}

/// Removes ascending records. redb then rewrites each page once, and not once for each of its records.
fn remove_records(
    records: &mut redb::Table<'_, u128, &'static [u8]>,
    rows: &[Row],
) -> Result<(), redb::Error> {
    let keys = rows.iter().filter_map(|row| match row {
        Row::DeleteRecord(revision) => Some(record_key(*revision)),
        Row::Record(..) | Row::Meta(..) | Row::DeleteMeta(_) => None,
    });
    let keys: Vec<u128> = keys.collect();

    if let (Some(&first), Some(&last)) = (keys.first(), keys.last()) {
        records.retain_in(first..=last, |key, _| keys.binary_search(&key).is_err())?;
    }
    Ok(())
}

fn compacts(rows: &[Row]) -> bool {
    rows.iter().any(|row| matches!(row, Row::DeleteRecord(_)))
}

fn append_records(
    records: &mut redb::Table<'_, u128, &'static [u8]>,
    rows: &[Row],
) -> Result<(), redb::Error> {
    if rows.is_empty() {
        return Ok(());
    }
    let mut cursor = records.upper_bound_mut(Bound::<u128>::Unbounded)?;
    for row in rows {
        let Row::Record(revision, bytes) = row else { continue };
        match cursor.insert_before(record_key(*revision), bytes.as_ref()) {
            Ok(()) => {}
            Err(redb::CursorError::UnorderedKey) => {
                panic!("record {revision} leaves the store after a later one: mvcc breaks its order")
            }
            Err(redb::CursorError::Storage(error)) => return Err(error.into()),
            Err(error) => return Err(redb::Error::Corrupted(error.to_string())),
        }
    }
    cursor.close()?;
    Ok(())
}

fn store_key(name: &[u8]) -> Vec<u8> {
    [STORE_PREFIX, name].concat()
}

pub(super) fn record_key(revision: Revision) -> u128 {
    let main = u128::try_from(revision.main).unwrap_or(0);
    let sub = u128::try_from(revision.sub).unwrap_or(0);
    main << 64 | sub
}

pub(super) fn revision(key: u128) -> Revision {
    let part = |bits: u128| i64::try_from(bits & u128::from(u64::MAX)).unwrap_or(i64::MAX);
    Revision { main: part(key >> 64), sub: part(key) }
}

/// A metadata row: CRC-32C over key and value, then the value. redb does not detect flipped bits.
fn sealed(key: &[u8], value: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(value.len() + 4);
    out.put_u32_le(crc32c::crc32c_append(crc32c::crc32c(key), value));
    out.put_slice(value);
    out
}

pub(super) fn unsealed(key: &[u8], stored: &[u8]) -> Option<Bytes> {
    let (sum, value) = stored.split_first_chunk::<4>()?;
    (u32::from_le_bytes(*sum) == crc32c::crc32c_append(crc32c::crc32c(key), value))
        .then(|| Bytes::copy_from_slice(value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flipped_bit_in_a_metadata_row_is_noticed() {
        let mut stored = sealed(b"k", b"value");
        assert_eq!(unsealed(b"k", &stored).unwrap(), "value");
        assert_eq!(unsealed(b"other", &stored), None);
        stored[6] ^= 1;
        assert_eq!(unsealed(b"k", &stored), None);
    }
}
