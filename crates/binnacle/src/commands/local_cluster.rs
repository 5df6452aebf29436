//! Runs a local cluster: starts one process per member, restarts members that end, and stops them together.
//!
//! Invariants: each member's standard input is a pipe that this process holds open, so that members end with it, even
//! after `kill -9`. A member that ends by itself is restarted after a pause. If a member fails at the first start,
//! the command ends with the member's error message. Not here: what a member runs (member.rs).

mod restored;

use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use apimachinery::cidr::ServiceRanges;
use machines::folder::{self, Folder, Layout};
use pki::Pki;
use terminal::{by_name, program, quoted_path, say};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};
use tokio::task::JoinSet;

use crate::cli::{self, API_PORTS, LocalCluster, PEER_PORTS, STORE_PORTS};
use crate::commands::status_page;
use crate::member::{self, READY_PREFIX};
use crate::ports::{self, PortRequest, Reserved};
use crate::{detach, running, signals};

/// How long a member may take to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a member may take to stop before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);

struct Plan {
    name: String,
    dir: PathBuf,
    api: SocketAddr,
    store: SocketAddr,
    peer: SocketAddr,
}

/// Runs until a signal arrives.
pub(crate) async fn run(options: LocalCluster) -> Result<()> {
    let started = Instant::now();
    detach::prepare(&options.background)?;
    let mut signals = signals::Stop::install()?;
    let mut settings = folder::settings(&options.dir)?;
    let known = Some(settings.members).filter(|members| *members > 0);
    settings.members = options.members.or(known).unwrap_or(3);
    if let Some(known) = known.filter(|known| *known != settings.members) {
        bail!(
            "{} holds a cluster of {known} members; leave out --members, or choose another folder with --dir",
            options.dir.display()
        );
    }
    let is_new = settings.peer_ports.is_empty();
    if !is_new && !options.peer_ports.is_empty() && options.peer_ports != settings.peer_ports {
        bail!(
            "the members of {} know each other by other ports; leave out --peer-ports",
            options.dir.display()
        );
    }
    let peer_ports = if is_new { &options.peer_ports } else { &settings.peer_ports };
    let mut ports = Ports::new(&options, settings.members, peer_ports, !is_new)?;
    let (folder, reserved) = Folder::claim(&options.dir, Layout::Cluster, || ports.reserve())?;
    settings.nodes = options.nodes.unwrap_or(settings.nodes);
    let service_ranges = settings.choose_service_ranges(
        options.service_cluster_ip_range.as_ref(),
        folder.path(),
        &machines::network::own_networks(),
    )?;
    settings.peer_ports = ports.0[2].addresses.iter().map(SocketAddr::port).collect();
    settings.name = options.background.name.clone().or(settings.name);
    folder.remember(&settings)?;
    let plans = ports.plans(folder.path());
    let is_restored = restored::prepare(folder.path(), &plans)?;
    let pki_dir = folder.path().join("pki");
    let pki = std::sync::Arc::new(Pki::open_or_create(&pki_dir)?);
    let backup = crate::member::past::choose(&options.backup, &folder, &pki)?;
    let admin = member::issue_admin(&pki)?;
    let kubeconfig = folder.path().join("admin.kubeconfig");
    let servers: Vec<(&str, String)> =
        plans.iter().map(|plan| (plan.name.as_str(), format!("https://{}", plan.api))).collect();
    let name = settings.name.unwrap_or_else(|| running::name_of(folder.path()));
    member::write_kubeconfig(&kubeconfig, &name, &servers, &pki, &admin)?;

    let launcher = Launcher {
        program: std::env::current_exe().context("cannot find the running program")?,
        pki_dir,
        is_restored,
        initial_cluster: plans
            .iter()
            .map(|plan| format!("{}=http://{}", plan.name, plan.peer))
            .collect::<Vec<_>>()
            .join(","),
        nodes: settings.nodes,
        service_ranges,
        controllers: options.controllers.clone(),
        emulated_version: options.emulated_version,
    };
    drop(reserved); // releases the ports, on which the members listen next
    let mut members = tokio::select! {
        started = launcher.start_all(&plans) => started?,
        () = signals.wait() => {
            say("stopped before the members were ready");
            return Ok(());
        }
    };
    let elapsed = started.elapsed();
    let stores = plans.iter().map(|plan| format!("http://{}", plan.store)).collect();
    let page = status_page::beside(options.status_page, &kubeconfig, stores, signals.token())?;
    let _listed = running::add(running::Entry {
        name,
        dir: folder.path().to_owned(),
        kubeconfig: kubeconfig.clone(),
        api: servers.first().map(|(_, url)| url.clone()).unwrap_or_default(),
        status_page: page.clone(),
        log: options.background.detached_log.clone(),
        ..running::Entry::default()
    });
    match options.background.detach {
        true => say(&detach::export(&kubeconfig)),
        false => print_overview(&plans, &members, &kubeconfig, elapsed, page.as_deref()),
    }
    backup.iter().for_each(|backup| say(&crate::member::past::announce(backup)));

    let mut ended = JoinSet::new();
    for (position, child) in members.drain(..).enumerate() {
        let stop = signals.token();
        ended.spawn(async move { (position, until_ended(child, stop).await) });
    }
    loop {
        tokio::select! {
            () = signals.wait() => break,
            Some(finished) = ended.join_next() => {
                let (position, status) = finished.context("watching a member failed")?;
                let plan = plans.get(position).ok_or_else(|| anyhow!("no member {position}"))?;
                report_end(plan, &status, options.restart_after_s);
                if options.restart_after_s == 0 { continue; }
                let pause = Duration::from_secs(options.restart_after_s);
                tokio::select! { () = signals.wait() => break, () = tokio::time::sleep(pause) => {} }
                match launcher.start(plan).await {
                    Ok(child) => {
                        say(&format!("{} is back, process {}", plan.name, child.id().unwrap_or_default()));
                        let stop = signals.token();
                        ended.spawn(async move { (position, until_ended(child, stop).await) });
                    }
                    Err(error) => {
                        say(&format!("{error:#}"));
                        let status = Err(std::io::Error::other("did not start"));
                        ended.spawn(async move { (position, status) });
                    }
                }
            }
        }
    }
    say("stopping all members; Ctrl-C once more ends them at once");
    while ended.join_next().await.is_some() {}
    say(&format!(
        "all members stopped. The data is in {}. Go on with it: {}",
        folder.path().display(),
        again(&options)
    ));
    Ok(())
}

/// The command that starts it again with the same data.
fn again(options: &LocalCluster) -> String {
    let mut command = format!("{} local-cluster", program());
    if options.dir != Path::new("binnacle-cluster") {
        command.push_str(&format!(" --dir {}", quoted_path(&options.dir)));
    }
    for (flag, ports) in [("--api-ports", &options.api_ports), ("--store-ports", &options.store_ports)] {
        if !ports.is_empty() {
            let ports: Vec<String> = ports.iter().map(u16::to_string).collect();
            command.push_str(&format!(" {flag} {}", ports.join(",")));
        }
    }
    command
}

/// API, store and peer ports of all members.
struct Ports([PortRequest; 3]);

impl Ports {
    fn new(options: &LocalCluster, members: u8, peer_ports: &[u16], is_fixed: bool) -> Result<Ports> {
        let request = |flag, what, given: &[u16], defaults, fixed| {
            let ports = cli::ports(members, given, defaults).map_err(|text| anyhow!("{flag}: {text}"))?;
            let addresses = ports.into_iter().map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
            anyhow::Ok(PortRequest { flag, what, addresses: addresses.collect(), ports_only: true, fixed })
        };
        Ok(Ports([
            request("--api-ports", "the API server", &options.api_ports, API_PORTS, false)?,
            request("--store-ports", "the store", &options.store_ports, STORE_PORTS, false)?,
            request("--peer-ports", "the store's peers", peer_ports, PEER_PORTS, is_fixed)?,
        ]))
    }

    fn reserve(&mut self) -> Result<Reserved> {
        ports::reserve(&mut self.0)
    }

    fn plans(&self, folder: &Path) -> Vec<Plan> {
        let [api, store, peer] = &self.0;
        let addresses = api.addresses.iter().zip(&store.addresses).zip(&peer.addresses);
        let plan = |(position, ((api, store), peer)): (usize, ((&SocketAddr, &SocketAddr), &SocketAddr))| {
            let name = format!("m{}", position + 1);
            Plan { dir: folder.join(&name), name, api: *api, store: *store, peer: *peer }
        };
        addresses.enumerate().map(plan).collect()
    }
}

struct Launcher {
    program: PathBuf,
    pki_dir: PathBuf,
    is_restored: bool,
    initial_cluster: String,
    nodes: u32,
    service_ranges: ServiceRanges,
    controllers: controllers::Selection,
    emulated_version: apimachinery::version::Release,
}

impl Launcher {
    /// Starts all members concurrently, because none is ready before a majority runs.
    async fn start_all(&self, plans: &[Plan]) -> Result<Vec<Child>> {
        let starting = plans.iter().map(|plan| self.start(plan));
        futures_util::future::try_join_all(starting).await
    }

    /// Starts one member and waits until it is ready.
    async fn start(&self, plan: &Plan) -> Result<Child> {
        fs::create_dir_all(&plan.dir).with_context(|| format!("cannot create {}", plan.dir.display()))?;
        let log_path = plan.dir.join("log");
        let log = File::options()
            .create(true)
            .append(true)
            .open(&log_path)
            .with_context(|| format!("cannot write {}", log_path.display()))?;
        let mut child = Command::new(&self.program)
            .arg("member")
            .args(["--name", &plan.name])
            .arg("--dir")
            .arg(&plan.dir)
            .arg("--pki")
            .arg(&self.pki_dir)
            .args(["--api", &plan.api.to_string()])
            .args(["--store", &plan.store.to_string()])
            .args(["--peer", &plan.peer.to_string()])
            .args(["--initial-cluster", &self.initial_cluster])
            .args(self.is_restored.then_some("--restored"))
            .args(["--nodes", &self.nodes.to_string()])
            .args(["--service-cluster-ip-range", &self.service_ranges.to_string()])
            .arg(format!("--controllers={}", self.controllers))
            .arg(format!("--emulated-version={}", self.emulated_version))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(log)
            .process_group(0) // Ctrl-C must not reach the members: this process stops them
            .kill_on_drop(true)
            .spawn()
            .with_context(|| format!("cannot start member {}", plan.name))?;
        let process = format!("{}\n", child.id().unwrap_or_default());
        durable::write_atomically(&plan.dir.join("pid"), process.as_bytes(), 0o644)?;
        let stdout = child.stdout.take().context("the member has no standard output")?;
        match tokio::time::timeout(READY_TIMEOUT, ready(stdout)).await {
            Ok(true) => Ok(child),
            Ok(false) => {
                let status = child.wait().await?;
                bail!("member {} ended at start ({status}): {}", plan.name, last_error(&log_path))
            }
            Err(_) => {
                bail!("member {} is not ready after {READY_TIMEOUT:?}; see {}", plan.name, log_path.display())
            }
        }
    }
}

/// Waits for the line that starts with `READY_PREFIX`; false if the member closed its output first.
async fn ready(stdout: tokio::process::ChildStdout) -> bool {
    let mut lines = BufReader::new(stdout).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        if line.starts_with(READY_PREFIX) {
            return true;
        }
    }
    false
}

/// The member's error message: the last line of its log that starts with `binnacle: `.
fn last_error(log: &Path) -> String {
    let text = fs::read_to_string(log).unwrap_or_default();
    let line = text.lines().rev().find(|line| line.starts_with("binnacle: "));
    line.map_or_else(
        || format!("see {}", log.display()),
        |line| line.trim_start_matches("binnacle: ").to_owned(),
    )
}

/// Waits until the member ends. On `stop`, asks it to end and kills it after `STOP_TIMEOUT`.
async fn until_ended(
    mut child: Child,
    stop: tokio_util::sync::CancellationToken,
) -> std::io::Result<ExitStatus> {
    let parent_pipe = child.stdin.take(); // `wait` would close it
    tokio::select! {
        status = child.wait() => return status,
        () = stop.cancelled() => {}
    }
    drop(parent_pipe); // the member shuts down when this pipe closes
    match tokio::time::timeout(STOP_TIMEOUT, child.wait()).await {
        Ok(status) => status,
        Err(_) => {
            child.start_kill()?;
            child.wait().await
        }
    }
}

fn report_end(plan: &Plan, status: &std::io::Result<ExitStatus>, restart_after_s: u64) {
    let how = match status {
        Ok(status) => status.to_string(),
        Err(error) => error.to_string(),
    };
    let next = match restart_after_s {
        0 => "it stays down".to_owned(),
        seconds => format!("starting it again in {seconds} s"),
    };
    say(&format!("{} ended ({how}); {next}", plan.name));
}

fn print_overview(
    plans: &[Plan],
    members: &[Child],
    kubeconfig: &Path,
    elapsed: Duration,
    page: Option<&str>,
) {
    say(&format!("binnacle: {} members ready in {} ms", plans.len(), elapsed.as_millis()));
    say(&format!("  {:<8}{:<10}{:<27}{:<24}peers", "member", "process", "API", "store"));
    for (plan, child) in plans.iter().zip(members) {
        let process = child.id().map(|id| id.to_string()).unwrap_or_default();
        let (api, store, peer) = (by_name(plan.api), by_name(plan.store), by_name(plan.peer));
        say(&format!("  {:<8}{process:<10}https://{api:<19}http://{store:<17}{peer}", plan.name));
    }
    let stores: Vec<String> = plans.iter().map(|plan| by_name(plan.store)).collect();
    // Not the first, to which kubectl talks.
    let last = members.last().and_then(Child::id).unwrap_or_default();
    say("");
    say("Type in another terminal:");
    say(&format!("  {}", detach::export(kubeconfig)));
    say("  kubectl get nodes        # by way of another member: --context m2");
    say(&format!("  {} ctl --endpoints {} endpoint status -w table", program(), stores.join(",")));
    if plans.len() > 1 {
        say(&format!("  kill -9 {last}        # m{}: the others carry on", plans.len()));
    }
    if let Some(page) = page {
        say(&format!("In a browser: {page}"));
    }
    say("Ctrl-C stops all members and keeps the data");
}
