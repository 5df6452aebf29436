//! `bench api`: measures this project's API server and kube-apiserver in one run, in turns.
//!
//! Invariants: in every round each system starts with an empty store, runs alone, and gets the same loads in the same
//! order. The order of the systems changes with each round. After a failed system the run continues, and then ends with
//! an error. Not here: the loads (load.rs), flags of the servers (plane.rs).

mod load;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail};
use clap::Args;
use serde_json::{Value, json};
use tokio::task::LocalSet;

use crate::cluster::System;
use crate::histogram::Histogram;
use crate::machine::{self, Machine};
use crate::plane::{Parts, Plane};
use crate::report;
use crate::store::{beside_this_program, data_directory};
use crate::table::Table;
use load::{Api, Load, Measured, Plan};

/// Pause after a start or load, before memory is measured.
const SETTLE: Duration = Duration::from_secs(3);

/// Simulated nodes of `binnacle up`.
const NODES: usize = 3;

#[derive(Args)]
pub(crate) struct Options {
    /// A kube-apiserver to compare with; it needs --etcd
    #[arg(long, value_name = "PATH", requires = "etcd")]
    kube_apiserver: Option<PathBuf>,

    /// The etcd below it: the program itself, not a script that starts it
    #[arg(long, value_name = "PATH", requires = "kube_apiserver")]
    etcd: Option<PathBuf>,

    /// The binnacle to measure [default: beside this program]
    #[arg(long, value_name = "PATH")]
    binnacle: Option<PathBuf>,

    /// Only these systems: `ours`, `up`, `kube`
    #[arg(long, value_delimiter = ',', value_parser = ["ours", "up", "kube"])]
    only: Vec<String>,

    /// Clients that write and read at once
    #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(u64).range(1..=1000))]
    clients: u64,

    /// Pods that are created; reads, lists and patches meet them
    #[arg(long, default_value_t = 6000, value_parser = clap::value_parser!(u64).range(1..=200_000))]
    pods: u64,

    /// Watches of all pods that are open while pods change
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..=10_000))]
    watchers: u64,

    /// Measured seconds per load; the creation of the pods takes as long as it takes
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,

    /// How long the CPU time of a server without requests is counted
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=600))]
    idle_seconds: u64,

    /// How often each system is measured
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=20))]
    rounds: u64,

    /// Where servers keep their data while they run; it must be on a real disk [default: beside this program]
    #[arg(long, value_name = "DIRECTORY")]
    data: Option<PathBuf>,

    /// Writes all figures there too
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

struct Subject {
    name: &'static str,
    parts: Parts,
    rounds: Vec<Round>,
    failures: Vec<String>,
}

/// Results of one start of a system.
struct Round {
    ready_after: Duration,
    /// In percent of one core.
    idle_percent: f64,
    idle_bytes: u64,
    /// With all pods, some time after the last one was created.
    full_bytes: u64,
    /// After all loads.
    left_bytes: u64,
    /// In the order of `Load::ALL`.
    loads: Vec<Measured>,
}

pub(crate) async fn run(options: Options) -> anyhow::Result<()> {
    let mut subjects = subjects(&options)?;
    let (data, machine) = data_directory(options.data.as_deref())?;
    LocalSet::new().run_until(measure_all(&options, &mut subjects, &data)).await;
    show(&options, &machine, &subjects);
    if let Some(file) = &options.json {
        let systems: Vec<Value> = subjects.iter().map(Subject::json).collect();
        let text = serde_json::to_string_pretty(&json!({
            "machine": report::json::machine_json(&machine),
            "commit": machine.commit,
            "clients": options.clients,
            "pods": options.pods,
            "watchers": options.watchers,
            "systems": systems,
        }))?;
        std::fs::write(file, text + "\n").with_context(|| format!("writing {}", file.display()))?;
    }
    let failures: Vec<&String> = subjects.iter().flat_map(|subject| &subject.failures).collect();
    if let Some(first) = failures.first() {
        bail!("{} measurements failed, the first: {first}", failures.len());
    }
    Ok(())
}

/// This project's systems come first.
fn subjects(options: &Options) -> anyhow::Result<Vec<Subject>> {
    let program = match &options.binnacle {
        Some(program) => program.clone(),
        None => beside_this_program("binnacle")?,
    };
    let server = System::find("ours", &program, &["apiserver"])?;
    let store = System::find("ours", &program, &["store"])?;
    let mut found = vec![
        ("ours", Parts::Separate { server, store }),
        ("up", Parts::Together(System::find("up", &program, &[])?)),
    ];
    if let (Some(server), Some(store)) = (&options.kube_apiserver, &options.etcd) {
        let (server, store) = (System::find("kube", server, &[])?, System::find("etcd", store, &[])?);
        found.push(("kube", Parts::Separate { server, store }));
    }
    let wanted = |name: &str| options.only.is_empty() || options.only.iter().any(|only| only == name);
    let found = found.into_iter().filter(|(name, _)| wanted(name));
    Ok(found.map(|(name, parts)| Subject { name, parts, rounds: Vec::new(), failures: Vec::new() }).collect())
}

async fn measure_all(options: &Options, subjects: &mut [Subject], data: &Path) {
    for round in 0..options.rounds {
        let mut order: Vec<usize> = (0..subjects.len()).collect();
        if round % 2 == 1 {
            order.reverse();
        }
        for index in order {
            let subject = &mut subjects[index];
            match measure(options, subject, data).await {
                Ok(measured) => subject.rounds.push(measured),
                Err(error) => {
                    eprintln!("{}: failed: {error:#}", subject.name);
                    subject.failures.push(format!("{}: {error:#}", subject.name));
                }
            }
        }
    }
}

async fn measure(options: &Options, subject: &Subject, data: &Path) -> anyhow::Result<Round> {
    let plan = Plan {
        clients: options.clients,
        watchers: options.watchers,
        pods: options.pods,
        window: Duration::from_secs(options.seconds),
    };
    let plane = Plane::start(&subject.parts, NODES, data).await?;
    tokio::time::sleep(SETTLE).await;
    let (cpu_before, idle) = (plane.cpu_time()?, Duration::from_secs(options.idle_seconds));
    tokio::time::sleep(idle).await;
    let idle_cpu = plane.cpu_time()?.saturating_sub(cpu_before);
    let mut round = Round {
        ready_after: plane.ready_after,
        idle_percent: 100.0 * idle_cpu.as_secs_f64() / idle.as_secs_f64(),
        idle_bytes: plane.resident_bytes()?,
        full_bytes: 0,
        left_bytes: 0,
        loads: Vec::new(),
    };
    let api = Api::open(&plane).await?;
    for load in Load::ALL {
        let measured = load::run(load, &plane, &api, plan).await.with_context(|| load.name())?;
        let per_s = measured.operations as f64 / measured.window.as_secs_f64();
        eprintln!("{}: {}: {per_s:.0} per s", subject.name, load.name());
        round.loads.push(measured);
        if load == Load::Create {
            tokio::time::sleep(SETTLE).await;
            round.full_bytes = plane.resident_bytes()?;
        }
    }
    tokio::time::sleep(SETTLE).await;
    round.left_bytes = plane.resident_bytes()?;
    Ok(round)
}

impl Subject {
    fn versions(&self) -> String {
        match &self.parts {
            Parts::Separate { server, store } => format!("{} with {}", server.version, store.version),
            Parts::Together(binnacle) => format!("{} up", binnacle.version),
        }
    }

    /// A load in all rounds together.
    fn load(&self, index: usize) -> Option<Measured> {
        let mut rounds = self.rounds.iter().filter_map(|round| round.loads.get(index));
        let mut sum = rounds.next()?.clone();
        for round in rounds {
            sum.operations += round.operations;
            sum.latencies.merge(&round.latencies);
            sum.window += round.window;
            sum.server_cpu += round.server_cpu;
            sum.generator_cpu += round.generator_cpu;
        }
        Some(sum)
    }

    /// The highest value of all rounds.
    fn worst(&self, of: impl Fn(&Round) -> f64) -> f64 {
        self.rounds.iter().map(of).fold(0.0, f64::max)
    }

    fn json(&self) -> Value {
        let rounds = self.rounds.iter().map(|round| {
            let loads = Load::ALL.iter().zip(&round.loads);
            let loads: serde_json::Map<String, Value> =
                loads.map(|(load, measured)| (load.name().to_owned(), load_json(measured))).collect();
            json!({
                "ready_ms": milliseconds(round.ready_after),
                "idle_percent": round.idle_percent,
                "idle_bytes": round.idle_bytes,
                "full_bytes": round.full_bytes,
                "left_bytes": round.left_bytes,
                "loads": loads,
            })
        });
        let rounds: Vec<Value> = rounds.collect();
        json!({"name": self.name, "versions": self.versions(), "failures": self.failures, "rounds": rounds})
    }
}

fn load_json(measured: &Measured) -> Value {
    json!({
        "operations": measured.operations,
        "per_s": per_s(measured),
        "p50_ms": milliseconds(measured.latencies.quantile(500)),
        "p99_ms": milliseconds(measured.latencies.quantile(990)),
        "server_cpu_us": cpu_us(measured, measured.server_cpu),
        "generator_cpu_us": cpu_us(measured, measured.generator_cpu),
    })
}

fn per_s(measured: &Measured) -> f64 {
    measured.operations as f64 / measured.window.as_secs_f64()
}

fn cpu_us(measured: &Measured, cpu: Duration) -> f64 {
    cpu.as_secs_f64() * 1e6 / measured.operations as f64
}

fn milliseconds(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}

fn loads_table(subjects: &[Subject]) -> Table {
    let mut table = Table::new(&["load", "system", "per s", "p50 ms", "p99 ms", "CPU us", "generator us"]);
    for (index, load) in Load::ALL.iter().enumerate() {
        for subject in subjects {
            let Some(measured) = subject.load(index) else { continue };
            let quantile = |latencies: &Histogram, per_mille| match latencies.total() {
                0 => "-".to_owned(),
                _ => format!("{:.2}", milliseconds(latencies.quantile(per_mille))),
            };
            table.row(vec![
                load.name().to_owned(),
                subject.name.to_owned(),
                format!("{:.0}", per_s(&measured)),
                quantile(&measured.latencies, 500),
                quantile(&measured.latencies, 990),
                format!("{:.1}", cpu_us(&measured, measured.server_cpu)),
                format!("{:.1}", cpu_us(&measured, measured.generator_cpu)),
            ]);
        }
    }
    table
}

fn rest_table(subjects: &[Subject]) -> Table {
    let heading =
        ["system", "ready ms", "idle CPU %", "idle MiB", "with pods MiB", "KiB per pod", "after MiB"];
    let mut table = Table::new(&heading);
    for subject in subjects.iter().filter(|subject| !subject.rounds.is_empty()) {
        let mib =
            |of: fn(&Round) -> u64| format!("{:.0}", subject.worst(|round| of(round) as f64) / 1_048_576.0);
        let per_pod = subject.worst(|round| {
            let pods = round.loads.first().map_or(1, |created| created.operations);
            round.full_bytes.saturating_sub(round.idle_bytes) as f64 / pods as f64 / 1024.0
        });
        table.row(vec![
            subject.name.to_owned(),
            format!("{:.0}", subject.worst(|round| milliseconds(round.ready_after))),
            format!("{:.2}", subject.worst(|round| round.idle_percent)),
            mib(|round| round.idle_bytes),
            mib(|round| round.full_bytes),
            format!("{per_pod:.1}"),
            mib(|round| round.left_bytes),
        ]);
    }
    table
}

#[expect(clippy::print_stdout, reason = "the command's answer")]
fn show(options: &Options, machine: &Machine, subjects: &[Subject]) {
    print!("\n{}", report::machine_lines(machine));
    println!("load average after: {}", machine::load_average());
    for subject in subjects {
        println!("{}: {}", subject.name, subject.versions());
    }
    println!(
        "{} pods, {} clients, {} watches, {} s x {} rounds\n",
        options.pods, options.clients, options.watchers, options.seconds, options.rounds
    );
    print!("{}\n{}", loads_table(subjects).render(), rest_table(subjects).render());
}

#[cfg(test)]
mod tests {
    use super::*;

    fn measured(operations: u64, latency_ms: u64) -> Measured {
        let mut latencies = Histogram::new();
        (0..operations).for_each(|_| latencies.record(Duration::from_millis(latency_ms)));
        let cpu = Duration::from_micros(50 * operations);
        let window = Duration::from_secs(1);
        Measured { operations, latencies, window, server_cpu: cpu, generator_cpu: cpu }
    }

    #[test]
    fn rounds_are_summed_and_memory_is_that_of_the_worst() {
        let round = |operations, full_mib: u64| Round {
            ready_after: Duration::from_millis(operations),
            idle_percent: 0.5,
            idle_bytes: 10 << 20,
            full_bytes: full_mib << 20,
            left_bytes: 20 << 20,
            loads: vec![measured(operations, 2)],
        };
        let system = System {
            name: "up",
            program: PathBuf::new(),
            arguments: &[],
            version: "binnacle 1".to_owned(),
            has_backup: false,
            flags: Vec::new(),
        };
        let subject = Subject {
            name: "up",
            parts: Parts::Together(system),
            rounds: vec![round(100, 20), round(300, 40)],
            failures: Vec::new(),
        };
        let cells =
            |table: Table| -> String { table.render().lines().last().unwrap().split_whitespace().collect() };
        let subjects = [subject];
        assert_eq!(cells(loads_table(&subjects)), "|create|up|200|2.00|2.00|50.0|50.0|");
        assert_eq!(cells(rest_table(&subjects)), "|up|300|0.50|10|40|102.4|20|");
    }
}
