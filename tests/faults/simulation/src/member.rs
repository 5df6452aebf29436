//! A simulated machine with one member. Its disk survives the member's restarts.
//!
//! A *life* is the time from a start of the member to its end. Invariants: a life begins with the disk as the previous
//! one left it. After a kill this includes the page cache; after a power cut it includes a part of the un-synced
//! changes, which the seed chooses. Not here: when lives end (run.rs).

mod disk_damage;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use replica::{Buffers, Environment, Threads};
use store::{ClusterState, Config, Url};
use tokio_util::sync::CancellationToken;
use wal::sim_disk::SimDisk;
use wal::sim_disk::crash::{DiskImage, Random};

use crate::clocks;
use crate::network::{Accepted, SimNetwork};
use crate::wires::Wires;

pub(crate) const CLIENT_PORT: u16 = 2379;
/// Ports for other members. The member advertises the first one at its first start.
pub(crate) const PEER_PORTS: [u16; 2] = [2380, 2381];

/// Configuration of all members of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    pub members: usize,
    pub election_timeout_ms: u64,
    pub heartbeat_interval_ms: u64,
    /// Log entries kept for slow followers. A low number causes frequent snapshots.
    pub snapshot_count: u64,
    pub log_segment_size_bytes: u64,
    /// A low number makes watch streams read from history.
    pub watch_inbox_entries_max: usize,
    pub state_sync_interval_ms: u64,
    /// Small buffers make members read more from disk.
    pub buffers: Buffers,
    /// How often the leader compares the data of all members.
    pub compare_interval_ms: Option<u64>,
    /// Members listen on two ports for each other.
    pub moves: bool,
}

pub(crate) struct Machine {
    pub number: usize,
    seed: u64,
    settings: Settings,
    latency_ms: AtomicU64,
    /// Speed of its clock. `None` means the right time.
    clock_percent: Option<u64>,
    jump_ms: AtomicU64,
    connects: Arc<AtomicU64>,
    wires: Option<Arc<Wires>>,
    inner: Mutex<Inner>,
}

struct Inner {
    disk: SimDisk,
    handle: Option<replica::Handle>,
    /// The error with which the last life ended by itself.
    ended: Option<String>,
    lives: u64,
    member_id: Option<u64>,
    /// Machines whose members it joins. `None` for the first members of a cluster.
    others: Option<Vec<usize>>,
    /// Content of the disk when it began to record its operations.
    remembered: Option<DiskImage>,
}

pub(crate) fn host(number: usize) -> String {
    format!("m{number}")
}

pub(crate) fn peer_url(number: usize) -> String {
    peer_url_at(number, PEER_PORTS[0])
}

pub(crate) fn peer_url_at(number: usize, port: u16) -> String {
    format!("http://{}:{port}", host(number))
}

impl Machine {
    /// Machines beyond the first members have no member until they join.
    pub(crate) fn new(
        number: usize,
        seed: u64,
        settings: Settings,
        clock_percent: Option<u64>,
        wires: Option<Arc<Wires>>,
    ) -> Arc<Machine> {
        let inner = Inner {
            disk: SimDisk::new().untraced(),
            handle: None,
            ended: None,
            lives: 0,
            member_id: None,
            others: None,
            remembered: None,
        };
        Arc::new(Machine {
            number,
            seed,
            settings,
            latency_ms: AtomicU64::new(0),
            clock_percent,
            jump_ms: AtomicU64::new(0),
            connects: Arc::default(),
            wires,
            inner: Mutex::new(inner),
        })
    }

    pub(crate) fn disk(&self) -> SimDisk {
        self.inner.lock().disk.clone()
    }

    /// The running member, once it has started.
    pub(crate) fn handle(&self) -> Option<replica::Handle> {
        self.inner.lock().handle.clone()
    }

    pub(crate) fn lives(&self) -> u64 {
        self.inner.lock().lives
    }

    /// In some runs without weather, half of the members have no direct streams, and it changes with each life.
    fn runs_older_build(&self) -> bool {
        self.seed % 4 == 3 && self.wires.is_none() && (self.number as u64 + self.lives()).is_multiple_of(2)
    }

    /// Connections to other members that it has tried to open.
    pub(crate) fn connects(&self) -> u64 {
        self.connects.load(Ordering::Relaxed)
    }

    /// Returns once why the member ended by itself.
    pub(crate) fn take_end(&self) -> Option<String> {
        self.inner.lock().ended.take()
    }

    pub(crate) fn set_latency_ms(&self, latency_ms: u64) {
        self.latency_ms.store(latency_ms, Ordering::Relaxed);
    }

    /// Asks for a jump of the machine's clock.
    pub(crate) fn jump_ms(&self, jump_ms: u64) {
        self.jump_ms.fetch_add(jump_ms, Ordering::Relaxed);
    }

    /// Returns a requested jump of the clock once.
    pub(crate) fn take_jump_ms(&self) -> u64 {
        self.jump_ms.swap(0, Ordering::Relaxed)
    }

    /// Called at the end of a life when only the process ended. The kernel keeps its page cache.
    pub(crate) fn killed(&self) {
        let mut inner = self.inner.lock();
        inner.handle = None;
        inner.ended = None;
        inner.disk = inner.disk.killed().untraced();
    }

    /// Called at the end of a life when the machine lost power. Returns the number of un-synced changes.
    pub(crate) fn power_lost(&self, random: &mut Random) -> usize {
        let mut inner = self.inner.lock();
        inner.handle = None;
        inner.ended = None;
        let disk_state = inner.disk.state();
        let crashes = disk_state.sample_crashes(random, 6);
        let choice = random.below(crashes.len() as u64) as usize;
        inner.disk = SimDisk::with(disk_state.crash(&crashes[choice])).untraced();
        disk_state.pending.len()
    }

    /// Makes the next life the first one of a new member, which gets its id from the members on these machines.
    pub(crate) fn join(&self, others: Vec<usize>) {
        self.inner.lock().others = Some(others);
    }

    /// Called at the end of a life after which the disk is replaced by an empty one. The member then asks `others`,
    /// because the first members of the cluster may be gone.
    pub(crate) fn emptied(&self, others: Vec<usize>) {
        let mut inner = self.inner.lock();
        inner.disk = SimDisk::new().untraced();
        inner.others = Some(others);
    }

    /// The id in its latest life.
    pub(crate) fn member_id(&self) -> Option<u64> {
        self.inner.lock().member_id
    }

    fn config(&self) -> Config {
        let settings = &self.settings;
        let url = |host: &str, port: u16| -> Vec<Url> {
            Url::parse_list(&format!("http://{host}:{port}")).expect("a URL that is written here")
        };
        let name = host(self.number);
        let mut config = Config::new(&name, "/data");
        config.listen_client_urls = url("0.0.0.0", CLIENT_PORT);
        config.advertise_client_urls = url(&name, CLIENT_PORT);
        config.listen_peer_urls = url("0.0.0.0", PEER_PORTS[0]);
        if settings.moves {
            config.listen_peer_urls.extend(url("0.0.0.0", PEER_PORTS[1]));
        }
        config.initial_advertise_peer_urls = url(&name, PEER_PORTS[0]);
        let others = self.inner.lock().others.clone();
        if let Some(others) = &others {
            config.initial_cluster_state = ClusterState::Existing;
            config.initial_cluster = others
                .iter()
                .filter(|other| **other != self.number)
                .chain([&self.number])
                .map(|number| (host(*number), url(&host(*number), PEER_PORTS[0]).remove(0)))
                .collect();
        } else {
            config.initial_cluster = (0..settings.members)
                .map(|number| (host(number), url(&host(number), PEER_PORTS[0]).remove(0)))
                .collect();
        }
        config.election_timeout_ms = settings.election_timeout_ms;
        config.heartbeat_interval_ms = settings.heartbeat_interval_ms;
        config.snapshot_count = settings.snapshot_count;
        config.log_segment_size_bytes = settings.log_segment_size_bytes;
        config.watch_inbox_entries_max = settings.watch_inbox_entries_max;
        config.state_sync_interval = Duration::from_millis(settings.state_sync_interval_ms);
        config.buffers = settings.buffers;
        config.operations.corrupt_check_interval = settings.compare_interval_ms.map(Duration::from_millis);
        // The lowest cost, because each password check takes a millisecond of the simulation's only thread.
        config.bcrypt_cost = 4;
        config.watch_progress_interval = Duration::from_secs(2);
        config
    }
}

/// Runs one life of a member, as the program of its simulated host.
pub(crate) async fn live(machine: Arc<Machine>) -> turmoil::Result {
    if machine.number >= machine.settings.members && machine.inner.lock().others.is_none() {
        return Ok(());
    }
    if let Some(percent) = machine.clock_percent {
        let clock = Arc::clone(&machine);
        tokio::spawn(clocks::run_fast(percent, move || clock.take_jump_ms()));
    }
    let reason = life(&machine).await;
    let mut inner = machine.inner.lock();
    inner.handle = None;
    inner.ended = Some(reason);
    Ok(())
}

/// Returns why the life ended.
async fn life(machine: &Arc<Machine>) -> String {
    let latency = Arc::clone(machine);
    let threads =
        Threads::Tasks(Arc::new(move || Duration::from_millis(latency.latency_ms.load(Ordering::Relaxed))));
    let mut config = machine.config();
    config.surroundings = Environment {
        disk: Arc::new(machine.disk()),
        network: Arc::new(SimNetwork {
            connects: Arc::clone(&machine.connects),
            has_direct_streams: !machine.runs_older_build(),
            number: machine.number,
            wires: machine.wires.clone(),
        }),
        threads,
    };
    machine.inner.lock().lives += 1;
    let shutdown = CancellationToken::new();
    let store = match store::start(config, shutdown.clone()).await {
        Ok(store) => store,
        Err(error) => return format!("not started: {error}"),
    };
    {
        let mut inner = machine.inner.lock();
        inner.member_id = Some(store.handle().identity().member_id);
        inner.handle = Some(store.handle());
    }
    let listener = match turmoil::net::TcpListener::bind(("0.0.0.0", CLIENT_PORT)).await {
        Ok(listener) => listener,
        Err(error) => return format!("not listening: {error}"),
    };
    let incoming = futures_util::stream::unfold(listener, |listener| async move {
        Some((listener.accept().await.map(|(socket, _)| Accepted(socket)), listener))
    });
    let serving = tonic::transport::Server::builder()
        .http2_keepalive_interval(Some(Duration::from_secs(1)))
        .http2_keepalive_timeout(Some(Duration::from_secs(1)))
        .add_routes(store.routes())
        .serve_with_incoming(incoming);
    tokio::select! {
        ended = store.stopped() => match ended {
            Ok(()) => "stopped".to_owned(),
            Err(error) => error.to_string(),
        },
        served = serving => format!("serving ended: {served:?}"),
    }
}
