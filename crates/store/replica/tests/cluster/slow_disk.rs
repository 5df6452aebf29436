//! A blocked state file: Raft, apply and other reads continue.

use std::sync::atomic::Ordering;

use mvcc::{KeyRange, RangeCursor, RangeError, RangeQuery};
use replica::{Handle, start};
use tokio_util::sync::CancellationToken;

use crate::gate::{Access, Gate};
use crate::rig::{Cluster, eventually, get, put};

/// All keys with the prefix, in pieces.
async fn list(handle: Handle) -> Result<usize, RangeError> {
    let mut cursor =
        RangeCursor::new(RangeQuery::latest(KeyRange::Span { start: "k".into(), end: "l".into() }));
    let mut count = 0;
    while !cursor.is_done() {
        let piece = handle.read_piece(|store| store.range_piece(&mut cursor, 1_000, 1 << 20)).await?;
        count += cursor.take(piece).len();
    }
    Ok(count)
}

#[tokio::test]
async fn a_long_read_that_waits_for_the_disk_holds_up_neither_writes_nor_other_reads() {
    let gate = Gate::new(Access::StateRead);
    let cluster = Cluster::prepare(1, |config| {
        config.state_cache_size_bytes = 0;
        config.limits.event_log_revisions = 0;
        config.scrub.size_bytes_per_s = 0;
    });
    let mut config = cluster.config(0);
    config.surroundings.disk = gate.disk();
    // On this thread, because a member's services run on Raft's thread.
    let handle = start(config, CancellationToken::new()).await.unwrap();
    for n in 0..100 {
        put(&handle, &format!("k{n}"), &"x".repeat(5_000)).await;
    }
    handle.flush().await.unwrap();
    let term = handle.status().term;
    gate.set(true);
    let long = tokio::spawn(list(handle.clone()));
    eventually("the long read to wait for the disk", || {
        (gate.waiting.load(Ordering::Relaxed) > 0).then_some(())
    })
    .await;
    for n in 0..20 {
        put(&handle, "other", &n.to_string()).await;
    }
    assert_eq!(get(&handle, "other").await.as_deref(), Some("19"));
    assert!(!long.is_finished(), "the disk has not answered yet");
    assert_eq!(handle.status().term, term, "no election");
    let read_by_raft = gate.read_by_raft.load(Ordering::Relaxed);
    assert!(read_by_raft < 50, "Raft's thread read {read_by_raft} pages of a slow disk");
    gate.set(false);
    assert_eq!(long.await.unwrap(), Ok(100));
    handle.stop().await;
}
