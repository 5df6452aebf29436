//! Distribution of events to inboxes, without a member.

use std::pin::pin;

use futures_util::poll;
use mvcc::{Caller, Command, Limits, MemoryRecords, Op, Proposal, Put, Store, Txn};

use super::*;
use crate::watch_hub::inbox::{Delivery, INBOX_ENTRIES_MAX};

/// The batches of transactions from revision 2 on. Each puts the keys from `k0` on.
fn batches(revisions: usize, keys: usize) -> Vec<Arc<EventBatch>> {
    let (mut store, records) = (Store::new(Limits::default()), MemoryRecords::default());
    let put = |number| Op::Put(Put { key: format!("k{number}").into(), ..Put::default() });
    let txn = Txn { compare: Vec::new(), success: (0..keys).map(put).collect(), failure: Vec::new() };
    let proposal = Proposal { id: 0, member: 1, caller: Caller::System, command: Command::Txn(txn) };
    for _ in 0..revisions {
        store.apply(&records, 1, &proposal).result.unwrap();
    }
    store.events(&records, 2, EventsBound { revisions_max: revisions, size_bytes_max: usize::MAX }).unwrap()
}

fn hub() -> (Hub, Arc<Inbox>) {
    let hub = Hub::new(1, Arc::new(Budget::new(1 << 30, || 0)), 0);
    let inbox = hub.inbox(INBOX_ENTRIES_MAX);
    (hub, inbox)
}

/// The watches of each entry.
fn taken(hub: &Hub, inbox: &Inbox) -> Vec<Vec<i64>> {
    let Delivery::Entries(entries, _) = inbox.take(*hub.published().borrow()) else { panic!("overflow") };
    entries.into_iter().map(|entry| entry.watches).collect()
}

#[tokio::test]
async fn a_long_revision_is_distributed_in_slices_and_taken_whole() {
    let ((hub, inbox), batches) = (hub(), batches(1, 20_000));
    assert_eq!(hub.add(0, 0, &KeyRange::prefix("k"), &inbox), 1);
    hub.add(0, 1, &KeyRange::Key("k19999".into()), &inbox);
    let mut delivering = pin!(hub.deliver(&batches, 2));
    assert!(poll!(&mut delivering).is_pending(), "other tasks run in between");
    assert!(taken(&hub, &inbox).is_empty() && !inbox.is_empty(), "watch 1 is not in the entry yet");
    assert_eq!(hub.add(0, 2, &KeyRange::Key("k0".into()), &inbox), 2, "its key has passed");
    delivering.await;
    assert_eq!(taken(&hub, &inbox), [[0, 1]]);
    assert_eq!(hub.budget.usage().reserved_bytes, 0);
}

#[test]
fn after_a_read_error_each_stream_reads_history() {
    let (hub, inbox) = hub();
    hub.add(0, 0, &KeyRange::all(), &inbox);
    hub.fall_behind(7);
    assert!(matches!(inbox.take(7), Delivery::Behind { lost_upto: 7 }));
    assert_eq!((*hub.published().borrow(), hub.add(0, 1, &KeyRange::all(), &inbox)), (7, 7));
}

#[tokio::test]
async fn an_inbox_is_bounded_however_many_watches_want_a_batch() {
    let ((hub, inbox), batches) = (hub(), batches(122, 1));
    for watch_id in 0..10_000 {
        hub.add(0, watch_id, &KeyRange::Key("k0".into()), &inbox);
    }
    hub.deliver(&batches[..120], 121).await;
    assert!(matches!(inbox.take(121), Delivery::Behind { lost_upto: 121 }), "more than 9 MB of numbers");
    hub.deliver(&batches[120..], 123).await;
    assert_eq!(taken(&hub, &inbox).concat().len(), 20_000);
}

#[tokio::test]
async fn an_inbox_that_the_budget_has_no_room_for_is_dropped() {
    let ((hub, inbox), batches) = (hub(), batches(2, 1000));
    hub.add(0, 0, &KeyRange::all(), &inbox);
    hub.deliver(&batches[..1], 2).await;
    assert!(hub.budget.usage().reserved_bytes > 100_000);
    let others = hub.budget.charge(1 << 30);
    hub.deliver(&batches[1..], 3).await;
    assert_eq!(hub.budget.usage().reserved_bytes, others.size_bytes());
    assert!(matches!(inbox.take(3), Delivery::Behind { lost_upto: 3 }));
}
