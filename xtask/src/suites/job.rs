//! Runs the commands of one suite or requirement, counts their tests, and records which have passed.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;
use std::{env, iter};

use anyhow::{Context as _, Result, ensure};

use super::table::{Job, Queue, Table, Tier};

/// The time limits of a command, if its suite sets none.
const CI_MINUTES: f64 = 60.0;
const OTHER_MINUTES: f64 = 120.0;
/// The exit status of `timeout`.
const TIMED_OUT: i32 = 124;

/// The commands of a suite that have passed, each with its commit.
type Progress = BTreeMap<String, String>;

pub(super) struct Runner<'a> {
    pub(super) table: &'a Table,
    pub(super) root: &'a Path,
    pub(super) dir: PathBuf,
    pub(super) commit: String,
}

pub(super) struct Outcome {
    pub(super) seconds: u64,
    pub(super) tests: usize,
}

impl Runner<'_> {
    /// Stops at the first command that fails. Requirements keep no progress: they check for themselves what is missing.
    pub(super) fn run(&self, job: &Job) -> Result<Outcome> {
        let began = Instant::now();
        let mut log = File::create(self.log_path(job)).context("cannot create its log")?;
        let mut progress = self.read_progress(job);
        let passed_earlier = progress.clone();
        let mut tests = 0;
        for line in &job.run {
            writeln!(log, "$ {line}")?;
            if let Some(commit) = passed_earlier.get(line) {
                writeln!(log, "skipped: passed on {commit}")?;
                continue;
            }

            tests += self.run_command(job, line, &log).with_context(|| format!("`{line}`"))?;
            if job.tier.is_some() {
                progress.insert(line.clone(), self.commit.clone());
                fs::write(self.progress_path(job), serde_json::to_vec_pretty(&progress)?)?;
            }
        }
        Ok(Outcome { seconds: began.elapsed().as_secs(), tests })
    }

    /// Returns the number of tests that have passed.
    fn run_command(&self, job: &Job, line: &str, log: &File) -> Result<usize> {
        let offset = self.read_log(job).len();
        let minutes =
            job.minutes.unwrap_or(if job.tier == Some(Tier::Ci) { CI_MINUTES } else { OTHER_MINUTES });

        // However the runner ends, `timeout` gets a signal and passes it on to its process group.
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig=TERM", "timeout", "--kill-after=30", &format!("{minutes}m")]);
        // Suites wait for installations, so those keep the usual priority.
        if job.cpus == 0.0 && job.queue != Some(Queue::Install) {
            command.args(["nice", "--adjustment=19"]);
        }
        if !job.downloads {
            command.arg("tests/testbed/isolate");
        }
        let script = format!("TIMEFORMAT='(%0R s, %P %% CPU)'; time {{ {line}\n}}");
        command.args(["bash", "-euo", "pipefail", "-c", &script]).current_dir(self.root);
        self.set_environment(job, &mut command)?;
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log.try_clone()?);

        let status = command.status().context("cannot start setpriv; the suites need Linux")?;
        ensure!(status.code() != Some(TIMED_OUT), "timed out (the limit is {minutes} minutes)");
        ensure!(status.success(), "{status}");
        let tests =
            count_tests(self.read_log(job).get(offset..).unwrap_or_default(), job.test_marker.as_deref());
        ensure!(tests > 0 || job.is_lint || job.tier.is_none(), "ran no test");
        Ok(tests)
    }

    fn set_environment(&self, job: &Job, command: &mut Command) -> Result<()> {
        // `cargo run` describes xtask in these variables, and other packages' build scripts would run again.
        for (name, _) in env::vars_os() {
            if ["CARGO_PKG_", "CARGO_MANIFEST_"]
                .iter()
                .any(|prefix| name.to_string_lossy().starts_with(prefix))
            {
                command.env_remove(name);
            }
        }

        let mut path: Vec<PathBuf> = env::split_paths(&env::var_os("PATH").unwrap_or_default()).collect();
        for source in self.table.collect_requirements(&[job]).into_iter().chain(iter::once(job)) {
            path.splice(..0, source.path.iter().map(|dir| self.root.join(dir)));
            for (name, value) in &source.env {
                command.env(name, value.replace("$PWD", &self.root.to_string_lossy()));
            }
        }
        command.env("PATH", env::join_paths(path)?);
        Ok(())
    }

    /// Returns the commit of the suite's last command, if all of its commands have passed.
    pub(super) fn find_passed_commit(&self, suite: &Job) -> Option<String> {
        let progress = self.read_progress(suite);
        suite.run.iter().map(|line| progress.get(line).cloned()).collect::<Option<Vec<_>>>()?.pop()
    }

    pub(super) fn forget_progress(&self, suite: &Job) -> Result<()> {
        let path = self.progress_path(suite);
        fs::write(&path, "{}").with_context(|| format!("cannot write {}", path.display()))
    }

    /// A missing or torn file only makes the commands run again.
    fn read_progress(&self, job: &Job) -> Progress {
        serde_json::from_slice(&fs::read(self.progress_path(job)).unwrap_or_default()).unwrap_or_default()
    }

    pub(super) fn read_log(&self, job: &Job) -> String {
        String::from_utf8_lossy(&fs::read(self.log_path(job)).unwrap_or_default()).into_owned()
    }

    pub(super) fn log_path(&self, job: &Job) -> PathBuf {
        self.dir.join(format!("{}.log", job.name))
    }

    fn progress_path(&self, job: &Job) -> PathBuf {
        self.dir.join(format!("{}.json", job.name))
    }
}

/// Adds up summaries such as `12 passed, 0 failed`. Any other line with the marker counts as one test.
fn count_tests(output: &str, marker: Option<&str>) -> usize {
    let parse_summary = |line: &str| {
        let (before, after) = line.split_once(" passed")?;
        before.rsplit(' ').next()?.parse().ok().filter(|_| after.contains(" failed"))
    };
    let is_marked = |line: &str| marker.is_some_and(|marker| line.contains(marker));
    output.lines().map(|line| parse_summary(line).unwrap_or(usize::from(is_marked(line)))).sum()
}
