//! Watches from revisions that only the store still has.
//!
//! Not here: random histories on a real store (tests/kubernetes/upstream/list_watch.py).

use std::path::Path;

use apiserver::Config;
use futures_util::future::join_all;
use serde_json::json;

use crate::client::{Events, Server, start, start_on, start_with, version};
use crate::fake_etcd::FakeEtcd;

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

async fn watch_from(server: &Server, revision: i64) -> Events {
    server.watch(&format!("{MAPS}?watch=1&resourceVersion={revision}")).await
}

/// Creates and deletes `a`, and returns the revision of the creation.
async fn create_and_delete(server: &Server) -> i64 {
    let created = version(&server.config_map("a", json!({})).await);
    server.delete(&format!("{MAPS}/a")).await;
    created
}

#[tokio::test]
async fn many_watches_share_one_read_of_the_store() {
    let first = start().await;
    let mut revisions = Vec::new();
    for number in 0..50 {
        revisions.push(version(&first.config_map(&format!("m{number}"), json!({})).await));
    }
    let second = start_on(first.etcd.clone()).await;
    revisions.push(version(&second.config_map("last", json!({})).await));

    let before = second.etcd.count_watch_streams();
    let mut watches = Vec::new();
    for index in (0..50).rev() {
        watches.push((watch_from(&second, revisions[index]).await, &revisions[index + 1..]));
    }
    join_all(watches.into_iter().map(|(mut events, expected)| async move {
        for revision in expected {
            assert_eq!(version(&events.next().await.unwrap()), *revision);
        }
    }))
    .await;
    // The reader may start before all watches wait.
    let streams = second.etcd.count_watch_streams() - before;
    assert!((1..=5).contains(&streams), "{streams} streams");
}

#[tokio::test]
async fn the_revision_of_a_compaction_is_the_oldest_that_can_be_watched() {
    let first = start().await;
    let created = create_and_delete(&first).await;
    first.etcd.compact(created);
    let second = start_on(first.etcd.clone()).await;
    assert_eq!(watch_from(&second, created - 1).await.briefs(2).await, ["ERROR 410", "end"]);
    assert_eq!(watch_from(&second, created).await.brief().await, "DELETED a");
}

#[tokio::test]
async fn a_history_that_may_be_incomplete_is_too_old() {
    for early_progress in [false, true] {
        let first = start().await;
        let created = create_and_delete(&first).await;
        let second = start_on(first.etcd.clone()).await;
        first.etcd.with_faults(|faults| {
            (faults.early_progress, faults.lose_previous_values) = (early_progress, !early_progress);
        });
        assert_eq!(watch_from(&second, created).await.briefs(2).await, ["ERROR 410", "end"]);
    }
}

#[tokio::test]
async fn a_replay_waits_for_a_store_without_a_leader() {
    let first = start().await;
    let created = create_and_delete(&first).await;
    let second = start_on(first.etcd.clone()).await;
    first.etcd.with_faults(|faults| faults.cut_watches = true);
    let mut events = watch_from(&second, created).await;
    assert!(events.quiet().await);
    first.etcd.with_faults(|faults| faults.cut_watches = false);
    assert_eq!(events.brief().await, "DELETED a");
}

async fn start_with_key(etcd: &FakeEtcd, directory: &Path, name: &str) -> Server {
    let key = json!({"name": name, "secret": "MDEyMzQ1Njc4OTAxMjM0NTY3ODkwMTIzNDU2Nzg5MDE="});
    let file = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration",
                      "resources": [{"resources": ["secrets"], "providers": [{"aescbc": {"keys": [key]}}]}]});
    std::fs::write(directory.join(name), file.to_string()).unwrap();
    start_with(etcd.clone(), Config { encryption_file: Some(directory.join(name)), ..Config::default() })
        .await
}

#[tokio::test]
async fn a_client_lists_again_if_a_missing_key_has_hidden_a_change() {
    const SECRETS: &str = "/api/v1/namespaces/default/secrets";
    let (etcd, directory) = (FakeEtcd::new(), tempfile::tempdir().unwrap());
    let writer = start_with_key(&etcd, directory.path(), "one").await;
    let other = start_with_key(&etcd, directory.path(), "two").await;
    let watch = format!("{SECRETS}?watch=1&resourceVersion={}", etcd.revision());
    let mut running = other.watch(&watch).await;
    writer.post(SECRETS, &json!({"metadata": {"name": "a"}})).await;
    assert_eq!(other.get(SECRETS).await.code, 500);
    drop(other);
    assert_eq!(running.briefs(2).await, ["ERROR 410", "end"]);

    writer.delete(&format!("{SECRETS}/a")).await;
    for (key, expected) in [("one", ["ADDED a", "DELETED a"]), ("two", ["ERROR 410", "end"])] {
        let restarted = start_with_key(&etcd, directory.path(), key).await;
        assert_eq!(restarted.watch(&watch).await.briefs(2).await, expected);
    }
}
