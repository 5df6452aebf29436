//! `bench history`: measures a store with a long history: new changes sent to watches, old changes sent again, and the
//! start after a crash.
//!
//! Invariants: each system starts with an empty directory and runs alone. Times are those of a client on the same
//! machine, which decodes every event. Not here: reads and writes (store.rs).

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use clap::Args;
use tokio::task::JoinSet;

use crate::cluster::{Cluster, System};
use crate::load;
use crate::machine;
use crate::report;
use crate::requests::{KEYS, VALUE_SIZE_BYTES};
use crate::store::Stores;
use crate::table::Table;
use crate::watches::{Watches, of_all_keys};

/// Watch streams on one connection.
const STREAMS_MAX: usize = 10;

/// The old events that arrive within this time are counted.
const OLD_EVENTS_WITHIN: Duration = Duration::from_secs(20);

#[derive(Args)]
pub(crate) struct Options {
    #[command(flatten)]
    stores: Stores,

    /// Keys that are written first, each once
    #[arg(long, default_value_t = 200_000, value_parser = clap::value_parser!(u64).range(1..=KEYS))]
    keys: u64,

    /// Watches of all keys while keys are written again
    #[arg(long, default_value_t = 50)]
    watches: usize,

    /// Writes that these watches see
    #[arg(long, default_value_t = 4000, value_parser = clap::value_parser!(u64).range(1..=KEYS))]
    writes: u64,
}

struct Figures {
    written_per_s: f64,
    delivered_per_s: f64,
    delivery_us: f64,
    first_event: Duration,
    old_events_per_s: f64,
    start: Duration,
    memory_bytes: u64,
}

#[expect(clippy::print_stdout, reason = "the command's answer")]
pub(crate) async fn run(options: Options) -> anyhow::Result<()> {
    let (systems, data, machine) = options.stores.find()?;
    let mut table = Table::new(&[
        "system",
        "written/s",
        "deliveries/s",
        "CPU us",
        "first old event ms",
        "old events/s",
        "start ms",
        "RSS MiB",
    ]);
    for system in &systems {
        let figures = measure(&options, system, &data).await.with_context(|| system.name)?;
        table.row(vec![
            system.name.to_owned(),
            format!("{:.0}", figures.written_per_s),
            format!("{:.0}", figures.delivered_per_s),
            format!("{:.1}", figures.delivery_us),
            format!("{:.1}", figures.first_event.as_secs_f64() * 1e3),
            format!("{:.0}", figures.old_events_per_s),
            format!("{:.0}", figures.start.as_secs_f64() * 1e3),
            (figures.memory_bytes >> 20).to_string(),
        ]);
    }
    print!("\n{}", report::machine_lines(&machine));
    println!("load average after: {}", machine::load_average());
    for system in &systems {
        println!("{}: {}", system.name, system.version);
    }
    println!(
        "1 member, {} keys with values of {} bytes, {} watches of {} writes\n",
        options.keys, VALUE_SIZE_BYTES, options.watches, options.writes
    );
    print!("{}", table.render());
    Ok(())
}

async fn measure(options: &Options, system: &System, data: &Path) -> anyhow::Result<Figures> {
    let mut cluster = Cluster::start(system, 1, data).await?;
    let began = Instant::now();
    load::preload(&mut cluster, options.keys).await?;
    let written_per_s = options.keys as f64 / began.elapsed().as_secs_f64();

    let mut receiving = JoinSet::new();
    while receiving.len() < options.watches {
        let client = cluster.client()?;
        for _ in 0..STREAMS_MAX.min(options.watches - receiving.len()) {
            let mut watches = Watches::open(client.clone(), of_all_keys(0)).await?;
            let writes = options.writes;
            receiving.spawn(async move { watches.receive(writes).await });
        }
    }
    let (began, cpu) = (Instant::now(), cluster.cpu_time()?);
    load::preload(&mut cluster, options.writes).await?;
    let mut delivered = 0;
    while let Some(received) = receiving.join_next().await {
        delivered += received??;
    }
    let delivered_per_s = delivered as f64 / began.elapsed().as_secs_f64();
    let delivery_us = (cluster.cpu_time()? - cpu).as_secs_f64() * 1e6 / delivered.max(1) as f64;

    let client = cluster.client()?;
    let began = Instant::now();
    let mut old = Watches::open(client, of_all_keys(1)).await?;
    let mut events = old.receive(1).await?;
    let first_event = began.elapsed();
    let all = options.keys + options.writes;
    // An etcd sends only some thousand old events per second, so a million would take minutes.
    while events < all && began.elapsed() < OLD_EVENTS_WITHIN {
        events += old.receive(1).await?;
    }
    let old_events_per_s = events as f64 / began.elapsed().as_secs_f64();
    ensure!(events <= all, "{events} events for {all} writes");
    drop(old);

    let start = cluster.crash().await?;
    let memory_bytes = cluster.memory_bytes()?;
    Ok(Figures {
        written_per_s,
        delivered_per_s,
        delivery_us,
        first_event,
        old_events_per_s,
        start,
        memory_bytes,
    })
}
