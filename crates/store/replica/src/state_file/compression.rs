//! Compresses single records for the state file; see docs/internals/formats.md (`## State file`).
//!
//! A record is too short to compress well alone, so LZ4 starts from a dictionary with the text that Kubernetes' most
//! frequent objects have in common. Invariants: the dictionary is part of the format and never changes. Nothing outside
//! of the state file sees a compressed record.
//! Not here: finding damage. A record has its own checksum, which every reader verifies.

use bytes::Bytes;
use lz4_flex::block::{compress_into_with_dict, decompress_into_with_dict, get_maximum_output_size};
use mvcc::Row;

const DICTIONARY: &[u8] = include_bytes!("dictionary.txt");
/// Follows the size, in the place where a plain record has its format.
const MARK: u8 = 0x80;
const HEADER_SIZE_BYTES: usize = 5;
/// A shorter record saves less than the attempt costs.
const RECORD_SIZE_BYTES_MIN: usize = 512;
/// One byte of LZ4 stands for at most so many.
const RATIO_MAX: usize = 255;

/// The rows, with each record compressed if that saves an eighth of it.
pub(crate) fn compress(rows: &[Row]) -> Vec<Row> {
    let mut buffer = Vec::new();
    let stored = |row: &Row| match row {
        Row::Record(revision, record) => {
            Row::Record(*revision, compressed(record, &mut buffer).unwrap_or_else(|| record.clone()))
        }
        Row::DeleteRecord(_) | Row::Meta(..) | Row::DeleteMeta(_) => row.clone(),
    };
    rows.iter().map(stored).collect()
}

fn compressed(record: &[u8], buffer: &mut Vec<u8>) -> Option<Bytes> {
    if record.len() < RECORD_SIZE_BYTES_MIN {
        return None;
    }
    let size = u32::try_from(record.len()).ok()?.to_le_bytes();
    buffer.resize(buffer.len().max(get_maximum_output_size(record.len())), 0);
    let block_size = compress_into_with_dict(record, buffer, DICTIONARY).ok()?;
    let saves = HEADER_SIZE_BYTES + block_size <= record.len() - record.len() / 8;
    saves.then(|| [&size[..], &[MARK], &buffer[..block_size]].concat().into())
}

pub(super) fn is_compressed(stored: &[u8]) -> bool {
    stored.get(HEADER_SIZE_BYTES - 1) == Some(&MARK)
}

/// `None` if the record is plain, or so damaged that it cannot be decompressed. Then its reader verifies `stored`.
pub(super) fn decompressed(stored: &[u8]) -> Option<Vec<u8>> {
    let (&[size @ .., MARK], block) = stored.split_first_chunk::<HEADER_SIZE_BYTES>()? else { return None };
    let size =
        usize::try_from(u32::from_le_bytes(size)).ok().filter(|size| size / RATIO_MAX <= block.len())?;
    let mut record = vec![0; size];
    (decompress_into_with_dict(block, &mut record, DICTIONARY).ok()? == size).then_some(record)
}

#[cfg(test)]
mod tests {
    use mvcc::{KeyValue, Revision, SavedRecord};
    use rand::{RngCore, SeedableRng};

    use super::*;

    const REVISION: Revision = Revision::new(2, 0);

    fn plain_and_stored(value: Vec<u8>) -> (Bytes, Bytes) {
        let kv = KeyValue { key: "k".into(), value: value.into(), version: 1, ..KeyValue::default() };
        let rows = [SavedRecord { revision: REVISION, is_delete: false, kv }.to_row()];
        match (&rows[0], &compress(&rows)[0]) {
            (Row::Record(_, plain), Row::Record(_, stored)) => (plain.clone(), stored.clone()),
            other => panic!("not records: {other:?}"),
        }
    }

    #[test]
    fn the_format_is_pinned() {
        assert_eq!((DICTIONARY.len(), crc32c::crc32c(DICTIONARY)), (6667, 0x200d_8011));
        // 13 bytes from 6667 before the start, then one literal.
        let stored = b"\x0e\x00\x00\x00\x80\x09\x0b\x1a\x10!";
        assert_eq!(decompressed(stored).unwrap(), b"/registry/end!");
    }

    #[test]
    fn only_records_that_get_smaller_are_compressed() {
        let mut random = vec![0; 4096];
        rand::rngs::StdRng::seed_from_u64(1).fill_bytes(&mut random);
        for value in [vec![7; 400], random] {
            let (plain, stored) = plain_and_stored(value);
            assert_eq!((&stored, decompressed(&stored)), (&plain, None));
        }
        for value in [vec![7; 500], vec![0; 2 << 20], DICTIONARY.to_vec()] {
            let (plain, stored) = plain_and_stored(value);
            assert!(is_compressed(&stored) && stored.len() < plain.len() / 4, "{}", stored.len());
            assert_eq!(decompressed(&stored).unwrap(), plain);
        }
    }

    #[test]
    fn no_flipped_bit_gives_another_valid_record() {
        let (plain, stored) = plain_and_stored(DICTIONARY[2000..4000].to_vec());
        for bit in 0..stored.len() * 8 {
            let mut damaged = stored.to_vec();
            damaged[bit / 8] ^= 1 << (bit % 8);
            let read = decompressed(&damaged).unwrap_or(damaged);
            assert!(read == plain || mvcc::verify_record(REVISION, &read).is_err(), "bit {bit}");
        }
    }
}
