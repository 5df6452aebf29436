//! `bench growth`: what an operation costs the servers as something grows: the keys, their values, the members, the
//! watches of other keys. The answer is a table and a plot; the cost should stay as it is, or grow with the logarithm.
//!
//! The cost is CPU time of all members, with the work that follows an answer within `SETTLE`, because other processes
//! disturb it less than rates. Invariants: every point starts with new members and empty directories; a point that
//! fails is left out of the plot, and the run fails at its end.
//! Not here: rates and latencies (store.rs), drawing (plot.rs).

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use clap::Args;
use tokio::task::JoinSet;
use wire::Client;
use wire::etcdserverpb::{PutRequest, RangeRequest};

use crate::cluster::{Cluster, System};
use crate::load;
use crate::plot::{self, Line, Panel};
use crate::report;
use crate::requests::incompressible;
use crate::store::Stores;
use crate::table::Table;
use crate::watches::{Watches, of_key};

/// Requests under way.
const CLIENTS: u64 = 16;
/// Where the number of keys does not grow.
const KEYS: u64 = 256;
/// So many keys fit into the default quota.
const KEYS_MAX: u64 = 5_000_000;
/// Where the values do not grow.
const VALUE_SIZE_BYTES: usize = 256;
/// Large values are written less often.
const WRITTEN_SIZE_BYTES_MAX: u64 = 32 << 20;
const STREAMS_MAX: usize = 20;
const SETTLE: Duration = Duration::from_millis(400);

#[derive(Args)]
pub(crate) struct Options {
    #[command(flatten)]
    stores: Stores,

    /// Keys in the store
    #[arg(long, value_delimiter = ',', default_value = "1000,10000,100000")]
    keys: Vec<u64>,

    /// Sizes of values in bytes
    #[arg(long, value_delimiter = ',', default_value = "64,1024,16384,262144,1048576")]
    values: Vec<u64>,

    /// Sizes of the cluster
    #[arg(long, value_delimiter = ',', default_value = "1,3,5")]
    members: Vec<u64>,

    /// Watches of keys that do not change
    #[arg(long, value_delimiter = ',', default_value = "10,100,1000,10000")]
    watches: Vec<u64>,

    /// Puts and ranges at each point
    #[arg(long, default_value_t = 4000, value_parser = clap::value_parser!(u64).range(CLIENTS..=10_000_000))]
    operations: u64,

    /// The plot
    #[arg(long, value_name = "FILE", default_value = "growth.svg")]
    svg: PathBuf,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Dimension {
    Keys,
    ValueSize,
    Members,
    Watches,
}

impl Dimension {
    const ALL: [Dimension; 4] =
        [Dimension::Keys, Dimension::ValueSize, Dimension::Members, Dimension::Watches];

    fn name(self) -> &'static str {
        match self {
            Dimension::Keys => "keys",
            Dimension::ValueSize => "bytes in a value",
            Dimension::Members => "members",
            Dimension::Watches => "watches of other keys",
        }
    }

    fn sizes(self, options: &Options) -> &[u64] {
        match self {
            Dimension::Keys => &options.keys,
            Dimension::ValueSize => &options.values,
            Dimension::Members => &options.members,
            Dimension::Watches => &options.watches,
        }
    }
}

#[derive(Clone)]
enum Work {
    Put(Bytes),
    Range,
}

/// CPU time in microseconds.
struct Costs {
    put: f64,
    range: f64,
}

#[expect(clippy::print_stdout, reason = "the command's answer")]
pub(crate) async fn run(options: Options) -> anyhow::Result<()> {
    check(&options)?;
    let (systems, data, machine) = options.stores.find()?;
    let mut table = Table::new(&["what grows", "system", "size", "put CPU us", "range CPU us"]);
    let (mut panels, mut failures) = (Vec::new(), Vec::new());
    for dimension in Dimension::ALL {
        let sizes = dimension.sizes(&options);
        let mut lines = Vec::new();
        for (number, system) in systems.iter().enumerate() {
            let mut line = |work: usize, name: &str| {
                let name = format!("{} {name}", system.name);
                lines.push(Line { name, system: number, work, points: Vec::new() });
                lines.len() - 1
            };
            let (puts, ranges) = (line(0, "put"), line(1, "range"));
            for size in sizes {
                let point = format!("{}, {size} {}", system.name, dimension.name());
                let costs = match measure(&options, system, &data, dimension, *size).await {
                    Ok(costs) => costs,
                    Err(error) => {
                        eprintln!("{point}: failed: {error:#}");
                        failures.push(format!("{point}: {error:#}"));
                        continue;
                    }
                };
                eprintln!("{point}: put {:.0} us", costs.put);
                table.row(vec![
                    dimension.name().to_owned(),
                    system.name.to_owned(),
                    size.to_string(),
                    format!("{:.0}", costs.put),
                    format!("{:.0}", costs.range),
                ]);
                lines[puts].points.push((*size as f64, costs.put));
                lines[ranges].points.push((*size as f64, costs.range));
            }
        }
        if !sizes.is_empty() {
            panels.push(Panel { title: dimension.name().to_owned(), lines });
        }
    }
    print!("\n{}", report::machine_lines(&machine));
    print!("\n{}", table.render());
    let notes = [
        format!("{} operations at a point, commit {}", options.operations, machine.commit),
        format!("{} x {}, load {}", machine.processors, machine.processor, machine.load_average),
    ];
    let title = "CPU time of all members for one operation";
    std::fs::write(&options.svg, plot::svg(title, &notes, "us", &panels))
        .with_context(|| format!("writing {}", options.svg.display()))?;
    println!("\nplot: {}", options.svg.display());
    match failures.first() {
        Some(first) => bail!("{} points failed, the first: {first}", failures.len()),
        None => Ok(()),
    }
}

fn check(options: &Options) -> anyhow::Result<()> {
    let within = |flag: &str, sizes: &[u64], max: u64| {
        let is_right = sizes.is_sorted() && sizes.iter().all(|size| (1..=max).contains(size));
        ensure!(is_right, "{flag}: ascending numbers from 1 to {max}");
        Ok(())
    };
    within("--keys", &options.keys, KEYS_MAX)?;
    within("--values", &options.values, 1 << 20)?;
    within("--members", &options.members, 7)?;
    within("--watches", &options.watches, 1_000_000)
}

async fn measure(
    options: &Options,
    system: &System,
    data: &Path,
    dimension: Dimension,
    size: u64,
) -> anyhow::Result<Costs> {
    let is = |wanted| dimension == wanted;
    let members = if is(Dimension::Members) { size as usize } else { 1 };
    let value = incompressible(if is(Dimension::ValueSize) { size as usize } else { VALUE_SIZE_BYTES });
    let operations = options.operations.min(WRITTEN_SIZE_BYTES_MAX / value.len() as u64).max(CLIENTS);
    let keys = if is(Dimension::Keys) { size } else { KEYS.min(operations) };

    let mut cluster = Cluster::start(system, members, data).await?;
    load::preload(&mut cluster, keys).await?;
    let clients = cluster.clients()?;
    let _open = watch(&clients[0], if is(Dimension::Watches) { size } else { 0 }).await?;
    let put = Work::Put(value.into());
    // Every key gets a value of this size, and both sides warm up.
    work(&clients, &put, keys.clamp(CLIENTS, KEYS), keys).await?;
    Ok(Costs {
        put: cost(&cluster, &clients, &put, operations, keys).await?,
        range: cost(&cluster, &clients, &Work::Range, operations, keys).await?,
    })
}

/// Starts watches of keys that do not change, on a few streams.
async fn watch(client: &Client, count: u64) -> anyhow::Result<Vec<Watches>> {
    let mut streams: Vec<Watches> = Vec::new();
    for number in 0..count {
        let create = of_key(format!("watched-{number}"));
        if streams.len() < STREAMS_MAX {
            streams.push(Watches::open(client.clone(), create).await?);
        } else {
            streams[number as usize % STREAMS_MAX].add(create).await?;
        }
    }
    Ok(streams)
}

async fn cost(
    cluster: &Cluster,
    clients: &[Client],
    kind: &Work,
    operations: u64,
    keys: u64,
) -> anyhow::Result<f64> {
    tokio::time::sleep(SETTLE).await;
    let before = cluster.cpu_time()?;
    let done = work(clients, kind, operations, keys).await?;
    tokio::time::sleep(SETTLE).await;
    // Less than a tick of the clock counts as one.
    let spent = (cluster.cpu_time()? - before).max(Duration::from_millis(10));
    Ok(spent.as_secs_f64() * 1e6 / done as f64)
}

/// Does about so many operations, spread over the members and the keys. Returns how many.
async fn work(clients: &[Client], kind: &Work, operations: u64, keys: u64) -> anyhow::Result<u64> {
    let each = operations / CLIENTS;
    let mut running = JoinSet::new();
    for (number, client) in (0..CLIENTS).zip(clients.iter().cycle().cloned()) {
        let kind = kind.clone();
        running.spawn(async move {
            // Coprime to most numbers of keys, so that all of them get their turn.
            let place = |turn: u64| (turn * CLIENTS + number).wrapping_mul(7919) % keys;
            for turn in 0..each {
                if call(client.clone(), &kind, place(turn)).await.is_err() {
                    // Once more: a busy machine may change the leader.
                    call(client.clone(), &kind, place(turn)).await?;
                }
            }
            anyhow::Ok(())
        });
    }
    while let Some(ended) = running.join_next().await {
        ended??;
    }
    Ok(each * CLIENTS)
}

async fn call(mut client: Client, kind: &Work, number: u64) -> anyhow::Result<()> {
    let key = Bytes::from(format!("{number:08}"));
    match kind {
        Work::Put(value) => {
            let value = value.clone();
            client.kv.put(PutRequest { key, value, ..PutRequest::default() }).await?;
        }
        Work::Range => {
            let answer = client.kv.range(RangeRequest { key, ..RangeRequest::default() }).await?;
            ensure!(answer.get_ref().kvs.len() == 1, "key {number} is not there");
        }
    }
    Ok(())
}
