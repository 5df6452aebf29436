//! `bench scheduling`: the whole way of pods from their creation to their nodes.
//!
//! The scheduler's Lease is taken from it, all pods are created, and the Lease is given back: so the scheduler finds a
//! backlog. CPU time is that of all processes of the control plane, for the creation and for everything that follows
//! the scheduler's start, the records after the last binding included. Nodes are objects of the API; with `--kubelets`
//! the process also simulates their kubelets, which write the status of every pod.
//!
//! Not here: other loads of the API.

use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use clap::Args;
use kubeclient::{Client, KubeConfig, Patch, Transport, Value, WatchEvent};
use kubeclient::{ListOptions, WatchOptions};
use serde_json::json;
use tempfile::TempDir;
use tokio::task::JoinSet;

use crate::machine;
use crate::plot::{self, Line, Panel};
use crate::process::{Process, command};
use crate::report::machine_lines;
use crate::store::{beside_this_program, data_directory};

/// Requests at a time.
const CLIENTS: usize = 32;
const NAMESPACE: &str = "bench";
const LEASE: &str = "kube-scheduler";
const READY_WITHIN: Duration = Duration::from_secs(60);
/// A run without a new binding for so long has failed.
const STALLED_AFTER: Duration = Duration::from_secs(60);
/// A scheduler notices that it has lost its Lease when it renews it: after 16 s in a server that is alone.
const LOSS_NOTICED_WITHIN: Duration = Duration::from_secs(20);
/// How long work that follows the last binding is waited for.
const REST_MAX: Duration = Duration::from_secs(20);

#[derive(Args)]
pub(crate) struct Options {
    /// Numbers of nodes, each with a control plane of its own
    #[arg(long, value_delimiter = ',', default_value = "100,1000,5000")]
    nodes: Vec<usize>,
    /// Pods that wait when the scheduler starts; several numbers are measured with each number of nodes
    #[arg(long, value_delimiter = ',', default_value = "10000")]
    pods: Vec<usize>,
    /// Let the process simulate the kubelets, too
    #[arg(long)]
    kubelets: bool,
    /// The program to measure [default: binnacle beside this program]
    #[arg(long)]
    binnacle: Option<PathBuf>,
    /// Where the data lie during the run [default: beside this program]
    #[arg(long)]
    data: Option<PathBuf>,
    /// Measure the control plane of this kubeconfig, which runs already
    #[arg(long, requires = "pids")]
    kubeconfig: Option<PathBuf>,
    /// Its processes
    #[arg(long, value_delimiter = ',')]
    pids: Vec<u32>,
    /// Draw the CPU time of a pod here: against nodes with the first number of pods, and the other way round
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
}

/// A control plane. What this run has started ends when it is dropped.
struct Plane {
    _process: Option<Process>,
    pids: Vec<u32>,
    client: Client,
    _directory: Option<TempDir>,
}

struct Figures {
    nodes: usize,
    pods: usize,
    created_per_s: f64,
    bound_per_s: f64,
    creation_ms: f64,
    binding_ms: f64,
    memory_mib: u64,
}

#[expect(clippy::print_stdout, reason = "the command's answer")]
pub(crate) async fn run(options: Options) -> anyhow::Result<()> {
    let is_one = options.kubeconfig.is_none() || options.nodes.len() == 1 && options.pods.len() == 1;
    ensure!(
        is_one,
        "a control plane that runs already is measured once: give one number of --nodes and of --pods"
    );
    let are_numbers = options.nodes.iter().chain(&options.pods).all(|number| *number > 0);
    ensure!(are_numbers, "--nodes and --pods: numbers from 1 on");
    let (data, machine) = data_directory(options.data.as_deref())?;
    print!("{}", machine_lines(&machine));
    println!(
        "\n| nodes | pods | created/s | bound/s | CPU ms/pod: creation | from there to its node | both | RSS MiB |"
    );
    println!("|---:|---:|---:|---:|---:|---:|---:|---:|");
    let mut points = Vec::new();
    let sizes = options.nodes.iter().flat_map(|nodes| options.pods.iter().map(|pods| (*nodes, *pods)));
    for (nodes, pods) in sizes {
        let plane = match &options.kubeconfig {
            Some(path) => {
                Plane { _process: None, pids: options.pids.clone(), client: connect(path)?, _directory: None }
            }
            None => {
                let program = match &options.binnacle {
                    Some(program) => program.clone(),
                    None => beside_this_program("binnacle")?,
                };
                start(&program, &data, if options.kubelets { nodes } else { 0 }).await?
            }
        };
        let figures = measure(&plane, nodes, pods, options.kubelets).await;
        let figures = figures.with_context(|| format!("{nodes} nodes, {pods} pods"))?;
        let Figures { created_per_s, bound_per_s, creation_ms, binding_ms, memory_mib, .. } = figures;
        println!(
            "| {nodes} | {pods} | {created_per_s:.0} | {bound_per_s:.0} | {creation_ms:.2} | {binding_ms:.2} | {:.2} | {memory_mib} |",
            creation_ms + binding_ms
        );
        points.push(figures);
    }
    if let Some(path) = &options.svg {
        let note = format!("{} x {}, commit {}", machine.processors, machine.processor, machine.commit);
        let title = "CPU time of the control plane for one pod";
        std::fs::write(path, plot::svg(title, &[note], "ms", &panels(&points)))
            .with_context(|| format!("writing {}", path.display()))?;
        println!("\nplot: {}", path.display());
    }
    Ok(())
}

/// What grows is on the x axis; the other number is the first one measured.
fn panels(points: &[Figures]) -> Vec<Panel> {
    let Some(first) = points.first() else { return Vec::new() };
    let panel = |title: String, mut drawn: Vec<(usize, &Figures)>| {
        drawn.sort_by_key(|(size, _)| *size);
        let line = |work: usize, name: &str, cost: fn(&Figures) -> f64| {
            // The plot has logarithmic axes.
            let points = drawn.iter().map(|(size, point)| (*size as f64, cost(point).max(0.001)));
            Line { name: name.to_owned(), system: 0, work, points: points.collect() }
        };
        let creation = line(0, "creation", |point| point.creation_ms);
        Panel { title, lines: vec![creation, line(1, "from there to its node", |point| point.binding_ms)] }
    };
    let by_nodes = points.iter().filter(|point| point.pods == first.pods).map(|point| (point.nodes, point));
    let by_pods = points.iter().filter(|point| point.nodes == first.nodes).map(|point| (point.pods, point));
    vec![
        panel(format!("nodes, with {} pods", first.pods), by_nodes.collect()),
        panel(format!("pods, on {} nodes", first.nodes), by_pods.collect()),
    ]
}

fn connect(kubeconfig: &std::path::Path) -> anyhow::Result<Client> {
    let endpoint = KubeConfig::load(kubeconfig)?.endpoint(None)?;
    Ok(Client::new(Transport::connect(endpoint)?, "bench"))
}

async fn start(program: &std::path::Path, data: &std::path::Path, nodes: usize) -> anyhow::Result<Plane> {
    let directory = tempfile::Builder::new().prefix("bench-").tempdir_in(data)?;
    let home = directory.path().join("up");
    let addresses = crate::cluster::free_addresses(3)?;
    let mut command = command(program);
    command.arg("up").arg("--dir").arg(&home).args(["--status-page", "off"]).arg(format!("--nodes={nodes}"));
    for (flag, address) in ["--api", "--store", "--peer"].iter().zip(&addresses) {
        command.arg(format!("{flag}={address}"));
    }
    let mut process = Process::start(command, directory.path().join("log"))?;
    let (kubeconfig, deadline) = (home.join("admin.kubeconfig"), Instant::now() + READY_WITHIN);
    loop {
        process.check_running().with_context(|| program.display().to_string())?;
        if kubeconfig.exists()
            && let Ok(client) = connect(&kubeconfig)
            && client.api("", "v1", "nodes").list(&ListOptions::default()).await.is_ok()
        {
            let pids = vec![process.id()];
            return Ok(Plane { _process: Some(process), pids, client, _directory: Some(directory) });
        }
        ensure!(Instant::now() < deadline, "the API server does not answer: {}", process.last_lines());
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Runs `work` for 0, 1, 2, ... with `CLIENTS` at a time.
pub(crate) async fn each<F>(count: usize, work: impl Fn(usize) -> F) -> anyhow::Result<()>
where
    F: Future<Output = anyhow::Result<()>> + Send + 'static,
{
    let mut running = JoinSet::new();
    for number in 0..count {
        if running.len() == CLIENTS
            && let Some(finished) = running.join_next().await
        {
            finished??;
        }
        running.spawn(work(number));
    }
    while let Some(finished) = running.join_next().await {
        finished??;
    }
    Ok(())
}

fn node(number: usize) -> Value {
    let (name, zone) = (format!("bench-node-{number}"), format!("zone-{}", number % 3));
    let labels = json!({"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": zone});
    // A hundred nodes hold 10 000 pods.
    let amounts = json!({"cpu": "16", "memory": "64Gi", "pods": "110"});
    json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name, "labels": labels},
        "status": {"capacity": amounts, "allocatable": amounts,
            "conditions": [{"type": "Ready", "status": "True", "reason": "Bench"}]}})
}

/// Nodes without kubelets are not ready after 40 s. The pods do not mind, so that a slow machine is measured, too.
fn pod(number: usize) -> Value {
    let requests = json!({"cpu": "100m", "memory": "500Mi"});
    let tolerations = ["not-ready", "unreachable"]
        .map(|what| json!({"key": format!("node.kubernetes.io/{what}"), "operator": "Exists"}));
    json!({"apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": format!("bench-pod-{number}"), "labels": {"app": format!("app-{}", number / 100)}},
        "spec": {"tolerations": tolerations, "containers": [{"name": "pause", "image": "registry.example/pause:3", "resources": {"requests": requests}}]}})
}

/// Names the holder of the scheduler's Lease; the scheduler takes one without a holder.
async fn set_holder(client: &Client, holder: &str) -> anyhow::Result<()> {
    let leases = client.api("coordination.k8s.io", "v1", "leases").namespace("kube-system");
    let now = "2026-01-01T00:00:00.000000Z";
    let spec = json!({"holderIdentity": holder, "leaseDurationSeconds": 86_400, "renewTime": now, "acquireTime": now});
    let lease = json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": LEASE},
        "spec": spec});
    let patch = Patch::Merge(json!({"spec": spec}));
    match leases.patch(LEASE, &patch).await {
        Err(error) if error.is_not_found() => match leases.create(&lease).await {
            // The scheduler was faster.
            Err(error) if error.is_already_exists() => drop(leases.patch(LEASE, &patch).await?),
            other => drop(other?),
        },
        other => drop(other?),
    }
    Ok(())
}

async fn measure(plane: &Plane, nodes: usize, pods: usize, has_kubelets: bool) -> anyhow::Result<Figures> {
    let client = &plane.client;
    let cpu = || -> anyhow::Result<Duration> { plane.pids.iter().map(|pid| machine::cpu_time(*pid)).sum() };
    set_holder(client, "bench").await?;
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE}});
    client.api("", "v1", "namespaces").create(&namespace).await?;
    if !has_kubelets {
        let api = Arc::new(client.api("", "v1", "nodes"));
        each(nodes, |number| {
            let api = api.clone();
            async move {
                let created = api.create(&node(number)).await?;
                // New nodes are kept out until a controller finds them ready.
                if created["spec"]["taints"].is_array() {
                    let name = format!("bench-node-{number}");
                    api.patch(&name, &Patch::Merge(json!({"spec": {"taints": null}}))).await?;
                }
                Ok(())
            }
        })
        .await?;
    }
    tokio::time::sleep(LOSS_NOTICED_WITHIN).await;
    let api = Arc::new(client.api("", "v1", "pods").namespace(NAMESPACE));
    let accounts = client.api("", "v1", "serviceaccounts").namespace(NAMESPACE);
    if accounts.get_opt("default").await?.is_none() {
        let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"}});
        accounts.create(&account).await?;
    }
    let (began, cpu_before) = (Instant::now(), cpu()?);
    each(pods, |number| {
        let api = api.clone();
        async move { api.create(&pod(number)).await.map(drop).map_err(Into::into) }
    })
    .await?;
    let (created_s, creation) = (began.elapsed().as_secs_f64(), cpu()? - cpu_before);

    let bound = WatchOptions { field_selector: "spec.nodeName!=".to_owned(), ..WatchOptions::default() };
    let mut watch = api.watch(&bound).await?;
    let cpu_before = cpu()?;
    set_holder(client, "").await?;
    let (mut names, mut first) = (HashSet::new(), None);
    while names.len() < pods {
        let next = tokio::time::timeout(STALLED_AFTER, watch.next()).await;
        let next = next.with_context(|| format!("{} of {pods} pods are bound, and no more", names.len()))?;
        match next.context("the watch ended")?? {
            WatchEvent::Added(pod) | WatchEvent::Modified(pod) => {
                names.insert(pod["metadata"]["name"].as_str().unwrap_or_default().to_owned());
                first.get_or_insert_with(Instant::now);
            }
            WatchEvent::Deleted(pod) => bail!("a pod was deleted: {}", pod["metadata"]["name"]),
            WatchEvent::Bookmark { .. } => {}
        }
    }
    let bound_s = first.map_or(0.0, |first| first.elapsed().as_secs_f64());
    // Events and decisions follow the bindings.
    let (deadline, mut known) = (Instant::now() + REST_MAX, cpu()?);
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let now = cpu()?;
        let is_idle = now - known < Duration::from_millis(100);
        known = now;
        if is_idle || Instant::now() > deadline {
            break;
        }
    }
    let binding = known - cpu_before;
    let memory: u64 =
        plane.pids.iter().map(|pid| machine::memory_peak_bytes(*pid)).sum::<anyhow::Result<u64>>()?;
    let count = f64::from(u32::try_from(pods)?);
    Ok(Figures {
        nodes,
        pods,
        created_per_s: count / created_s,
        bound_per_s: count / bound_s,
        creation_ms: creation.as_secs_f64() * 1000.0 / count,
        binding_ms: binding.as_secs_f64() * 1000.0 / count,
        memory_mib: memory >> 20,
    })
}
