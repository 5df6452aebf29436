//! The disks of a majority are rolled back, so the third member has applied entries that its leader lacks.

use std::process::Command;

use replica::StartError;

use crate::lineage::stops_as_diverged;
use crate::rig::{Cluster, Node, get, put};

const EARLY: [usize; 2] = [0, 1];
const LATE: usize = 2;

fn save_disk(cluster: &Cluster, index: usize) {
    let dir = cluster.data_dir(index);
    assert!(
        Command::new("cp").arg("-a").arg(&dir).arg(dir.with_extension("saved")).status().unwrap().success()
    );
}

async fn kill_all(cluster: &mut Cluster) {
    for index in cluster.running() {
        cluster.handle(index).flush().await.unwrap();
        cluster.kill(index).await;
    }
}

async fn launch_and_write(cluster: &mut Cluster, members: &[usize], value: &str, count: usize) {
    for index in members {
        cluster.launch(*index).await;
    }
    get(cluster.handle(0), "key").await;
    for _ in 0..count {
        put(cluster.handle(0), "key", value).await;
    }
    cluster.converge().await;
}

/// Both histories have so many elections after the snapshots. The lost one has five writes in each term.
async fn roll_back(lost_terms: usize, new_terms: usize, new_writes: usize) {
    let mut cluster = Cluster::start(3).await;
    put(cluster.handle(0), "key", "before").await;
    cluster.converge().await;
    kill_all(&mut cluster).await;
    EARLY.into_iter().for_each(|index| save_disk(&cluster, index));

    for _ in 0..lost_terms {
        launch_and_write(&mut cluster, &[0, 1, LATE], "lost", 5).await;
        kill_all(&mut cluster).await;
    }

    for index in EARLY {
        cluster.wipe(index);
        std::fs::rename(cluster.data_dir(index).with_extension("saved"), cluster.data_dir(index)).unwrap();
    }
    for _ in 0..new_terms {
        kill_all(&mut cluster).await;
        launch_and_write(&mut cluster, &EARLY, "new", new_writes).await;
    }

    let late = cluster.launch(LATE).await;
    let reason = tokio::select! {
        Ok(()) = late.read_barrier() => panic!("a member with other data has answered a linearizable read"),
        reason = stops_as_diverged(&mut cluster, LATE) => reason,
    };
    assert!(reason.contains("rolled back"), "{reason}");
    assert!(matches!(Node::start(cluster.config(LATE)).await, Err(StartError::Inconsistent(_))));

    let reset = cluster.launch_after_wipe(LATE).await;
    assert_eq!(get(&reset, "key").await.as_deref(), Some("new"));
}

#[tokio::test]
async fn a_member_stops_if_the_leader_has_a_shorter_log() {
    roll_back(1, 2, 1).await;
}

#[tokio::test]
async fn a_member_stops_if_the_leader_has_entries_of_a_later_term_in_their_place() {
    roll_back(1, 2, 3).await;
}

#[tokio::test]
async fn a_member_stops_if_the_leader_has_other_entries_with_the_same_ids() {
    tokio::join!(roll_back(1, 1, 5), roll_back(1, 1, 9));
}

#[tokio::test]
async fn a_member_with_a_later_term_stops_instead_of_replacing_the_leader() {
    roll_back(3, 1, 2).await;
}
