//! All clients of a killed leader reconnect to the other members at once.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering},
};
use std::time::{Duration, Instant};

use tokio::task::JoinSet;
use wire::{Client, Transport, etcdserverpb as pb};

use super::ThreeMembers;
use crate::rig::TIMEOUT;

/// Fewer if the limit of open files is lower.
const CLIENTS: u64 = 10_000;
const CLIENTS_MIN: u64 = 500;
/// Open files that the test and the members need besides the clients' sockets.
const OTHER_FILES: u64 = 500;

#[tokio::test]
#[ignore = "keeps the machine busy for some seconds"]
async fn all_clients_of_a_killed_leader_reconnect_and_are_served() {
    let files = harness::raise_open_files_max().unwrap();
    let all = CLIENTS.min(files.saturating_sub(OTHER_FILES));
    assert!(all >= CLIENTS_MIN, "{files} open files are too few");
    let mut three = ThreeMembers::start(&["--quota-backend-bytes=-1"]).await;
    let leader = three.leader().await;
    let mut urls = three.cluster.client_urls.clone();
    urls.rotate_left(leader);
    let mut clients = JoinSet::new();
    let connected = Arc::new(AtomicU64::new(0));
    let killed = Arc::new(AtomicBool::new(false));
    let begin = Instant::now();
    for number in 0..all {
        let (connected, killed) = (connected.clone(), killed.clone());
        let (first, mut others) = (urls[..1].to_vec(), urls[1..].to_vec());
        others.rotate_left((number % 2) as usize);
        clients.spawn(async move {
            let read = pb::RangeRequest { key: "ready".into(), ..Default::default() };
            let mut first = Client::new(Transport::connect(&first, None, TIMEOUT).unwrap());
            first.kv.range(read.clone()).await.unwrap();
            connected.fetch_add(1, Ordering::Relaxed);
            while !killed.load(Ordering::Relaxed) {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            let mut second = Client::new(Transport::connect(&others, None, TIMEOUT).unwrap());
            let begin = Instant::now();
            while let Err(status) = second.kv.range(read.clone()).await {
                assert!(begin.elapsed() < 2 * TIMEOUT, "not served: {status}");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        });
    }
    while connected.load(Ordering::Relaxed) < all {
        assert!(begin.elapsed() < 2 * TIMEOUT, "only {connected:?} of {all} could connect");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let first_took = begin.elapsed();
    assert!(three.cluster.kill(leader).unwrap());
    let begin = Instant::now();
    killed.store(true, Ordering::Relaxed);
    while let Some(served) = tokio::time::timeout(3 * TIMEOUT, clients.join_next()).await.unwrap() {
        served.unwrap_or_else(|error| panic!("{error}\n{}", three.cluster.log_ends()));
    }
    let settled = begin.elapsed();
    println!("{all} clients: connected within {first_took:?}, again within {settled:?}");
}
