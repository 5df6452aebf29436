//! Members with the same ids and another history do not mix.

use std::time::Duration;

use replica::NewState;

use crate::rig::{Cluster, get, get_here, put};

pub(crate) async fn stops_as_diverged(cluster: &mut Cluster, index: usize) -> String {
    let handle = cluster.handle(index);
    let reason = tokio::time::timeout(Duration::from_secs(120), handle.fatal()).await.expect("it stops");
    assert!(handle.has_diverged(), "{reason}");
    cluster.kill(index).await;
    reason.to_string()
}

#[tokio::test]
async fn a_member_that_is_restored_alone_stops_and_follows_again_once_it_is_emptied() {
    let mut cluster = Cluster::start(3).await;
    put(cluster.handle(0), "a", "1").await;
    let index = cluster.a_follower().await;
    cluster.kill(index).await;
    cluster.wipe(index);
    let config = cluster.config(index);
    NewState::create(&config.data_dir, config.identity, &config.initial_members).unwrap().finish().unwrap();

    cluster.launch(index).await;
    let reason = stops_as_diverged(&mut cluster, index).await;
    assert!(reason.contains("lineage restored-"), "{reason}");

    cluster.wipe(index);
    let handle = cluster.launch(index).await;
    cluster.votes(index).await;
    assert_eq!(get(&handle, "a").await.as_deref(), Some("1"));
    assert_eq!(handle.lineage(), cluster.handle(cluster.leader().await).lineage());
}

#[tokio::test]
async fn a_member_from_before_a_second_founding_keeps_its_data_and_stops() {
    let mut cluster = Cluster::start(3).await;
    put(cluster.handle(2), "a", "first").await;
    for index in 0..3 {
        cluster.stop(index).await;
    }
    for index in 0..2 {
        cluster.wipe(index);
        cluster.launch(index).await;
    }
    cluster.leader().await;
    put(cluster.handle(0), "a", "second").await;
    cluster.converge().await;

    let former = cluster.launch(2).await;
    tokio::time::timeout(Duration::from_secs(120), former.fatal()).await.expect("it stops");
    assert_eq!(get_here(&former, "a").as_deref(), Some("first"));
    stops_as_diverged(&mut cluster, 2).await;
    assert_eq!(get(cluster.handle(1), "a").await.as_deref(), Some("second"));
}
