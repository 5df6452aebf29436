//! A running member gives the free space of its state file back, and compresses its records or not.

use std::sync::atomic::{AtomicBool, Ordering};

use mvcc::{Caller, Command, Compact, HashKv};
use replica::{Config, Handle};

use crate::corruption::flip;
use crate::rig::{Cluster, Node, eventually, get, put};

const PLAIN: &str = "a text that a plain file has as it is; ";

fn size_bytes(handle: &Handle) -> u64 {
    handle.status().size_on_disk_bytes
}

fn hash_kv(handle: &Handle) -> HashKv {
    handle.read(|store, records| store.hash_kv(records, 0)).unwrap()
}

fn plain(config: &mut Config) {
    config.compresses_state = false;
}

/// Writes one key so often with 1 MB, and compacts all but the last value. Returns the size of the file before that.
async fn fill_and_compact(handle: &Handle, count: usize) -> u64 {
    let mut revision = 0;
    for _ in 0..count {
        revision = put(handle, "large", &"x".repeat(1_000_000)).await;
    }
    handle.flush().await.unwrap();
    // A record at the end of the file keeps redb from cutting it.
    put(handle, "last", &"y".repeat(1_000_000)).await;
    handle.flush().await.unwrap();
    let before = size_bytes(handle);
    handle.propose(Caller::System, Command::Compact(Compact { revision })).await.unwrap();
    before
}

#[tokio::test]
async fn the_file_shrinks_on_request_and_keeps_what_is_written_meanwhile() {
    let mut cluster = Cluster::start_with(1, plain).await;
    let handle = cluster.handle(0).clone();
    let before = fill_and_compact(&handle, 20).await;
    let is_done = AtomicBool::new(false);
    let defragmenting = async {
        for _ in 0..5 {
            handle.defragment().await.unwrap();
        }
        is_done.store(true, Ordering::Relaxed);
    };
    let writing = async {
        let mut count = 0;
        while !is_done.load(Ordering::Relaxed) {
            put(&handle, &format!("k{count}"), "v").await;
            handle.flush().await.unwrap();
            count += 1;
        }
        count
    };
    let ((), count) = tokio::join!(defragmenting, writing);
    assert!(size_bytes(&handle) < before / 2, "{} of {before}", size_bytes(&handle));
    let hash = hash_kv(&handle);
    drop(handle);

    cluster.kill(0).await;
    let left = cluster.data_dir(0).join("member/state.redb.defrag");
    assert!(!left.exists());
    std::fs::write(&left, "of a crash").unwrap();
    let handle = cluster.launch(0).await;
    assert_eq!(hash_kv(&handle), hash);
    assert_eq!(get(&handle, &format!("k{}", count - 1)).await.unwrap(), "v");
    eventually("the copy to be deleted", || (!left.exists()).then_some(())).await;
}

#[tokio::test]
async fn the_file_shrinks_by_itself_after_a_compaction_that_leaves_little() {
    let cluster = Cluster::start_with(1, plain).await;
    let handle = cluster.handle(0);
    let before = fill_and_compact(handle, 40).await;
    eventually("the file to shrink", || (size_bytes(handle) < before / 4).then_some(())).await;
    assert_eq!(get(handle, "large").await.unwrap().len(), 1_000_000);
}

#[tokio::test]
async fn a_defragmentation_compresses_or_decompresses_all_records() {
    let mut cluster = Cluster::start_with(1, plain).await;
    let value = PLAIN.repeat(20);
    put(cluster.handle(0), "k", &value).await;
    cluster.stop(0).await;
    for compresses in [true, false] {
        let config = Config { compresses_state: compresses, ..cluster.config(0) };
        let node = Node::start(config).await.unwrap();
        node.handle.defragment().await.unwrap();
        assert_eq!(get(&node.handle, "k").await.unwrap(), value);
        let file = std::fs::read(cluster.data_dir(0).join("member/state.redb")).unwrap();
        assert_eq!(file.windows(value.len()).any(|part| part == value.as_bytes()), !compresses);
        node.handle.kill().await;
        node.join().await;
    }
}

#[tokio::test]
async fn a_damaged_file_is_not_copied_and_the_member_goes_on() {
    let cluster = Cluster::start_with(1, |config| {
        config.state_cache_size_bytes = 0;
        config.scrub.size_bytes_per_s = 0;
    })
    .await;
    let handle = cluster.handle(0);
    put(handle, "k", PLAIN).await;
    handle.flush().await.unwrap();
    flip(&cluster.data_dir(0), PLAIN.as_bytes());
    let error = handle.defragment().await.unwrap_err().to_string();
    assert!(error.contains("record 2.0 is damaged"), "{error}");
    assert!(!cluster.data_dir(0).join("member/state.redb.defrag").exists());
    handle.flush().await.unwrap();
}
