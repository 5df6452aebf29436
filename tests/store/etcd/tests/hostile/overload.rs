//! Overload of a member or a cluster.
//!
//! The tests check which requests are refused, that other clients are still served, and that everything returns to
//! normal after the load. Durations are only timeouts.

mod load;
mod reconnect;
mod tenants;
mod writers;

use std::time::{Duration, Instant};

use harness::etcd::EtcdCluster;
use tokio::task::JoinSet;
use tonic::Code;
use wire::{Client, Transport, etcdserverpb as pb};

use crate::rig::{TIMEOUT, TestServer, put, watch};

/// Proposals that a member queues at most.
const PROPOSALS_MAX: usize = 5000;
const REFUSAL: &str = "etcdserver: too many requests";
/// Proposals that each client may queue even if the queue is full.
const FEW: usize = 16;

struct ThreeMembers {
    cluster: EtcdCluster,
    clients: Vec<Client>,
}

impl ThreeMembers {
    async fn start(flags: &[&str]) -> ThreeMembers {
        let cluster = EtcdCluster::start(3, None, None, flags).unwrap();
        let connect =
            |url: &String| Client::new(Transport::connect(std::slice::from_ref(url), None, TIMEOUT).unwrap());
        let clients = cluster.client_urls.iter().map(connect).collect();
        let three = ThreeMembers { cluster, clients };
        for member in 0..3 {
            three.serves(member).await;
        }
        three
    }

    /// Waits until a put through the member succeeds.
    async fn serves(&self, member: usize) {
        let begin = Instant::now();
        while let Err(status) = self.clients[member].kv.clone().put(put("ready", "")).await {
            assert!(begin.elapsed() < TIMEOUT, "does not serve: {status}\n{}", self.cluster.log_ends());
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    async fn status(&self, member: usize) -> pb::StatusResponse {
        let asked = self.clients[member].maintenance.clone().status(pb::StatusRequest {}).await;
        asked.unwrap().into_inner()
    }

    async fn leader(&self) -> usize {
        for member in 0..3 {
            let status = self.status(member).await;
            if status.header.is_some_and(|header| header.member_id == status.leader) {
                return member;
            }
        }
        panic!("no leader:\n{}", self.cluster.log_ends());
    }

    /// Term and leader as each member reports them.
    async fn terms_and_leaders(&self) -> Vec<(u64, u64)> {
        let mut terms_and_leaders = Vec::new();
        for member in 0..3 {
            let status = self.status(member).await;
            terms_and_leaders.push((status.raft_term, status.leader));
        }
        terms_and_leaders
    }
}

/// Renews lease 7, whose TTL is 20 s.
async fn keeps_alive(client: &Client) {
    let keep = tokio_stream::iter([pb::LeaseKeepAliveRequest { id: 7 }]);
    let mut kept = client.lease.clone().lease_keep_alive(keep).await.unwrap().into_inner();
    let kept = tokio::time::timeout(TIMEOUT, kept.message()).await.unwrap().unwrap().unwrap();
    assert_eq!(kept.ttl, 20, "the lease lives");
}

/// Median latency of eleven sequential puts.
async fn median(clients: &[Client]) -> Duration {
    let mut took = Vec::new();
    for number in 0..11 {
        let begin = Instant::now();
        clients[number % clients.len()].kv.clone().put(put("latency", "1")).await.unwrap();
        took.push(begin.elapsed());
    }
    writers::percentile(&mut took, 50)
}

#[tokio::test]
async fn writes_over_the_limit_are_refused_at_once_and_another_client_is_served_before_most_of_the_queue() {
    // With the long election timeout the leader stays leader for a while without the others.
    let three = ThreeMembers::start(&["--heartbeat-interval=100", "--election-timeout=8000"]).await;
    let leader = three.leader().await;
    let others = [0, 1, 2].into_iter().filter(|member| *member != leader);
    others.clone().for_each(|member| assert!(three.cluster.pause(member).unwrap()));
    let over = 200;
    let mut writers = JoinSet::new();
    for number in 0..PROPOSALS_MAX + over {
        let mut kv = three.clients[leader].kv.clone();
        writers.spawn(async move { kv.put(put(&format!("k{number}"), "1")).await });
    }
    let mut stayed_leader = true;
    for _ in 0..over {
        let refused = tokio::time::timeout(TIMEOUT, writers.join_next()).await;
        let refused = refused.expect("refused while the others wait").unwrap().unwrap().unwrap_err();
        // On a slow machine the leader may step down before all requests are sent.
        if refused.code() == Code::Unavailable {
            stayed_leader = false;
            break;
        }
        assert_eq!((refused.code(), refused.message()), (Code::Unknown, REFUSAL));
    }
    // A client on another connection, with few queued requests, is still accepted.
    let mut others_writes = JoinSet::new();
    let other =
        Client::new(Transport::connect(&three.cluster.client_urls[leader..=leader], None, TIMEOUT).unwrap());
    for number in 0..FEW {
        let mut kv = other.kv.clone();
        others_writes.spawn(async move { kv.put(put(&format!("other{number}"), "1")).await });
    }
    // Serializable reads need no proposal.
    let read = pb::RangeRequest { key: "ready".into(), serializable: true, ..Default::default() };
    let read = tokio::time::timeout(TIMEOUT, three.clients[leader].kv.clone().range(read)).await;
    assert_eq!(read.unwrap().unwrap().into_inner().count, 1);
    others.for_each(|member| assert!(three.cluster.resume(member).unwrap()));
    let (mut done, mut done_before_other) = (0, 0);
    while !(others_writes.is_empty() && writers.is_empty()) {
        let (written, is_other) = tokio::select! {
            biased;
            Some(written) = others_writes.join_next() => (written, true),
            Some(written) = writers.join_next() => (written, false),
            () = tokio::time::sleep(TIMEOUT) => panic!("no answer:\n{}", three.cluster.log_ends()),
        };
        // On a slow machine the leader may have stepped down, or a request may have timed out.
        match written.unwrap() {
            Ok(_) if is_other => done_before_other = done,
            Ok(_) => done += 1,
            Err(status) if status.code() == Code::Unavailable => stayed_leader = false,
            // Requests that were left over when the leader stepped down early.
            Err(status) if status.message() == REFUSAL && !(is_other && stayed_leader) => {}
            Err(status) => panic!("{status}"),
        }
    }
    // Earlier writes that are already in the log finish first. After them, the two clients take turns.
    assert!(
        done_before_other < PROPOSALS_MAX / 2 || !stayed_leader,
        "the other waited for {done_before_other}"
    );
    assert!(done > 0 || !stayed_leader, "none of those that waited was written");
    three.serves(leader).await;
}

#[tokio::test]
async fn ten_thousand_idle_watches_and_a_stuck_reader_do_not_delay_writes() {
    let mut server = TestServer::start(&["--quota-backend-bytes=-1"]).await;
    server.remember_memory();
    let mut stuck = server.connect(0).await;
    let _stuck = stuck.watch().await;
    let mut idle = Vec::new();
    for stream in 0..10 {
        let creates = (0..1000).map(|number| pb::WatchCreateRequest {
            key: format!("idle{stream}/{number}").into(),
            ..Default::default()
        });
        let mut answers = watch(&server.client, creates.collect()).await;
        for _ in 1..1000 {
            let created = tokio::time::timeout(TIMEOUT, answers.message()).await.unwrap().unwrap().unwrap();
            assert!(created.created && !created.canceled);
        }
        idle.push(answers);
    }
    // The stuck reader misses 128 MiB of events.
    let value = "x".repeat(512 << 10);
    for number in 0..256 {
        server.client.kv.clone().put(put(&format!("k{}", number % 64), &value)).await.unwrap();
    }
    server.is_well(400).await;
    for (stream, answers) in idle.iter_mut().enumerate() {
        server.client.kv.clone().put(put(&format!("idle{stream}/{}", stream * 100), "1")).await.unwrap();
        let event = tokio::time::timeout(TIMEOUT, answers.message()).await.unwrap().unwrap().unwrap();
        assert_eq!((event.watch_id, event.events.len()), (i64::try_from(stream * 100).unwrap(), 1));
    }
}
