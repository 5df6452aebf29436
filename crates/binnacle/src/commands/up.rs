//! `binnacle up`: runs a whole control plane in this process, on a new or existing data folder.
//!
//! Invariants: the first line of output reports readiness and the start time; the commands after it can be copied to
//! any terminal. The folder does not change before it is locked and the ports are reserved.

mod changes;
mod checks;
mod flags;
mod joining;
mod manifests;
mod own_node;
mod recording;
pub(crate) mod repair;
mod temporary;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use apimachinery::cidr::ServiceRanges;
use durable::Durability;
use kubeclient::{Client, KubeConfig, Transport};
use machines::folder::{self, Folder, Layout};
use machines::network::{self, Advertised};
use machines::record::Record;
use machines::token;
use pki::Pki;
use terminal::{by_name, program, quoted_path, reachable, say};
use tokio_util::sync::CancellationToken;
use tracing::{Level, warn};

use self::flags::Flags;
use crate::cli::Up;
use crate::commands::status_page;
use crate::config_file::Parts;
use crate::logging::{self, Format};
use crate::member::{self, Plan, Running};
use crate::rehearse::Rehearsal;
use crate::{commands, detach, running, signals};

/// The name of the member that founds a cluster.
const FOUNDER: &str = "m1";
/// How often `admin.kubeconfig` is compared with the members and the administrator's certificate.
const KUBECONFIG_PERIOD: Duration = Duration::from_secs(5);

pub(crate) struct Started {
    /// Locked.
    pub(crate) folder: Folder,
    pub(crate) kubeconfig: PathBuf,
    pub(crate) plan: Arc<Plan>,
    pub(crate) member: Running,
    /// Of the cluster and its context.
    name: String,
    pki: Arc<Pki>,
    flags: Flags,
    is_newly_advertised: bool,
}

/// Runs until a signal arrives, a part fails, or the command after `--` has ended.
pub(crate) async fn run(options: Up) -> Result<ExitCode> {
    let dir = options.dir.clone();
    serve(options).await.map_err(|error| checks::with_advice(error, &dir))
}

async fn serve(mut options: Up) -> Result<ExitCode> {
    let began = Instant::now();
    logging::install(Format::Text, Level::WARN);
    detach::prepare(&options.lifetime.background)?;
    let mut stop = signals::Stop::install()?;
    let (temporary, started) = temporary::start(&mut options, stop.token()).await?;
    if stop.token().is_cancelled() {
        finish(started, temporary.is_some(), &options.dir).await?;
        ensure!(options.lifetime.command.is_empty(), "stopped before the command was started");
        return Ok(ExitCode::SUCCESS);
    }
    let elapsed_ms = began.elapsed().as_millis();
    let page = status_page::beside(started.flags.status_page, &started.kubeconfig, Vec::new(), stop.token())?;
    let _listed = running::add(running::Entry {
        name: started.name.clone(),
        dir: started.folder.path().to_owned(),
        kubeconfig: started.kubeconfig.clone(),
        api: started.plan.api_url(),
        status_page: page.clone(),
        temporary: temporary.is_some(),
        log: options.lifetime.background.detached_log.clone(),
        ..running::Entry::default()
    });
    let _contexts = temporary.as_ref().map(|folder| temporary::Contexts::of(&started.name, folder));
    if !options.lifetime.command.is_empty() {
        let status = tokio::select! {
            status = temporary::run_command(&options.lifetime.command, &started, &stop) => status,
            () = changes::serve(&started) => Ok(ExitCode::FAILURE),
        };
        return temporary::stop(started.member).await.and(status);
    }
    let growth = growth(&started).await?;
    if options.lifetime.background.detach {
        growth.iter().chain(&started.plan.rehearsal.notes).for_each(|line| say(line));
        say(&detach::export(&started.kubeconfig));
    } else {
        print_next_steps(&started, elapsed_ms, &growth, page.as_deref()).await;
        say(if temporary.is_some() {
            "Ctrl-C stops it and deletes the data"
        } else {
            "Ctrl-C stops it and keeps the data"
        });
    }
    let ending = CancellationToken::new();
    let serving = async {
        tokio::select! {
            biased; // a signal also cancels `member.ended`
            () = stop.wait() => say("stopping; Ctrl-C once more ends it at once"),
            () = started.member.ended.cancelled() => {}
            () = keep_kubeconfig(&started) => {}
            () = recording::keep(&started) => {}
            () = changes::serve(&started) => {}
            () = manifests::keep(&started) => {}
        }
        ending.cancel();
    };
    tokio::join!(serving, own_node::run(&started, began, &ending));
    finish(started, temporary.is_some(), &options.dir).await?;
    Ok(ExitCode::SUCCESS)
}

async fn finish(started: Started, is_temporary: bool, dir: &Path) -> Result<()> {
    if is_temporary {
        temporary::stop(started.member).await?;
        say("stopped");
    } else {
        started.member.stop().await?;
        let folder = started.folder.path().display();
        say(&format!("stopped. The data is in {folder}. Go on with it: {}", again(dir)));
    }
    Ok(())
}

pub(crate) async fn start(options: &Up, is_durable: bool, stop: CancellationToken) -> Result<Started> {
    let earlier = Flags::read(&options.dir)?;
    let mut flags = earlier.clone().overridden_by(options)?;
    let mut known = joining::known_cluster(&options.dir)?;
    let mut parts = flags.parts(&known.as_ref().map(Record::inherited).unwrap_or_default())?;
    let rehearsal = Rehearsal::prepare(options, &parts, &stop).await?;
    let invitation = joining::invitation(options, known.as_ref(), &mut flags).await?;

    if flags.with_node && !earlier.with_node {
        ensure!(!rehearsal.is_copy(), "--with-node: this cluster is a copy, whose pods must not run");
        own_node::prepare(&mut flags, &parts, invitation.as_ref()).await?;
    }

    let remembered = known.as_ref().filter(|_| flags.advertise == earlier.advertise && invitation.is_none());
    let advertised = advertised(&flags, remembered, &stop).await?;
    let address = advertised.as_ref().map(|advertised| advertised.address);
    let (folder, (reserved, [api, store, peer])) =
        Folder::claim(&options.dir, Layout::Single, || flags.reserve(address))?;
    let durability = if is_durable { Durability::Synced } else { Durability::Unsynced };
    let folder = folder.with_durability(durability);

    let own_peer =
        flags.advertise.as_ref().map(|host| host.with_port(peer.port())).unwrap_or(peer.to_string());
    let mut service_ranges = given_service_ranges(options, &parts, &rehearsal)?;
    if let Some(invitation) = invitation {
        let joining = invitation.join(own_peer.clone(), parts.apiserver.encryption_file.is_some());
        let answer = stop.run_until_cancelled(joining).await.context("stopped before it had joined")?;
        if let Some(welcome) = joining::unless_member(answer, known.as_ref())? {
            let of_cluster = welcome.joined.settings.clone();
            joining::enter(welcome, options, &mut flags, &folder)?;
            known = joining::known_cluster(folder.path())?;
            parts = flags.parts(&of_cluster)?;
            service_ranges = None;
        }
    }

    let peer_url = format!("{}://{own_peer}", if advertised.is_some() { "https" } else { "http" });
    let has_served = known.is_some() || earlier.advertise.is_some();
    if has_served
        && !folder::has_data(folder.path())
        && !known.as_ref().is_some_and(Record::has_other_members)
    {
        checks::refuse_founding(&folder)?;
    }
    if let Some(record) = &known {
        checks::check(record, &folder, &parts, &peer_url)?;
        checks::restore_token(record).clone_into(&mut parts.store.initial_cluster_token);
    }

    // No kubelet joins a temporary cluster, and tests expect the same addresses on every machine.
    let networks = if is_durable { network::own_networks() } else { Vec::new() };
    let mut settings = folder::settings(folder.path())?;
    settings.nodes = options.nodes.unwrap_or(settings.nodes);
    let service_ranges = settings.choose_service_ranges(service_ranges.as_ref(), folder.path(), &networks)?;
    folder.remember(&settings)?;
    rehearsal.mark(&folder)?;

    warn_of_risks(&folder, &flags, [store, peer]);
    let pki = Arc::new(Pki::open_with(&folder.path().join("pki"), durability)?);
    let plan = Arc::new(Plan {
        name: known.as_ref().map_or(FOUNDER, |record| &record.own.name).to_owned(),
        data_dir: folder.data_dir(),
        api,
        store,
        peer,
        advertised,
        has_joined: known.is_some(),
        is_only_member: false,
        initial_cluster: known.map(|record| joining::members(&record, &peer_url)).unwrap_or_default(),
        simulated_nodes: settings.nodes,
        service_ranges,
        service_address: None,
        controllers: flags.controllers(rehearsal.controllers())?,
        server_names: flags.tls_san.clone(),
        is_durable,
        backup: crate::member::past::choose(&options.backup, &folder, &pki)?,
        encrypts_secrets: options.encrypt_secrets,
        parts,
        rehearsal: rehearsal.into(),
    });

    let kubeconfig = folder.path().join(crate::kubeconfig::FILE);
    let name = flags.name.clone().unwrap_or_else(|| running::name_of(folder.path()));
    // With other members, the file that is there stays usable while this one waits for them.
    if plan.advertised.is_none() || !kubeconfig.exists() {
        write_kubeconfig(&kubeconfig, &name, &plan, &pki, &[])?;
    }
    drop(reserved); // releases the ports, on which the parts listen next
    let member = Running::start(plan.clone(), &pki, folder.path(), stop).await?;
    // Only now, so that a wrong flag is not remembered.
    flags.write(&folder)?;
    let (requested, plan) = (plan, member.live.plan());
    if plan.service_ranges != requested.service_ranges {
        settings.choose_service_ranges(Some(&plan.service_ranges), folder.path(), &[])?;
        folder.remember(&settings)?;
    }
    let is_newly_advertised = flags.advertise != earlier.advertise;
    let started = Started { folder, kubeconfig, plan, member, name, pki, flags, is_newly_advertised };
    if started.plan.advertised.is_some() {
        recording::begin(&started).await?;
        update_kubeconfig(&started).await?;
    }
    Ok(started)
}

/// A new name must resolve at once. A member waits for an address at which it has run before.
async fn advertised(
    flags: &Flags,
    remembered: Option<&Record>,
    stop: &CancellationToken,
) -> Result<Option<Advertised>> {
    let Some(host) = &flags.advertise else { return Ok(None) };
    let Some(record) = remembered else { return host.resolve().await.map(Some) };
    let found = stop.run_until_cancelled(checks::wait_for_address(host, record)).await;
    found.map(Some).context("stopped before it served")
}

fn given_service_ranges(options: &Up, parts: &Parts, rehearsal: &Rehearsal) -> Result<Option<ServiceRanges>> {
    let otherwise = if parts.has_apiserver_flag("service-cluster-ip-range") {
        Some(parts.apiserver.service_ranges()?)
    } else {
        rehearsal.service_ranges()
    };
    Ok(options.service_cluster_ip_range.clone().or(otherwise))
}

fn warn_of_risks(folder: &Folder, flags: &Flags, store_addresses: [SocketAddr; 2]) {
    if folder::has_data(folder.path()) && !folder.path().join("pki/ca.key").exists() {
        warn!(
            "{} has data but no keys, so it gets a new CA, and earlier kubeconfigs and tokens are refused. To keep them, \
             stop and put the folder pki of the earlier cluster in place of the new one",
            folder.path().display()
        );
    }
    for address in store_addresses {
        if flags.advertise.is_none() && !address.ip().is_loopback() {
            warn!(
                "the store listens on {address} without TLS, so whoever reaches it there owns the cluster; \
                 with --advertise it requires a certificate"
            );
        }
    }
}

fn write_kubeconfig(
    path: &Path,
    name: &str,
    plan: &Plan,
    pki: &Pki,
    others: &[(String, String)],
) -> Result<()> {
    let others = others.iter().filter(|(name, _)| *name != plan.name);
    let mut servers = vec![("binnacle", plan.api_url())];
    servers.extend(others.map(|(name, url)| (name.as_str(), url.clone())));
    member::write_kubeconfig(path, name, &servers, pki, &member::issue_admin(pki)?)
}

async fn update_kubeconfig(started: &Started) -> Result<()> {
    let servers = started.member.roster.api_servers().await?;
    write_kubeconfig(&started.kubeconfig, &started.name, &started.member.live.plan(), &started.pki, &servers)
}

/// Never ends. Users may change the file, so it is written only when the members or the certificate have changed.
async fn keep_kubeconfig(started: &Started) {
    let state = async || {
        let certificate = std::fs::read(member::issue_admin(&started.pki)?.certificate)?;
        anyhow::Ok((started.member.roster.api_servers().await?, certificate))
    };
    let mut plan = started.member.live.plan.subscribe();
    let mut written = state().await.ok();
    loop {
        let period =
            if plan.borrow().advertised.is_some() { KUBECONFIG_PERIOD } else { KUBECONFIG_PERIOD * 720 };
        drop(tokio::time::timeout(period, plan.changed()).await);
        let updated = match state().await {
            Ok(now) if written.as_ref() == Some(&now) => continue,
            Ok(now) => update_kubeconfig(started).await.map(|()| written = Some(now)),
            Err(error) => Err(error),
        };
        if let Err(error) = updated {
            warn!(error = format!("{error:#}"), "failed to update admin.kubeconfig, retrying");
        }
    }
}

/// Lines about the other machines.
async fn growth(started: &Started) -> Result<Vec<String>> {
    let (name, members) = (&started.plan.name, started.member.roster.count());
    Ok(match members {
        _ if started.plan.advertised.is_none() => Vec::new(),
        1 if started.is_newly_advertised => {
            let endpoint = KubeConfig::load(&started.kubeconfig)?.endpoint(None)?;
            let authority = endpoint.ca_pem.clone().unwrap_or_default();
            let servers = vec![format!("https://{}", reachable(started.plan.api))];
            let transport = Transport::connect(kubeclient::Endpoint { servers, ..endpoint })?;
            let (uses, ttl) = commands::member::FIRST_TOKEN;
            let token =
                token::for_members(&Client::new(transport, "binnacle-up"), &authority, uses, ttl).await?;
            commands::member::first_invitation(&commands::member::join_command(
                &started.plan.api_url(),
                &token,
            ))
        }
        1 => vec![format!("This is the only member. To add one: {} member token", program())],
        2 => vec![format!(
            "This is {name}, one of 2 members. Until a third joins, the cluster stops if either is lost"
        )],
        _ => vec![format!("This is {name}, one of {members} members")],
    })
}

async fn print_next_steps(started: &Started, elapsed_ms: u128, growth: &[String], page: Option<&str>) {
    let (plan, program) = (&started.plan, program());
    let (api, store) = match plan.advertised {
        Some(_) => (plan.api_url(), plan.own_store_url()),
        None => (format!("https://{}", by_name(plan.api)), format!("http://{}", by_name(plan.store))),
    };
    say(&format!("binnacle is ready after {elapsed_ms} ms: API {api}, store {store}"));
    growth.iter().chain(&plan.rehearsal.notes).for_each(|line| say(line));
    if let Some(backup) = &plan.backup {
        say(&crate::member::past::describe(backup, &started.member.roster.past).await);
    }
    say("Type in another terminal:");
    say(&format!("  {}", detach::export(&started.kubeconfig)));
    say("  kubectl get nodes,pods -A");
    if plan.advertised.is_some() {
        say(&format!("  {program} member list"));
        say(&format!("  {program} doctor"));
        say(&format!("  {program} node token         # prints the command that makes a machine a node"));
    } else {
        say("  kubectl create deployment web --image=registry.example/web --replicas=2");
        say(match plan.simulated_nodes {
            0 if !plan.rehearsal.has_nodes() => {
                "  kubectl get pods        # Pending until there are nodes: start with --nodes 3"
            }
            _ => "  kubectl rollout status deployment web",
        });
        say(&format!("  {program} explain deployment web"));
        say(&format!(
            "  {program} ctl --endpoints {} get /registry --prefix --keys-only",
            by_name(plan.store)
        ));
    }
    if let Some(page) = page {
        say(&format!("In a browser: {page}"));
    }
}

/// The command that starts it again with the same data.
fn again(dir: &Path) -> String {
    match dir == Path::new(folder::DEFAULT) {
        true => format!("{} up", program()),
        false => format!("{} up --dir {}", program(), quoted_path(dir)),
    }
}
