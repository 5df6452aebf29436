//! A server process of a run, with its output in a file.
//!
//! Invariant: dropping it ends the process and waits for that. Not here: flags and readiness (cluster.rs,
//! plane.rs).

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use rustix::process::{Pid, Signal};

const LOG_LINES_SHOWN: usize = 5;
/// Limit of the time between SIGTERM and the end of a server. Our API server waits 10 s for clients that keep their
/// connections open, as `bench` does.
const END_WITHIN: Duration = Duration::from_secs(20);

pub(crate) struct Process {
    child: Child,
    log: PathBuf,
}

impl Drop for Process {
    fn drop(&mut self) {
        // A server that records a profile writes it at its end, but not if it is killed.
        if std::env::var_os("LLVM_PROFILE_FILE").is_some() {
            self.terminate();
        }
        self.kill();
    }
}

impl Process {
    pub(crate) fn start(mut command: Command, log: PathBuf) -> anyhow::Result<Process> {
        let output = File::create(&log)?;
        let child = command
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output)
            .spawn()
            .with_context(|| format!("starting {}", command.get_program().display()))?;
        Ok(Process { child, log })
    }

    fn terminate(&mut self) {
        let _ = rustix::process::kill_process(Pid::from_child(&self.child), Signal::TERM);
        let asked = Instant::now();
        while matches!(self.child.try_wait(), Ok(None)) && asked.elapsed() < END_WITHIN {
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Waits for its end.
    pub(crate) fn kill(&mut self) {
        // Errors mean that the process has already ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    /// Fails with the last log lines if the process has ended.
    pub(crate) fn check_running(&mut self) -> anyhow::Result<()> {
        if let Some(status) = self.child.try_wait()? {
            bail!("it ended ({status}): {}", self.last_lines());
        }
        Ok(())
    }

    pub(crate) fn last_lines(&self) -> String {
        last_lines(&self.log)
    }
}

/// Removes variables from the environment that a server would use as flags.
pub(crate) fn command(program: &Path) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("ETCD_") || text.starts_with("BINNACLE_") {
            command.env_remove(&name);
        }
    }
    command
}

fn last_lines(log: &Path) -> String {
    let text = fs::read(log).map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..].join(" / ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_end_of_a_log_is_shown() {
        let directory = tempfile::tempdir().unwrap();
        let log = directory.path().join("log");
        fs::write(&log, "1\n2\n3\n4\n5\n6\n").unwrap();
        assert_eq!(last_lines(&log), "2 / 3 / 4 / 5 / 6");
        assert_eq!(last_lines(&directory.path().join("none")), "");
    }
}
