//! One member of an embedded control plane: store, API server, scheduler and controllers in one process.
//!
//! Invariants: the parts use each other's public protocols, called in process. The API server uses the store's etcd
//! services; the scheduler and the controllers are users of the API server with their own identities. The store has
//! its own thread and runtime, so that no large list delays a heartbeat. If one part ends, the member ends. Not here:
//! starting several members (local_cluster.rs).

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow};
use apimachinery::cidr::ServiceRanges;
use apimachinery::version::Release;
use kubeclient::{Client, Cluster, Credentials, KubeConfig, Transport};
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;
use tracing::info;

use crate::cli::Member;
use crate::pki::{Identity, KeyPairFiles, Pki};
use crate::signals;

/// A member prints a line with this prefix when it is ready.
pub(crate) const READY_PREFIX: &str = "ready ";

/// Of a member, besides those of its store. More bring little, and each one holds memory.
const THREADS_MAX: usize = 4;

/// At most about 20 MB: the current log and a few older, compressed ones.
const AUDIT_ROTATION: apiserver::AuditRotation =
    apiserver::AuditRotation { size_mb_max: 10, age_days_max: 0, backups_max: 5, compress: true };

/// The common name of the certificate that the API server shows to aggregated ones.
const FRONT_PROXY: &str = "front-proxy-client";

const SERVICE_ACCOUNT_ISSUER: &str = "https://kubernetes.default.svc.cluster.local";

/// Configuration of a member.
pub(crate) struct Plan {
    pub(crate) name: String,
    pub(crate) data_dir: PathBuf,
    pub(crate) api: SocketAddr,
    pub(crate) store: SocketAddr,
    pub(crate) peer: SocketAddr,
    /// Name and peer URL of each member.
    pub(crate) initial_cluster: Vec<(String, String)>,
    pub(crate) simulated_nodes: u16,
    pub(crate) service_ranges: ServiceRanges,
    pub(crate) controllers: controllers::Selection,
    pub(crate) emulated_version: Release,
    /// More names and addresses for the API server's certificate.
    pub(crate) server_names: Vec<String>,
    /// Whether writes are synced.
    pub(crate) is_durable: bool,
}

/// Scheduler and controllers must not hold up clients, nor each other.
pub(crate) fn runtime() -> tokio::runtime::Builder {
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    let mut builder = apiserver::command::runtime();
    builder.worker_threads(processors.min(THREADS_MAX));
    builder
}

/// The hidden subcommand that `local-cluster` starts.
#[expect(clippy::print_stdout, reason = "the parent process reads it")]
pub(crate) async fn run(options: Member) -> Result<()> {
    let mut stop = signals::Stop::install()?.with_parent();
    let pki = Pki::open_or_create(&options.pki)?;
    let initial_cluster = options
        .initial_cluster
        .split(',')
        .map(|part| part.split_once('=').map(|(name, url)| (name.to_owned(), url.to_owned())))
        .collect::<Option<Vec<_>>>()
        .ok_or_else(|| anyhow!("--initial-cluster must be NAME=URL,NAME=URL,..."))?;
    let plan = Plan {
        name: options.name,
        data_dir: options.dir.join("data"),
        api: options.api,
        store: options.store,
        peer: options.peer,
        initial_cluster,
        simulated_nodes: options.nodes,
        service_ranges: options.service_cluster_ip_range,
        controllers: options.controllers,
        emulated_version: options.emulated_version,
        server_names: Vec::new(),
        is_durable: true,
    };
    let member = Running::start(plan, &pki, &options.dir, stop.token()).await?;
    println!("{READY_PREFIX}{}", std::process::id());
    tokio::select! {
        () = stop.wait() => {}
        () = member.ended.cancelled() => {}
    }
    member.stop().await
}

/// A running member.
pub(crate) struct Running {
    /// Cancelled when any part of the member ends.
    pub(crate) ended: CancellationToken,
    shutdown: CancellationToken,
    store_ended: oneshot::Receiver<Result<()>>,
    /// Scheduler and controllers.
    clients: tokio::task::JoinSet<Result<()>>,
    /// Cancelled to stop the API server, after the scheduler and the controllers have ended.
    serving: CancellationToken,
    api_ended: oneshot::Receiver<Result<()>>,
}

impl Plan {
    /// Nobody else uses the data folder, so all earlier processes of this member have ended.
    fn is_alone(&self) -> bool {
        self.initial_cluster.len() == 1
    }
}

impl Running {
    /// Starts all parts and returns when the API server is ready.
    pub(crate) async fn start(
        plan: Plan,
        pki: &Pki,
        log_dir: &Path,
        stop: CancellationToken,
    ) -> Result<Running> {
        // Shutdown order: scheduler and controllers, then the API server that they write to, then the store.
        let shutdown = CancellationToken::new();
        let ended = stop.child_token();
        // An early error must not leave the store's thread running.
        let unless_started = shutdown.clone().drop_guard();
        let api_listener = TcpListener::bind(plan.api)
            .await
            .with_context(|| format!("cannot listen on {} for the API server", plan.api))?;
        let StoreThread { started: store_started, ended: store_ended } =
            start_store(&plan, shutdown.clone(), ended.clone())?;
        let controllers = controllers::Config {
            identity: plan.name.clone(),
            alone: plan.is_alone(),
            root_ca_pem: Some(
                std::fs::read_to_string(pki.trust_anchor()).context("cannot read the CA certificate")?,
            ),
            signer: Some(pki.signer()?.into()),
            controllers: plan.controllers.clone(),
            ..controllers::Config::default()
        };
        let serving = CancellationToken::new();
        let config = apiserver_config(&plan, pki, log_dir)?;
        let tls = apiserver::server_config(&config).context("cannot use the API server's certificate")?;
        let starting = async {
            let client = store_started.await.map_err(|_| anyhow!("the store's thread ended"))??;
            anyhow::Ok(apiserver::start(config, client, serving.clone()).await?)
        };
        let api = tokio::select! {
            biased;
            api = apiserver::while_starting(&api_listener, &tls, starting) => api,
            // Without a quorum the start waits without a limit, until a signal arrives or the store ends.
            () = ended.cancelled() => Err(anyhow!("stopped before it served")),
        };
        let api = match api {
            Ok(api) => api,
            Err(error) => {
                serving.cancel();
                shutdown.cancel();
                store_ended.await.unwrap_or_else(|_| Err(anyhow!("the store's thread panicked")))?;
                return Err(error);
            }
        };
        let api_ended = supervise::Tasks::new("member").spawn_with_result("API server", {
            // If the API server ends, the drop guard stops the other parts.
            let (api, serving, ended) = (api.clone(), serving.clone(), ended.clone());
            async move {
                let _guard = ended.drop_guard();
                api.serve(api_listener, tls, serving).await.map_err(Into::into)
            }
        });
        api.ready().await;
        let (mut clients, parts) = (tokio::task::JoinSet::new(), ended.child_token());
        start_scheduler(&plan, &api, &parts, &ended, &mut clients);
        start_controllers(&plan, controllers, &api, &parts, &ended, &mut clients);
        info!(member = plan.name, api = %plan.api, "ready to serve requests");
        unless_started.disarm();
        Ok(Running { ended, shutdown, store_ended, clients, serving, api_ended })
    }

    /// Ends the parts in order, the store last; returns the first failure.
    pub(crate) async fn stop(self) -> Result<()> {
        self.stop_draining_until(std::future::pending()).await
    }

    /// Like `stop`, but waits for the API server's connections only until `enough`. The others end with the runtime.
    pub(crate) async fn stop_draining_until(mut self, enough: impl Future<Output = ()>) -> Result<()> {
        self.ended.cancel();
        let panicked = |error| Err(anyhow!("a part panicked: {error}"));
        let mut first_failure = Ok(());
        while let Some(finished) = self.clients.join_next().await {
            first_failure = first_failure.and(finished.unwrap_or_else(panicked));
        }
        self.serving.cancel();
        first_failure = first_failure.and(tokio::select! {
            ended = self.api_ended => ended.unwrap_or_else(|_| Err(anyhow!("the API server panicked"))),
            () = enough => Ok(()),
        });
        self.shutdown.cancel();
        let store = self.store_ended.await.unwrap_or_else(|_| Err(anyhow!("the store's thread panicked")));
        first_failure.and(store)
    }
}

/// Receivers for notifications from the store's thread.
struct StoreThread {
    /// A client of the store, sent when it is ready.
    started: oneshot::Receiver<Result<wire::Client>>,
    /// The result, sent when the thread ends.
    ended: oneshot::Receiver<Result<()>>,
}

/// Runs the store on a thread of its own.
fn start_store(plan: &Plan, shutdown: CancellationToken, ended: CancellationToken) -> Result<StoreThread> {
    let config = store_config(plan)?;
    let (started_sender, started) = oneshot::channel();
    let (ended_sender, store_ended) = oneshot::channel();
    std::thread::Builder::new().name("store".to_owned()).spawn(move || {
        let _guard = ended.drop_guard();
        let result = run_store(config, shutdown, started_sender);
        drop(ended_sender.send(result));
    })?;
    Ok(StoreThread { started, ended: store_ended })
}

fn run_store(
    config: store::Config,
    shutdown: CancellationToken,
    started: oneshot::Sender<Result<wire::Client>>,
) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async move {
        let store = match open_store(config, &shutdown).await {
            Ok(store) => store,
            Err(error) => {
                drop(started.send(Err(error.into())));
                return Ok(());
            }
        };
        if shutdown.run_until_cancelled(store.ready()).await.is_some() {
            drop(started.send(Ok(store.client())));
        }
        store.stopped().await.map_err(Into::into)
    })
}

pub(crate) async fn open_store(
    mut config: store::Config,
    shutdown: &CancellationToken,
) -> Result<store::Store, store::StartError> {
    match store::start(config.clone(), shutdown.clone()).await {
        // Restored data, or data written with another peer port, belongs to a cluster with other ids. A single member
        // continues with those ids.
        Err(store::StartError::Bootstrap(store::BootstrapError::OtherCluster { .. }))
            if config.initial_cluster.len() == 1 =>
        {
            config.initial_cluster_state = store::ClusterState::Existing;
            store::start(config, shutdown.clone()).await
        }
        started => started,
    }
}

pub(crate) fn url(address: SocketAddr) -> Result<store::Url> {
    Ok(format!("http://{address}").parse()?)
}

/// A member without TLS that advertises the addresses at which it listens.
pub(crate) fn local_store(
    name: &str,
    data_dir: &Path,
    client: SocketAddr,
    peer: SocketAddr,
) -> Result<store::Config> {
    let mut config = store::Config::new(name, data_dir);
    config.listen_client_urls = vec![url(client)?];
    config.advertise_client_urls = vec![url(client)?];
    config.listen_peer_urls = vec![url(peer)?];
    config.initial_advertise_peer_urls = vec![url(peer)?];
    // The store has no users, and that of a control plane holds every Secret.
    config.refuses_web_pages = true;
    Ok(config)
}

fn store_config(plan: &Plan) -> Result<store::Config> {
    let mut config = local_store(&plan.name, &plan.data_dir, plan.store, plan.peer)?;
    config.fsync = plan.is_durable;
    config.allowed_hosts = plan.server_names.iter().cloned().chain(machine_name()).collect();
    config.initial_cluster = plan
        .initial_cluster
        .iter()
        .map(|(name, url)| Ok((name.clone(), url.parse()?)))
        .collect::<Result<_>>()?;
    Ok(config)
}

/// The administrator's certificate, in the group `system:masters`.
pub(crate) fn issue_admin(pki: &Pki) -> Result<KeyPairFiles> {
    pki.issue(&Identity {
        file: "admin",
        common_name: "admin",
        organizations: &["system:masters"],
        dns_names: &[],
        addresses: &[],
    })
}

/// Writes the administrator's kubeconfig with a context per server (name, URL); the first one is current.
pub(crate) fn write_kubeconfig(
    path: &Path,
    servers: &[(&str, String)],
    pki: &Pki,
    admin: &KeyPairFiles,
) -> Result<()> {
    let read = |path: &Path| std::fs::read(path).with_context(|| format!("cannot read {}", path.display()));
    let credentials = Credentials::certificate(&read(&admin.certificate)?, &read(&admin.key)?);
    let authority = read(&pki.trust_anchor())?;
    let mut kubeconfig = KubeConfig::default();
    for (name, url) in servers {
        let cluster = Cluster::embedded(url, &authority);
        kubeconfig.add_context_for(name, cluster, "admin", credentials.clone());
    }
    kubeconfig.current_context = servers.first().map(|(name, _)| (*name).to_owned()).unwrap_or_default();
    kubeconfig.save(path).with_context(|| format!("cannot write {}", path.display()))
}

fn issue_server(plan: &Plan, pki: &Pki) -> Result<KeyPairFiles> {
    let mut names = ["localhost", "kubernetes", "kubernetes.default", "kubernetes.default.svc"]
        .map(str::to_owned)
        .to_vec();
    let loopback: IpAddr = [127, 0, 0, 1].into();
    let mut addresses = vec![loopback, IpAddr::V6(std::net::Ipv6Addr::LOCALHOST)];
    // The Service `kubernetes` keeps its address if the order of the families changes.
    addresses.extend(plan.service_ranges.all().iter().map(|range| range.address(1)));
    if !plan.api.ip().is_loopback() {
        names.extend(machine_name()); // other machines may connect by host name
    }
    if !plan.api.ip().is_unspecified() {
        addresses.push(plan.api.ip());
    }
    for name in &plan.server_names {
        match name.parse() {
            Ok(address) => addresses.push(address),
            Err(_) => names.push(name.clone()),
        }
    }
    addresses.sort_unstable();
    addresses.dedup();
    pki.issue(&Identity {
        file: &format!("apiserver-{}", plan.name),
        common_name: "kube-apiserver",
        organizations: &[],
        dns_names: &names,
        addresses: &addresses,
    })
}

fn machine_name() -> Option<String> {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").ok()?.trim().to_owned();
    rustls::pki_types::DnsName::try_from(name.as_str()).is_ok().then_some(name)
}

fn apiserver_config(plan: &Plan, pki: &Pki, log_dir: &Path) -> Result<apiserver::Config> {
    let server = issue_server(plan, pki)?;
    let client = |pki: &Pki, file: &str, common_name: &str, organizations: &[&str]| {
        let file = &format!("apiserver-{}-{file}", plan.name);
        pki.issue(&Identity { file, common_name, organizations, dns_names: &[], addresses: &[] })
    };
    // For the logs and sessions of pods on kubelets that have joined.
    let to_kubelets = client(pki, "kubelet-client", "kube-apiserver-kubelet-client", &["system:masters"])?;
    // For aggregated API servers, which learn from the ConfigMap `extension-apiserver-authentication` whom to believe.
    let front_proxy = pki.front_proxy()?;
    let to_servers = client(&front_proxy, "client", FRONT_PROXY, &[])?;
    let texts = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect();
    Ok(apiserver::Config {
        bind_address: plan.api.ip(),
        secure_port: plan.api.port(),
        tls_cert_file: Some(server.certificate),
        tls_private_key_file: Some(server.key),
        client_ca_file: Some(pki.trust_anchor()),
        front_proxy: apiserver::FrontProxyConfig {
            client_ca_file: Some(front_proxy.trust_anchor()),
            allowed_names: texts(&[FRONT_PROXY]),
            username_headers: texts(&["X-Remote-User"]),
            uid_headers: texts(&["X-Remote-Uid"]),
            group_headers: texts(&["X-Remote-Group"]),
            extra_header_prefixes: texts(&["X-Remote-Extra-"]),
        },
        proxy_client_cert_file: Some(to_servers.certificate),
        proxy_client_key_file: Some(to_servers.key),
        kubelet_client_certificate: Some(to_kubelets.certificate),
        kubelet_client_key: Some(to_kubelets.key),
        // Names of nodes are often unknown to DNS.
        kubelet_preferred_address_types: texts(&["InternalIP", "ExternalIP", "Hostname"]),
        bootstrap_token_auth: true,
        service_cluster_ip_range: plan.service_ranges.to_string(),
        service_account_signing_key_file: Some(pki.service_account_key()?),
        service_account_issuers: vec![SERVICE_ACCOUNT_ISSUER.to_owned()],
        audit: apiserver::AuditConfig {
            log_path: Some(log_dir.join("audit.log")),
            rotation: AUDIT_ROTATION,
            routine: false,
            ..apiserver::AuditConfig::default()
        },
        // The controllers that the first and the last one rely on run in this process.
        enable_admission_plugins: texts(&["ServiceAccount", "NodeRestriction", "TaintNodesByCondition"]),
        ..apiserver::Config::emulating(plan.emulated_version)
    })
}

/// An in-process client of the API server that acts as `user`.
fn local_client(api: &apiserver::ApiServer, user: &str, groups: &[&str], agent: &str) -> Client {
    let identity = apiserver::User::new(user, &[groups, &["system:authenticated"]].concat());
    Client::new(Transport::local(api.local(identity)), agent)
}

fn start_scheduler(
    plan: &Plan,
    api: &apiserver::ApiServer,
    parts: &CancellationToken,
    ended: &CancellationToken,
    tasks: &mut tokio::task::JoinSet<Result<()>>,
) {
    let config = scheduler::Config {
        identity: plan.name.clone(),
        alone: plan.is_alone(),
        ..scheduler::Config::default()
    };
    let (client, parts, ended) =
        (local_client(api, "system:kube-scheduler", &[], "binnacle-scheduler"), parts.clone(), ended.clone());
    tasks.spawn(async move {
        let _guard = ended.drop_guard();
        scheduler::run(client, config, parts).await;
        Ok(())
    });
}

fn start_controllers(
    plan: &Plan,
    config: controllers::Config,
    api: &apiserver::ApiServer,
    parts: &CancellationToken,
    ended: &CancellationToken,
    tasks: &mut tokio::task::JoinSet<Result<()>>,
) {
    let client = local_client(api, "system:kube-controller-manager", &[], "binnacle-controllers");
    let server = api.clone();
    let of_account = move |account: &str| {
        let groups = ["system:serviceaccounts", "system:serviceaccounts:kube-system"];
        local_client(
            &server,
            &format!("system:serviceaccount:kube-system:{account}"),
            &groups,
            "binnacle-controllers",
        )
    };
    let identities = controllers::Identities::Local(std::sync::Arc::new(of_account));
    let config = controllers::Config { identities, ..config };
    let nodes = local_client(api, "binnacle:simulated-nodes", &["system:nodes"], "binnacle-nodes");
    let (identity, alone, count) = (plan.name.clone(), plan.is_alone(), plan.simulated_nodes);
    let (parts, ended) = (parts.clone(), ended.clone());
    tasks.spawn(async move {
        let _guard = ended.drop_guard();
        let nodes = simulator::run(nodes, &identity, alone, count, parts.clone());
        futures_util::future::join(nodes, controllers::run(client, config, parts)).await;
        Ok(())
    });
}
