//! Our store, API server and controllers or scheduler on one thread, with virtual time and seeded randomness.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use apimachinery::meta;
use apimachinery::version::Release;
use apimachinery::views::View;
use apiserver::{ApiServer, User};
use controllers::{Identities, Signer};
use kubeclient::{Client, ListOptions, Transport};
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use replica::{BoxFuture, Environment, Listener, Network, Stream, Threads};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use wal::sim_disk::SimDisk;

use crate::chance;
use crate::family::{Manager, Program, SCHEDULER_CONFIGURATION};
use crate::recording::Recording;
use crate::resources::Resource;
use crate::run::{self, History, Side};
use crate::scores::Scores;

const STACK_SIZE_BYTES: usize = 64 << 20;
/// Histories compare only whether an object has a certificate.
const ROOT_CA: &str = "-----BEGIN CERTIFICATE-----";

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
    let (_store, server) = start_servers_of(histories[0].release, &stop).await?;
    let admin = client(&server, "admin", "system:masters");
    let mut side = Ours { manager, server, client: admin.clone(), running: None };
    run::run(admin, histories, start_s, &mut side).await
}

struct Ours {
    manager: &'static Manager,
    server: ApiServer,
    client: Client,
    running: Option<(CancellationToken, JoinHandle<()>)>,
}

impl Ours {
    fn start(&self, stop: CancellationToken) -> Result<JoinHandle<()>> {
        if self.manager.program == Program::Scheduler {
            let settings = scheduler::Settings::read(SCHEDULER_CONFIGURATION.as_ref())?;
            let config = scheduler::Config { settings, ..scheduler::Config::default() };
            return Ok(tokio::spawn(scheduler::run(self.client.clone(), config, stop)));
        }
        let server = self.server.clone();
        let of_account = move |account: &str| {
            client(&server, &format!("system:serviceaccount:kube-system:{account}"), "system:serviceaccounts")
        };
        let options =
            controllers::command::parse_options(self.manager.flags.iter().map(Into::into).collect())?;
        let config = controllers::Config {
            identity: "histories".to_owned(),
            alone: true,
            controllers: self.manager.controllers.parse().map_err(|why: String| anyhow!(why))?,
            identities: Identities::Local(Arc::new(of_account)),
            root_ca_pem: Some(ROOT_CA.to_owned()),
            signer: Some(Arc::new(signer()?.with_validity_max(options.signing_duration))),
            signers_by_name: BTreeMap::new(),
            pod_ranges: options.pod_ranges,
            tuning: options.tuning,
        };
        Ok(tokio::spawn(controllers::run(self.client.clone(), config, stop)))
    }
}

impl Side for Ours {
    fn quiet(&self) -> Duration {
        Duration::from_millis(self.manager.our_quiet_ms)
    }

    async fn set_running(&mut self, is_running: bool) -> Result<()> {
        if let Some((stop, task)) = self.running.take() {
            stop.cancel();
            task.await?;
        }
        if is_running {
            let stop = CancellationToken::new();
            self.running = Some((stop.clone(), self.start(stop)?));
        }
        Ok(())
    }

    /// Virtual time passes only while no task has work.
    async fn is_idle(&self) -> Result<bool> {
        Ok(true)
    }

    async fn scores(&self, namespace: &str) -> Result<BTreeMap<String, Scores>> {
        let decisions =
            Resource::of("Decision").api(&self.client, namespace).list(&ListOptions::default()).await?;
        let of_pod =
            |decision| Some((meta::of(decision).name().to_owned(), Scores::of_decision(View::of(decision))?));
        Ok(decisions.items.iter().filter_map(of_pod).collect())
    }
}

fn signer() -> Result<Signer> {
    let (key, mut parameters) = (KeyPair::generate()?, CertificateParams::default());
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    Signer::new(&parameters.self_signed(&key)?.pem(), &key.serialize_pem()).map_err(anyhow::Error::msg)
}

pub async fn start_servers(stop: &CancellationToken) -> Result<(store::Store, ApiServer)> {
    start_servers_of(Release::DEFAULT, stop).await
}

pub async fn start_servers_of(
    release: Release,
    stop: &CancellationToken,
) -> Result<(store::Store, ApiServer)> {
    let store = store::start(store_config(), stop.clone()).await?;
    store.ready().await;
    // As the kube-apiserver that the histories were recorded on.
    let disable_admission_plugins = vec!["ServiceAccount".to_owned()];
    let key = tempfile::NamedTempFile::new()?;
    std::fs::write(&key, KeyPair::generate()?.serialize_pem())?;
    let config = apiserver::Config {
        disable_admission_plugins,
        service_account_signing_key_file: Some(key.path().to_owned()),
        service_account_issuers: vec!["https://kubernetes.default.svc".to_owned()],
        ..apiserver::Config::emulating(release)
    };
    let server = apiserver::start(config, store.client(), stop.clone()).await?;
    // The server looks for changes of the file while it runs.
    let stopped = stop.clone().cancelled_owned();
    tokio::spawn(async move {
        stopped.await;
        drop(key);
    });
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
