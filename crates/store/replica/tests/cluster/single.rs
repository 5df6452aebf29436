//! A cluster of one member, which needs no quorum until a second one joins.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use replica::start;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::gate::{Access, Gate};
use crate::members::{join, promoted};
use crate::rig::{Cluster, eventually, free_port, get, get_here, put, try_put, url};

/// How long a test waits for an answer that must not come.
const SILENCE: Duration = Duration::from_millis(300);

#[tokio::test]
async fn a_write_is_neither_answered_nor_read_before_its_sync() {
    let gate = Gate::new(Access::LogSync);
    let cluster = Cluster::prepare(1, |_| {});
    let mut config = cluster.config(0);
    config.surroundings.disk = gate.disk();
    let handle = start(config, CancellationToken::new()).await.unwrap();
    put(&handle, "key", "old").await;

    gate.set(true);
    let mut write = Box::pin(put(&handle, "key", "new"));
    assert!(timeout(SILENCE, &mut write).await.is_err());
    eventually("a blocked sync", || (gate.waiting.load(Ordering::Relaxed) > 0).then_some(())).await;
    assert_eq!(get(&handle, "key").await.as_deref(), Some("old"));

    gate.set(false);
    assert_eq!(write.await, 3);
    assert_eq!(get(&handle, "key").await.as_deref(), Some("new"));
    handle.stop().await;
}

#[tokio::test]
async fn each_write_is_applied_once_while_learners_come_and_go_and_the_log_is_cut() {
    let cluster = Cluster::start_with(1, |config| {
        config.snapshot_count = 1;
        config.flush_interval = Duration::from_millis(1);
        config.state_sync_interval = Duration::ZERO;
    })
    .await;
    let handle = cluster.handle(0);
    cluster.publish(0).await;
    let mut revisions = Vec::new();
    let writes = || async {
        let mut revisions = Vec::new();
        for at_once in 1..12 {
            revisions.extend(join_all((0..at_once).map(|_| put(handle, "key", "value"))).await);
        }
        revisions
    };
    for _ in 0..3 {
        let purges = handle.metrics().log_purges;
        revisions.extend(writes().await);
        let (added, written) = tokio::join!(handle.add_member(vec![url(free_port())], true), writes());
        revisions.extend(written);
        let (removed, written) = tokio::join!(handle.remove_member(added.unwrap().0.id), writes());
        removed.unwrap();
        revisions.extend(written);
        let until_purge = async {
            while handle.metrics().log_purges == purges {
                revisions.push(put(handle, "key", "value").await);
            }
        };
        timeout(Duration::from_secs(30), until_purge).await.unwrap();
    }
    revisions.sort_unstable();
    assert_eq!(revisions, (2..=handle.status().revision).collect::<Vec<_>>());
}

#[tokio::test]
async fn with_a_second_voter_the_own_disk_is_not_enough() {
    let cluster = Cluster::start(1).await;
    let handle = cluster.handle(0);
    cluster.publish(0).await;
    put(handle, "key", "old").await;
    let port = free_port();
    let (learner, _) = handle.add_member(vec![url(port)], true).await.unwrap();
    let second = join(&cluster, port, "second").await;
    promoted(handle, learner.id).await;
    second.handle.kill().await;

    let answer = timeout(SILENCE, try_put(handle, "key", "new")).await;
    assert!(!matches!(answer, Ok(Ok(_))), "{answer:?}");
    assert_eq!(get_here(handle, "key").as_deref(), Some("old"));
}
