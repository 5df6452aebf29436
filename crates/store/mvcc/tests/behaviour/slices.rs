//! Work on many keys is done in slices. The tests count slices and the records that each reads.

use crate::script::{parse_range, parse_txn};
use bytes::Bytes;
use mvcc::*;
use std::cell::RefCell;
use std::collections::BTreeSet;

const KEYS: usize = 5_000;
/// 50 records, or 1000 keys.
const SLICE_STEPS: usize = 1_000;

/// Notes the reads of records.
#[derive(Default)]
struct Disk {
    records: MemoryRecords,
    reads: RefCell<BTreeSet<Revision>>,
}

impl Records for Disk {
    fn read(&self, revision: Revision) -> Result<Option<Bytes>, RecordsError> {
        self.reads.borrow_mut().insert(revision);
        self.records.read(revision)
    }

    fn scan(&self, from: Revision, bound: ScanBound) -> Result<Scanned, RecordsError> {
        self.records.scan(from, bound)
    }
}

fn proposal(command: Command) -> Proposal {
    Proposal { id: 1, member: 1, caller: Caller::System, command }
}

fn flush(store: &mut Store, disk: &mut Disk) {
    let last = disk.records.write(store.take_rows());
    store.flushed(last.unwrap());
}

/// Keys from `k0` on with lease 7, written at revision 2, and only on the disk.
fn filled() -> (Store, Disk) {
    let limits = Limits { slice_steps: SLICE_STEPS, event_log_revisions: 0, ..Limits::default() };
    let (mut store, mut disk) = (Store::new(limits), Disk::default());
    let put = |number| {
        Op::Put(Put { key: format!("k{number}").into(), value: "v".into(), lease: 7, ..Put::default() })
    };
    let puts = Txn { compare: Vec::new(), success: (0..KEYS).map(put).collect(), failure: Vec::new() };
    for command in [Command::LeaseGrant(LeaseGrant { id: 7, ttl_s: 60 }), Command::Txn(puts)] {
        store.apply(&disk, 1, &proposal(command)).result.unwrap();
    }
    flush(&mut store, &mut disk);
    (store, disk)
}

#[test]
fn an_entry_about_many_keys_is_applied_in_slices_whose_records_can_be_read_ahead() {
    let delete = |prev_kv| Command::DeleteRange(DeleteRange { range: parse_range("k*"), prev_kv });
    let txn = |text| Command::Txn(parse_txn(text));
    for (command, keys_left, slices_min) in [
        (delete(false), 0, 100),
        (delete(true), 0, 200),
        (Command::LeaseRevoke(LeaseRevoke { id: 7 }), 0, 100),
        (Command::LeaseExpire(LeaseExpire { ids: vec![8, 7, 7], term: 1 }), 0, 100),
        (txn("then { txn then { delete k* prev } }"), 0, 200),
        (txn("if value(k*)=v then { delete k0 }"), KEYS - 1, 100),
        (txn("if version(k*)=1 then { delete k0 }"), KEYS - 1, 5),
        (txn("then { delete k0 ; range k* }"), KEYS - 1, 100),
    ] {
        let ((mut store, disk), proposal) = (filled(), proposal(command));
        let (mut applying, mut slices) = (Applying::new(1, &proposal, true), 1);
        let mut ahead = BTreeSet::from_iter(store.records_for([&proposal.command].into_iter()));
        let applied = loop {
            let applied = store.apply_slice(&disk, &mut applying);
            let reads = disk.reads.take();
            assert!(reads.len() <= 50 && reads.is_subset(&ahead), "slice {slices} of {proposal:?}");
            if let Some(applied) = applied {
                break applied;
            }
            assert_eq!((store.revision(), store.key_count(), store.take_rows()), (2, KEYS, Vec::new()));
            ahead.extend(store.records_for_slice(&applying).into_iter().take(50));
            slices += 1;
        };
        assert!(applied.result.is_ok() && slices >= slices_min, "{slices} slices of {proposal:?}");
        assert_eq!((applied.revision, store.key_count()), (3, keys_left), "{proposal:?}");
    }
}

#[test]
fn compares_in_slices_stay_at_the_revision_of_the_first_one() {
    let ((mut store, disk), txn) = (filled(), parse_txn("if lease(k*)=7 then { get k999 }"));
    let (mut planning, mut overtaken) = (Planning::new(&txn), Planning::new(&txn));
    for planning in [&mut planning, &mut overtaken] {
        assert_eq!(store.plan_read_slice(&disk, planning), Ok(None));
    }
    store.apply(&disk, 1, &proposal(Command::Put(Put { key: "k999".into(), ..Put::default() })));
    let plan =
        std::iter::repeat_with(|| store.plan_read_slice(&disk, &mut planning).unwrap()).flatten().next();
    assert_eq!(plan.map(|plan| (plan.succeeded, plan.revision)), Some((true, 2)));
    store.apply(&disk, 1, &proposal(Command::Compact(Compact { revision: 3 })));
    assert_eq!(store.plan_read_slice(&disk, &mut overtaken), Err(RangeError::Compacted));
}

#[test]
fn a_long_revision_is_read_from_memory_in_slices_until_it_is_only_on_the_disk() {
    let ((mut store, mut disk), all) = (filled(), KeyRange::all());
    store.apply(&disk, 1, &proposal(Command::Put(Put { key: "a".into(), ..Put::default() })));
    store.apply(&disk, 1, &proposal(Command::LeaseRevoke(LeaseRevoke { id: 7 })));
    let bound = EventsBound { revisions_max: 100, size_bytes_max: usize::MAX };
    assert!(store.long_revision(&(3..9)).is_none());
    let Ok(History::Known(short)) = store.history(&all, 3..9, bound) else { panic!("it is in memory") };
    assert_eq!(short.next_revision, 4, "stops before the long one");
    let (mut long, mut slices) = (store.long_revision(&(4..9)).unwrap(), 1);
    let part = loop {
        match store.read_long(&all, long).unwrap() {
            LongHistory::Unfinished(rest) => (long, slices) = (rest, slices + 1),
            LongHistory::Known(part) => break part,
            LongHistory::Stored => panic!("it is in memory"),
        }
    };
    assert_eq!((slices, part.next_revision), (100, 5));
    assert_eq!(part.batches, store.events(&disk, 4, bound).unwrap());
    let begun = store.long_revision(&(4..9)).unwrap();
    flush(&mut store, &mut disk);
    assert!(matches!(store.read_long(&all, begun), Ok(LongHistory::Stored)));
}

#[test]
fn the_quota_counts_the_index_and_the_leases_until_they_are_gone() {
    let (mut store, disk) = filled();
    let grant = |id| Command::LeaseGrant(LeaseGrant { id, ttl_s: 60 });
    store.set_quota_bytes(3 * store.size_bytes_in_use());
    assert!(!store.has_space_for(&grant(1)), "small keys take more memory than their records");
    let other = parse_txn("then { put a 1 }");
    let compact = Command::Compact(Compact { revision: 4 });
    for command in [Command::LeaseRevoke(LeaseRevoke { id: 7 }), Command::Txn(other), compact] {
        store.apply(&disk, 1, &proposal(command)).result.unwrap();
    }
    while store.compact_step(1000) {}
    assert!(store.overhead_bytes() < 200, "one key is left");
    store.set_quota_bytes(100_000);
    let refused = (1..1000).find(|id| {
        store.apply(&disk, 1, &proposal(grant(*id))).result.unwrap();
        !store.has_space_for(&grant(0))
    });
    assert!(refused.is_some_and(|id| id > 300), "{refused:?}");
}

#[test]
fn a_reader_tells_a_long_revision_from_memory_or_from_the_disk() {
    let (mut store, mut disk) = filled();
    store.apply(&disk, 1, &proposal(Command::Put(Put { key: "a".into(), ..Put::default() })));
    store.apply(&disk, 1, &proposal(Command::LeaseRevoke(LeaseRevoke { id: 7 })));
    store.apply(&disk, 1, &proposal(Command::Put(Put { key: "z".into(), ..Put::default() })));
    let range = KeyRange::From("k1".into());
    let bound = EventsBound { revisions_max: 100, size_bytes_max: usize::MAX };
    let whole = store.events(&disk, 4, bound).unwrap().remove(0);

    let in_memory = store.revision_reader(&range, &(4..9)).unwrap();
    flush(&mut store, &mut disk);
    let Ok(History::Stored(before)) = store.history(&range, 3..9, bound) else { panic!("it is flushed") };
    assert!(before.revision_reader(&disk).unwrap().is_none());
    assert_eq!(before.read(&disk).unwrap().next_revision, 4, "stops before the long one");
    let Ok(History::Stored(stored)) = store.history(&range, 4..9, bound) else { panic!("it is flushed") };

    for mut reader in [in_memory, stored.revision_reader(&disk).unwrap().unwrap()] {
        let mut events = Vec::new();
        while !reader.is_done() {
            events.extend(reader.read(&disk).unwrap());
        }
        assert!(events.iter().map(|event| &event.kv).eq(whole.matching(&range).map(|event| &event.kv)));
    }
}
