//! A control plane in memory that holds a copy of the source.
//!
//! Invariants: all its parts run on one thread, whose clock advances only while none of them has work. It has no
//! network. Not here: what its clients' requests pass through (cluster/gate.rs), what is known about its pods
//! (cluster/trace.rs).

mod gate;
mod observer;
mod trace;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use apiserver::Egress;
use controllers::Identities;
use copy::Progress;
use kubeclient::{Api, Client};
use outbound::Proxy;
use parking_lot::{Mutex, MutexGuard};
use replica::{BoxFuture, Environment, Listener, Network, Stream, Threads};
use scheduler::probe::Probe;
use supervise::Tasks;
use tokio::sync::oneshot;
use tokio::time::{Instant, advance, sleep};
use tokio_util::sync::CancellationToken;
use tracing::{Dispatch, Level};
use wal::sim_disk::SimDisk;

pub(crate) use self::gate::Order;
use self::gate::{Caller, Gate};
use self::observer::Observer;
pub(crate) use self::trace::{Doubt, PodTrace, State, Trace};
use crate::source::Source;

/// Those that make, end or count pods. That of CronJobs is left out, so that virtual time starts no Job.
const CONTROLLERS: &str = "daemonset,deployment,job,replicaset,replicationcontroller,statefulset,disruption,\
    horizontalpodautoscaling,resourcequota,serviceaccount,\
    persistentvolume-binder,ephemeral-volume,pv-protection,pvc-protection,resourceclaim-controller";
/// These evict the pods of nodes and devices that are lost or tainted.
const NODE_CONTROLLERS: &str =
    ",nodelifecycle,taint-eviction-controller,podgc,device-taint-eviction-controller";
/// Lost nodes are emptied together. The slower rates of an unhealthy zone stay, as they can change the outcome.
const TUNING: &str = "--node-eviction-rate=1000";
/// Longer than the scheduler's backoff, the start of a pod, and the period of an autoscaler.
pub(crate) const SHORT: Duration = Duration::from_secs(20);
/// Longer than the backoff of a Job, and than the loss of a node with the default toleration.
pub(crate) const LONG: Duration = Duration::from_secs(660);
/// Longer than any pause between the steps of a write.
const SLICE: Duration = Duration::from_millis(20);
/// Time passes in jumps, because each timer of the store would fire many times in between.
const JUMP_MIN: Duration = Duration::from_secs(1);
const JUMP_MAX: Duration = Duration::from_secs(20);
const STACK_SIZE_BYTES: usize = 64 << 20;

pub(crate) struct Cluster {
    /// Acts as kubectl does for an administrator.
    pub(crate) user: Client,
    /// The same, and stores nothing.
    pub(crate) dry_run: Client,
    /// An administrator whose requests get no strict field validation.
    pub(crate) lenient_user: Client,
    pub(crate) scheduler: Probe,
    trace: Arc<Mutex<Trace>>,
    tasks: Tasks,
    _store: store::Store,
}

/// Runs `work` on a thread of its own, under virtual time. The result comes after its memory was freed.
pub(crate) async fn on_virtual_time<T: Send + 'static, F: Future<Output = Result<T>>>(
    work: impl FnOnce() -> F + Send + 'static,
) -> Result<T> {
    // Controllers log what the answer is about, as if it had happened.
    let logs = if tracing::enabled!(Level::DEBUG) { Dispatch::default() } else { Dispatch::none() };
    let run = move || {
        let _logs = tracing::dispatcher::set_default(&logs);
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build()?;
        runtime.block_on(async {
            clock::follow_runtime();
            work().await
        })
    };

    let (sender, result) = oneshot::channel();
    let thread = std::thread::Builder::new().name("forecast".to_owned()).stack_size(STACK_SIZE_BYTES);
    // Fails only if the caller has left.
    thread.spawn(move || drop(sender.send(run())))?;
    result.await.map_err(|_| anyhow!("the forecast has panicked"))?
}

impl Cluster {
    /// Returns when the copy is at rest. `progress` counts each object twice.
    pub(crate) async fn start(source: &Source, order: Order, progress: &Progress) -> Result<Cluster> {
        // The parts end with their runtime.
        let never = CancellationToken::new();
        let store = store::start(store_config(), never.clone()).await?;
        store.ready().await;

        let config = server_config(source);
        source.contents.write(store.client(), &config.etcd_prefix, progress).await?;
        let server = apiserver::start(config, store.client(), never.clone()).await?;
        server.described().await;

        let trace = Arc::new(Mutex::new(Trace::default()));
        let gate = Gate::new(server.clone(), trace.clone(), order);
        let tasks = Tasks::new("forecast");

        let client = gate.client("system:kube-scheduler", &[], Caller::Scheduler);
        let (scheduler, scheduling) = scheduler::probe::start(client, never.clone());
        tasks.spawn("scheduler", scheduling);
        tasks.spawn("controllers", controllers(source, &gate, trace.clone(), never)?);

        let user = gate.client("admin", &["system:masters"], Caller::User);
        let dry_run = gate.client("admin", &["system:masters"], Caller::DryRun);
        let lenient_user = gate.client("admin", &["system:masters"], Caller::Controller);
        let cluster = Cluster { user, dry_run, lenient_user, scheduler, trace, tasks, _store: store };
        cluster.rest(SHORT).await?;
        cluster.trace().begin();

        progress.add(source.contents.count());
        Ok(cluster)
    }

    /// Do not hold it across an `await`.
    pub(crate) fn trace(&self) -> MutexGuard<'_, Trace> {
        self.trace.lock()
    }

    pub(crate) fn api(&self, group: &str, plural: &str) -> Api {
        self.user.api(group, "v1", plural)
    }

    /// The pod at this position of the trace, as it is now.
    pub(crate) async fn pod(&self, position: usize) -> Result<apimachinery::Value> {
        let (namespace, name) = self.trace().pods[position].key();
        self.api("", "pods").namespace(&namespace).get(&name).await.context("a pod of the copy has vanished")
    }

    /// Returns when all work is done that needs no time, and no pod waits for its turn.
    pub(crate) async fn settle(&self) {
        loop {
            let (changes, began) = (self.trace().changes, Instant::now());
            sleep(SLICE).await;

            let trace = self.trace();
            if trace.changes == changes && trace.held_until <= Some(began) {
                return;
            }
        }
    }

    /// Returns when no pod has come, gone, got a node or become ready for this time.
    pub(crate) async fn rest(&self, quiet: Duration) -> Result<()> {
        self.settle().await;
        let mut changes = self.trace().changes;
        let mut since = Instant::now();

        while since.elapsed() < quiet + self.trace().longest_wait {
            advance((since.elapsed() / 4).clamp(JUMP_MIN, JUMP_MAX)).await;
            self.settle().await;

            if self.trace().changes != changes {
                changes = self.trace().changes;
                since = Instant::now();
            }
        }

        self.trace().check_size()?;
        Ok(self.tasks.check()?)
    }
}

fn controllers(
    source: &Source,
    gate: &Gate,
    trace: Arc<Mutex<Trace>>,
    never: CancellationToken,
) -> Result<BoxFuture<'static, ()>> {
    let collector = if source.has_all_owners { ",garbagecollector" } else { "" };
    let of_nodes = if source.runs_node_controllers { NODE_CONTROLLERS } else { "" };
    let of_account = {
        let gate = gate.clone();
        move |account: &str| {
            let groups = ["system:serviceaccounts", "system:serviceaccounts:kube-system"];
            gate.client(&format!("system:serviceaccount:kube-system:{account}"), &groups, Caller::Controller)
        }
    };
    let config = controllers::Config {
        controllers: format!("{CONTROLLERS}{of_nodes}{collector}").parse().map_err(anyhow::Error::msg)?,
        identities: Identities::Local(Arc::new(of_account)),
        tuning: controllers::command::parse_options(vec![TUNING.into()])?.tuning,
        ..controllers::Config::default()
    };

    let stand_in = gate.client("binnacle:forecast", &["system:masters"], Caller::Controller);
    let others = vec![
        (simulator::kubelets_of_forecast(), stand_in.clone()),
        (Box::new(Observer::new(trace)) as Box<dyn reconciler::Controller>, stand_in),
    ];

    let client = gate.client("system:kube-controller-manager", &[], Caller::Controller);
    Ok(controllers::run_beside(client, config, others, never))
}

fn server_config(source: &Source) -> apiserver::Config {
    let mut config = apiserver::Config::emulating(source.release);
    config.egress = Egress { cluster: Some(Proxy::closed()), control_plane: Some(Proxy::closed()) };
    config.allow_privileged = true;
    config.publishes_endpoints = false;
    config.priority_and_fairness = false;
    config.max_requests_inflight = 0;
    config.max_mutating_requests_inflight = 0;

    if let Some(ranges) = &source.service_ranges {
        config.service_cluster_ip_range = ranges.to_string();
    }
    config
}

fn store_config() -> store::Config {
    let mut config = store::Config::new("forecast", "/forecast");
    // The longest that a store takes, so that no jump of time looks like a stall.
    config.heartbeat_interval_ms = 5000;
    config.election_timeout_ms = 50_000;
    config.quota_backend_bytes = -1;
    config.surroundings = Environment {
        disk: Arc::new(SimDisk::new().untraced()),
        network: Arc::new(NoPeers),
        threads: Threads::Tasks(Arc::new(|| Duration::ZERO)),
    };
    config
}

struct NoPeers;

impl Network for NoPeers {
    fn connect<'a>(&'a self, _: &'a str, _: u16) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async { Err(io::ErrorKind::HostUnreachable.into()) })
    }

    fn listen(&self, _: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        Box::pin(async { Ok(Box::new(NoPeers) as Box<dyn Listener>) })
    }
}

impl Listener for NoPeers {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Stream, SocketAddr)>> {
        Box::pin(std::future::pending())
    }
}
