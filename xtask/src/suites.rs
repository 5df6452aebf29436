//! Runs the suites of `tests/suites.toml`: `cargo xtask ci` and `cargo xtask deep`.
//!
//! Invariants: every chosen suite runs, whatever the others find, unless something that it needs could not be
//! installed. Nothing is tried twice.

#![expect(clippy::print_stdout, reason = "the results are the output")]

mod job;
mod schedule;
mod table;
#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests;

use std::fs;
use std::num::NonZero;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};

use self::job::{Outcome, Runner};
pub(crate) use self::table::Tier;
use self::table::{Job, Table};

/// How much of a failed suite's output is shown.
const LINES_SHOWN: usize = 100;

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Run only these suites. They may be of either tier.
    suites: Vec<String>,
    /// List the suites and run none.
    #[arg(long)]
    list: bool,
    /// Only build and install what the suites need.
    #[arg(long, conflicts_with_all = ["list", "resume"])]
    install: bool,
    /// Skip the commands that passed when their suite last ran, even on another commit.
    #[arg(long)]
    resume: bool,
    /// Also print the output of suites that pass.
    #[arg(long)]
    verbose: bool,
    /// How many processors to keep busy [default: all].
    #[arg(long)]
    cpus: Option<NonZero<usize>>,
    /// Directory for the output and the progress of each suite [default: target/suites].
    #[arg(long)]
    dir: Option<PathBuf>,
}

pub(crate) fn run(tier: Tier, arguments: &Arguments) -> Result<()> {
    let root = find_root()?;
    run_table(&Table::read(&root)?, &root, tier, arguments)
}

fn find_root() -> Result<PathBuf> {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").canonicalize().context("cannot find the repository")
}

fn run_table(table: &Table, root: &Path, tier: Tier, arguments: &Arguments) -> Result<()> {
    let suites = table.select_suites(tier, &arguments.suites)?;
    if arguments.list {
        suites.iter().for_each(|suite| println!("{:20}{}", suite.name, suite.about));
        return Ok(());
    }

    let dir = arguments.dir.clone().unwrap_or_else(|| root.join("target/suites"));
    fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
    let runner = Runner { table, root, dir, commit: describe_commit(root) };
    if arguments.install {
        return run_jobs(&runner, &table.collect_requirements(&suites), arguments);
    }

    let mut unfinished = Vec::new();
    for suite in suites {
        if !arguments.resume {
            runner.forget_progress(suite)?;
        }
        match runner.find_passed_commit(suite) {
            Some(commit) => println!("skipped  {}: passed on {commit}", suite.name),
            None => unfinished.push(suite),
        }
    }
    run_jobs(&runner, &[table.collect_requirements(&unfinished), unfinished].concat(), arguments)
}

fn run_jobs(runner: &Runner<'_>, jobs: &[&Job], arguments: &Arguments) -> Result<()> {
    let cpus = arguments.cpus.map_or_else(std::thread::available_parallelism, Ok)?;
    let began = Instant::now();
    let (mut suites_passed, mut tests_passed, mut failures) = (0, 0, Vec::new());
    let run_job = |job: &Job| {
        println!("started  {}", job.name);
        runner.run(job)
    };
    let blocked = schedule::run(jobs, cpus.get() as f64, run_job, |job, result| match result {
        Ok(Outcome { seconds, .. }) if job.tier.is_none() => println!("ready    {} in {seconds} s", job.name),
        Ok(Outcome { seconds, tests }) => {
            let output = if arguments.verbose { runner.read_log(job) } else { String::new() };
            let count = if job.is_lint { String::new() } else { format!(", tests: {tests}") };
            println!("{output}passed   {} in {seconds} s{count}", job.name);
            suites_passed += 1;
            tests_passed += tests;
        }
        Err(error) => {
            println!("FAILED   {}: {error:#}", job.name);
            failures.push(job);
        }
    });

    // Failures come last, where a shortened log still has them.
    for job in &failures {
        println!("\nThe end of {}:", runner.log_path(job).display());
        let output = runner.read_log(job);
        let skipped = output.lines().count().saturating_sub(LINES_SHOWN);
        output.lines().skip(skipped).for_each(|line| println!("  | {line}"));
    }
    let join_names = |jobs: &[&Job]| jobs.iter().map(|job| &*job.name).collect::<Vec<_>>().join(", ");
    if !blocked.is_empty() {
        println!("\nNot run, because a requirement failed: {}", join_names(&blocked));
    }
    let (failed, seconds) = (failures.len(), began.elapsed().as_secs());
    println!("\nsuites: {suites_passed} passed, {failed} failed; {tests_passed} tests passed in {seconds} s");
    ensure!(failures.is_empty(), "failed: {}; add --resume to skip what has passed", join_names(&failures));
    Ok(())
}

fn describe_commit(root: &Path) -> String {
    match Command::new("git").args(["describe", "--always", "--dirty"]).current_dir(root).output() {
        Ok(output) if output.status.success() => String::from_utf8_lossy(&output.stdout).trim().to_owned(),
        _ => "an unknown commit".to_owned(),
    }
}
