//! `faults`: runs fault tests on real processes from a seed and prints one JSON object per run.
//!
//! Exits with status 1 at the first violation or invalid run, and keeps its recording, report and logs.

#![expect(clippy::print_stdout, reason = "the report is this program's output")]

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result};
use clap::{Parser, Subcommand, ValueEnum};
use faults::delay::{self, DelayOptions};
use faults::judge::judge;
use faults::lines::{self, Workload};
use faults::page::Page;
use faults::record::Recording;
use faults::run::{MEMBERS, Settings, run};
use faults::schedule::{self, Capability};
use faults::{api, degree, isolation, page};

/// How long cancelled tasks may delay the exit.
const ENDS_WITHIN: Duration = Duration::from_secs(5);

/// Disturbs the processes, network, disks and clocks of a real cluster under load, and checks the responses to
/// clients and watchers. Faults that this machine does not support are listed and skipped.
#[derive(Parser)]
#[command(args_conflicts_with_subcommands = true)]
struct Arguments {
    #[command(subcommand)]
    command: Option<Action>,
    /// Seed of the faults and the clients' requests; each further run uses the next seed
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Seconds of faults per run
    #[arg(long, default_value_t = 30)]
    seconds: u64,
    /// Number of runs
    #[arg(long, default_value_t = 1)]
    runs: u64,
    #[arg(long, default_value_t = MEMBERS)]
    members: usize,
    /// Clients of the store, or of the API servers of three control planes
    #[arg(long, value_enum, default_value_t = Clients::Store)]
    workload: Clients,
    /// Keep each run's recording, report.json and report.html in `DIR/seed-N`
    #[arg(long, value_name = "DIR")]
    report: Option<PathBuf>,
    /// Fail if this machine cannot inject one of these kinds of faults, or `all`
    #[arg(long, value_name = "KINDS", value_delimiter = ',')]
    require: Vec<String>,
    /// Inject only these kinds of faults; fail if this machine cannot inject one of them
    #[arg(long, value_name = "KINDS", value_delimiter = ',')]
    only: Vec<String>,
    /// Another build, usually an older one, that members of the store's workload run for a while
    #[arg(long, value_name = "PROGRAM")]
    previous: Option<PathBuf>,
    /// Test the checkers: disks only pretend to sync, then lose power. Succeeds if the loss is detected
    #[arg(long)]
    lying_disks: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Clients {
    Store,
    Api,
}

#[derive(Subcommand)]
enum Action {
    /// Run the checkers again on a kept run and rewrite its reports
    Check { dir: PathBuf },
    /// Faults of degree: distance, a narrow link, a proxy, a lost leader, changes of the members. Prints a table
    Degree {
        #[command(flatten)]
        options: degree::Options,
    },
    /// Delay the packets of this network namespace's queue until standard input closes
    #[command(hide = true)]
    HoldBack {
        #[command(flatten)]
        options: DelayOptions,
    },
}

fn main() -> Result<ExitCode> {
    let arguments = Arguments::parse();
    match &arguments.command {
        Some(Action::Check { dir }) => return check(dir),
        Some(Action::HoldBack { options }) => {
            delay::hold_back(*options, |said| println!("{said}"))?;
            return Ok(ExitCode::SUCCESS);
        }
        Some(Action::Degree { .. }) | None => {}
    }
    if let Some(code) = isolation::enter()? {
        return Ok(code);
    }
    // The injector blocks while it runs commands, so clients need another thread.
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let code = runtime.block_on(async {
        let mut terminate = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())?;
        // The first process of a PID namespace ignores signals without a handler.
        tokio::select! {
            code = all_runs(&arguments) => code,
            _ = tokio::signal::ctrl_c() => Ok(ExitCode::FAILURE),
            _ = terminate.recv() => Ok(ExitCode::FAILURE),
        }
    });
    runtime.shutdown_timeout(ENDS_WITHIN);
    code
}

async fn all_runs(arguments: &Arguments) -> Result<ExitCode> {
    if let Some(Action::Degree { options }) = &arguments.command {
        let has_passed = degree::run(options, |line| println!("{line}")).await?;
        return Ok(if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE });
    }
    let mut capabilities = isolation::capabilities();
    capabilities.extend(arguments.previous.is_some().then_some(Capability::OldVersion));
    let previous = arguments.previous.as_deref().map(named_etcd).transpose()?;
    let missing = schedule::missing(&capabilities, &[&arguments.require[..], &arguments.only].concat())?;
    if !missing.is_empty() {
        println!("required, but this machine cannot inject: {}", missing.join(", "));
        return Ok(ExitCode::FAILURE);
    }
    if arguments.lying_disks
        && !(capabilities.contains(&Capability::Disks) && capabilities.contains(&Capability::Strace))
    {
        println!("required, but this machine allows no disks that lie");
        return Ok(ExitCode::FAILURE);
    }
    for seed in arguments.seed..arguments.seed.saturating_add(arguments.runs) {
        let name = match arguments.workload {
            Clients::Store => format!("seed-{seed}"),
            Clients::Api => format!("api-seed-{seed}"),
        };
        let settings = Settings {
            seed,
            length: Duration::from_secs(arguments.seconds),
            members: arguments.members,
            capabilities: capabilities.clone(),
            only: arguments.only.clone(),
            other_version: previous.as_ref().map(|(_, program)| program.clone()),
            lying_disks: arguments.lying_disks,
            journal: arguments.report.as_ref().map(|dir| dir.join(&name)),
        };
        let finished = match arguments.workload {
            Clients::Store => FinishedRun::Store(run(&settings).await?),
            Clients::Api => FinishedRun::Api(api::run::run(&settings).await?),
        };
        let verdict = finished.verdict();
        let dir = match &arguments.report {
            Some(dir) => Some(dir.join(&name)),
            None if verdict.failure.is_some() => Some(std::env::temp_dir().join(format!("faults-{name}"))),
            None => None,
        };
        if let Some(dir) = &dir {
            finished.keep(dir)?;
            page::write(dir, &verdict.page)?;
        }
        println!("{}", verdict.page.figures);
        if arguments.lying_disks {
            match verdict.data_loss {
                Some(loss) => println!("the self-check was found, as it must be: {loss}"),
                None => {
                    println!("the lying disks were NOT found: the checks prove nothing");
                    println!("what was found instead: {}", verdict.failure.unwrap_or_default());
                    return Ok(ExitCode::FAILURE);
                }
            }
            continue;
        }
        if let Some(failure) = verdict.failure {
            println!("{failure}");
            println!("repeat: {}", verdict.page.repeat);
            println!("report: {}", dir.unwrap_or_default().join("report.html").display());
            return Ok(ExitCode::FAILURE);
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Links the program as `etcd`, under which name it acts as etcd. The directory is deleted when the result is
/// dropped.
fn named_etcd(program: &Path) -> Result<(tempfile::TempDir, PathBuf)> {
    let dir = tempfile::tempdir()?;
    let link = dir.path().join("etcd");
    std::os::unix::fs::symlink(program.canonicalize().context("no other build")?, &link)?;
    Ok((dir, link))
}

/// A run of one of the workloads, with its cluster.
enum FinishedRun {
    Store(faults::run::Run),
    Api(api::run::Run),
}

impl FinishedRun {
    fn verdict(&self) -> Verdict {
        match self {
            FinishedRun::Store(run) => Verdict::store(&run.recording),
            FinishedRun::Api(run) => Verdict::api(&run.recording),
        }
    }

    /// Saves the recording and the members' logs.
    fn keep(&self, dir: &Path) -> Result<()> {
        let cluster = match self {
            FinishedRun::Store(run) => {
                run.recording.save(dir)?;
                &run.cluster
            }
            FinishedRun::Api(run) => {
                run.recording.save(dir)?;
                &run.cluster
            }
        };
        for member in 0..cluster.size() {
            std::fs::copy(cluster.log(member), dir.join(format!("m{}.log", member + 1)))?;
        }
        Ok(())
    }
}

/// The verdict on a run.
struct Verdict {
    page: Page,
    /// The first violation, or why the run is invalid.
    failure: Option<String>,
    /// The first violation about lost acknowledged data.
    data_loss: Option<String>,
}

impl Verdict {
    fn store(recording: &Recording) -> Verdict {
        let judgement = judge(recording);
        Verdict {
            page: page::store::page(recording, &judgement),
            failure: judgement.first_violation().or_else(|| judgement.invalid.clone()),
            data_loss: judgement.first_loss(),
        }
    }

    fn api(recording: &api::record::Recording) -> Verdict {
        let judgement = api::judge::judge(recording);
        Verdict {
            page: api::page::page(recording, &judgement),
            failure: judgement.first_violation().or_else(|| judgement.invalid.clone()),
            data_loss: None,
        }
    }
}

fn check(dir: &Path) -> Result<ExitCode> {
    let unreadable = || format!("cannot read the run in {}", dir.display());
    let verdict = match lines::workload(dir)? {
        Workload::Store => Verdict::store(&Recording::load(dir).with_context(unreadable)?),
        Workload::Api => Verdict::api(&api::record::Recording::load(dir).with_context(unreadable)?),
    };
    page::write(dir, &verdict.page)?;
    println!("{}", verdict.page.figures);
    Ok(match verdict.failure {
        Some(failure) => {
            println!("{failure}");
            ExitCode::FAILURE
        }
        None => ExitCode::SUCCESS,
    })
}
