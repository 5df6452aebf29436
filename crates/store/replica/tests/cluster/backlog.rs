//! A follower with a blocked disk takes only a few megabytes of entries, and catches up afterwards.

use replica::start;
use tokio_util::sync::CancellationToken;

use crate::gate::{Access, Gate};
use crate::rig::{Cluster, eventually, get_here, put};

const WRITTEN_MIB: u64 = 48;
/// The three stages of 4 MiB, the log's tail, and one more entry for each.
const TAKEN_MIB_MAX: u64 = 20;

async fn catch_up_after_blocking(access: Access) {
    let mut cluster = Cluster::start(3).await;
    let slow = cluster.a_follower().await;
    cluster.stop(slow).await;
    let (gate, mut config) = (Gate::new(access), cluster.config(slow));
    config.surroundings.disk = gate.disk();
    // A flush without a sync stays in the cache of the state file, and so does not meet the gate.
    config.state_sync_interval = std::time::Duration::ZERO;
    let follower = start(config, CancellationToken::new()).await.unwrap();
    put(&follower, "key", "first").await;
    let leader = cluster.handle(cluster.leader().await);
    let before = follower.applied_index();

    gate.set(true);
    for _ in 0..WRITTEN_MIB {
        put(leader, "key", &"x".repeat(1 << 20)).await;
    }
    let revision = put(leader, "key", "last").await;
    let taken = follower.log(0).last.unwrap().1 - before;
    gate.set(false);
    assert!(taken <= TAKEN_MIB_MAX, "the follower took {taken} entries of 1 MiB");

    eventually("the follower to catch up", || get_here(&follower, "key").filter(|value| value == "last"))
        .await;
    assert_eq!(follower.hash_kv(revision).await, leader.hash_kv(revision).await);
    follower.stop().await;
}

#[tokio::test]
async fn a_follower_waits_for_its_state_file() {
    catch_up_after_blocking(Access::StateWrite).await;
}

#[tokio::test]
async fn a_follower_waits_for_its_log() {
    catch_up_after_blocking(Access::LogSync).await;
}
