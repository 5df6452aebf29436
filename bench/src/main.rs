//! The load generators, run side by side with a peer on the same machine.
//!
//! Invariants: only the loopback interface is used; a run is bounded in time and in requests; every process that a
//! run starts is killed and every directory that it makes is removed when it ends, also by an error or a signal.

mod api;
mod churn;
mod cluster;
mod generator;
mod growth;
mod histogram;
mod history;
mod http2;
mod large;
mod load;
mod machine;
mod maintenance;
mod plane;
mod plot;
mod process;
mod report;
mod requests;
mod schedule;
mod scheduling;
mod store;
mod table;
mod watches;
mod workloads;

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use tokio::signal::unix::{SignalKind, signal};

#[derive(Parser)]
#[command(name = "bench", about = "Measures Binnacle, side by side with what it stands in for")]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// The store under puts and ranges; with --etcd, interleaved with an etcd
    Store(store::Options),
    /// What an operation of the store costs as keys, values, members and watches grow; draws it
    Growth(growth::Options),
    /// What the store does with its history: watches, old events, a start after a crash
    History(history::Options),
    /// What compactions, snapshots, leases and the like do to the latency of puts beside them
    Maintenance(maintenance::Options),
    /// API servers under creates, gets, lists, patches, watches and deletes of pods, and at rest
    Api(api::Options),
    /// The whole way of pods from their creation to their nodes
    Scheduling(scheduling::Options),
    /// A whole control plane under Deployments and Services: start, rest, rolling update, crash, deletion
    Workloads(workloads::Options),
    /// A store with ten million keys: memory, compaction, a new member, a start after a crash
    Large(large::Options),
    /// A store and a control plane under a steady load for an hour; fails if memory or disk keep growing
    Churn(churn::Options),
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    // Uses one thread, because the load generator takes CPU time from the measured processes.
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return failed(&error.into()),
    };
    match runtime.block_on(run_until_signal(cli)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => failed(&error),
    }
}

/// Dropping the run ends its processes.
async fn run_until_signal(cli: Cli) -> anyhow::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let run = async {
        match cli.command {
            Command::Store(options) => store::run(options).await,
            Command::Growth(options) => growth::run(options).await,
            Command::History(options) => history::run(options).await,
            Command::Maintenance(options) => maintenance::run(options).await,
            Command::Api(options) => api::run(options).await,
            Command::Scheduling(options) => scheduling::run(options).await,
            Command::Workloads(options) => workloads::run(options).await,
            Command::Large(options) => large::run(options).await,
            Command::Churn(options) => churn::run(options).await,
        }
    };
    tokio::select! {
        result = run => result,
        result = tokio::signal::ctrl_c() => { result?; anyhow::bail!("interrupted") }
        _ = terminate.recv() => anyhow::bail!("terminated"),
        _ = hangup.recv() => anyhow::bail!("terminal closed"),
    }
}

fn failed(error: &anyhow::Error) -> ExitCode {
    eprintln!("bench: {error:#}");
    ExitCode::FAILURE
}
