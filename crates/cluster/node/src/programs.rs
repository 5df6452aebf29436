//! Runs containerd, the kubelet and kube-proxy, and starts each again when it ends or its settings change.
//!
//! Each has a process group of its own and writes its log itself, so it goes on if this program is killed. The next
//! start finds it by a file with its id and its start time, and replaces it. Containers are children of none of them.

use std::fs::{self, File};
use std::io::{Read as _, Seek as _, SeekFrom};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::problems::Problems;
use crate::{folder, tools};

pub(crate) const CONTAINERD: &str = "containerd";
pub(crate) const KUBELET: &str = "kubelet";
pub(crate) const KUBE_PROXY: &str = "kube-proxy";
pub(crate) const ALL: [&str; 3] = [KUBELET, KUBE_PROXY, CONTAINERD];

const STOP_TIMEOUT: Duration = Duration::from_secs(10);
const RESTART_PAUSE_MIN: Duration = Duration::from_secs(1);
const RESTART_PAUSE_MAX: Duration = Duration::from_secs(15);
/// A program that has run for this long works. Its log is measured at the same interval.
const STABLE_AFTER: Duration = Duration::from_secs(20);
/// A log of this size replaces the one before it.
const LOG_BYTES_MAX: u64 = 10 << 20;
const LAST_LINE_BYTES_MAX: u64 = 600;

/// How a program is started. A change of either field restarts it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Launch {
    pub(crate) arguments: Vec<String>,
    /// What it reads only at its start.
    pub(crate) settings: String,
}

/// Runs the program while `launches` has a value, until `stop`.
pub(crate) async fn supervise(
    name: &'static str,
    mut launches: watch::Receiver<Option<Launch>>,
    problems: &Problems,
    stop: &CancellationToken,
) {
    let mut pause = RESTART_PAUSE_MIN;
    while !stop.is_cancelled() {
        let launch = launches.borrow_and_update().clone();
        let superseded = async {
            stop.run_until_cancelled(launches.changed()).await;
        };
        let Some(launch) = launch else {
            problems.report(name, Ok(()));
            superseded.await;
            continue;
        };

        let began = Instant::now();
        if let Err(error) = run(name, &launch, problems, superseded).await {
            problems.report(name, Err(error));
            if began.elapsed() > STABLE_AFTER {
                pause = RESTART_PAUSE_MIN;
            }
            stop.run_until_cancelled(sleep(pause)).await;
            pause = (pause * 2).min(RESTART_PAUSE_MAX);
        }
    }
}

pub(crate) fn start(name: &str, launch: &Launch) -> Result<Child> {
    folder::create_private(Path::new(folder::LOGS))?;
    let log = File::options().append(true).create(true).open(log_of(name));
    let log = log.with_context(|| format!("cannot write {}", log_of(name).display()))?;

    let mut command = tools::command(name);
    command.args(&launch.arguments).current_dir("/").process_group(0).stdout(log.try_clone()?).stderr(log);
    let child =
        Command::from(command).kill_on_drop(true).spawn().with_context(|| format!("cannot start {name}"))?;

    if let Some(id) = child.id() {
        let started = start_time(id).unwrap_or_default();
        fs::write(id_file(name), format!("{id} {started}\n")).context("cannot record the id of a process")?;
    }
    Ok(child)
}

pub(crate) async fn stop(mut child: Child) {
    if let Some(id) = child.id() {
        signal(id, Signal::TERM);
    }
    if timeout(STOP_TIMEOUT, child.wait()).await.is_err() {
        // Fails only if it has just ended.
        drop(child.kill().await);
    }
}

/// Whether a process that a node has started still runs.
pub(crate) fn any_runs() -> bool {
    ALL.into_iter().any(|name| running(name).is_some())
}

/// Those of an earlier process of this program. The caller must hold the lock.
pub(crate) async fn stop_leftovers() {
    for name in ALL {
        for signal_sent in [Signal::TERM, Signal::KILL] {
            let Some(id) = running(name) else { break };
            signal(id, signal_sent);

            let deadline = Instant::now() + STOP_TIMEOUT;
            while running(name).is_some() && Instant::now() < deadline {
                sleep(Duration::from_millis(50)).await;
            }
        }
    }
}

pub(crate) fn log_of(name: &str) -> PathBuf {
    Path::new(folder::LOGS).join(format!("{name}.log"))
}

/// Fails if the program ends before `superseded` does.
async fn run(
    name: &'static str,
    launch: &Launch,
    problems: &Problems,
    superseded: impl Future<Output = ()>,
) -> Result<()> {
    rotate_log(name);
    let mut child = start(name, launch)?;
    let working = async {
        loop {
            sleep(STABLE_AFTER).await;
            problems.report(name, Ok(()));
            rotate_log(name);
        }
    };

    tokio::select! {
        status = child.wait() => {
            let log = log_of(name);
            let last = last_line(&log).unwrap_or_default();
            return Err(anyhow!("{name} has ended ({}) and is started again. {} says: {last}", status?, log.display()));
        }
        () = superseded => {}
        () = working => {}
    }
    stop(child).await;
    Ok(())
}

/// Copies, because the program keeps the file open.
fn rotate_log(name: &str) {
    let log = log_of(name);
    if !log.metadata().is_ok_and(|file| file.len() > LOG_BYTES_MAX) {
        return;
    }

    // Also on a full disk, where the copy fails.
    let copied = fs::copy(&log, log.with_extension("log.1"));
    if let Err(error) = File::create(&log).and(copied) {
        warn!(%error, log = %log.display(), "failed to rotate a log");
    }
}

fn last_line(log: &Path) -> std::io::Result<String> {
    let mut file = File::open(log)?;
    file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(LAST_LINE_BYTES_MAX)))?;

    let mut end = Vec::new();
    file.read_to_end(&mut end)?;
    Ok(String::from_utf8_lossy(&end).trim_end().lines().last().unwrap_or_default().to_owned())
}

fn id_file(name: &str) -> PathBuf {
    folder::run(&format!("{name}.pid"))
}

fn running(name: &str) -> Option<u32> {
    let recorded = fs::read_to_string(id_file(name)).ok()?;
    let (id, started) = recorded.trim().split_once(' ')?;
    let id = id.parse().ok()?;
    (start_time(id)? == started).then_some(id)
}

/// `None` once it has ended. With the id, it tells a process from a later one. Source: proc_pid_stat(5).
fn start_time(id: u32) -> Option<String> {
    let stat = fs::read_to_string(format!("/proc/{id}/stat")).ok()?;
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    fields.next().filter(|state| *state != "Z")?;
    fields.nth(18).map(str::to_owned)
}

fn signal(id: u32, signal: Signal) {
    if let Some(id) = i32::try_from(id).ok().and_then(Pid::from_raw) {
        // Fails only if it has just ended.
        let _ended = kill_process(id, signal);
    }
}
