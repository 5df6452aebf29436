//! `bench churn`: a store and a control plane under a steady load. Fails if memory or disk keep growing.
//!
//! Invariants: both run at the same time, for the same periods. The store is compacted once in each period; the control
//! plane is told to do the same, and to keep events for one period. Latencies are shown, and decide nothing.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use clap::Args;
use tokio::time::{Instant, sleep_until};

use crate::cluster::{Cluster, System};
use crate::load::preload;
use crate::maintenance::puts::Puts;
use crate::maintenance::work::compact;
use crate::plane::{Parts, Plane};
use crate::report::{latency_cell, machine_lines};
use crate::store::Subject;
use crate::workloads::load::Load;
use crate::workloads::{Size, beside_writes, connect, p99_ms};

const PERIODS: u32 = 12;
const KEYS: u64 = 50_000;
/// Files grow in large steps, and allocators keep what they have freed.
const SLACK_MIB: u64 = 64;

#[derive(Args)]
pub(crate) struct Options {
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=100_000))]
    minutes: u64,
    /// Puts per second to three members
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u64).range(1..=100_000))]
    rate: u64,
    /// Simulated nodes with 30 pods each
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u16).range(5..))]
    nodes: u16,
    /// Seconds between two rolling updates of a tenth of the pods
    #[arg(long, default_value_t = 15)]
    rollout_seconds: u64,
    #[command(flatten)]
    subject: Subject,
}

/// Memory and disk in MiB at the end of a period.
type Sample = [u64; 2];

#[expect(clippy::print_stdout, reason = "the command's answer")]
pub(crate) async fn run(options: Options) -> anyhow::Result<()> {
    let (program, data, machine) = options.subject.find()?;
    let period = Duration::from_secs(options.minutes * 60) / PERIODS;
    println!("{}", machine_lines(&machine));
    println!(
        "| period of {period:?} | system | RSS MiB | disk MiB | p99 of a write, ms |\n|---:|---|---:|---:|---:|"
    );
    let (store, plane) =
        tokio::try_join!(store(&options, &program, &data, period), plane(&options, &program, &data, period))?;
    check_level(&store, 3 * SLACK_MIB).context("the store")?;
    check_level(&plane, SLACK_MIB).context("the control plane")
}

#[expect(clippy::print_stdout, reason = "the command's answer")]
fn sample(number: u32, system: &str, bytes: [u64; 2], p99_ms: &str) -> Sample {
    let [memory, disk] = bytes.map(|bytes| bytes >> 20);
    println!("| {number} | {system} | {memory} | {disk} | {p99_ms} |");
    [memory, disk]
}

async fn store(
    options: &Options,
    program: &Path,
    data: &Path,
    period: Duration,
) -> anyhow::Result<Vec<Sample>> {
    let mut cluster = Cluster::start(&System::find("ours", program, &["store"])?, 3, data).await?;
    preload(&mut cluster, KEYS).await?;
    let mut samples = Vec::new();
    for number in 1..=PERIODS {
        let end = Instant::now() + period;
        let puts = Puts::start(cluster.client_addresses().collect(), options.rate, KEYS).await?;
        compact(cluster.client()?).await?;
        sleep_until(end).await;
        let puts = puts.stop().await?;
        if let Some(error) = puts.first_error {
            bail!("{} puts failed, the first: {error}", puts.failed);
        }
        let bytes = [cluster.memory_bytes()?, cluster.disk_bytes()];
        samples.push(sample(number, "store", bytes, &latency_cell(puts.latencies.quantile(990))));
    }
    Ok(samples)
}

async fn plane(
    options: &Options,
    program: &Path,
    data: &Path,
    period: Duration,
) -> anyhow::Result<Vec<Sample>> {
    let config = tempfile::NamedTempFile::new()?;
    let seconds = period.as_secs();
    std::fs::write(
        &config,
        format!("apiserver: {{event-ttl: {seconds}s, etcd-compaction-interval: {seconds}s}}"),
    )?;
    let flags = vec![format!("--config={}", config.path().display())];
    let binnacle = System { flags, ..System::find("ours", program, &[])? };
    let nodes = usize::from(options.nodes);
    let mut plane = Plane::start(&Parts::Together(binnacle), nodes, data).await?;
    let load = Load::new(connect(&plane)?, &Size::default(), nodes);
    load.wait_for_nodes().await?;
    load.create().await?;
    let (mut samples, mut round) = (Vec::new(), 0);
    for number in 1..=PERIODS {
        let end = Instant::now() + period;
        let rollouts = async {
            while Instant::now() < end {
                let next = Instant::now() + Duration::from_secs(options.rollout_seconds);
                load.roll(round).await?;
                round += 1;
                sleep_until(next.min(end)).await;
            }
            Ok(())
        };
        let ((), waits) = beside_writes(&load, &mut plane, rollouts).await?;
        samples.push(sample(number, "up", [plane.resident_bytes()?, plane.disk_bytes()], &p99_ms(waits)));
    }
    Ok(samples)
}

/// Caches, histories and logs fill in the first half, so the last quarter is compared with everything before it.
fn check_level(samples: &[Sample], slack_mib: u64) -> anyhow::Result<()> {
    let (before, last) = samples.split_at(samples.len() * 3 / 4);
    for (column, name) in ["memory", "disk"].into_iter().enumerate() {
        let most = |samples: &[Sample]| samples.iter().map(|sample| sample[column]).max().unwrap_or(0);
        let (before, last) = (most(before), most(last));
        ensure!(
            last <= before + (before / 10).max(slack_mib),
            "{name} still grows: from {before} to {last} MiB"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_that_ends_is_level_and_growth_that_goes_on_is_not() {
        let samples =
            |limit: u64| (1..=12).map(|period| [100, (100 * period).min(limit)]).collect::<Vec<_>>();
        check_level(&samples(600), SLACK_MIB).unwrap();
        let error = check_level(&samples(u64::MAX), SLACK_MIB).unwrap_err();
        assert_eq!(error.to_string(), "disk still grows: from 900 to 1200 MiB");
    }
}
