//! A cluster under five times its maximum load.

use std::time::Duration;

use wire::etcdserverpb as pb;

use super::{
    ThreeMembers, keeps_alive, median,
    writers::{VALUE_BYTES, Writers, percentile},
};
use crate::rig::put;

/// Writers that saturate two processors.
const SATURATING: usize = 128;
const TIMES: usize = 5;

/// Measurements of some seconds of load.
#[derive(Clone, Copy, Debug)]
struct Load {
    written: usize,
    refused: usize,
    median: Duration,
    /// 99th percentile of the latency of successful writes.
    p99: Duration,
    /// Memory at the end, of the member that uses most.
    resident_kib: u64,
}

fn resident_kib(three: &ThreeMembers) -> u64 {
    let of = |member: usize| {
        let path = format!("/proc/{}/status", three.cluster.process_id(member).unwrap());
        let status = std::fs::read_to_string(path).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
        line.trim().trim_end_matches(" kB").parse::<u64>().unwrap()
    };
    (0..3).map(of).max().unwrap()
}

/// Runs this many writers for some seconds while lease 7 is renewed. Writers may get only successes and "too many
/// requests", and writes must not stall.
async fn load(three: &ThreeMembers, writers: usize) -> Load {
    let group = Writers::start(&three.cluster.client_urls, writers, 1);
    // Let the queue reach its steady length.
    tokio::time::sleep(Duration::from_secs(1)).await;
    drop(group.count());
    for _ in 0..2 {
        let so_far = group.written();
        keeps_alive(&three.clients[0]).await;
        tokio::time::sleep(Duration::from_secs(2)).await;
        assert!(group.written() > so_far, "{writers} writers, and none writes");
    }
    let mut counted = group.count();
    let resident_kib = resident_kib(three);
    let failures = group.stop();
    assert!(failures.is_empty(), "{failures:?}\n{}", three.cluster.log_ends());
    Load {
        written: counted.written.len(),
        refused: counted.refused.len(),
        median: percentile(&mut counted.written, 50),
        p99: percentile(&mut counted.written, 99),
        resident_kib,
    }
}

#[tokio::test]
#[ignore = "keeps the machine busy for half a minute"]
async fn a_cluster_under_five_times_its_load_keeps_its_leader_and_recovers() {
    // A long election timeout, so that a busy machine does not cause elections.
    let flags = ["--quota-backend-bytes=-1", "--heartbeat-interval=100", "--election-timeout=3000"];
    let three = ThreeMembers::start(&flags).await;
    let lease = pb::LeaseGrantRequest { ttl: 20, id: 7 };
    three.clients[0].lease.clone().lease_grant(lease).await.unwrap();
    let leased = pb::PutRequest { lease: 7, ..put("leased", "1") };
    three.clients[0].kv.clone().put(leased).await.unwrap();
    let calm = median(&three.clients).await;
    let before = three.terms_and_leaders().await;

    let mut pairs = Vec::new();
    for _ in 0..3 {
        pairs.push((load(&three, SATURATING).await, load(&three, TIMES * SATURATING).await));
    }
    for load in pairs.iter().flat_map(|(full, over)| [full, over]) {
        println!("{} written, median {:?} (calm {calm:?}), p99 {:?}", load.written, load.median, load.p99);
    }
    assert_eq!(three.terms_and_leaders().await, before, "the load has caused an election");
    let read = pb::RangeRequest { key: "leased".into(), ..Default::default() };
    assert_eq!(three.clients[1].kv.clone().range(read).await.unwrap().into_inner().count, 1);

    // Written data stays in memory for a while, as log entry, event, and unflushed row.
    let loads = || pairs.iter().flat_map(|(full, over)| [full, over]);
    assert!(loads().all(|load| load.refused == 0), "refused with few in line: {pairs:?}");
    let written: u64 = loads().map(|load| load.written as u64).sum();
    let first = pairs[0].0.resident_kib;
    let may_hold_kib = first + first / 5 + 2 * written * 4 * (VALUE_BYTES + 512) / 1024 + 32 * 1024;
    let peak = loads().map(|load| load.resident_kib).max().unwrap_or(0);
    assert!(peak <= may_hold_kib, "a queue grows: {peak} KiB, at most {may_hold_kib} expected: {pairs:?}");
    println!("afterwards {:?}", median(&three.clients).await);
}
