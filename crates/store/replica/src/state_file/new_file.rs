//! Creates files that get their final name only when they are complete: the first state file, and one filled from a
//! snapshot or from the current file. Also compacts a closed file.

use std::path::{Path, PathBuf};

use mvcc::Row;
use redb::{Database, Durability};
use wal::Disk;

use super::rows::{create_tables, write_position, write_rows};
use super::{Position, StateFileError, database, database_error, io_error};
use crate::environment::{Pages, remove};
use crate::planted::{self, Bug};

const COMPACT_CACHE_SIZE_BYTES: usize = 64 << 20;

/// A state file that is being filled under a temporary name.
pub(crate) struct NewStateFile {
    path: PathBuf,
    database: Database,
    pages: Pages,
    records: Vec<Row>,
}

impl NewStateFile {
    /// Replaces whatever is at `path`.
    pub(crate) fn create(
        disk: &dyn Disk,
        path: &Path,
        cache_size_bytes: usize,
    ) -> Result<NewStateFile, StateFileError> {
        let file = remove(disk, path).and_then(|()| disk.create(path));
        let pages = Pages::new(file.map_err(|source| io_error(path, source))?);
        NewStateFile::with_pages(path, pages, cache_size_bytes)
    }

    fn with_pages(
        path: &Path,
        pages: Pages,
        cache_size_bytes: usize,
    ) -> Result<NewStateFile, StateFileError> {
        let database = database(path, pages.clone(), cache_size_bytes)?;
        create_tables(&database).map_err(|error| database_error(path, error))?;
        Ok(NewStateFile { path: path.to_owned(), database, pages, records: Vec::new() })
    }

    /// Rows must come in the order of a view.
    pub(crate) fn add(&mut self, rows: Vec<Row>) -> Result<(), StateFileError> {
        self.records = rows;
        self.commit(None)
    }

    /// Fsyncs the file. After this it may get its final name.
    pub(crate) fn finish(mut self, position: &Position) -> Result<(), StateFileError> {
        self.commit(Some(position))
    }

    fn commit(&mut self, position: Option<&Position>) -> Result<(), StateFileError> {
        let path = self.path.clone();
        let wrap =
            |source: redb::Error| StateFileError::Database { path: path.clone(), source: Box::new(source) };
        let mut transaction = self.database.begin_write().map_err(|error| wrap(error.into()))?;
        let durability = if position.is_some() { Durability::Immediate } else { Durability::None };
        transaction.set_durability(durability).expect("no savepoint is ever made");
        transaction.set_quick_repair(position.is_some());
        write_rows(&transaction, &std::mem::take(&mut self.records)).map_err(wrap)?;
        if let Some(position) = position {
            write_position(&transaction, position).map_err(wrap)?;
        }
        transaction.commit().map_err(|error| wrap(error.into()))?;
        self.pages.sync_portion().map_err(|source| io_error(&path, source))
    }
}

/// redb refuses a file whose creation was interrupted by a crash, so the file is named when it is complete.
pub(super) fn create(disk: &dyn Disk, path: &Path, cache_size_bytes: usize) -> Result<(), StateFileError> {
    if planted::is(Bug::StateNamedFirst) {
        NewStateFile::create(disk, path, cache_size_bytes)?.finish(&Position::default())?;
        let synced = disk.sync_directory(path.parent().unwrap_or(path));
        return synced.map_err(|source| io_error(path, source));
    }
    let mut unfinished = path.as_os_str().to_owned();
    unfinished.push(".new");
    let unfinished = PathBuf::from(unfinished);
    let file = remove(disk, &unfinished).and_then(|()| disk.create(&unfinished));
    let file = file.map_err(|source| io_error(&unfinished, source))?;
    let pages = Pages::unsynced(file.clone());
    NewStateFile::with_pages(&unfinished, pages, cache_size_bytes)?.finish(&Position::default())?;
    file.sync_data()
        .and_then(|()| disk.rename(&unfinished, path))
        .and_then(|()| disk.sync_directory(path.parent().unwrap_or(path)))
        .map_err(|source| io_error(path, source))
}

/// Moves pages to the front and truncates the file, until it does not get smaller.
pub(crate) fn compact(disk: &dyn Disk, path: &Path) -> Result<(), StateFileError> {
    let pages = Pages::new(disk.open(path).map_err(|source| io_error(path, source))?);
    let mut database = database(path, pages, COMPACT_CACHE_SIZE_BYTES)?;
    while database.compact().map_err(|error| database_error(path, error))? {}
    drop(database);
    if planted::is(Bug::DefragmentedNotSynced) {
        return replace_by_copy(disk, path).map_err(|source| io_error(path, source));
    }
    Ok(())
}

/// For a planted bug: a copy gets the file's name before its content is on disk.
fn replace_by_copy(disk: &dyn Disk, path: &Path) -> std::io::Result<()> {
    let old = disk.open(path)?;
    let mut bytes = vec![0; usize::try_from(old.size_bytes()?).unwrap_or(0)];
    let read = old.read_at(&mut bytes, 0)?;
    let mut copied = path.as_os_str().to_owned();
    copied.push(".copy");
    let copied = PathBuf::from(copied);
    let written = disk.create(&copied)?.write_at(&bytes, 0)?;
    if read < bytes.len() || written < bytes.len() {
        return Err(std::io::ErrorKind::UnexpectedEof.into());
    }
    disk.rename(&copied, path)?;
    disk.sync_directory(path.parent().unwrap_or(path))
}
