//! The kinds of maintenance that `bench maintenance` does beside the puts, in this order.
//!
//! Invariants: every request is one of etcd's public gRPC API. Work that takes longer than `WITHIN` fails. What has to
//! be there before the work, such as a history, is written while nothing is measured. Not here: the puts (puts.rs).

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use wire::etcdserverpb::{
    CompactionRequest, DefragmentRequest, RangeRequest, SnapshotRequest, StatusRequest,
};

use crate::cluster::{self, Cluster};
use crate::generator::{Generator, Pace};
use crate::load::{CONNECTIONS, DRAIN};
use crate::maintenance::Options;
use crate::maintenance::puts::{Measured, Puts, WARM_UP};
use crate::requests::{KEYS, Keys, Load, key};

const WITHIN: Duration = Duration::from_secs(600);
/// Clients that grant leases beside the puts.
const CLIENTS: u64 = 64;
/// Clients that write what the work needs, while nothing is measured.
const WRITERS: u64 = 256;
/// Time to live of the leases that must not expire during the run.
const LONG: Duration = Duration::from_secs(3600);
/// Least time to grant the leases that expire, and to write their keys.
const GRANT_MIN: Duration = Duration::from_secs(4);
/// Time for the running members to sync what a stopped one has missed, which is not part of catching up.
const SETTLE: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Work {
    Nothing,
    Compaction,
    Defragmentation,
    Snapshot,
    CatchUp,
    Leases,
    Expiry,
    CatchUpApart,
}

pub(crate) struct Row {
    pub(crate) took: Duration,
    pub(crate) puts: Measured,
}

impl Work {
    const ALWAYS: [Work; 7] = [
        Work::Nothing,
        Work::Compaction,
        Work::Defragmentation,
        Work::Snapshot,
        Work::CatchUp,
        Work::Leases,
        Work::Expiry,
    ];

    /// The work of a run, in order.
    pub(crate) fn of(options: &Options) -> impl Iterator<Item = Work> {
        // Last, because that member stays apart.
        Work::ALWAYS.into_iter().chain(options.apart.is_some().then_some(Work::CatchUpApart))
    }

    pub(crate) fn name(self, options: &Options) -> String {
        match self {
            Work::Nothing => "nothing".to_owned(),
            Work::Compaction => format!("compaction of {} changes", options.history),
            Work::Defragmentation => "defragmentation, member by member".to_owned(),
            Work::Snapshot => "snapshot download".to_owned(),
            Work::CatchUp => format!("a member catches up {} changes", options.behind),
            Work::CatchUpApart => format!("a member apart catches up {} changes", options.behind),
            Work::Leases => format!("{} leases granted", options.leases),
            Work::Expiry => format!("{} leases with keys expire", options.expiring),
        }
    }

    /// Prepares the work, starts the puts, does the work, and waits for the last answers to the puts.
    pub(crate) async fn measure(self, options: &Options, cluster: &mut Cluster) -> anyhow::Result<Row> {
        let mut members: Vec<SocketAddr> = cluster.client_addresses().collect();
        let mut follower = 0;
        match self {
            // Before the baseline, because that should be one of a store with data.
            Work::Nothing => write(&members, options.history, options.keys).await?,
            Work::CatchUp | Work::CatchUpApart => {
                follower = a_follower(cluster).await?;
                cluster.stop(follower);
                if let (Work::CatchUpApart, Some(disk)) = (self, &options.apart) {
                    cluster.set_apart(follower, disk)?;
                }
                members.remove(follower);
                write(&members, options.behind, options.keys).await?;
                tokio::time::sleep(SETTLE).await;
            }
            Work::Expiry => leases_with_keys(&members, options.expiring).await?,
            Work::Compaction | Work::Defragmentation | Work::Snapshot | Work::Leases => {}
        }
        let puts = Puts::start(members.clone(), options.rate, options.keys).await?;
        let began = Instant::now();
        let work = async {
            match self {
                Work::Nothing => tokio::time::sleep(Duration::from_secs(options.seconds)).await,
                Work::Compaction => compact(cluster.client()?).await?,
                Work::Defragmentation => {
                    for mut member in cluster.clients()? {
                        member.maintenance.defragment(DefragmentRequest {}).await?;
                    }
                }
                Work::Snapshot => download(cluster).await?,
                Work::CatchUp | Work::CatchUpApart => cluster.start_again(follower).await?,
                Work::Leases => {
                    let load = Load::Grant { until: Instant::now() + LONG };
                    call(&members, load, Keys::InOrder { first: 0 }, options.leases, CLIENTS).await?;
                }
                Work::Expiry => until_expired(cluster, options.expiring).await?,
            }
            anyhow::Ok(())
        };
        tokio::time::timeout(WITHIN, work).await.with_context(|| format!("not done within {WITHIN:?}"))??;
        let took = began.elapsed();
        Ok(Row { took, puts: puts.stop().await? })
    }
}

/// Writes so many changes of random keys.
async fn write(members: &[SocketAddr], changes: u64, keys: u64) -> anyhow::Result<()> {
    let keys = Keys::Random { below: keys, seed: 1 };
    call(members, Load::Put, keys, changes, WRITERS).await.context("writing before the work")
}

/// Sends so many requests, and waits for the answers.
pub(crate) async fn call(
    members: &[SocketAddr],
    load: Load,
    keys: Keys,
    requests: u64,
    clients: u64,
) -> anyhow::Result<()> {
    let connections = cluster::connect(members, CONNECTIONS, load.path()).await?;
    let mut generator = Generator::new(load, keys, Pace::Clients(clients), requests, connections)?;
    generator.run(WITHIN).await?;
    generator.drain(DRAIN).await?;
    if let Some(error) = generator.first_error {
        bail!(
            "{} of {requests} requests ({}) failed, the first with: {error}",
            generator.errors,
            load.name()
        );
    }
    ensure!(generator.requests() == requests, "{requests} requests were not answered within {WITHIN:?}");
    Ok(())
}

/// Returns when all old revisions are removed.
pub(crate) async fn compact(mut client: wire::Client) -> anyhow::Result<()> {
    let status = client.maintenance.status(StatusRequest {}).await?.into_inner();
    let revision = status.header.context("a status without a header")?.revision;
    client.kv.compact(CompactionRequest { revision, physical: true }).await?;
    Ok(())
}

async fn download(cluster: &Cluster) -> anyhow::Result<()> {
    let mut client = cluster.client()?;
    let mut parts = client.maintenance.snapshot(SnapshotRequest {}).await?.into_inner();
    let (mut received, mut remaining) = (0, 0);
    while let Some(part) = parts.message().await? {
        received += part.blob.len();
        remaining = part.remaining_bytes;
    }
    ensure!(
        received > 0 && remaining == 0,
        "the snapshot ended after {received} bytes, {remaining} are missing"
    );
    Ok(())
}

/// A member that does not lead, so that its end causes no election.
pub(crate) async fn a_follower(cluster: &Cluster) -> anyhow::Result<usize> {
    for (index, mut client) in cluster.clients()?.into_iter().enumerate() {
        let status = client.maintenance.status(StatusRequest {}).await?.into_inner();
        if status.header.is_some_and(|header| header.member_id != status.leader) {
            return Ok(index);
        }
    }
    bail!("no member follows another")
}

/// Grants leases that expire within the same second, and writes a key with each. Returns shortly before that second.
async fn leases_with_keys(members: &[SocketAddr], leases: u64) -> anyhow::Result<()> {
    let keys = Keys::InOrder { first: KEYS };
    let began = Instant::now();
    call(members, Load::Put, keys, leases, WRITERS).await?;
    // Grants and puts with leases take about as long as these puts each. Twice that is for a busy machine.
    let until = Instant::now() + GRANT_MIN.max(began.elapsed() * 4);
    call(members, Load::Grant { until }, keys, leases, WRITERS).await?;
    call(members, Load::PutWithLease, keys, leases, WRITERS).await?;
    ensure!(
        Instant::now() < until,
        "leases began to expire before all keys were written; try a smaller --expiring"
    );
    tokio::time::sleep_until((until - WARM_UP).into()).await;
    Ok(())
}

/// Waits until none of their keys is left.
async fn until_expired(cluster: &Cluster, leases: u64) -> anyhow::Result<()> {
    let mut client = cluster.client()?;
    let (key, range_end) = (key(KEYS), key(KEYS + leases));
    let count =
        RangeRequest { key, range_end, count_only: true, serializable: true, ..RangeRequest::default() };
    while client.kv.range(count.clone()).await?.into_inner().count > 0 {
        tokio::time::sleep(POLL).await;
    }
    Ok(())
}
