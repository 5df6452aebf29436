//! `bench maintenance`: what compactions, snapshots, leases and the like do to the latency of puts beside them.
//!
//! Invariants: the puts come at a constant rate, and their latency counts from the time at which each was due. Each
//! system starts with empty directories, runs alone, and does the same work in the same order. After work that failed,
//! the run goes on with the next system, and then ends with an error.

pub(crate) mod puts;
pub(crate) mod work;

use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use clap::Args;

use crate::cluster::{Cluster, System};
use crate::machine;
use crate::report::{self, latency_cell};
use crate::requests::{KEYS, VALUE_SIZE_BYTES};
use crate::store::Stores;
use crate::table::Table;
use work::{Row, Work};

const MEMBERS: usize = 3;

#[derive(Args)]
pub(crate) struct Options {
    #[command(flatten)]
    stores: Stores,

    /// Puts per second beside the work
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u64).range(1..=100_000))]
    rate: u64,

    /// Seconds of puts without other work, to compare with
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,

    /// Keys that are written, in random order
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..=KEYS))]
    keys: u64,

    /// Changes of these keys before the compaction
    #[arg(long, default_value_t = 200_000, value_parser = clap::value_parser!(u64).range(1..=100 * KEYS))]
    history: u64,

    /// Changes that a stopped member misses
    #[arg(long, default_value_t = 50_000, value_parser = clap::value_parser!(u64).range(1..=100 * KEYS))]
    behind: u64,

    /// A directory on another disk, or in memory. At the end, a member catches up there with the lowest CPU priority,
    /// which shows the cost for the other members alone
    #[arg(long, value_name = "DIRECTORY")]
    apart: Option<PathBuf>,

    /// Leases that are granted
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..=KEYS))]
    leases: u64,

    /// Leases with a key each that expire at once
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..=KEYS))]
    expiring: u64,
}

#[expect(clippy::print_stdout, reason = "the command's answer")]
pub(crate) async fn run(options: Options) -> anyhow::Result<()> {
    if let Some(apart) = &options.apart {
        ensure!(apart.is_dir(), "--apart: {} is not a directory", apart.display());
    }
    let (systems, data, machine) = options.stores.find()?;
    let mut results = Vec::new();
    for system in &systems {
        results.push(measure(&options, system, &data).await);
    }

    let mut table =
        Table::new(&["beside the puts", "system", "took s", "puts", "p50 ms", "p99 ms", "max ms", "failed"]);
    let (mut failures, mut failed_puts) = (Vec::new(), Vec::new());
    for (place, work) in Work::of(&options).enumerate() {
        for (system, rows) in systems.iter().zip(&results) {
            let Some(row) = rows.get(place) else { continue };
            let name = work.name(&options);
            let cells = match row {
                Ok(row) => {
                    if let Some(error) = &row.puts.first_error {
                        let failed = row.puts.failed;
                        failed_puts.push(format!(
                            "{}, {name}: {failed} puts failed, the first: {error}",
                            system.name
                        ));
                    }
                    cells(row)
                }
                Err(error) => {
                    failures.push(format!("{}, {name}: {error:#}", system.name));
                    ["failed", "-", "-", "-", "-", "-"].map(str::to_owned)
                }
            };
            table.row([name, system.name.to_owned()].into_iter().chain(cells).collect());
        }
    }
    print!("\n{}", report::machine_lines(&machine));
    println!("load average after: {}", machine::load_average());
    for system in &systems {
        println!("{}: {}", system.name, system.version);
    }
    println!("{MEMBERS} members, {} puts/s with values of {VALUE_SIZE_BYTES} bytes\n", options.rate);
    print!("{}", table.render());
    for line in failed_puts {
        println!("\n{line}");
    }
    match failures.first() {
        Some(first) => bail!("not all work was done: {first}"),
        None => Ok(()),
    }
}

/// Ends after the first work that fails, because the next would find another state than expected.
async fn measure(options: &Options, system: &System, data: &Path) -> Vec<anyhow::Result<Row>> {
    let mut cluster = match Cluster::start(system, MEMBERS, data).await {
        Ok(cluster) => cluster,
        Err(error) => return vec![Err(error)],
    };
    let mut rows = Vec::new();
    for work in Work::of(options) {
        let mut row = work.measure(options, &mut cluster).await;
        if row.is_err()
            && let Err(ended) = cluster.check_running()
        {
            row = row.context(format!("{ended:#}")); // its log explains more than a failed connection
        }
        let outcome = match &row {
            Ok(row) => format!("{:.1} s", row.took.as_secs_f64()),
            Err(error) => format!("failed: {error:#}"),
        };
        eprintln!("{}, {}: {outcome}", system.name, work.name(options));
        let is_failed = row.is_err();
        rows.push(row);
        if is_failed {
            break;
        }
    }
    rows
}

fn cells(row: &Row) -> [String; 6] {
    let latencies = &row.puts.latencies;
    [
        format!("{:.2}", row.took.as_secs_f64()),
        latencies.total().to_string(),
        latency_cell(latencies.quantile(500)),
        latency_cell(latencies.quantile(990)),
        latency_cell(latencies.max()),
        row.puts.failed.to_string(),
    ]
}
