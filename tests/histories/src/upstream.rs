//! The real etcd, kube-apiserver and kube-controller-manager, which `tests/upstream/histories.py` starts.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use kubeclient::{Client, Endpoint, Transport};

use crate::names::now_s;
use crate::recording::Recording;
use crate::run::{self, History};

const STARTER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../upstream/histories.py");
/// Retries and periodic work keep a queue busy for a moment, so it is asked several times.
const LOOKS_MAX: usize = 5;

/// Runs histories of one manager in a new cluster.
pub(crate) fn run(histories: Vec<History>) -> Result<Vec<Recording>> {
    let manager = histories.first().context("no history")?.family.manager;
    let mut programs = Command::new("python3")
        .args([STARTER, "serve", "--", &format!("--controllers={}", manager.controllers)])
        .args(manager.flags)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    let mut output = BufReader::new(programs.stdout.take().context("no pipe")?);
    let mut ports = String::new();
    output.read_line(&mut ports)?;
    let recordings = tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let (of_server, of_manager) =
            ports.trim().split_once(' ').context("the real programs did not start")?;
        let (server, metrics) = (client(of_server, Some("admin"))?, client(of_manager, None)?);
        let quiet = Duration::from_millis(manager.quiet_ms);
        run::run(server, histories, now_s(), quiet, async || is_idle(&metrics).await).await
    });
    // This closes the starter's input, upon which it stops the programs.
    ensure!(programs.wait()?.success(), "the real programs have failed");
    recordings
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

/// Whether the controllers have finished every item that was added to their work queues.
async fn is_idle(manager: &Client) -> Result<bool> {
    for _ in 0..LOOKS_MAX {
        let metrics = manager.get_raw("/metrics").await?;
        let metrics = String::from_utf8_lossy(&metrics);
        let sum = |name: &str| -> f64 {
            let lines = metrics.lines().filter(|line| line.starts_with(name));
            lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum()
        };
        if sum("workqueue_adds_total{") <= sum("workqueue_work_duration_seconds_count{") {
            return Ok(true);
        }
        tokio::time::sleep(Duration::from_millis(70)).await;
    }
    Ok(false)
}
