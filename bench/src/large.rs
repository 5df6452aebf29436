//! `bench large`: a store with millions of keys: its memory, puts beside a compaction and beside a member that gets
//! everything, and the start after a crash.
//!
//! Invariant: the third member is stopped while the keys are written, so it catches up as a new one does.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use clap::Args;

use crate::cluster::{Cluster, System};
use crate::machine;
use crate::maintenance::puts::Puts;
use crate::maintenance::work::{a_follower, call, compact};
use crate::report::{latency_cell, machine_lines};
use crate::requests::{Keys, Load};
use crate::store::Stores;

const QUOTA_BYTES: u64 = 64 << 30;
/// Each part of the keys has its own time limit.
const KEYS_AT_ONCE: u64 = 1_000_000;
const WRITERS: u64 = 1000;

#[derive(Args)]
pub(crate) struct Options {
    #[command(flatten)]
    stores: Stores,
    #[arg(long, default_value_t = 10_000_000, value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    keys: u64,
    /// Size of their first values
    #[arg(long, default_value_t = 256)]
    value_bytes: u16,
    /// Updates of random keys per second
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..=100_000))]
    rate: u64,
    /// Seconds of updates before the compaction
    #[arg(long, default_value_t = 30)]
    seconds: u64,
}

#[expect(clippy::print_stdout, reason = "the command's answer")]
pub(crate) async fn run(options: Options) -> anyhow::Result<()> {
    let (systems, data, machine) = options.stores.find()?;
    print!("{}", machine_lines(&machine));
    for system in systems {
        println!(
            "\n{}: {} keys with values of {} bytes\n",
            system.version, options.keys, options.value_bytes
        );
        let system = System { flags: vec![format!("--quota-backend-bytes={QUOTA_BYTES}")], ..system };
        measure(&options, &system, &data).await.with_context(|| system.name)?;
    }
    Ok(())
}

#[expect(clippy::print_stdout, reason = "the command's answer")]
async fn measure(options: &Options, system: &System, data: &Path) -> anyhow::Result<()> {
    let mut cluster = Cluster::start(system, 3, data).await?;
    let (late, empty_bytes) = (a_follower(&cluster).await?, cluster.memory_bytes()?);
    cluster.stop(late);
    let mut members: Vec<SocketAddr> = cluster.client_addresses().collect();
    members.remove(late);
    let began = Instant::now();
    for part in 0..options.keys.div_ceil(KEYS_AT_ONCE) {
        let first = part * KEYS_AT_ONCE;
        call(
            &members,
            Load::Fill(options.value_bytes),
            Keys::InOrder { first },
            KEYS_AT_ONCE.min(options.keys - first),
            WRITERS,
        )
        .await?;
    }
    println!("Two members took them in {:.0} s.\n", began.elapsed().as_secs_f64());
    println!("| beside {} puts/s | s | p50 ms | p99 ms |\n|---|---:|---:|---:|", options.rate);
    let wait = async {
        tokio::time::sleep(Duration::from_secs(options.seconds)).await;
        Ok(())
    };
    row(options, &members, "nothing", wait).await?;
    row(options, &members, "compaction", compact(cluster.client()?)).await?;
    row(options, &members, "the third member gets everything", cluster.start_again(late)).await?;
    let per_key = |bytes: u64| bytes.saturating_sub(empty_bytes) / 3 / options.keys;
    let (memory, disk_mib) = (per_key(cluster.memory_bytes()?), (cluster.disk_bytes() / 3) >> 20);
    println!(
        "\nEach member has {disk_mib} MiB on disk, and {memory} bytes of memory a key, caches included."
    );
    // One alone, because three would share the processors.
    cluster.stop(late);
    let began = Instant::now();
    cluster.start_again(late).await?;
    let process = cluster.processes().nth(late).context("there are three members")?;
    let memory = per_key(3 * machine::memory_bytes(process)?);
    println!(
        "One answers {:.1} s after `kill -9`, with {memory} bytes a key.",
        began.elapsed().as_secs_f64()
    );
    Ok(())
}

#[expect(clippy::print_stdout, reason = "the command's answer")]
async fn row(
    options: &Options,
    members: &[SocketAddr],
    name: &str,
    work: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<()> {
    let puts = Puts::start(members.to_vec(), options.rate, options.keys).await?;
    let began = Instant::now();
    work.await.with_context(|| name.to_owned())?;
    let (took_s, puts) = (began.elapsed().as_secs_f64(), puts.stop().await?);
    if let Some(error) = puts.first_error {
        bail!("{name}: {} puts failed, the first: {error}", puts.failed);
    }
    let [median, slow] = [500, 990].map(|per_mille| latency_cell(puts.latencies.quantile(per_mille)));
    println!("| {name} | {took_s:.1} | {median} | {slow} |");
    Ok(())
}
