//! The redb database of a state file, shared by its writer and all views.
//!
//! Invariants:
//! - redb cannot read from a dropped database, so each view holds it, possibly longer than `StateFile` does.
//! - A member that stops closes the database at once, even if views exist, because the next process may open the file
//!   right after.
//! - A file that was replaced by another is closed when its last view is dropped. This may happen on Raft's thread,
//!   so closing it does not write to the disk.
//!
//! Not here: tables and rows (rows.rs).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use redb::{Database, ReadOnlyTable, ReadableDatabase};

use super::rows::{META, RECORDS};
use crate::environment::Pages;

pub(super) struct OpenDatabase {
    /// Used by the single writer; `None` after closing.
    pub database: Mutex<Option<Database>>,
    pub pages: Pages,
    is_replaced: AtomicBool,
}

/// The last committed transaction at the time of its creation.
pub(super) struct Reader {
    pub records: ReadOnlyTable<u128, &'static [u8]>,
    pub meta: ReadOnlyTable<&'static [u8], &'static [u8]>,
    /// Dropped after the tables.
    _open: Arc<OpenDatabase>,
}

impl OpenDatabase {
    pub(super) fn new(database: Database, pages: Pages) -> Result<(Arc<OpenDatabase>, Reader), redb::Error> {
        let is_replaced = AtomicBool::new(false);
        let open = Arc::new(OpenDatabase { database: Mutex::new(None), pages, is_replaced });
        let reader = Reader::new(&open, &database)?;
        *open.database.lock() = Some(database);
        Ok((open, reader))
    }

    /// Another file has the name now, so closing this one need not write anything.
    pub(super) fn replaced(&self) {
        self.is_replaced.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_replaced(&self) -> bool {
        self.is_replaced.load(Ordering::Relaxed)
    }
}

impl Drop for OpenDatabase {
    fn drop(&mut self) {
        if self.is_replaced() {
            self.pages.cut_off();
        }
    }
}

impl Reader {
    pub(super) fn new(open: &Arc<OpenDatabase>, database: &Database) -> Result<Reader, redb::Error> {
        let transaction = database.begin_read()?;
        let (records, meta) = (transaction.open_table(RECORDS)?, transaction.open_table(META)?);
        Ok(Reader { records, meta, _open: Arc::clone(open) })
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use bytes::Bytes;
    use mvcc::{Revision, Row};
    use wal::Disk;
    use wal::sim_disk::SimDisk;

    use crate::state_file::{Position, StateFile, StateFileError, StateView};

    const ROWS: i64 = 300;

    fn open(disk: &SimDisk) -> StateFile {
        let disk: std::sync::Arc<dyn Disk> = std::sync::Arc::new(disk.clone());
        // A small cache, so that views have to read the file.
        StateFile::open(&disk, Path::new("state.redb"), 64 << 10).unwrap()
    }

    fn fill(file: &StateFile, durable: bool) {
        let record = |main| Row::Record(Revision { main, sub: 0 }, Bytes::from(vec![7; 1_000]));
        let rows: Vec<Row> = (1..=ROWS).map(record).collect();
        file.write(&rows, &Position::default(), durable).unwrap();
    }

    fn count(view: &StateView) -> Result<usize, StateFileError> {
        let mut count = 0;
        for row in view.records()? {
            row?;
            count += 1;
        }
        Ok(count)
    }

    #[test]
    fn only_a_view_of_an_earlier_transaction_pins_pages() {
        let file = open(&SimDisk::new());
        let view = file.view().unwrap();
        assert!(!file.has_pinned_pages());
        fill(&file, false);
        assert!(file.has_pinned_pages());
        drop(view);
        assert!(!file.has_pinned_pages());
    }

    #[test]
    fn a_view_outlives_a_replaced_file_and_closes_it_without_the_disk() {
        let disk = SimDisk::new();
        let file = open(&disk);
        fill(&file, false);
        let view = file.view().unwrap();
        let rows = view.records().unwrap();
        file.replaced();
        drop(file);
        assert_eq!(count(&view).unwrap(), ROWS as usize);
        let before = disk.trace().len();
        drop(view);
        assert_eq!(rows.filter(Result::is_ok).count(), ROWS as usize, "rows hold the database, too");
        assert_eq!(disk.trace().len(), before, "closing wrote to a file without a name");
    }

    #[test]
    fn a_member_that_stops_closes_its_file_although_a_view_is_held() {
        let disk = SimDisk::new();
        let file = open(&disk);
        fill(&file, false);
        let view = file.view().unwrap();
        file.close();
        let next = open(&disk);
        assert!(count(&view).is_err(), "the view reads a file that is another member's now");
        let before = disk.trace().len();
        drop((view, file));
        assert_eq!(disk.trace().len(), before, "the stopped member wrote to the next one's file");
        assert_eq!(count(&next.view().unwrap()).unwrap(), ROWS as usize);
    }
}
