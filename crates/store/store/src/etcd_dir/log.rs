//! Reads etcd's write-ahead log: the entries that its database lacks, and where the log ends.
//!
//! The log is a sequence of files `SEQUENCE-FIRSTINDEX.wal`. A record is 8 bytes of length, a protobuf message and
//! padding. Its checksum covers the data of all earlier records too. Source: etcd
//! server/storage/wal/{wal,encoder,decoder}.go.
//! Invariants: nothing is written. As in etcd, a torn record at the end is ignored; any other damage is an error. Not
//! here: what the entries mean (requests.rs, members.rs).

use std::{
    fs::File,
    io::{self, Read, Seek, SeekFrom},
    path::{Path, PathBuf},
};

use bytes::Bytes;
use prost::Message as _;
use serde_json::{Value, json};

/// Entries that the database lacks are held in memory. There are many only if the database is an old copy.
const ENTRIES_SIZE_BYTES_MAX: usize = 1 << 30;
const SECTOR_SIZE_BYTES: usize = 512;
/// How many bytes after the last record are remembered, to detect later writes.
const BEHIND_SIZE_BYTES: u64 = 64;

const METADATA: i64 = 1;
const ENTRY: i64 = 2;
const CHECKSUM: i64 = 4;

/// `walpb.Record`.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Record {
    #[prost(int64, tag = "1")]
    pub kind: i64,
    #[prost(uint32, tag = "2")]
    pub checksum: u32,
    #[prost(bytes = "bytes", tag = "3")]
    pub data: Bytes,
}

/// `etcdserverpb.Metadata`: the member that wrote the log.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(super) struct Owner {
    #[prost(uint64, tag = "1")]
    pub member_id: u64,
    #[prost(uint64, tag = "2")]
    pub cluster_id: u64,
}

/// `raftpb.Entry`.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Entry {
    /// 0: a request. Other values: a change of the members.
    #[prost(int32, tag = "1")]
    pub kind: i32,
    #[prost(uint64, tag = "2")]
    pub term: u64,
    #[prost(uint64, tag = "3")]
    pub index: u64,
    #[prost(bytes = "bytes", tag = "4")]
    pub data: Bytes,
}

#[derive(Debug, thiserror::Error)]
pub enum LogError {
    #[error("{path}: {source}")]
    Io {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("{path} is damaged at offset {offset}")]
    Damaged { path: PathBuf, offset: usize },
    #[error("the log lacks entries between {applied}, the last one in the database, and {first}")]
    Gap { applied: u64, first: u64 },
    #[error("the log has more than 1 GiB that the database lacks")]
    TooLong,
}

/// Where the log ends. If these bytes are unchanged, etcd has written nothing since.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct LogEnd {
    file: String,
    offset: u64,
    behind: Vec<u8>,
}

pub(super) struct Log {
    pub owner: Owner,
    /// In ascending order: all changes of members in the files that were read, and requests after `applied`.
    pub entries: Vec<Entry>,
    pub last_index: u64,
    pub end: LogEnd,
}

/// Log files, oldest first.
fn files(dir: &Path) -> Result<Vec<(String, u64)>, LogError> {
    let failed = |source| LogError::Io { path: dir.to_owned(), source };
    let listed = match std::fs::read_dir(dir) {
        Ok(listed) => listed,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(failed(error)),
    };
    let mut files = Vec::new();
    for file in listed {
        let name = file.map_err(failed)?.file_name().to_string_lossy().into_owned();
        let numbers = name.strip_suffix(".wal").and_then(|name| name.split_once('-'));
        let first = numbers.filter(|(sequence, first)| sequence.len() == 16 && first.len() == 16);
        if let Some(first) = first.and_then(|(_, first)| u64::from_str_radix(first, 16).ok()) {
            files.push((name, first));
        }
    }
    files.sort();
    Ok(files)
}

pub(super) fn exists(dir: &Path) -> Result<bool, LogError> {
    Ok(!files(dir)?.is_empty())
}

/// Reads the log, beginning with the file that holds the entry after `applied`. `None` if there is no log.
pub(super) fn read(dir: &Path, applied: u64) -> Result<Option<Log>, LogError> {
    let files = files(dir)?;
    let Some((_, oldest)) = files.first() else { return Ok(None) };
    let from = files.iter().rposition(|(_, first)| *first <= applied + 1);
    let from = from.ok_or(LogError::Gap { applied, first: *oldest })?;
    let mut reader = LogReader { applied, ..LogReader::default() };
    let mut end = LogEnd { file: String::new(), offset: 0, behind: Vec::new() };
    for (number, (name, _)) in files.iter().enumerate().skip(from) {
        let path = dir.join(name);
        let bytes = std::fs::read(&path).map_err(|source| LogError::Io { path: path.clone(), source })?;
        let offset = reader.file(&path, &bytes, number + 1 == files.len())?;
        let behind = bytes[offset..].iter().take(BEHIND_SIZE_BYTES as usize).copied().collect();
        end = LogEnd { file: name.clone(), offset: offset as u64, behind };
    }
    let damaged = || LogError::Damaged { path: dir.join(&files[from].0), offset: 0 };
    let owner = reader.owner.ok_or_else(damaged)?;
    Ok(Some(Log { owner, entries: reader.entries, last_index: reader.last_index, end }))
}

#[derive(Default)]
struct LogReader {
    applied: u64,
    checksum: Option<u32>,
    owner: Option<Owner>,
    entries: Vec<Entry>,
    size_bytes: usize,
    last_index: u64,
}

impl LogReader {
    /// Returns the offset after the last record.
    fn file(&mut self, path: &Path, bytes: &[u8], is_last: bool) -> Result<usize, LogError> {
        let mut offset = 0;
        // etcd allocates files in advance; unused space is zero.
        while let Some(length) = bytes.get(offset..offset + 8).and_then(|length| length.try_into().ok()) {
            let length = i64::from_le_bytes(length);
            if length == 0 {
                break;
            }
            let damaged = || LogError::Damaged { path: path.to_owned(), offset };
            let (size_bytes, padding) = sizes(length);
            let body = offset + 8;
            let Some(end) = body.checked_add(size_bytes + padding).filter(|end| *end <= bytes.len()) else {
                // A torn write.
                return if is_last { Ok(offset) } else { Err(damaged()) };
            };
            match self.record(&bytes[body..body + size_bytes]) {
                Some(record) => self.take(record).ok_or_else(damaged)??,
                None if is_last && is_torn(&bytes[body..end], body) => return Ok(offset),
                None => return Err(damaged()),
            }
            offset = end;
        }
        Ok(offset)
    }

    /// `None` if the bytes are malformed or their checksum is wrong.
    fn record(&mut self, bytes: &[u8]) -> Option<Record> {
        let record = Record::decode(bytes).ok()?;
        if record.kind == CHECKSUM {
            // The first record of a file repeats the last checksum of the previous file.
            let continues = self.checksum.is_none_or(|checksum| checksum == record.checksum);
            return continues.then(|| {
                self.checksum = Some(record.checksum);
                record
            });
        }
        let checksum = crc32c::crc32c_append(self.checksum.unwrap_or(0), &record.data);
        (checksum == record.checksum).then(|| {
            self.checksum = Some(checksum);
            record
        })
    }

    /// `None` if the record contradicts earlier ones.
    fn take(&mut self, record: Record) -> Option<Result<(), LogError>> {
        match record.kind {
            METADATA => {
                let owner = Owner::decode(record.data).ok()?;
                if *self.owner.get_or_insert(owner) != owner {
                    return None;
                }
            }
            ENTRY => {
                let entry = Entry::decode(record.data).ok()?;
                return Some(self.entry(entry));
            }
            // Votes and snapshot positions are not needed.
            _ => {}
        }
        Some(Ok(()))
    }

    fn entry(&mut self, entry: Entry) -> Result<(), LogError> {
        let expected = if self.last_index == 0 { self.applied } else { self.last_index } + 1;
        if entry.index > expected {
            return Err(LogError::Gap { applied: expected - 1, first: entry.index });
        }
        // An entry of a new leader replaces all entries from its index on.
        while let Some(replaced) = self.entries.pop_if(|last| last.index >= entry.index) {
            self.size_bytes -= replaced.data.len();
        }
        self.last_index = entry.index;
        if entry.kind != 0 || entry.index > self.applied {
            self.size_bytes += entry.data.len();
            if self.size_bytes > ENTRIES_SIZE_BYTES_MAX {
                return Err(LogError::TooLong);
            }
            // Copied, so that it does not keep the whole file in memory.
            self.entries.push(Entry { data: Bytes::copy_from_slice(&entry.data), ..entry });
        }
        Ok(())
    }
}

/// Sizes of the message and of its padding. The highest byte holds the padding.
fn sizes(length: i64) -> (usize, usize) {
    let size_bytes = (length & 0x00ff_ffff_ffff_ffff) as usize;
    let padding = if length < 0 { (length >> 56) & 7 } else { 0 };
    (size_bytes, padding as usize)
}

/// Whether one of the record's sectors was never written.
fn is_torn(bytes: &[u8], offset: usize) -> bool {
    let first = (SECTOR_SIZE_BYTES - offset % SECTOR_SIZE_BYTES).min(bytes.len());
    let (first, rest) = bytes.split_at(first);
    std::iter::once(first)
        .chain(rest.chunks(SECTOR_SIZE_BYTES))
        .any(|part| part.iter().all(|byte| *byte == 0))
}

impl LogEnd {
    /// Whether the log in `dir` still ends here. A deleted log counts as unchanged.
    pub(super) fn is_end_of(&self, dir: &Path) -> Result<bool, LogError> {
        let files = files(dir)?;
        let Some((newest, _)) = files.last() else { return Ok(true) };
        if *newest != self.file {
            return Ok(false);
        }
        let path = dir.join(newest);
        let mut behind = Vec::new();
        let read = File::open(&path).and_then(|mut file| {
            file.seek(SeekFrom::Start(self.offset))?;
            file.take(BEHIND_SIZE_BYTES).read_to_end(&mut behind)
        });
        read.map_err(|source| LogError::Io { path, source })?;
        Ok(behind == self.behind)
    }

    pub(super) fn to_json(&self) -> Value {
        json!({ "file": self.file, "offset": self.offset, "behind": self.behind })
    }

    pub(super) fn from_json(value: &Value) -> Option<LogEnd> {
        let behind = value["behind"].as_array()?.iter().map(|byte| u8::try_from(byte.as_u64()?).ok());
        Some(LogEnd {
            file: value["file"].as_str()?.to_owned(),
            offset: value["offset"].as_u64()?,
            behind: behind.collect::<Option<_>>()?,
        })
    }
}
