//! The real etcd, API server and controllers or scheduler, which `tests/kubernetes/upstream/histories.py` starts.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{ChildStdin, ChildStdout, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use kubeclient::{Client, Endpoint, Transport};

use crate::family::{Manager, Program, SCHEDULER_CONFIGURATION};
use crate::names::now_s;
use crate::recording::Recording;
use crate::run::{self, History, Side};
use crate::scores::Scores;

const STARTER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../upstream/histories.py");
/// Retries and periodic work keep a queue busy for a moment, so it is asked several times.
const LOOKS_MAX: usize = 5;

/// Runs histories of one manager in a new cluster.
pub(crate) fn run(histories: Vec<History>) -> Result<Vec<Recording>> {
    let manager = histories.first().context("no history")?.family.manager;
    let release = histories[0].release.to_string();
    let (program, flag) = match manager.program {
        Program::Controllers => ("kube-controller-manager", format!("--controllers={}", manager.controllers)),
        Program::Scheduler => ("kube-scheduler", format!("--config={SCHEDULER_CONFIGURATION}")),
    };
    let mut programs = Command::new("python3")
        .args([STARTER, "--release", &release, "serve", program, "--", &flag])
        .args(manager.flags)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    let input = programs.stdin.take().context("no pipe")?;
    let mut output = BufReader::new(programs.stdout.take().context("no pipe")?);
    let started = read_line(&mut output)?;
    let recordings =
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async move {
            let [of_server, of_program, log] = started.splitn(3, ' ').collect::<Vec<_>>()[..] else {
                bail!("the real programs did not start");
            };
            let mut side = Upstream { manager, input, output, program: client(of_program, None)?, log };
            run::run(client(of_server, Some("admin"))?, histories, now_s(), &mut side).await
        });
    // The starter's input is closed, upon which it stops the programs.
    ensure!(programs.wait()?.success(), "the real programs have failed");
    recordings
}

fn read_line(output: &mut BufReader<ChildStdout>) -> Result<String> {
    let mut line = String::new();
    ensure!(output.read_line(&mut line)? > 0, "the starter of the real programs has ended");
    Ok(line.trim().to_owned())
}

/// The programs have made their certificates themselves.
fn client(port: &str, token: Option<&str>) -> Result<Client> {
    let endpoint = Endpoint {
        servers: vec![format!("https://127.0.0.1:{}", port.parse::<u16>().with_context(|| port.to_owned())?)],
        bearer_token: token.map(str::to_owned),
        insecure_skip_tls_verify: true,
        ..Endpoint::default()
    };
    Ok(Client::new(Transport::connect(endpoint)?, "histories").without_warnings())
}

struct Upstream<'a> {
    manager: &'static Manager,
    /// Of the starter.
    input: ChildStdin,
    output: BufReader<ChildStdout>,
    /// Of kube-controller-manager or kube-scheduler.
    program: Client,
    /// The path of that program's log.
    log: &'a str,
}

impl Side for Upstream<'_> {
    fn quiet(&self) -> Duration {
        Duration::from_millis(self.manager.quiet_ms)
    }

    async fn set_running(&mut self, is_running: bool) -> Result<()> {
        writeln!(self.input, "{}", if is_running { "start" } else { "stop" })?;
        read_line(&mut self.output).map(drop)
    }

    async fn is_idle(&self) -> Result<bool> {
        for _ in 0..LOOKS_MAX {
            let metrics = self.program.get_raw("/metrics").await?;
            let metrics = String::from_utf8_lossy(&metrics);
            let sum = |name: &str| -> f64 {
                let lines = metrics.lines().filter(|line| line.starts_with(name));
                lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum()
            };
            let queued = sum("workqueue_adds_total{") + sum("scheduler_pending_pods{queue=\"active\"}");
            if queued <= sum("workqueue_work_duration_seconds_count{") {
                return Ok(true);
            }
            tokio::time::sleep(Duration::from_millis(70)).await;
        }
        Ok(false)
    }

    async fn scores(&self, namespace: &str) -> Result<BTreeMap<String, Scores>> {
        let start = format!("\"Plugin scored node for pod\" pod=\"{namespace}/");
        let mut all: BTreeMap<String, Scores> = BTreeMap::new();
        for (_, line) in std::fs::read_to_string(self.log)?.lines().filter_map(|line| line.split_once(&start))
        {
            let [pod, _, plugin, _, node, score] = line.split('"').collect::<Vec<_>>()[..] else {
                bail!("cannot read the log line {line:?}");
            };
            all.entry(pod.to_owned()).or_default().set(
                node,
                plugin,
                score.trim_start_matches(" score=").parse()?,
            );
        }
        Ok(all)
    }
}
