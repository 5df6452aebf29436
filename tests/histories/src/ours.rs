//! Our store, API server and controllers on one thread, with a disk in memory, virtual time and seeded randomness.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use apiserver::{ApiServer, User};
use controllers::Identities;
use kubeclient::{Client, Transport};
use replica::{BoxFuture, Environment, Listener, Network, Stream, Threads};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use wal::sim_disk::SimDisk;

use crate::chance;
use crate::recording::Recording;
use crate::run::{self, History};

const STACK_SIZE_BYTES: usize = 64 << 20;

/// Runs histories of one manager. The wall clock starts at `start_s`.
pub(crate) fn run(histories: Vec<History>, start_s: i64, chance_seed: u64) -> Result<Vec<Recording>> {
    on_virtual_time(start_s, chance_seed, move || run_in_cluster(histories, start_s))
}

/// Runs `work` on a thread whose clock and randomness are simulated.
pub fn on_virtual_time<T: Send + 'static, F: Future<Output = Result<T>>>(
    start_s: i64,
    chance_seed: u64,
    work: impl FnOnce() -> F + Send + 'static,
) -> Result<T> {
    // The seeds of hash maps last as long as a thread.
    let thread = std::thread::Builder::new().stack_size(STACK_SIZE_BYTES).spawn(move || {
        chance::seed(chance_seed, start_s.unsigned_abs(), 0);
        let began = Instant::now();
        let follow_virtual_time =
            move || chance::set_now_ms(began.elapsed().as_millis().try_into().unwrap_or(0));
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime =
            builder.enable_time().start_paused(true).on_thread_unpark(follow_virtual_time).build()?;
        runtime.block_on(work())
    })?;
    thread.join().map_err(|_| anyhow!("the cluster has panicked"))?
}

async fn run_in_cluster(histories: Vec<History>, start_s: i64) -> Result<Vec<Recording>> {
    let manager = histories.first().context("no history")?.family.manager;
    let stop = CancellationToken::new();
    let (_store, server) = start_servers(&stop).await?;
    let admin = client(&server, "admin", "system:masters");
    let of_account = move |account: &str| {
        client(&server, &format!("system:serviceaccount:kube-system:{account}"), "system:serviceaccounts")
    };
    let config = controllers::Config {
        identity: "histories".to_owned(),
        alone: true,
        controllers: manager.controllers.parse().map_err(|why: String| anyhow!(why))?,
        identities: Identities::Local(Arc::new(of_account)),
        ..controllers::Config::default()
    };
    tokio::spawn(controllers::run(admin.clone(), config, stop));
    // Virtual time passes only while no task has work.
    run::run(admin, histories, start_s, Duration::from_millis(manager.our_quiet_ms), async || Ok(true)).await
}

pub async fn start_servers(stop: &CancellationToken) -> Result<(store::Store, ApiServer)> {
    let store = store::start(store_config(), stop.clone()).await?;
    store.ready().await;
    let server = apiserver::start(apiserver::Config::default(), store.client(), stop.clone()).await?;
    server.described().await;
    Ok((store, server))
}

fn client(server: &ApiServer, user: &str, group: &str) -> Client {
    let user = User::new(user, &[group, "system:authenticated"]);
    Client::new(Transport::local(server.local(user)), "histories").without_warnings()
}

fn store_config() -> store::Config {
    let mut config = store::Config::new("histories", "/data");
    // Few heartbeats, because hours of virtual time may pass.
    (config.heartbeat_interval_ms, config.election_timeout_ms) = (1000, 10_000);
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
