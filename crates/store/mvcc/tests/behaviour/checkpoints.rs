//! Checkpoints of the index: what a start reads with one, when one is due, and which are refused.
//!
//! Not here: that a store from a checkpoint behaves like any other, on every schedule (properties.rs).

use crate::script::Machine;
use bytes::Bytes;
use mvcc::*;

fn checkpoint(machine: &mut Machine, work_max: usize) -> Vec<Vec<u8>> {
    machine.store.begin_checkpoint();
    let mut slices = Vec::new();
    loop {
        let CheckpointSlice { bytes, is_last } = machine.store.checkpoint_slice(work_max).unwrap();
        slices.push(bytes);
        if is_last {
            return slices;
        }
    }
}

/// Also returns the revision from which records were read.
fn restore(machine: &mut Machine, checkpoint: &[u8]) -> Result<(Store, i64), CheckpointError> {
    machine.disk.write(machine.store.take_rows());
    let MemoryRecords { records, meta } = &machine.disk;
    let (meta, bytes, mut first) = (meta.clone().into_iter().map(Ok), Bytes::copy_from_slice(checkpoint), 0);
    let newer = |from: Revision| {
        first = from.main;
        Ok(records.range(from..).map(|(revision, bytes)| Ok((*revision, bytes))))
    };
    let store = Store::restore_from_checkpoint(Limits::default(), meta, bytes, newer, records.len() as u64)?;
    Ok((store, first))
}

/// A lease, a deletion, and a compaction that has collected its garbage.
fn sample() -> Machine {
    let mut machine = Machine::quiet();
    machine.run(
        "grant 7 ttl=60   -> lease 7 ttl 60
         put a 1          -> revision 2
         put ab 1 lease=7 -> revision 3
         put a 2          -> revision 4",
    );
    apply(
        &mut machine,
        Command::DeleteRange(DeleteRange { range: KeyRange::Key("a".into()), prev_kv: false }),
    );
    apply(&mut machine, Command::Compact(Compact { revision: 4 }));
    machine.store.compact_step(100);
    machine
}

fn apply(machine: &mut Machine, command: Command) {
    let proposal = Proposal { id: 1, member: 1, caller: Caller::System, command };
    machine.store.apply(&machine.disk, 1, &proposal).result.unwrap();
}

fn put(machine: &mut Machine, key: &str) {
    apply(machine, Command::Put(Put { key: key.to_owned().into(), ..Put::default() }));
}

#[test]
fn a_checkpoint_keeps_these_bytes() {
    let bytes = checkpoint(&mut sample(), 100).concat();
    let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(
        hex,
        "010a0801\
         010001610800040434a0cd8d7c\
         020a0000003390a0c8ef03\
         010101620600060235a8f595b907\
         030261620e\
         040400\
         00"
    );
}

#[test]
fn a_start_reads_only_newer_records_and_finishes_the_compaction() {
    let mut machine = sample();
    let bytes = checkpoint(&mut machine, 1).concat();
    put(&mut machine, "c");
    let (mut store, first) = restore(&mut machine, &bytes).unwrap();
    assert_eq!((first, store.state_hash()), (6, machine.store.state_hash()));
    assert_eq!(store.lease(7).unwrap().keys, ["ab"]);
    while store.compact_step(1) {}
    assert_eq!(store.take_rows()[0], Row::DeleteRecord(Revision::new(2, 0)));
}

#[test]
fn a_deletion_that_a_later_compaction_removed_brings_no_key_back() {
    let mut machine = sample();
    let bytes = checkpoint(&mut machine, 100).concat();
    apply(&mut machine, Command::DeleteRange(DeleteRange { range: KeyRange::all(), prev_kv: false }));
    put(&mut machine, "c");
    apply(&mut machine, Command::Compact(Compact { revision: 7 }));
    assert!(!machine.store.has_checkpoint());
    while machine.store.compact_step(100) {}
    let error = restore(&mut machine, &bytes).err().unwrap();
    assert_eq!(error.to_string(), "its revision 5 is below the compaction at 7");
}

#[test]
fn a_checkpoint_of_other_records_is_refused() {
    let mut machine = sample();
    let bytes = checkpoint(&mut machine, 100).concat();
    assert!(matches!(restore(&mut Machine::quiet(), &bytes), Err(CheckpointError::Mismatch)));
    machine.disk.records.insert(Revision::new(1, 0), Bytes::new());
    assert!(matches!(restore(&mut machine, &bytes), Err(CheckpointError::Mismatch)));
}

#[test]
fn a_cut_checkpoint_is_refused_and_a_changed_one_causes_no_panic() {
    let mut machine = sample();
    let bytes = checkpoint(&mut machine, 100).concat();
    for at in 0..bytes.len() {
        assert!(restore(&mut machine, &bytes[..at]).is_err(), "cut at {at}");
        for bit in 0..8 {
            let mut changed = bytes.clone();
            changed[at] ^= 1 << bit;
            drop(restore(&mut machine, &changed));
        }
    }
}

#[test]
fn a_key_with_many_states_is_written_in_slices() {
    let mut machine = Machine::quiet();
    (0..1000).for_each(|number| put(&mut machine, if number % 10 == 0 { "a" } else { "b" }));
    let slices = checkpoint(&mut machine, 10);
    assert!(slices.iter().all(|slice| slice.len() < 200));
    let (store, _) = restore(&mut machine, &slices.concat()).unwrap();
    assert_eq!(store.hash_kv(&machine.disk, 500), machine.store.hash_kv(&machine.disk, 500));
    assert_eq!(store.overhead_bytes(), machine.store.overhead_bytes());
}

#[test]
fn a_checkpoint_is_due_in_a_large_store_after_many_changes_or_a_compaction() {
    const TEN_RECORDS: u64 = 10 * 1024;
    let mut machine = Machine::quiet();
    for _ in 0..2 {
        (0..9).for_each(|_| put(&mut machine, "a"));
        assert!(!machine.store.is_checkpoint_due(TEN_RECORDS));
        put(&mut machine, "a");
        assert!(machine.store.is_checkpoint_due(TEN_RECORDS));
        checkpoint(&mut machine, 100);
    }
    apply(&mut machine, Command::Compact(Compact { revision: 3 }));
    assert!(machine.store.has_checkpoint() && machine.store.is_checkpoint_due(TEN_RECORDS));
}
