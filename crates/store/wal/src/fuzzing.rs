//! Decoders of this crate for fuzz targets; only tests/store/fuzz uses them.
//!
//! A decoder returns the encoding of its result, or `None` if it refused the input.

use crate::damage::LossNote;
use crate::record;
use crate::segment::{HEADER_SIZE_BYTES, Header, HeaderState};

/// The header of the first segment.
pub fn header(bytes: &[u8]) -> Option<Vec<u8>> {
    match Header::decode(bytes, 1) {
        HeaderState::Valid(header) => header.encode().ok(),
        HeaderState::Damaged | HeaderState::Unsupported(_) => None,
    }
}

/// The note about lost data; it accepts every input.
pub fn note(bytes: &[u8]) -> Option<Vec<u8>> {
    Some(LossNote::decode(bytes).encode().to_vec())
}

pub fn sample_note() -> Vec<u8> {
    let file_name = "wal-0000000000000001".to_owned();
    LossNote { file_name, offset: 128, last_good_index: 4, acknowledged_index: 9 }.encode().to_vec()
}

/// Corrects the checksums of a segment's file, so that the fuzzer reaches the code after them.
pub fn repair_segment(file: &mut [u8]) {
    let Some((header, records)) = file.split_at_mut_checked(HEADER_SIZE_BYTES as usize) else { return };
    let body_size = u32::from_le_bytes([header[8], header[9], header[10], header[11]]) as usize;
    if let Some(body) = header.get(16..16usize.saturating_add(body_size)) {
        let checksum = crc32c::crc32c_append(crc32c::crc32c(&header[..12]), body);
        header[12..16].copy_from_slice(&checksum.to_le_bytes());
    }
    let HeaderState::Valid(header) = Header::decode(header, 1) else { return };
    record::repair(records, HEADER_SIZE_BYTES, record::Seed::new(header.sequence, header.salt));
}
