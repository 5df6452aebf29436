//! Rows, views and formats of a state file on a real disk.

use super::*;
use crate::raft_types::log_id;

fn open(path: &Path) -> StateFile {
    let disk: Arc<dyn Disk> = Arc::new(wal::RealDisk::new());
    StateFile::open(&disk, path, 1 << 20).unwrap()
}

fn record(main: i64, sub: i64, text: &str) -> Row {
    Row::Record(Revision { main, sub }, Bytes::copy_from_slice(text.as_bytes()))
}

fn position(index: u64) -> Position {
    Position { applied: Some(log_id(1, index)), removed: vec![7], ..Position::default() }
}

#[test]
fn whatever_a_damaged_page_contains_the_error_names_the_file() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("state.redb");
    open(&path).write(&[record(2, 0, "a")], &position(5), true).unwrap();
    let whole = std::fs::read(&path).unwrap();
    let disk: Arc<dyn Disk> = Arc::new(wal::RealDisk::new());
    let mut errors = 0;
    for page in 1..whole.len().min(64 * 4096) / 4096 {
        let mut damaged = whole.clone();
        damaged[page * 4096..(page + 1) * 4096].fill(9);
        std::fs::write(&path, damaged).unwrap();
        let read = or_damaged(&path, || StateFile::open(&disk, &path, 1 << 20)?.position());
        if let Err(error) = read {
            assert!(error.to_string().contains("state.redb"), "{error}");
            errors += 1;
        }
    }
    assert!(errors > 0, "no page matters");
}

#[test]
fn rows_come_back_in_revision_order_with_their_position() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("state.redb");
    let file = open(&path);
    assert_eq!(file.position().unwrap(), Position::default());
    let meta = Row::Meta(Bytes::from_static(b"alarm"), Bytes::from_static(b"none"));
    file.write(&[record(2, 0, "a"), record(2, 1, "b"), meta, record(3, 0, "c")], &position(5), false)
        .unwrap();
    file.write(&[Row::DeleteRecord(Revision { main: 2, sub: 0 }), record(4, 0, "d")], &position(6), true)
        .unwrap();
    drop(file);

    let file = Arc::new(open(&path));
    let view = file.view().unwrap();
    assert_eq!(view.position, position(6));
    assert_eq!(view.meta().unwrap(), [(Bytes::from_static(b"alarm"), Bytes::from_static(b"none"))]);
    let records: Vec<_> = view.records().unwrap().map(|row| row.unwrap().1).collect();
    assert_eq!(records, ["b", "c", "d"]);
    assert_eq!(file.read(Revision { main: 3, sub: 0 }).unwrap().unwrap(), "c");
    assert_eq!(file.read(Revision { main: 2, sub: 0 }).unwrap(), None);
    let scan = |rows_max, size_bytes_max| {
        let bound = ScanBound { rows_max, size_bytes_max };
        let scanned = file.scan(Revision { main: 3, sub: 0 }, bound).unwrap();
        (scanned.rows.len(), scanned.is_last)
    };
    assert_eq!(
        [scan(1, 100), scan(9, 1), scan(9, 2), scan(9, 3)],
        [(1, false), (1, false), (2, false), (2, true)]
    );
}

#[test]
fn a_view_does_not_move_while_the_file_goes_on() {
    let directory = tempfile::tempdir().unwrap();
    let file = Arc::new(open(&directory.path().join("s")));
    file.write(&[record(2, 0, "a")], &position(1), false).unwrap();
    let view = file.view().unwrap();
    file.write(&[record(3, 0, "b")], &position(2), true).unwrap();
    assert_eq!(view.records().unwrap().count(), 1);
    assert_eq!(view.position, position(1));
}

#[test]
fn the_first_compressed_record_raises_the_format() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("s");
    let format = |file: &StateFile| meta_row(&path, &file.reader().unwrap(), FORMAT_KEY).unwrap().unwrap()[0];
    let (file, long) = (open(&path), "ab".repeat(1000));
    file.write(&[record(2, 0, &long)], &position(1), true).unwrap();
    file.write(&compress(&[record(3, 0, "short")]), &position(2), true).unwrap();
    assert_eq!(format(&file), 1);
    file.write(&compress(&[record(4, 0, &long)]), &position(3), true).unwrap();
    drop(file);

    let file = open(&path);
    assert_eq!(format(&file), 2);
    let records: Vec<_> = file.view().unwrap().records().unwrap().map(|row| row.unwrap().1).collect();
    assert_eq!(records, [long.as_str(), "short", long.as_str()]);
    assert_eq!(file.read(Revision::new(4, 0)).unwrap().unwrap(), long);
    let scanned = file.scan(Revision::new(4, 0), ScanBound { rows_max: 1, size_bytes_max: 1 }).unwrap();
    assert_eq!(scanned.rows, [(Revision::new(4, 0), Bytes::from(long))]);
}
