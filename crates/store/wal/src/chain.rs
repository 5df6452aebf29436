//! The order of the segment files: each header names the segment that it continues.
//!
//! Invariant: the newest segment is the last one of the chain. Files that are not needed (below the purged index, or
//! invalidated by a repair) are left out.
//! Not here: records and damage (recovery.rs).

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;

use crate::api::{Config, OpenError, disk_error};
use crate::disk::{Disk, DiskFile, read_full};
use crate::record::{RecordKind, Seed};
use crate::replay;
use crate::segment::{self, Header, HeaderState, Name, Window};

/// A new segment repeats at most this many records: vote (older builds: twice), commit hint, purge, loss.
const CARRIED_RECORDS_MAX: usize = 5;

/// A segment file found in the directory.
pub(crate) struct SegmentFile {
    pub(crate) sequence: u64,
    pub(crate) path: PathBuf,
    pub(crate) file: Arc<dyn DiskFile>,
    /// `None`: damaged.
    pub(crate) header: Option<Header>,
}

impl SegmentFile {
    pub(crate) fn seed(&self) -> Option<Seed> {
        self.header.as_ref().map(|header| Seed::new(self.sequence, header.salt))
    }
}

/// The segments by sequence, with their headers.
pub(crate) fn find(
    disk: &dyn Disk,
    config: &Config,
    names: &[String],
) -> Result<Vec<SegmentFile>, OpenError> {
    let mut sequences: Vec<u64> = Vec::new();
    for name in names {
        if let Name::Segment(sequence) = Name::parse(name) {
            sequences.push(sequence);
        }
    }
    sequences.sort_unstable();
    sequences.into_iter().map(|sequence| open(disk, config, sequence)).collect()
}

fn open(disk: &dyn Disk, config: &Config, sequence: u64) -> Result<SegmentFile, OpenError> {
    let path = segment::path(&config.dir, sequence);
    let file = disk.open(&path).map_err(disk_error("open", &path))?;
    let mut bytes = [0; segment::HEADER_SIZE_BYTES as usize];
    let size = read_full(&*file, &mut bytes, 0).map_err(disk_error("read", &path))?;
    let header = match Header::decode(bytes.get(..size).unwrap_or_default(), sequence) {
        HeaderState::Valid(header) => Some(header),
        HeaderState::Damaged => None,
        HeaderState::Unsupported(version) => {
            let supported = segment::FORMAT_VERSION;
            return Err(OpenError::UnsupportedVersion { file: path, version, supported });
        }
    };
    let identity = header.as_ref().and_then(Header::identity);
    match (config.identity, identity) {
        (Some(expected), Some(found)) if expected != found => {
            Err(OpenError::WrongIdentity { file: path, expected, found })
        }
        _ => Ok(SegmentFile { sequence, path, file, header }),
    }
}

/// Takes the chain out of `found`, oldest first, starting at the first segment that may be needed. The remaining files
/// are useless.
pub(crate) fn link(found: &mut Vec<SegmentFile>) -> io::Result<Vec<SegmentFile>> {
    let mut chain = Vec::new();
    let mut useless = Vec::new();
    let mut previous_sequence = u64::MAX;
    while let Some(segment) = found.pop() {
        if segment.sequence > previous_sequence {
            useless.push(segment);
            continue;
        }
        // A damaged header does not name the previous segment, so this takes the next older one. Reading stops here in
        // any case.
        previous_sequence = segment.header.as_ref().map_or(u64::MAX, |header| header.previous_sequence);
        chain.push(segment);
    }
    chain.reverse();
    let purged = newest_purge(&chain)?.map(|(purged, _)| purged);
    let begins = |segment: &SegmentFile| {
        let header = segment.header.as_ref();
        header.is_some_and(|header| is_covered(header.first_index, purged))
    };
    let start = chain.iter().rposition(begins).unwrap_or(0);
    useless.extend(chain.drain(..start));
    *found = useless;
    Ok(chain)
}

/// Whether the log needs nothing from before a segment that began at `first_index`.
pub(crate) fn is_covered(first_index: Option<u64>, purged: Option<u64>) -> bool {
    first_index.is_none_or(|first| purged.is_some_and(|purged| first <= purged.saturating_add(1)))
}

/// The last purge according to the newest segment with a valid header.
pub(crate) fn newest_purge(chain: &[SegmentFile]) -> io::Result<Option<(u64, Bytes)>> {
    let newest = chain.iter().rev().find_map(|segment| Some((&segment.file, segment.seed()?)));
    let Some((file, seed)) = newest else { return Ok(None) };
    let mut window = Window::new(&**file)?;
    let mut offset = segment::HEADER_SIZE_BYTES;
    let mut purge = None;
    for _ in 0..CARRIED_RECORDS_MAX {
        let Some((header, payload)) = replay::read(&mut window, seed, offset)? else { break };
        if header.kind == RecordKind::Purge {
            purge = Some((header.index, Bytes::copy_from_slice(payload)));
        }
        offset += header.record_size_bytes();
    }
    Ok(purge)
}
