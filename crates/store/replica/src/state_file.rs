//! The state file: a redb database with the records of the key space and a small metadata table; see
//! docs/internals/formats.md (`## State file`).
//!
//! Invariants:
//! - There is one writer, the flusher thread. The snapshot receiver writes a separate file.
//! - The applied log id, the membership and all rows up to that id are in the same transaction. So replay from the
//!   applied index is exact after a crash between any two transactions.
//! - Readers see the last committed transaction through a cached read transaction that is renewed after each commit.
//!
//! Not here: the tables and their rows (rows.rs), creating and compacting a file (new_file.rs), compression
//! (compression.rs), when to flush (flusher.rs), what rows mean (mvcc).

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use mvcc::{Records, RecordsError, Revision, Row, ScanBound, Scanned};
use parking_lot::RwLock;
use redb::{AccessGuard, Database, Durability, ReadableTableMetadata};
use supervise::panic_text;
use wal::Disk;

pub(crate) use self::compression::compress;
use self::compression::decompressed;
use self::new_file::create;
pub(crate) use self::new_file::{NewStateFile, compact};
use self::open_database::{OpenDatabase, Reader};
pub(crate) use self::position::Position;
use self::rows::{
    APPLIED_KEY, CHECKPOINT_KEY, FORMAT_COMPRESSED, FORMAT_KEY, FORMAT_PLAIN, STORE_PREFIX, create_tables,
    record_key, revision, unsealed, write_checkpoint_id, write_position, write_rows,
};
use crate::codec::CodecError;
use crate::environment::{Pages, exists};
use crate::planted::{self, Bug};
use crate::space::FileSystem;

mod compression;
mod new_file;
mod open_database;
mod position;
mod rows;

#[derive(Debug, thiserror::Error)]
pub enum StateFileError {
    #[error("state file {path}: {source}")]
    Database {
        path: PathBuf,
        #[source]
        source: Box<redb::Error>,
    },
    #[error("state file {path}: {source}")]
    Io {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    #[error("state file {path} is closed, the member has stopped")]
    Closed { path: PathBuf },
    #[error("state file {path} has format {found}, this version reads formats up to {FORMAT_COMPRESSED}")]
    Format { path: PathBuf, found: u8 },
    #[error("state file {path} is damaged: {source}")]
    Damaged {
        path: PathBuf,
        #[source]
        source: CodecError,
    },
    #[error("state file {path} is damaged: checksum of row {key:?} does not match")]
    Checksum { path: PathBuf, key: String },
    #[error("state file {path} is damaged: panic while it was read: {reason}")]
    Panic { path: PathBuf, reason: String },
}

impl StateFileError {
    /// Whether the content is at fault, and not a permission, a full disk or an older build.
    #[doc(hidden)]
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Database { source, .. } => match &**source {
                redb::Error::Io(error) => error.kind() == std::io::ErrorKind::InvalidData,
                other => matches!(other, redb::Error::Corrupted(_)),
            },
            Self::Damaged { .. } | Self::Checksum { .. } | Self::Panic { .. } => true,
            Self::Io { .. } | Self::Closed { .. } | Self::Format { .. } => false,
        }
    }
}

/// Reads the file at the start. redb panics at some damaged pages instead of returning an error.
pub(crate) fn or_damaged<T, E: From<StateFileError>>(
    path: &Path,
    read: impl FnOnce() -> Result<T, E>,
) -> Result<T, E> {
    catch_unwind(AssertUnwindSafe(read)).unwrap_or_else(|panic| {
        Err(StateFileError::Panic { path: path.to_owned(), reason: panic_text(&*panic).to_owned() }.into())
    })
}

/// An open state file. Cheap to read from any thread.
pub(crate) struct StateFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    open: Arc<OpenDatabase>,
    reader: RwLock<Option<Arc<Reader>>>,
}

impl StateFile {
    /// Opens or creates the file. `cache_size_bytes` limits redb's page cache, which is otherwise 1 GiB.
    pub(crate) fn open(
        disk: &Arc<dyn Disk>,
        path: &Path,
        cache_size_bytes: usize,
    ) -> Result<StateFile, StateFileError> {
        if !exists(&**disk, path).map_err(|source| io_error(path, source))? {
            create(&**disk, path, cache_size_bytes)?;
        }
        let pages = Pages::new(disk.open(path).map_err(|source| io_error(path, source))?);
        let database = database(path, pages.clone(), cache_size_bytes)?;
        let wrap = |source: redb::Error| database_error(path, source);
        create_tables(&database).map_err(wrap)?;
        let (open, reader) = OpenDatabase::new(database, pages).map_err(wrap)?;
        let format = meta_row(path, &reader, FORMAT_KEY)?;
        match format.as_deref() {
            Some([FORMAT_PLAIN | FORMAT_COMPRESSED]) => Ok(StateFile {
                disk: Arc::clone(disk),
                path: path.to_owned(),
                open,
                reader: RwLock::new(Some(Arc::new(reader))),
            }),
            found => Err(StateFileError::Format {
                path: path.to_owned(),
                found: found.and_then(|bytes| bytes.first()).copied().unwrap_or(0),
            }),
        }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    fn wrap(&self, source: impl Into<redb::Error>) -> StateFileError {
        database_error(&self.path, source)
    }

    /// Writes rows together with their log position. With `durable` it waits for the disk, which also keeps a later
    /// open fast. Otherwise the rows are visible to readers, but a crash may lose them, in whole transactions and the
    /// newest first.
    pub(crate) fn write(
        &self,
        rows: &[Row],
        position: &Position,
        durable: bool,
    ) -> Result<(), StateFileError> {
        self.write_portions([rows], position, durable)
    }

    /// Like `write`, in one transaction, for rows that are made while they are written.
    pub(crate) fn write_portions(
        &self,
        portions: impl IntoIterator<Item = impl AsRef<[Row]>>,
        position: &Position,
        durable: bool,
    ) -> Result<(), StateFileError> {
        let durable = durable && !planted::is(Bug::NeverDurable);
        if planted::is(Bug::PositionAlone) {
            self.commit(durable, |transaction| write_position(transaction, position))?;
        }
        self.commit(durable, |transaction| {
            for rows in portions {
                write_rows(transaction, rows.as_ref())?;
            }
            write_position(transaction, position)
        })
    }

    /// Sets `StateView::checkpoint_id`, and waits for the disk.
    pub(crate) fn name_checkpoint(&self, id: &[u8]) -> Result<(), StateFileError> {
        self.commit(!planted::is(Bug::NeverDurable), |transaction| write_checkpoint_id(transaction, id))
    }

    fn commit(
        &self,
        durable: bool,
        write: impl FnOnce(&redb::WriteTransaction) -> Result<(), redb::Error>,
    ) -> Result<(), StateFileError> {
        let database = self.open.database.lock();
        let database = database.as_ref().ok_or_else(|| self.closed())?;
        let mut transaction = database.begin_write().map_err(|error| self.wrap(error))?;
        let durability = if durable { Durability::Immediate } else { Durability::None };
        transaction.set_durability(durability).expect("no savepoint is ever made");
        transaction.set_quick_repair(durable);
        write(&transaction).map_err(|error| self.wrap(error))?;
        transaction.commit().map_err(|error| self.wrap(error))?;
        let reader = Reader::new(&self.open, database).map_err(|error| self.wrap(error))?;
        *self.reader.write() = Some(Arc::new(reader));
        self.open.pages.sync_portion().map_err(|source| io_error(&self.path, source))
    }

    /// Closes the file when the member stops. Existing views fail from now on.
    pub(crate) fn close(&self) {
        *self.reader.write() = None;
        *self.open.database.lock() = None;
    }

    /// Another file takes this file's name. Existing views still work.
    pub(crate) fn replaced(&self) {
        self.open.replaced();
    }

    pub(crate) fn is_replaced(&self) -> bool {
        self.open.is_replaced()
    }

    /// Whether a reader of an earlier transaction keeps free pages from being reused.
    pub(crate) fn has_pinned_pages(&self) -> bool {
        // This file and the reader of the last transaction hold the other two references.
        Arc::strong_count(&self.open) > 2
    }

    pub(crate) fn position(&self) -> Result<Position, StateFileError> {
        position(&self.path, &*self.reader()?)
    }

    fn reader(&self) -> Result<Arc<Reader>, StateFileError> {
        self.reader.read().clone().ok_or_else(|| self.closed())
    }

    pub(crate) fn pinned(&self) -> Result<PinnedRecords, RecordsError> {
        self.reader().map(PinnedRecords).map_err(unreadable)
    }

    fn closed(&self) -> StateFileError {
        StateFileError::Closed { path: self.path.clone() }
    }

    /// A frozen view, which does not change with later transactions. It pins pages, so drop it soon.
    pub(crate) fn view(&self) -> Result<StateView, StateFileError> {
        let reader = self.reader()?;
        let position = position(&self.path, &reader)?;
        Ok(StateView { path: self.path.clone(), reader, position })
    }

    /// Sets the path of a file that was renamed while open.
    pub(crate) fn renamed(self, path: PathBuf) -> StateFile {
        StateFile { path, ..self }
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.reader.read().is_none()
    }

    /// Verifies all metadata rows. Returns their size.
    pub(crate) fn check_meta(
        &self,
        mut damaged: impl FnMut(String, &StateFileError),
    ) -> Result<u64, StateFileError> {
        let reader = self.reader()?;
        let mut size_bytes = 0;
        for row in reader.meta.range::<&[u8]>(..).map_err(|error| self.wrap(error))? {
            let (key, value) = row.map_err(|error| self.wrap(error))?;
            size_bytes += (key.value().len() + value.value().len()) as u64;
            if let Err(error) = checked(&self.path, key.value(), value.value()) {
                damaged(format!("row {}", String::from_utf8_lossy(key.value())), &error);
            }
        }
        Ok(size_bytes)
    }

    /// Verifies records from the key `from` on, about `size_bytes_max` of them. Returns the next key (`None`: the end)
    /// and what was read.
    pub(crate) fn check_records(
        &self,
        from: u128,
        size_bytes_max: u64,
        mut damaged: impl FnMut(&RecordsError),
    ) -> Result<(Option<u128>, u64), StateFileError> {
        let reader = self.reader()?;
        let mut size_bytes = 0;
        for row in reader.records.range(from..).map_err(|error| self.wrap(error))? {
            let (key, value) = row.map_err(|error| self.wrap(error))?;
            if size_bytes >= size_bytes_max {
                return Ok((Some(key.value()), size_bytes));
            }
            size_bytes += value.value().len() as u64;
            if let Err(error) = mvcc::verify_record(revision(key.value()), RecordInPage::new(value).as_ref())
            {
                damaged(&error);
            }
        }
        Ok((None, size_bytes))
    }

    pub(crate) fn file_system(&self) -> Option<FileSystem> {
        FileSystem::of(&*self.disk, &self.path)
    }

    pub(crate) fn size_on_disk_bytes(&self) -> u64 {
        self.disk.open(&self.path).and_then(|file| file.size_bytes()).unwrap_or(0)
    }
}

/// The whole file at one moment, for a restart, a snapshot or a backup.
#[derive(Clone)]
pub(crate) struct StateView {
    path: PathBuf,
    reader: Arc<Reader>,
    pub position: Position,
}

impl StateView {
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Metadata rows of the key space.
    pub(crate) fn meta(&self) -> Result<Vec<(Bytes, Bytes)>, StateFileError> {
        let wrap = |error: redb::StorageError| database_error(&self.path, error);
        let mut rows = Vec::new();
        for row in self.reader.meta.range::<&[u8]>(STORE_PREFIX..).map_err(wrap)? {
            let (key, value) = row.map_err(wrap)?;
            let Some(name) = key.value().strip_prefix(STORE_PREFIX) else { break };
            rows.push((Bytes::copy_from_slice(name), checked(&self.path, key.value(), value.value())?));
        }
        Ok(rows)
    }

    /// Identifies the checkpoint of the index that was last written for this file.
    pub(crate) fn checkpoint_id(&self) -> Result<Option<Bytes>, StateFileError> {
        meta_row(&self.path, &self.reader, CHECKPOINT_KEY)
    }

    pub(crate) fn record_count(&self) -> Result<u64, StateFileError> {
        self.reader.records.len().map_err(|error| database_error(&self.path, error))
    }

    /// All records in revision order; an unreadable page ends the iteration with the error.
    pub(crate) fn records(
        &self,
    ) -> Result<impl Iterator<Item = Result<(Revision, Bytes), StateFileError>> + use<>, StateFileError> {
        let copied = |(revision, record): (_, RecordInPage)| (revision, record.into_bytes());
        Ok(self.records_in_pages(Revision::default())?.map(move |row| row.map(copied)))
    }

    /// Like `records`, from a revision on, for a caller that copies what it needs.
    pub(crate) fn records_in_pages(
        &self,
        from: Revision,
    ) -> Result<impl Iterator<Item = Result<(Revision, RecordInPage), StateFileError>> + use<>, StateFileError>
    {
        let (path, reader) = (self.path.clone(), Arc::clone(&self.reader));
        let range = reader.records.range(record_key(from)..).map_err(|error| database_error(&path, error))?;
        Ok(range.map(move |row| {
            // The rows may outlive the view, and need an open database.
            let _open = &reader;
            let (key, value) = row.map_err(|error| database_error(&path, error))?;
            Ok((revision(key.value()), RecordInPage::new(value)))
        }))
    }
}

/// A record's bytes, where redb has read them if they are not compressed.
pub(crate) enum RecordInPage {
    Plain(AccessGuard<'static, &'static [u8]>),
    Decompressed(Vec<u8>),
}

impl RecordInPage {
    fn new(stored: AccessGuard<'static, &'static [u8]>) -> RecordInPage {
        decompressed(stored.value()).map_or(RecordInPage::Plain(stored), RecordInPage::Decompressed)
    }

    fn into_bytes(self) -> Bytes {
        match self {
            RecordInPage::Plain(stored) => Bytes::copy_from_slice(stored.value()),
            RecordInPage::Decompressed(record) => record.into(),
        }
    }
}

impl AsRef<[u8]> for RecordInPage {
    fn as_ref(&self) -> &[u8] {
        match self {
            RecordInPage::Plain(stored) => stored.value(),
            RecordInPage::Decompressed(record) => record,
        }
    }
}

impl Records for StateFile {
    fn read(&self, revision: Revision) -> Result<Option<Bytes>, RecordsError> {
        self.pinned()?.read(revision)
    }

    fn scan(&self, from: Revision, bound: ScanBound) -> Result<Scanned, RecordsError> {
        self.pinned()?.scan(from, bound)
    }
}

/// The records at one moment. They pin pages, so drop this soon.
pub(crate) struct PinnedRecords(Arc<Reader>);

impl Records for PinnedRecords {
    fn read(&self, revision: Revision) -> Result<Option<Bytes>, RecordsError> {
        let found = self.0.records.get(record_key(revision)).map_err(unreadable)?;
        Ok(found.map(|stored| RecordInPage::new(stored).into_bytes()))
    }

    fn scan(&self, from: Revision, bound: ScanBound) -> Result<Scanned, RecordsError> {
        let range = self.0.records.range(record_key(from)..).map_err(unreadable)?;
        let mut scanned = Scanned::default();
        scanned.take(
            range.map(|row| {
                let (key, value) = row.map_err(unreadable)?;
                Ok((revision(key.value()), RecordInPage::new(value).into_bytes()))
            }),
            bound,
        )?;
        Ok(scanned)
    }
}

pub(crate) fn unreadable(error: impl std::error::Error + Send + Sync + 'static) -> RecordsError {
    RecordsError::Read(Arc::new(error))
}

fn database(path: &Path, pages: Pages, cache_size_bytes: usize) -> Result<Database, StateFileError> {
    let mut builder = redb::Builder::new();
    builder.set_cache_size(cache_size_bytes);
    builder.create_with_backend(pages).map_err(|error| database_error(path, error))
}

fn io_error(path: &Path, source: std::io::Error) -> StateFileError {
    StateFileError::Io { path: path.to_owned(), source }
}

fn database_error(path: &Path, source: impl Into<redb::Error>) -> StateFileError {
    StateFileError::Database { path: path.to_owned(), source: Box::new(source.into()) }
}

fn position(path: &Path, reader: &Reader) -> Result<Position, StateFileError> {
    let Some(bytes) = meta_row(path, reader, APPLIED_KEY)? else { return Ok(Position::default()) };
    Position::from_bytes(bytes).map_err(|source| StateFileError::Damaged { path: path.to_owned(), source })
}

fn meta_row(path: &Path, reader: &Reader, key: &[u8]) -> Result<Option<Bytes>, StateFileError> {
    let found = reader.meta.get(key).map_err(|error| database_error(path, error))?;
    found.map(|guard| checked(path, key, guard.value())).transpose()
}

fn checked(path: &Path, key: &[u8], stored: &[u8]) -> Result<Bytes, StateFileError> {
    unsealed(key, stored).ok_or_else(|| StateFileError::Checksum {
        path: path.to_owned(),
        key: String::from_utf8_lossy(key).into_owned(),
    })
}

#[cfg(test)]
mod crash_tests;

#[cfg(test)]
mod tests;
