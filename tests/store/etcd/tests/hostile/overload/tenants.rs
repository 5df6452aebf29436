//! Fairness between a client with many writes and one with few.

use std::time::Duration;

use super::{
    PROPOSALS_MAX, keeps_alive,
    writers::{Writers, percentile},
};
use crate::rig::TestServer;

/// Writers on one connection: more than the queue holds, so that some are always refused.
const NOISY: usize = PROPOSALS_MAX + 400;
/// Writers on another connection.
const QUIET: usize = NOISY / 50;
/// Keys per write: enough work for the member that writers wait for it and not for the network.
const KEYS: usize = 32;

#[tokio::test]
#[ignore = "keeps the machine busy for some seconds"]
async fn a_client_with_fifty_times_the_writes_does_not_crowd_out_another_one() {
    use wire::etcdserverpb as pb;
    let mut server = TestServer::start(&["--quota-backend-bytes=-1"]).await;
    let lease = pb::LeaseGrantRequest { ttl: 20, id: 7 };
    server.client.lease.clone().lease_grant(lease).await.unwrap();
    let urls = server.cluster.client_urls.clone();

    let alone = Writers::start(&urls, QUIET, KEYS);
    tokio::time::sleep(Duration::from_secs(1)).await;
    drop(alone.count());
    tokio::time::sleep(Duration::from_secs(3)).await;
    let peak = alone.count().written.len();
    assert!(alone.stop().is_empty());

    let (noisy, quiet) = (Writers::start(&urls, NOISY, KEYS), Writers::start(&urls, QUIET, KEYS));
    // Let the queue fill up.
    tokio::time::sleep(Duration::from_secs(4)).await;
    drop((noisy.count(), quiet.count()));
    let mut waited = Duration::ZERO;
    while waited < Duration::from_secs(6) {
        keeps_alive(&server.client).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
        waited += Duration::from_secs(1);
    }
    let (mut noise, mut part) = (noisy.count(), quiet.count());
    let mut failures = [noisy.stop(), quiet.stop()];
    // Whether a full queue drains within the request timeout depends on the machine's speed.
    failures[0].retain(|error, _| !error.contains("request timed out"));

    let median = |times: &mut Vec<Duration>| percentile(times, 50);
    let figures = format!(
        "alone {peak} in 3 s; in 6 s noisy {} in {:?}, refused {} in {:?}; quiet {} in {:?}, p99 {:?}",
        noise.written.len(),
        median(&mut noise.written),
        noise.refused.len(),
        median(&mut noise.refused),
        part.written.len(),
        median(&mut part.written),
        percentile(&mut part.written, 99),
    );
    println!("{figures}");
    assert!(failures.iter().all(|failures| failures.is_empty()), "{failures:?}: {figures}");
    assert!(part.refused.is_empty(), "refused because of another: {figures}");
    // With a single FIFO queue it would get a fiftieth.
    assert!(part.written.len() * 25 > noise.written.len(), "crowded out: {figures}");
    server.is_well(1000).await;
}
