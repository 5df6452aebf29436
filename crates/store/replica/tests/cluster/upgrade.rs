//! Members of several builds in one cluster: which commands the log may contain. A lower `limits.log_version` simulates
//! an older build.

use std::time::Duration;

use mvcc::{Caller, Command};
use replica::{Config, ProposeError, StartError};

use crate::rig::{Cluster, Node, eventually, put};

fn build_of(version: u32) -> impl Fn(Config) -> Config {
    move |mut config| {
        config.limits.log_version = version;
        config
    }
}

/// Starts a member as a build that supports this log version.
async fn launch(cluster: &mut Cluster, index: usize, applies: u32) {
    let node = Node::start(build_of(applies)(cluster.config(index))).await.unwrap();
    cluster.nodes[index] = Some(node);
}

async fn all_at(cluster: &Cluster, version: u32) {
    for index in cluster.running() {
        let handle = cluster.handle(index);
        eventually("the log version", || (handle.log_versions().0 == version).then_some(())).await;
    }
}

async fn refusal(config: Config) -> StartError {
    match Node::start(config).await {
        Ok(_) => panic!("an older build started"),
        Err(error) => error,
    }
}

#[tokio::test]
async fn a_command_that_a_member_does_not_know_waits_until_each_has_a_build_that_does() {
    let mut cluster = Cluster::prepare(3, |_| {});
    for (index, applies) in [(0, 3), (1, 3), (2, 1)] {
        launch(&mut cluster, index, applies).await;
    }
    for index in 0..3 {
        cluster.votes(index).await;
    }
    put(cluster.handle(0), "k", "1").await;
    // The version stays while one member is older, also while that member is stopped.
    let new_command = Command::LogVersion { version: 2 };
    for _ in 0..2 {
        tokio::time::sleep(Duration::from_millis(1_500)).await;
        let refused = cluster.handle(0).propose(Caller::System, new_command.clone()).await;
        assert_eq!(refused.unwrap_err(), ProposeError::TooNew { needed: 2, version: 1 });
        if cluster.nodes[2].is_some() {
            cluster.stop(2).await;
        }
    }
    launch(&mut cluster, 2, 2).await;
    all_at(&cluster, 2).await;
    cluster.handle(0).propose(Caller::System, new_command).await.unwrap().result.unwrap();
    cluster.stop(2).await;
    launch(&mut cluster, 2, 3).await;
    all_at(&cluster, 3).await;
    cluster.converge().await;

    // A member cannot be downgraded, neither with its directory nor without.
    cluster.stop(2).await;
    let way_out = "start this member with a newer build of binnacle";
    let text = refusal(build_of(2)(cluster.config(2))).await.to_string();
    assert!(text.contains("log version is 3, this build applies commands up to log version 2"), "{text}");
    assert!(text.contains(way_out), "{text}");
    cluster.wipe(2);
    let mut joining = build_of(2)(cluster.config(2));
    joining.new_cluster = false;
    let text = refusal(joining).await.to_string();
    assert!(text.starts_with("cannot join: ") && text.contains(way_out), "{text}");
    put(cluster.handle(0), "k", "2").await;
}

/// A member that was stopped while the version rose finds it in the log or in a snapshot.
#[tokio::test]
async fn a_member_put_back_to_an_older_build_ends_when_it_meets_what_it_cannot_apply() {
    let mut cluster = Cluster::prepare(3, |_| {});
    for index in 0..3 {
        launch(&mut cluster, index, 2).await;
    }
    all_at(&cluster, 2).await;
    cluster.stop(2).await;
    cluster.wipe(2);
    // As with `--initial-cluster-state=new` on an emptied directory: no member is asked for the log version.
    let node = Node::start(build_of(1)(cluster.config(2))).await.unwrap();
    let reason = tokio::time::timeout(Duration::from_secs(30), node.handle.fatal()).await.unwrap();
    assert!(reason.to_string().contains("start this member with a newer build"), "{reason}");
    node.handle.kill().await;
    node.join().await;
}
