//! `--detach`: starts the same command again in the background, and ends when its cluster is ready.
//!
//! Invariants: standard output gets one line for `eval`: the `export` of KUBECONFIG, or `false` after a failure, so
//! that a script does not go on with another cluster. The background process holds none of the caller's outputs open.

use std::ffi::OsString;
use std::fs::File;
use std::path::Path;
use std::process::{ExitCode, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result};
use rustix::process::{Pid, Signal, kill_process};
use terminal::{quoted_path, say};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Command;

use crate::cli::Background;
use crate::{running, signals};

const EXPORT: &str = "export KUBECONFIG=";
const FAILED: &str = "false";
/// How often new lines of the log are shown during the start.
const LOG_PERIOD: Duration = Duration::from_millis(200);

pub(crate) fn is_wanted(options: &Background) -> bool {
    options.detach && options.detached_log.is_none()
}

/// For a command line with a mistake. `eval` would take no output for a success.
pub(crate) fn refuse(arguments: &[OsString]) {
    let starts = arguments.get(1).is_some_and(|word| word == "up" || word == "local-cluster");
    let mut own = arguments.iter().take_while(|word| *word != "--");
    if starts && own.any(|word| word == "--detach" || word == "-d") {
        say(FAILED);
    }
}

/// For the process that runs a cluster, before it starts it.
pub(crate) fn prepare(options: &Background) -> Result<()> {
    if options.detached_log.is_some() {
        rustix::process::setsid().context("cannot leave the terminal")?;
    }
    running::check_name(options.name.as_deref())
}

/// The line that makes a shell use the cluster. From the background process it says that the cluster is ready.
pub(crate) fn export(kubeconfig: &Path) -> String {
    format!("{EXPORT}{}", quoted_path(kubeconfig))
}

pub(crate) async fn run() -> Result<ExitCode> {
    let line = start().await;
    say(line.as_ref().ok().and_then(Option::as_deref).unwrap_or(FAILED));
    Ok(if line?.is_some() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// `None` if the process has ended; then its error was shown.
#[expect(clippy::print_stderr, reason = "what the command prints besides its one line")]
async fn start() -> Result<Option<String>> {
    let mut stop = signals::Stop::install()?;
    let log = tempfile::Builder::new()
        .prefix("cluster-")
        .suffix(".log")
        .append(true)
        .tempfile_in(running::folder()?)?;
    let arguments: Vec<_> = std::env::args_os().skip(1).collect();
    let reads_input = arguments.iter().any(|word| word == "-" || word.as_encoded_bytes().ends_with(b"=-"));
    let mut child = Command::new(std::env::current_exe().context("cannot find the running program")?)
        .args(arguments)
        .arg("--detached-log")
        .arg(log.path())
        .stdin(if reads_input { Stdio::inherit() } else { Stdio::null() })
        .stdout(Stdio::piped())
        .stderr(log.as_file().try_clone()?)
        .spawn()
        .context("cannot start the background process")?;
    let mut lines = BufReader::new(child.stdout.take().context("it has no standard output")?).lines();
    let mut unread = File::open(log.path())?;
    let mut show_log = || drop(std::io::copy(&mut unread, &mut std::io::stderr()));
    loop {
        tokio::select! {
            line = lines.next_line() => match line? {
                Some(line) if line.starts_with(EXPORT) => {
                    show_log();
                    log.keep()?;
                    return Ok(Some(line));
                }
                Some(line) => eprintln!("{line}"),
                None => break,
            },
            () = tokio::time::sleep(LOG_PERIOD) => show_log(),
            () = stop.wait() => {
                let process = child.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?));
                process.map(|process| kill_process(process, Signal::TERM)).transpose()?;
                break;
            }
        }
    }
    child.wait().await?;
    show_log();
    Ok(None)
}
