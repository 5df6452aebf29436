//! `bench workloads`: a whole control plane under Deployments and Services on simulated nodes, phase by phase.
//!
//! CPU time and memory are those of all processes of the control plane. Ours include the simulated nodes; for
//! Kubernetes these run in a process that is not counted. Not here: the requests (workloads/load.rs).

pub(crate) mod load;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use clap::Args;
use kubeclient::{Client, Transport};

use self::load::Load;
use crate::cluster::System;
use crate::maintenance::work::compact;
use crate::plane::{Parts, Plane};
use crate::plot::{self, Line, Panel};
use crate::report::machine_lines;
use crate::store::Subject;

const REST: Duration = Duration::from_secs(20);
/// Longer than the API server keeps old events.
const LAST_REST: Duration = Duration::from_secs(95);
const PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// Kubernetes' programs get no port of their own and no limit of requests.
const UNLIMITED: [&str; 4] =
    ["--secure-port=0", "--leader-elect=false", "--kube-api-qps=100000", "--kube-api-burst=100000"];

#[derive(Args)]
pub(crate) struct Options {
    /// Numbers of nodes, each with a control plane of its own
    #[arg(long, value_delimiter = ',', default_value = "1000")]
    nodes: Vec<usize>,
    #[command(flatten)]
    size: Size,
    /// Rolling updates, each of another tenth of the Deployments. Many show whether memory and disk stay level
    #[arg(long, default_value_t = 1)]
    rollouts: usize,
    /// Periods of 40 s after the registration, in each of which every node must renew its Lease
    #[arg(long, default_value_t = 0)]
    lease_periods: usize,
    /// Custom resource definitions to create at the end
    #[arg(long, default_value_t = 0)]
    crds: usize,
    /// Also measure etcd, kube-apiserver, kube-controller-manager and kube-scheduler from this folder
    #[arg(long, value_name = "FOLDER")]
    kubernetes: Option<PathBuf>,
    #[command(flatten)]
    subject: Subject,
    /// Draw the CPU time and the memory of a pod here
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
}

#[derive(Args)]
pub(crate) struct Size {
    /// With 0, only the nodes are measured
    #[arg(long, default_value_t = Size::default().pods_per_node)]
    pods_per_node: usize,
    /// Pods of each Deployment
    #[arg(long, default_value_t = Size::default().replicas)]
    replicas: usize,
    /// Services [default: one for every other Deployment]
    #[arg(long)]
    services: Option<usize>,
    #[arg(long, default_value_t = Size::default().namespaces)]
    namespaces: usize,
    /// Kubernetes' published limits, in proportion: for each node a namespace with one Deployment and two Services
    #[arg(long, conflicts_with_all = ["replicas", "services", "namespaces"])]
    envelope: bool,
    /// Give each Deployment an autoscaler and a disruption budget, and each namespace a quota
    #[arg(long)]
    policies: bool,
}

impl Default for Size {
    fn default() -> Size {
        Size {
            pods_per_node: 30,
            replicas: 150,
            services: None,
            namespaces: 50,
            envelope: false,
            policies: false,
        }
    }
}

/// One control plane under one load.
struct Run {
    plane: Plane,
    load: Load,
}

/// Per pod: CPU time until all run, and memory at rest.
struct Cost {
    system: usize,
    pods: f64,
    cpu_ms: f64,
    memory_kib: f64,
}

#[expect(clippy::print_stdout, reason = "the command's answer")]
pub(crate) async fn run(options: Options) -> anyhow::Result<()> {
    let fills_a_deployment =
        |nodes: &usize| options.size.envelope || nodes * options.size.pods_per_node >= options.size.replicas;
    ensure!(
        options.size.replicas > 0 && options.size.namespaces > 0,
        "--replicas and --namespaces: numbers from 1 on"
    );
    ensure!(
        options.size.pods_per_node == 0 || options.nodes.iter().all(fills_a_deployment),
        "--nodes times --pods-per-node is less than --replicas"
    );
    let (program, data, machine) = options.subject.find()?;
    let binnacle = System::find("ours", &program, &[])?;
    print!("{}", machine_lines(&machine));
    let mut costs = Vec::new();
    for &nodes in &options.nodes {
        for kubernetes in std::iter::once(None).chain(options.kubernetes.as_deref().map(Some)) {
            let (name, plane) = start(&binnacle, kubernetes, nodes, &data).await?;
            let run = Run { load: Load::new(connect(&plane)?, &options.size, nodes), plane };
            println!("\n{name}: {nodes} nodes, {}\n", run.load);
            println!(
                "| phase | s | CPU s | CPU ms per object | RSS MiB | peak | disk MiB | p99 of a write beside it, ms |"
            );
            println!("|---|---:|---:|---:|---:|---:|---:|---:|");
            let cost = run.measure(&options, kubernetes.is_none().then_some(&binnacle)).await;
            costs.extend(cost.with_context(|| format!("{name} with {nodes} nodes"))?);
        }
    }
    if let Some(path) = &options.svg {
        let note = format!(
            "{} x {}, {} pods a node",
            machine.processors, machine.processor, options.size.pods_per_node
        );
        std::fs::write(path, plot::svg("What a pod of a Deployment costs", &[note], "", &panels(&costs)))
            .with_context(|| format!("writing {}", path.display()))?;
    }
    Ok(())
}

async fn start(
    binnacle: &System,
    kubernetes: Option<&Path>,
    nodes: usize,
    data: &Path,
) -> anyhow::Result<(String, Plane)> {
    let Some(folder) = kubernetes else {
        let plane = Plane::start(&Parts::Together(binnacle.clone()), nodes, data).await?;
        return Ok((binnacle.version.clone(), plane));
    };
    let server = System::find("kube", &folder.join("kube-apiserver"), &[])?;
    let store = System::find("etcd", &folder.join("etcd"), &[])?;
    let name = format!("{} with {}", server.version, store.version);
    let mut plane = Plane::start(&Parts::Separate { server, store }, 0, data).await?;
    plane.add(&folder.join("kube-controller-manager"), &UNLIMITED, true)?;
    plane.add(&folder.join("kube-scheduler"), &UNLIMITED, true)?;
    plane.add(&binnacle.program, &["controllers", "--controllers=", &format!("--nodes={nodes}")], false)?;
    Ok((name, plane))
}

pub(crate) fn connect(plane: &Plane) -> anyhow::Result<Client> {
    Ok(Client::new(Transport::connect(plane.endpoint.clone())?, "bench"))
}

impl Run {
    /// `binnacle` is set if the plane is ours; only that is restarted.
    #[expect(clippy::print_stdout, reason = "the command's answer")]
    async fn measure(mut self, options: &Options, binnacle: Option<&System>) -> anyhow::Result<Option<Cost>> {
        let (load, pods) = (self.load.clone(), self.load.pods());
        let rest = || async {
            tokio::time::sleep(REST).await;
            Ok(0)
        };
        self.phase("nodes register", load.wait_for_nodes()).await?;
        for _ in 0..options.lease_periods {
            self.phase("nodes renew their Leases", load.wait_for_leases()).await?;
        }
        if pods == 0 {
            return Ok(None);
        }
        let cpu = self.phase("pods start", load.create()).await?;
        let created = load.created_pods().await?;
        self.phase("rest", rest()).await?;
        let cost = Cost {
            system: usize::from(binnacle.is_none()),
            pods: pods as f64,
            cpu_ms: cpu.as_secs_f64() * 1000.0 / pods as f64,
            memory_kib: self.plane.resident_bytes()? as f64 / 1024.0 / pods as f64,
        };
        for round in 0..options.rollouts {
            self.phase("a tenth is replaced", load.roll(round)).await?;
        }
        if let Some(binnacle) = binnacle {
            self.plane.restart(binnacle, load.nodes).await?;
            self.load.client = connect(&self.plane)?;
            println!("| ready after `kill -9` | {:.1} | | | | | | |", self.plane.ready_after.as_secs_f64());
            self.phase("the time after it", rest()).await?;
        }
        let load = self.load.clone();
        self.phase("a tenth of the nodes is lost", load.lose_nodes()).await?;
        self.phase("namespaces are deleted", load.delete()).await?;
        let store = self.plane.store_client()?;
        let compaction = async {
            compact(store).await?;
            tokio::time::sleep(LAST_REST).await;
            Ok(0)
        };
        self.phase("compaction and rest", compaction).await?;
        if options.crds > 0 {
            self.phase("CRDs are established", load.define(options.crds)).await?;
        }
        println!("\n{created} pods were created for {pods}; each took {:.1} KiB at rest.", cost.memory_kib);
        Ok(Some(cost))
    }

    /// Prints a row, and returns the CPU time. `work` returns the number of its objects.
    #[expect(clippy::print_stdout, reason = "the command's answer")]
    async fn phase(
        &mut self,
        name: &str,
        work: impl Future<Output = anyhow::Result<usize>>,
    ) -> anyhow::Result<Duration> {
        let (began, cpu_before) = (Instant::now(), self.plane.cpu_time()?);
        let (objects, waits) =
            beside_writes(&self.load, &mut self.plane, work).await.with_context(|| name.to_owned())?;
        let (took_s, cpu) = (began.elapsed().as_secs_f64(), self.plane.cpu_time()? - cpu_before);
        let cpu_s = cpu.as_secs_f64();
        let each =
            if objects == 0 { String::new() } else { format!("{:.2}", cpu_s * 1000.0 / objects as f64) };
        let [resident, peak, disk] =
            [self.plane.resident_bytes()?, self.plane.peak_bytes()?, self.plane.disk_bytes()]
                .map(|bytes| bytes >> 20);
        let p99 = p99_ms(waits);
        println!("| {name} | {took_s:.1} | {cpu_s:.1} | {each} | {resident} | {peak} | {disk} | {p99} |");
        Ok(cpu)
    }
}

/// Does `work`, and changes an object again and again meanwhile. Also returns how long each change took.
pub(crate) async fn beside_writes<T>(
    load: &Load,
    plane: &mut Plane,
    work: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<(T, Vec<Duration>)> {
    let mut waits = Vec::new();
    let probe = async {
        loop {
            let sent = Instant::now();
            load.write_beside().await?;
            waits.push(sent.elapsed());
            plane.check_running()?;
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
    };
    let result = tokio::select! {
        result = work => result,
        failed = probe => failed,
    };
    Ok((result?, waits))
}

pub(crate) fn p99_ms(mut waits: Vec<Duration>) -> String {
    waits.sort_unstable();
    waits.get(waits.len() * 99 / 100).map_or(String::new(), |wait| wait.as_millis().to_string())
}

fn panels(costs: &[Cost]) -> [Panel; 2] {
    let panel = |title: &str, value: fn(&Cost) -> f64| {
        let lines = ["Binnacle", "Kubernetes"].into_iter().enumerate().map(|(system, name)| {
            let own = costs.iter().filter(|cost| cost.system == system);
            let mut points: Vec<_> = own.map(|cost| (cost.pods, value(cost))).collect();
            points.sort_by(|left, right| left.0.total_cmp(&right.0));
            Line { name: name.to_owned(), system, work: 0, points }
        });
        Panel { title: title.to_owned(), lines: lines.filter(|line| !line.points.is_empty()).collect() }
    };
    [
        panel("ms of CPU until it runs, by number of pods", |cost| cost.cpu_ms),
        panel("KiB of memory at rest, by number of pods", |cost| cost.memory_kib),
    ]
}
