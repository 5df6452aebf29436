//! An API server with the other processes that it needs, and a client for it.
//!
//! Invariants: with separate processes, both systems get the same flags for the API server and the store. They listen
//! only on free loopback ports. Dropping a `Plane` kills its processes and removes their data. Not here: load.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use http::Request;
use kubeclient::{Endpoint, KubeConfig, Transport, empty_body};
use rcgen::KeyPair;
use serde_json::json;
use tempfile::TempDir;
use tower::ServiceExt as _;

use crate::cluster::{self, Cluster, System, free_addresses};
use crate::machine;
use crate::process::{Process, command};

const READY_WITHIN: Duration = Duration::from_secs(180);
const READY_POLL: Duration = Duration::from_millis(2);
const TOKEN: &str = "bench-token";

/// The programs that are measured together.
#[derive(Clone)]
pub(crate) enum Parts {
    /// Two programs with the flags of kube-apiserver and etcd.
    Separate { server: System, store: System },
    /// `binnacle up`, which runs both in one process with a scheduler, controllers and simulated nodes.
    Together(System),
}

pub(crate) struct Plane {
    // Fields are dropped in this order: the clients of the API server first, the data directory last.
    companions: Vec<Companion>,
    server: Process,
    store: Option<Cluster>,
    /// Of the store in `binnacle up`.
    own_store: Option<SocketAddr>,
    pub(crate) endpoint: Endpoint,
    /// Time from the start of the API server until it reports that it is ready.
    pub(crate) ready_after: Duration,
    directory: TempDir,
}

/// A program that is a client of the API server.
struct Companion {
    process: Process,
    is_measured: bool,
}

impl Plane {
    /// Only `binnacle up` gets the simulated `nodes`.
    pub(crate) async fn start(parts: &Parts, nodes: usize, data: &Path) -> anyhow::Result<Plane> {
        let directory = tempfile::Builder::new()
            .prefix("bench-")
            .tempdir_in(data)
            .with_context(|| format!("making a data directory in {}", data.display()))?;
        let home = directory.path().to_owned();
        let store = match parts {
            Parts::Separate { store, .. } => Some(Cluster::start(store, 1, data).await?),
            Parts::Together(_) => None,
        };
        let started = Instant::now();
        let (server, access) = match parts {
            Parts::Separate { server, .. } => start_server(server, store.as_ref(), &home)?,
            Parts::Together(binnacle) => start_all(binnacle, nodes, &home)?,
        };
        let (endpoint, ready_after) = (Endpoint::default(), Duration::ZERO);
        let mut plane = Plane {
            companions: Vec::new(),
            server,
            store,
            own_store: None,
            endpoint,
            ready_after,
            directory,
        };
        plane.wait_until_ready(&access, started).await?;
        Ok(plane)
    }

    async fn wait_until_ready(&mut self, access: &Access, started: Instant) -> anyhow::Result<()> {
        if let Access::File { store, .. } = access {
            self.own_store = Some(*store);
        }
        loop {
            self.server.check_running().context("the API server")?;
            match access.answers().await {
                Ok(endpoint) => {
                    (self.endpoint, self.ready_after) = (endpoint, started.elapsed());
                    return Ok(());
                }
                Err(error) if started.elapsed() > READY_WITHIN => {
                    let log = self.server.last_lines();
                    bail!("the API server is not ready within {READY_WITHIN:?}: {error:#}; it wrote: {log}");
                }
                Err(_) => tokio::time::sleep(READY_POLL).await,
            }
        }
    }

    /// Kills `binnacle up`, and starts it again on its data.
    pub(crate) async fn restart(&mut self, binnacle: &System, nodes: usize) -> anyhow::Result<()> {
        self.server.kill();
        let (started, access);
        (started, (self.server, access)) =
            (Instant::now(), start_all(binnacle, nodes, self.directory.path())?);
        self.wait_until_ready(&access, started).await
    }

    /// Starts a program with the administrator's kubeconfig of a separate API server.
    pub(crate) fn add(
        &mut self,
        program: &Path,
        arguments: &[&str],
        is_measured: bool,
    ) -> anyhow::Result<()> {
        let (home, number) = (self.directory.path(), self.companions.len());
        let cluster = json!({"server": self.endpoint.servers.first(), "insecure-skip-tls-verify": true});
        let kubeconfig = json!({"apiVersion": "v1", "kind": "Config", "current-context": "bench",
            "clusters": [{"name": "bench", "cluster": cluster}],
            "users": [{"name": "bench", "user": {"token": TOKEN}}],
            "contexts": [{"name": "bench", "context": {"cluster": "bench", "user": "bench"}}]});
        let path = home.join(format!("{number}.kubeconfig"));
        fs::write(&path, kubeconfig.to_string())?;
        let mut command = command(program);
        command.args(arguments).arg("--kubeconfig").arg(path);
        let process = Process::start(command, home.join(format!("{number}.log")))?;
        self.companions.push(Companion { process, is_measured });
        Ok(())
    }

    pub(crate) fn store_client(&self) -> anyhow::Result<wire::Client> {
        let mut members = self.store.iter().flat_map(Cluster::client_addresses).chain(self.own_store);
        cluster::client(members.next().context("there is no store")?)
    }

    pub(crate) fn check_running(&mut self) -> anyhow::Result<()> {
        self.companions.iter_mut().try_for_each(|companion| companion.process.check_running())?;
        self.server.check_running()
    }

    fn processes(&self) -> impl Iterator<Item = u32> {
        let measured = self.companions.iter().filter(|companion| companion.is_measured);
        let own = measured.map(|companion| &companion.process).chain([&self.server]).map(Process::id);
        own.chain(self.store.iter().flat_map(Cluster::processes))
    }

    /// The sum of the most memory that each process has had resident.
    pub(crate) fn peak_bytes(&self) -> anyhow::Result<u64> {
        self.processes().map(machine::memory_peak_bytes).sum()
    }

    pub(crate) fn disk_bytes(&self) -> u64 {
        machine::disk_bytes(self.directory.path()) + self.store.as_ref().map_or(0, Cluster::disk_bytes)
    }

    /// CPU time of all processes so far.
    pub(crate) fn cpu_time(&self) -> anyhow::Result<Duration> {
        self.processes().map(machine::cpu_time).sum()
    }

    /// Memory that all processes have resident now.
    pub(crate) fn resident_bytes(&self) -> anyhow::Result<u64> {
        self.processes().map(machine::memory_bytes).sum()
    }
}

/// How to get the administrator's access to a server that is starting.
enum Access {
    Token(Box<Endpoint>),
    /// The server writes this kubeconfig.
    File {
        path: PathBuf,
        store: SocketAddr,
    },
}

impl Access {
    /// Fails until the server is ready.
    async fn answers(&self) -> anyhow::Result<Endpoint> {
        let endpoint = match self {
            Access::Token(endpoint) => (**endpoint).clone(),
            Access::File { path, .. } => KubeConfig::load(path)?.endpoint(None)?,
        };
        let transport = Transport::connect(endpoint.clone())?;
        let answer = transport.oneshot(Request::get("/readyz").body(empty_body())?).await?;
        match answer.status().is_success() {
            true => Ok(endpoint),
            false => bail!("/readyz answers {}", answer.status()),
        }
    }
}

fn start_server(system: &System, store: Option<&Cluster>, home: &Path) -> anyhow::Result<(Process, Access)> {
    let key = KeyPair::generate()?;
    let (private, public, tokens) = (home.join("sa.key"), home.join("sa.pub"), home.join("tokens"));
    fs::write(&private, key.serialize_pem())?;
    fs::write(&public, key.public_key_pem())?;
    fs::write(&tokens, format!("{TOKEN},admin,1,\"system:masters\"\n"))?;
    let address = free_addresses(1)?[0];
    let stores: Vec<String> = store
        .iter()
        .flat_map(|store| store.client_addresses())
        .map(|address| format!("http://{address}"))
        .collect();
    let mut command = command(&system.program);
    command
        .args(system.arguments)
        .arg(format!("--etcd-servers={}", stores.join(",")))
        .arg(format!("--cert-dir={}", home.join("certificates").display()))
        .arg("--bind-address=127.0.0.1")
        .arg("--advertise-address=192.0.2.10") // an address reserved for documentation, to which nothing is sent
        .arg(format!("--secure-port={}", address.port()))
        .arg(format!("--token-auth-file={}", tokens.display()))
        .arg("--authorization-mode=Node,RBAC")
        .arg("--enable-admission-plugins=NodeRestriction,ServiceAccount")
        .arg("--service-account-issuer=https://kubernetes.default.svc")
        .arg(format!("--service-account-signing-key-file={}", private.display()))
        .arg(format!("--service-account-key-file={}", public.display()))
        .arg("--service-cluster-ip-range=10.0.0.0/16");
    let endpoint = Endpoint {
        servers: vec![format!("https://{address}")],
        bearer_token: Some(TOKEN.to_owned()),
        insecure_skip_tls_verify: true, // the server creates its own certificate
        ..Endpoint::default()
    };
    Ok((Process::start(command, home.join("server.log"))?, Access::Token(Box::new(endpoint))))
}

fn start_all(system: &System, nodes: usize, home: &Path) -> anyhow::Result<(Process, Access)> {
    let addresses = free_addresses(3)?;
    let mut command = command(&system.program);
    command.arg("up").arg("--dir").arg(home.join("data")).args(["--status-page", "off"]);
    command.arg(format!("--nodes={nodes}")).args(&system.flags);
    for (flag, address) in ["--api", "--store", "--peer"].iter().zip(&addresses) {
        command.arg(format!("{flag}={address}"));
    }
    let access = Access::File { path: home.join("data").join("admin.kubeconfig"), store: addresses[1] };
    Ok((Process::start(command, home.join("server.log"))?, access))
}
