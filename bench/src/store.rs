//! `bench store`: measures this project's store and an etcd in one run, in turns at each point.
//!
//! Invariants: at every point each system starts with new members and empty directories and runs alone. The order of
//! the systems changes with each round, so that a short disturbance of the machine affects both. After a failed point
//! the run continues, and then ends with an error.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use clap::Args;
use serde_json::json;

use crate::cluster::{Cluster, System};
use crate::generator::Pace;
use crate::load::{self, Measured, Plan};
use crate::machine::{self, Machine};
use crate::report::{self, Point, Rounds};
use crate::requests::{KEYS, Load, VALUE_SIZE_BYTES};

const MEMBERS_MAX: usize = 7;
const CLIENTS_MAX: u64 = 10_000;
const RATE_MAX: u64 = 1_000_000;

// What the commands have in common that start stores. Not a doc comment, which would replace the texts of the commands.
#[derive(Args)]
pub(crate) struct Stores {
    /// An etcd to compare with: the program itself, not a script that starts it
    #[arg(long, value_name = "PATH")]
    etcd: Option<PathBuf>,

    #[command(flatten)]
    subject: Subject,
}

// No doc comment, for the same reason.
#[derive(Args)]
pub(crate) struct Subject {
    /// The binnacle to measure [default: beside this program]
    #[arg(long, value_name = "PATH")]
    binnacle: Option<PathBuf>,

    /// Where servers keep their data while they run; it must be on a real disk [default: beside this program]
    #[arg(long, value_name = "DIRECTORY")]
    data: Option<PathBuf>,
}

impl Stores {
    /// The systems to measure, the folder for their data, and the machine.
    pub(crate) fn find(&self) -> anyhow::Result<(Vec<System>, PathBuf, Machine)> {
        let (program, data, machine) = self.subject.find()?;
        let mut systems = vec![System::find("ours", &program, &["store"])?];
        if let Some(etcd) = &self.etcd {
            systems.push(System::find("etcd", etcd, &[])?);
        }
        Ok((systems, data, machine))
    }
}

impl Subject {
    /// The program, the folder for its data, and the machine.
    pub(crate) fn find(&self) -> anyhow::Result<(PathBuf, PathBuf, Machine)> {
        let program = self.binnacle.clone().map_or_else(|| beside_this_program("binnacle"), Ok)?;
        ensure!(
            program.is_file(),
            "there is no {}: build it with `cargo build --profile dist -p binnacle`, or give --binnacle PATH",
            program.display()
        );
        let (data, machine) = data_directory(self.data.as_deref())?;
        Ok((program, data, machine))
    }
}

#[derive(Args)]
pub(crate) struct Options {
    #[command(flatten)]
    stores: Stores,

    /// Measured seconds per point and round, after one second of warm-up
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,

    /// How often each point is measured
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=20))]
    rounds: u64,

    /// Sizes of the clusters
    #[arg(long, value_delimiter = ',', default_value = "1,3")]
    members: Vec<usize>,

    /// Numbers of clients, each of which sends its next request after the answer to the previous one
    #[arg(long, value_delimiter = ',', default_value = "1,64,1000")]
    clients: Vec<u64>,

    /// Requests per second, sent at even intervals whether or not earlier ones were answered. Shows the latency at a
    /// given load, from the time at which each request was due. Replaces --clients, which has no meaning then
    #[arg(long, value_name = "N", value_delimiter = ',', conflicts_with_all = ["clients", "min_ratio"])]
    rate: Vec<u64>,

    /// Keys written before reads are measured
    #[arg(long, default_value_t = 20_000, value_parser = clap::value_parser!(u64).range(1..=KEYS))]
    preload: u64,

    /// Loads to measure: `put`, `linearizable`, `serializable` [default: all]
    #[arg(long, value_delimiter = ',', value_parser = Load::parse)]
    loads: Vec<Load>,

    /// Fail if ours answers less than so many times etcd's requests per second, at any point
    #[arg(long, requires = "etcd", value_name = "RATIO")]
    min_ratio: Option<f64>,

    /// Compare ours with a continuous backup to ours without one
    #[arg(long, conflicts_with = "etcd")]
    backup: bool,

    /// Requests after which a point ends early
    #[arg(long, default_value_t = 5_000_000, value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    requests: u64,

    /// Writes all figures there too
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

pub(crate) async fn run(options: Options) -> anyhow::Result<()> {
    check(&options)?;
    let (mut systems, data, machine) = options.stores.find()?;
    if options.backup {
        let ours = System::find("backup", &systems[0].program, systems[0].arguments)?;
        systems.insert(0, System { has_backup: true, ..ours });
    }
    let points = measure_all(&options, &systems, &data).await;
    let names: Vec<&str> = systems.iter().map(|system| system.name).collect();
    show(&options, &systems, &machine, &names, &points);
    if let Some(file) = &options.json {
        let text = serde_json::to_string_pretty(&json!({
            "machine": report::json::machine_json(&machine),
            "commit": machine.commit,
            "versions": systems.iter().map(|system| system.version.as_str()).collect::<Vec<_>>(),
            "seconds": options.seconds,
            "connections": load::CONNECTIONS,
            "value_size_bytes": VALUE_SIZE_BYTES,
            "preloaded_keys": options.preload,
            "points": report::json::points_json(&names, &points),
        }))?;
        std::fs::write(file, text + "\n").with_context(|| format!("writing {}", file.display()))?;
    }
    let failures: Vec<String> = points.iter().flat_map(Point::failures).collect();
    if let Some(first) = failures.first() {
        bail!("{} measurements failed, the first: {first}", failures.len());
    }
    let too_slow = options.min_ratio.map_or_else(Vec::new, |ratio| report::below(&points, ratio));
    ensure!(too_slow.is_empty(), "slower than asked for with --min-ratio: {}", too_slow.join("; "));
    Ok(())
}

fn check(options: &Options) -> anyhow::Result<()> {
    for members in &options.members {
        ensure!((1..=MEMBERS_MAX).contains(members), "--members {members}: from 1 to {MEMBERS_MAX}");
    }
    for clients in &options.clients {
        ensure!((1..=CLIENTS_MAX).contains(clients), "--clients {clients}: from 1 to {CLIENTS_MAX}");
    }
    for rate in &options.rate {
        ensure!((1..=RATE_MAX).contains(rate), "--rate {rate}: from 1 to {RATE_MAX} requests per second");
    }
    Ok(())
}

/// The folder for the servers' data, and the machine. Warns if the folder is in memory.
pub(crate) fn data_directory(wanted: Option<&Path>) -> anyhow::Result<(PathBuf, Machine)> {
    let data = match wanted {
        Some(data) => data.canonicalize().with_context(|| format!("--data {}", data.display()))?,
        None => beside_this_program("")?,
    };
    let machine = Machine::read(&data);
    if matches!(machine.filesystem.as_str(), "tmpfs" | "ramfs") {
        eprintln!("bench: warning: {} is in memory, so writes are not durable; use --data", data.display());
    }
    Ok((data, machine))
}

/// The file of that name, or the directory if the name is empty.
pub(crate) fn beside_this_program(name: &str) -> anyhow::Result<PathBuf> {
    let program = std::env::current_exe().context("where this program is")?;
    let directory = program.parent().context("this program is in no directory")?;
    Ok(if name.is_empty() { directory.to_owned() } else { directory.join(name) })
}

async fn measure_all(options: &Options, systems: &[System], data: &Path) -> Vec<Point> {
    let mut points = Vec::new();
    let loads = if options.loads.is_empty() { Load::ALL.to_vec() } else { options.loads.clone() };
    let paces: Vec<Pace> = if options.rate.is_empty() {
        options.clients.iter().copied().map(Pace::Clients).collect()
    } else {
        options.rate.iter().copied().map(Pace::PerSecond).collect()
    };
    for members in &options.members {
        for load in loads.iter().copied() {
            for pace in &paces {
                let results = systems.iter().map(|_| Rounds::default()).collect();
                points.push(Point { members: *members, load, pace: *pace, results });
            }
        }
    }
    for round in 0..options.rounds {
        for point in &mut points {
            let plan = Plan {
                load: point.load,
                pace: point.pace,
                window: Duration::from_secs(options.seconds),
                requests_max: options.requests,
                preloaded: options.preload,
                seed: round,
            };
            let mut order: Vec<usize> = (0..systems.len()).collect();
            if round % 2 == 1 {
                order.reverse();
            }
            for index in order {
                let system = &systems[index];
                let measured = measure(system, point.members, plan, data).await;
                let outcome = match &measured {
                    Ok(measured) => {
                        format!("{:.0} ops/s", measured.answered as f64 / measured.window.as_secs_f64())
                    }
                    Err(error) => format!("failed: {error:#}"),
                };
                eprintln!(
                    "round {} of {}: {}, {}: {outcome}",
                    round + 1,
                    options.rounds,
                    point.name(),
                    system.name
                );
                point.results[index].0.push(measured.map_err(|error| format!("{}: {error:#}", system.name)));
            }
        }
    }
    points
}

async fn measure(system: &System, members: usize, plan: Plan, data: &Path) -> anyhow::Result<Measured> {
    let mut cluster = Cluster::start(system, members, data).await?;
    if plan.load.reads() {
        load::preload(&mut cluster, plan.preloaded).await.context("writing the keys to read")?;
    }
    load::run(&mut cluster, plan).await
}

#[expect(clippy::print_stdout, reason = "the command's answer")]
fn show(options: &Options, systems: &[System], machine: &Machine, names: &[&str], points: &[Point]) {
    print!("\n{}", report::machine_lines(machine));
    println!("load average after: {}", machine::load_average());
    for system in systems {
        println!("{}: {}", system.name, system.version);
    }
    println!(
        "{} s x {} rounds, {} connections, values of {} bytes\n",
        options.seconds,
        options.rounds,
        load::CONNECTIONS,
        VALUE_SIZE_BYTES
    );
    print!("{}", report::table(names, points));
    for line in points.iter().flat_map(|point| point.unanswered(names)) {
        println!("\n{line}");
    }
    if let Some(line) = report::against_target(points).filter(|_| !options.backup) {
        println!("\n{line}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Store {
        #[command(flatten)]
        options: Options,
    }

    /// The options, or the first line of the error.
    fn parse(line: &str) -> Result<Options, String> {
        let words = std::iter::once("store").chain(line.split_whitespace());
        let store = Store::try_parse_from(words)
            .map_err(|error| error.to_string().lines().next().unwrap_or_default().to_owned())?;
        check(&store.options).map_err(|error| error.to_string())?;
        Ok(store.options)
    }

    #[test]
    fn rates_replace_the_clients() {
        assert_eq!(parse("--rate 200,5000").unwrap().rate, [200, 5000]);
        assert!(parse("").unwrap().rate.is_empty());
        for (line, error) in [
            (
                "--rate 200 --clients 64",
                "error: the argument '--rate <N>' cannot be used with '--clients <CLIENTS>'",
            ),
            ("--rate 0", "--rate 0: from 1 to 1000000 requests per second"),
            ("--rate 5,1000001", "--rate 1000001: from 1 to 1000000 requests per second"),
        ] {
            assert_eq!(parse(line).err().unwrap(), error);
        }
    }
}
