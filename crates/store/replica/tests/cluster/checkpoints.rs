//! Starts with a checkpoint of the index, and with one that cannot be used.

use std::path::PathBuf;

use mvcc::HashKv;
use replica::{Buffers, Config, Handle};

use crate::corruption::flip;
use crate::rig::{Cluster, Node, eventually, get, put};

const MARKER: &str = "marker-of-this-test";

fn with_checkpoints(config: &mut Config) {
    config.set_buffers(Buffers::tiny());
    config.state_cache_size_bytes = 0;
    config.scrub.size_bytes_per_s = 0;
}

fn path(cluster: &Cluster) -> PathBuf {
    cluster.data_dir(0).join("member/index")
}

/// Writes until another checkpoint is complete, and returns the checksum of all records.
async fn next_checkpoint(cluster: &Cluster) -> HashKv {
    let before = std::fs::read(path(cluster)).ok();
    for n in 0.. {
        assert!(n < 10_000, "no checkpoint is written");
        put(cluster.handle(0), &format!("k{n}"), "x").await;
        cluster.handle(0).flush().await.unwrap();
        if std::fs::read(path(cluster)).ok() != before {
            break;
        }
    }
    hash_kv(cluster.handle(0))
}

fn hash_kv(handle: &Handle) -> HashKv {
    handle.read(|store, records| store.hash_kv(records, 0)).unwrap()
}

async fn start_with_marker() -> (Cluster, HashKv) {
    let cluster = Cluster::start_with(1, with_checkpoints).await;
    put(cluster.handle(0), "marked", MARKER).await;
    let hash = next_checkpoint(&cluster).await;
    (cluster, hash)
}

#[tokio::test]
async fn a_start_reads_no_old_record_until_one_was_found_damaged() {
    let (mut cluster, hash) = start_with_marker().await;
    cluster.kill(0).await;
    flip(&cluster.data_dir(0), MARKER.as_bytes());
    let handle = cluster.launch(0).await;
    assert_eq!(handle.status().revision, hash.hash_revision);

    let query = mvcc::RangeQuery::latest(mvcc::KeyRange::Key("marked".into()));
    assert!(handle.read(|store, records| store.range(records, &query)).is_err());
    eventually("the checkpoint to be removed", || (!path(&cluster).exists()).then_some(())).await;
    drop(handle);
    cluster.kill(0).await;
    let refused = Node::start(cluster.config(0)).await.err().unwrap();
    assert!(refused.to_string().contains("record 2.0 is damaged"), "{refused}");
}

#[tokio::test]
async fn a_member_starts_whatever_has_happened_to_its_checkpoint() {
    let (mut cluster, _) = start_with_marker().await;
    let (other, _) = start_with_marker().await;
    put(other.handle(0), "only-there", "x").await;
    next_checkpoint(&other).await;
    let (older, foreign) = (std::fs::read(path(&cluster)).unwrap(), std::fs::read(path(&other)).unwrap());
    for case in ["missing", "empty", "cut", "flipped", "older", "foreign"] {
        let hash = next_checkpoint(&cluster).await;
        let count = cluster.handle(0).read(|store, _| store.key_count());
        cluster.kill(0).await;
        let mut bytes = std::fs::read(path(&cluster)).unwrap();
        let middle = bytes.len() / 2;
        std::fs::remove_file(path(&cluster)).unwrap();
        match case {
            "cut" => bytes.truncate(middle),
            "flipped" => bytes[middle] ^= 1,
            "older" => bytes.clone_from(&older),
            "foreign" => bytes.clone_from(&foreign),
            _ => bytes.clear(),
        }
        if case != "missing" {
            std::fs::write(path(&cluster), &bytes).unwrap();
        }
        let handle = cluster.launch(0).await;
        assert_eq!(hash_kv(&handle), hash, "{case}");
        assert_eq!(handle.read(|store, _| store.key_count()), count, "{case}");
        assert_eq!(get(&handle, "marked").await.as_deref(), Some(MARKER), "{case}");
        let is_replaced = || std::fs::read(path(&cluster)).ok().filter(|new| *new != bytes);
        eventually("a new checkpoint", is_replaced).await;
    }
}

#[tokio::test]
async fn a_member_that_cannot_write_a_checkpoint_goes_on_and_compacts() {
    let mut cluster = Cluster::prepare(1, with_checkpoints);
    let handle = cluster.launch(0).await;
    handle.flush().await.unwrap();
    std::fs::create_dir_all(path(&cluster).join("in-the-way")).unwrap();
    let mut revision = 0;
    for n in 0..50 {
        revision = put(&handle, "a", &n.to_string()).await;
        handle.flush().await.unwrap();
    }
    let compact = mvcc::Command::Compact(mvcc::Compact { revision });
    handle.propose(mvcc::Caller::System, compact).await.unwrap().result.unwrap();
    let is_compacted = || handle.read(|store, _| store.compacted_physically() == revision).then_some(());
    eventually("the compaction", is_compacted).await;
    drop(handle);
    cluster.kill(0).await;
    assert_eq!(get(&cluster.launch(0).await, "a").await.as_deref(), Some("49"));
}
