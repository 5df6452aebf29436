//! One member of an embedded control plane: store, API server, scheduler and controllers in one process.
//!
//! Invariants: the parts use each other's public protocols, called in process. The API server uses the store's etcd
//! services; the scheduler and the controllers are users of the API server with their own identities. The store has
//! its own thread and runtime, so that no large list delays a heartbeat. If one part ends, the member ends. Not here:
//! starting several members (local_cluster.rs).

mod certificates;
mod clients;
mod live;
mod membership;
pub(crate) mod past;
mod service_cidr;
mod settings;
mod store_thread;
mod usable;
mod workers;

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, anyhow, ensure};
use machines::changes::Changes;
use machines::roster::Roster;
use machines::service::{OwnStore, Service, Setup};
use pki::Pki;
use store::restored;
use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;
use tracing::info;

pub(crate) use self::certificates::{issue_admin, issue_store, write_kubeconfig};
use self::clients::{follow_controllers, follow_scheduler};
pub(crate) use self::clients::{local_client, run_controllers};
pub(crate) use self::live::{Live, RELOAD_TIME};
pub(crate) use self::settings::{Plan, local_store, store_settings, store_tls};
pub(crate) use self::store_thread::Unfit;
use self::store_thread::{StoreThread, start_store};
use self::workers::Workers;
use crate::cli::MemberProcess;
use crate::config_file::Parts;
use crate::signals;

/// A member prints a line with this prefix when it is ready.
pub(crate) const READY_PREFIX: &str = "ready ";

/// Of the API server, and again of its clients in the process. More bring little, and each one holds memory.
const THREADS_MAX: usize = 4;

pub(crate) fn runtime() -> tokio::runtime::Builder {
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    let mut builder = apiserver::command::runtime();
    builder.worker_threads(processors.min(THREADS_MAX));
    builder
}

/// The process that `local-cluster` starts.
#[expect(clippy::print_stdout, reason = "the parent process reads it")]
pub(crate) async fn run(options: MemberProcess) -> Result<()> {
    let mut stop = signals::Stop::install()?.with_parent();
    let pki = Arc::new(Pki::open_or_create(&options.pki)?);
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
        service_address: None,
        controllers: options.controllers,
        server_names: Vec::new(),
        is_durable: true,
        backup: crate::member::past::remembered(&pki)?,
        advertised: None,
        has_joined: options.restored,
        is_only_member: false,
        encrypts_secrets: false,
        parts: Parts::of(options.emulated_version),
        rehearsal: Default::default(),
    };
    refuse_other_cluster(&plan)?;
    let member = Running::start(Arc::new(plan), &pki, &options.dir, stop.token()).await?;
    member.live.service.changes.refuse();
    if !stop.token().is_cancelled() {
        println!("{READY_PREFIX}{}", std::process::id());
    }
    tokio::select! {
        () = stop.wait() => {}
        () = member.ended.cancelled() => {}
    }
    member.stop().await
}

/// The store would serve the data of another cluster, and the kubeconfig's contexts would then disagree.
fn refuse_other_cluster(plan: &Plan) -> Result<()> {
    let config = &plan.parts.store;
    if plan.is_alone() || restored::inspect(&plan.data_dir, None)? == restored::Contents::Restored {
        return Ok(());
    }
    let own = restored::derive_identity(&plan.name, &plan.initial_cluster, &config.initial_cluster_token)?;
    let stored = replica::stored_identity(&*config.surroundings.disk, &plan.data_dir)?;
    ensure!(
        stored.is_none_or(|stored| stored.cluster_id == own.cluster_id || stored.member_id == own.member_id),
        "{} holds the data of another cluster; move it away, and the member gets the data of the others",
        plan.data_dir.display()
    );
    Ok(())
}

/// A running member.
pub(crate) struct Running {
    /// Cancelled when any part of the member ends.
    pub(crate) ended: CancellationToken,
    pub(crate) roster: Roster,
    pub(crate) live: Live,
    shutdown: CancellationToken,
    store_ended: oneshot::Receiver<Result<()>>,
    /// Scheduler, controllers, and the renewal of certificates.
    clients: tokio::task::JoinSet<Result<()>>,
    /// Cancelled to stop the API server, after the scheduler and the controllers have ended.
    serving: CancellationToken,
    /// Stops the API server's watch of the store, which requests need until the connections are drained.
    drained: CancellationToken,
    api_ended: oneshot::Receiver<Result<()>>,
    workers: Workers,
}

impl Running {
    /// Starts all parts and returns when the cluster is usable, or when it serves and `stop` is cancelled.
    pub(crate) async fn start(
        plan: Arc<Plan>,
        pki: &Arc<Pki>,
        log_dir: &Path,
        stop: CancellationToken,
    ) -> Result<Running> {
        // The others have served users meanwhile, who may have deleted what a new cluster waits for.
        let rejoins = !plan.is_alone() && (plan.has_joined || plan.data_dir.exists());
        // Shutdown order: scheduler and controllers, then the API server that they write to, then the store.
        let shutdown = CancellationToken::new();
        let ended = stop.child_token();
        // An early error must not leave the store's thread running.
        let unless_started = shutdown.clone().drop_guard();
        let api_listener = apiserver::listen(plan.api, false)
            .with_context(|| format!("cannot listen on {} for the API server", plan.api))?;
        let certificates = certificates::issue_all(&plan, pki)?;
        let StoreThread { started: store_started, ended: store_ended } =
            start_store(&plan, plan.store_config(&certificates)?, shutdown.clone(), ended.clone())?;
        let workers = Workers::start().context("cannot start the threads of the controllers")?;
        let (serving, drained) = (CancellationToken::new(), CancellationToken::new());
        let config = plan.apiserver_config(pki, &certificates, log_dir)?;
        let tls = apiserver::server_config(&config).context("cannot use the API server's certificate")?;
        let starting = async {
            let roster = store_started.await.map_err(|_| anyhow!("the store's thread ended"))??;
            if plan.encrypts_secrets && !pki.encryption_file().exists() {
                ensure!(
                    roster.count() == 1,
                    "--encrypt-secrets: the other members would lack the key; it must be given before they join"
                );
                pki.create_encryption_file()?;
            }
            if plan.advertised.is_some() {
                roster.register(&plan.name, &plan.api_url()).await?;
            }
            plan.rehearsal.fill_store(roster.client(), &config, log_dir).await?;
            let api = apiserver::start(config.clone(), roster.client(), drained.clone()).await?;
            let admin = local_client(&api, "binnacle:member", &["system:masters"], "binnacle-up");
            let plan = Arc::new(service_cidr::adopt_stored(&plan, &admin).await);
            certificates::issue_all(&plan, pki)?;
            anyhow::Ok((api, roster, admin, plan, apiserver::server_config(&config)?))
        };
        let api = tokio::select! {
            biased;
            api = apiserver::while_starting(&api_listener, &tls, starting) => api,
            // Without a quorum the start waits without a limit, until a signal arrives or the store ends.
            () = ended.cancelled() => Err(anyhow!("stopped before it served")),
            never = certificates::keep_valid(|| plan.clone(), pki) => match never {},
        };
        let (api, roster, admin, plan, tls) = match api {
            Ok(started) => started,
            Err(error) => {
                drained.cancel();
                shutdown.cancel();
                store_ended.await.unwrap_or_else(|_| Err(anyhow!("the store's thread panicked")))?;
                return Err(error);
            }
        };
        let controllers = live::controllers(&plan, pki)?;
        let service = Service {
            setup: setup(&plan),
            dir: log_dir.to_owned(),
            roster: roster.clone(),
            pki: pki.clone(),
            store: watch::Sender::new(own_store(&plan, certificates)),
            changes: Changes::default(),
            manifest_errors: watch::Sender::default(),
            cluster_id: Default::default(),
        };
        api.serve_history(Box::new(crate::member::past::OwnHistory(roster.past.history().clone())));
        let live = Live::new(plan.clone(), controllers, service.mount(&api), &api, &serving);
        live.count_members()?;
        let api_ended = supervise::Tasks::new("member").spawn_with_result("API server", {
            // If the API server ends, the drop guard stops the other parts.
            let (api, serving, ended) = (api.clone(), serving.clone(), ended.clone());
            async move {
                let _guard = ended.drop_guard();
                api.serve(api_listener, tls, serving).await.map_err(Into::into)
            }
        });
        api.ready().await;
        let set_up = ended.run_until_cancelled(plan.rehearsal.set_up(&admin, plan.simulated_nodes)).await;
        let (mut clients, parts) = (tokio::task::JoinSet::new(), ended.child_token());
        clients.spawn_on(follow_scheduler(&live, &api, &parts, &ended), &workers.handle);
        clients.spawn_on(follow_controllers(&live, &api, &parts, &ended), &workers.handle);
        clients.spawn(certificates::renew(live.plan.subscribe(), pki.clone(), parts));
        unless_started.disarm();
        let running = Running {
            ended,
            roster,
            live,
            shutdown,
            store_ended,
            clients,
            serving,
            drained,
            api_ended,
            workers,
        };
        let usable = async {
            set_up.transpose()?;
            if !rejoins {
                running.ended.run_until_cancelled(usable::wait(&plan, &api, &admin)).await;
            }
            ensure!(!running.ended.is_cancelled(), "a part ended before the cluster was ready");
            Ok(())
        };
        match usable.await {
            Ok(()) => info!(member = plan.name, api = %plan.api, "ready to serve requests"),
            // Clients have been served, and `/readyz` has passed: this is an ordinary stop.
            Err(_) if stop.is_cancelled() => {}
            Err(error) => {
                running.stop().await?;
                return Err(error);
            }
        }
        Ok(running)
    }

    /// A client in this process, with all rights.
    pub(crate) fn admin(&self, user: &str, agent: &str) -> kubeclient::Client {
        local_client(&self.live.api, user, &["system:masters"], agent)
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
        let drained = futures_util::future::join(self.api_ended, self.live.listeners.wait());
        first_failure = first_failure.and(tokio::select! {
            (ended, ()) = drained => ended.unwrap_or_else(|_| Err(anyhow!("the API server panicked"))),
            () = enough => Ok(()),
        });
        self.drained.cancel();
        self.shutdown.cancel();
        let store = self.store_ended.await.unwrap_or_else(|_| Err(anyhow!("the store's thread panicked")));
        self.workers.stop().await;
        // Other parts fail when the store has.
        store.and(first_failure)
    }
}

fn setup(plan: &Plan) -> Setup {
    Setup {
        name: plan.name.clone(),
        data_dir: plan.data_dir.clone(),
        config_file: plan.parts.file.clone(),
        encryption_file: plan.parts.apiserver.encryption_file.clone(),
        release: plan.parts.release,
        service_ranges: plan.service_ranges.clone(),
        pod_ranges: plan.pod_ranges().all(),
        node_features: plan.parts.nodes,
        simulated_nodes: plan.simulated_nodes,
        settings_in_use: plan.settings_in_use(),
        given_settings: plan.given_settings(),
    }
}

fn own_store(plan: &Plan, certificates: certificates::Certificates) -> OwnStore {
    OwnStore { url: plan.own_store_url(), certificate: certificates.store.map(|(_, files)| files) }
}
