//! From a command line to a node that can start: the first join, and the same command on a node that has joined.
//!
//! Invariants: a token is never written to a file. A node changes to no other cluster before it is reset. A command
//! line whose token has ended, as in a unit file, still starts the node.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use apimachinery::views::View as _;
use apimachinery::views::corev1::Node;
use kubeclient::Client;
use machines::nodes::{self, Description};
use tracing::warn;

use crate::checks::{self, Machine};
use crate::drop_ins::DropIns;
use crate::folder::{self, Containerd, Joined, Lock, Topic};
use crate::identity::{self, Identity, Sponsor};
use crate::problems::Problems;
use crate::runtime::{self, Runtime};
use crate::{Agent, addresses, settings};

const RUNS_ALREADY: &str = "this machine's node runs already; stop it first: systemctl stop binnacle-node";
const NO_NODE: &str =
    "this machine is no node yet; on a member, `binnacle node token` prints the command for it";

/// The flags of `binnacle node`. The node remembers them.
#[derive(Clone, Default)]
pub struct Options {
    pub name: Option<String>,
    pub addresses: Vec<IpAddr>,
    pub containerd: Option<Containerd>,
    pub skipped_checks: Vec<Topic>,
}

/// What `--join` and `--token` give.
pub struct Invitation {
    pub url: String,
    pub sponsor: Result<Sponsor>,
}

/// Checks the machine and joins, unless it has joined. `None` if the node runs already, and now uses the invitation.
pub async fn join(options: &Options, invitation: Option<Invitation>) -> Result<Option<Agent>> {
    let sponsor = invitation.as_ref().and_then(|given| given.sponsor.as_ref().ok()).cloned();
    let Some(known) = read_joined()? else {
        let (node, lock) = join_first(options, invitation.context(NO_NODE)?).await?;
        return Agent::new(node, sponsor, lock).await.map(Some);
    };

    let node = overridden(known, options)?;
    let lock = Lock::take()?;
    let is_renewed = match invitation {
        Some(invitation) => join_again(&node, invitation).await?,
        None => false,
    };
    let Some(lock) = lock else {
        ensure!(is_renewed, RUNS_ALREADY);
        return Ok(None);
    };

    let cluster = folder::read_cluster()?;
    if let Containerd::At(socket) = &node.containerd
        && !runtime::answers(socket).await
    {
        warn!(socket = %socket.display(), "waiting for the machine's containerd");
        runtime::wait_for(socket).await;
    }
    require(&node, &cluster, false).await?;
    node.write()?;
    Agent::new(node, sponsor, lock).await.map(Some)
}

/// Changes nothing. Returns a line for each thing that was found in order.
pub async fn check(options: &Options, invitation: Option<Invitation>) -> Result<Vec<String>> {
    let known = read_joined()?;
    let cluster = match invitation {
        Some(invitation) => describe(&invitation.sponsor?).await?,
        None if known.is_some() => folder::read_cluster()?,
        None => Description::of_release(apimachinery::version::Release::DEFAULT),
    };

    let Some(known) = known else {
        require(&new_node(options).await?, &cluster, true).await?;
        return Ok(vec!["this machine can be a node".to_owned()]);
    };
    require(&overridden(known.clone(), options)?, &cluster, true).await?;

    check_running(&known.name, &cluster).await
}

async fn check_running(name: &str, cluster: &Description) -> Result<Vec<String>> {
    let identity = Identity::read()?;
    let client = identity.client(cluster, cluster.members.clone())?;
    let found = client.api("", "v1", "nodes").get_opt(name).await;
    let found = found.map_err(|error| identity::explain(error.into(), &identity))?;
    ensure!(Lock::is_taken(), "the node {name} does not run; `binnacle node` starts it");

    let mut problems = Problems::saved()?;
    let node = found.as_ref().map(Node::of);
    if !node.is_some_and(nodes::is_ready) {
        let why =
            node.and_then(nodes::readiness).map_or("it has not registered yet", |ready| ready.message());
        problems.push(format!("it is not Ready: {why}"));
    }

    let logs = folder::LOGS;
    ensure!(
        problems.is_empty(),
        "the node {name} has problems; its logs are in {logs}\n- {}",
        problems.join("\n- ")
    );
    Ok(vec![format!("the node {name} is Ready, and a member accepts its certificate")])
}

/// For a member that is about to start with a node: what can be checked before the cluster exists.
pub async fn check_machine(options: &Options, cluster: &Description) -> Result<()> {
    let node = match read_joined()? {
        Some(known) => overridden(known, options)?,
        None => new_node(options).await?,
    };
    ensure!(!Lock::is_taken(), RUNS_ALREADY);
    require(&node, cluster, true).await
}

async fn join_first(options: &Options, invitation: Invitation) -> Result<(Joined, Lock)> {
    let sponsor = invitation.sponsor?;
    let cluster = describe(&sponsor).await?;
    let node = new_node(options).await?;
    require(&node, &cluster, true).await?;

    let identity = Identity::request(&sponsor.0, &node.name).await;
    let identity = identity
        .context("cannot get a certificate with this token, which must be one of `binnacle node token`")?;
    let own = addresses::choose(&node.addresses, &cluster).await?;
    refuse_taken_name(&identity.client(&cluster, cluster.members.clone())?, &node.name, &own).await?;
    if settings::usable_resolver_file().is_none() {
        warn!(
            "this machine has no name server that pods can reach, so they find only the names of the cluster"
        );
    }

    let lock = Lock::take()?.context("another command is making this machine a node")?;
    identity.write()?;
    folder::write_cluster(&cluster)?;
    node.write()?;
    Ok((node, lock))
}

/// Learns the members, and gets a certificate if its own is refused. False if the invitation was of no use.
async fn join_again(node: &Joined, Invitation { url, sponsor }: Invitation) -> Result<bool> {
    let known = folder::read_cluster()?;
    let with_own = async |cluster: &Description| {
        nodes::describe(&Identity::read()?.client(cluster, vec![url.clone()])?).await
    };

    let (described, sponsor) = match (with_own(&known).await, sponsor) {
        (Ok(cluster), _) => (Ok(cluster), None),
        (Err(_), Ok(sponsor)) => (describe(&sponsor).await, Some(sponsor)),
        (Err(own), Err(of_token)) => (Err(of_token.context(format!("{own:#}"))), None),
    };
    let mut cluster = match described {
        Ok(cluster) => cluster,
        Err(error) => {
            warn!(
                error = format!("{error:#}"),
                "not joining anew: going on as the node that this machine was"
            );
            return Ok(false);
        }
    };
    ensure!(
        cluster.id == known.id,
        "this machine is a node of another cluster. `binnacle node reset` ends that, and its pods"
    );

    if let Some(sponsor) = sponsor {
        Identity::request(&sponsor.0, &node.name).await?.write()?;
    }
    // That member may be behind.
    cluster.members.extend(known.members);
    cluster.members.sort();
    cluster.members.dedup();
    folder::write_cluster(&cluster)?;
    Ok(true)
}

async fn describe(sponsor: &Sponsor) -> Result<Description> {
    match nodes::describe(&sponsor.0).await {
        Err(error) if identity::is_refusal(&error) => {
            bail!("the token is wrong, expired or revoked; `binnacle node token` prints a new one")
        }
        described => {
            described.context("cannot join with this token; `binnacle node token` prints one for nodes")
        }
    }
}

async fn require(node: &Joined, cluster: &Description, checks_ranges: bool) -> Result<()> {
    let drop_ins = DropIns::read(Path::new(folder::DIR))?;
    let runtime = Runtime::of(&node.containerd, cluster.features.network).await;
    checks::require(&Machine { node, cluster, drop_ins: &drop_ins, runtime: &runtime, checks_ranges }).await
}

fn read_joined() -> Result<Option<Joined>> {
    ensure!(
        rustix::process::geteuid().is_root() || !Path::new(folder::STATE).exists(),
        "a node needs root; type the command again after `sudo`"
    );
    Joined::read()
}

async fn new_node(options: &Options) -> Result<Joined> {
    let name = options.name.clone().unwrap_or_else(|| platform::host_name().to_lowercase());
    if let Some(why) = apimachinery::names::dns1123_subdomain(&name).first() {
        bail!("{name:?} cannot be the name of a node; choose one with --name: {why}");
    }

    let containerd = match &options.containerd {
        Some(given) => given.clone(),
        None => runtime::usual().await,
    };
    Ok(Joined {
        name,
        addresses: options.addresses.clone(),
        containerd,
        skipped_checks: options.skipped_checks.clone(),
        made: folder::SHARED.map(PathBuf::from).into_iter().filter(|path| !path.exists()).collect(),
    })
}

fn overridden(mut node: Joined, options: &Options) -> Result<Joined> {
    let first = "to change that, first: binnacle node reset";
    ensure!(options.name.iter().all(|name| *name == node.name), "this node is called {}; {first}", node.name);
    ensure!(
        options.containerd.iter().all(|given| *given == node.containerd),
        "the pods of this node are in the containerd at {}; {first}",
        runtime::socket_of(&node.containerd).display()
    );

    if !options.addresses.is_empty() {
        node.addresses.clone_from(&options.addresses);
    }
    if !options.skipped_checks.is_empty() {
        node.skipped_checks.clone_from(&options.skipped_checks);
    }
    Ok(node)
}

/// Machines made from one image have one host name.
async fn refuse_taken_name(client: &Client, name: &str, own: &[IpAddr]) -> Result<()> {
    let Some(found) = client.api("", "v1", "nodes").get_opt(name).await? else { return Ok(()) };
    let node = Node::of(&found);
    let is_this_machine = node
        .status()
        .addresses()
        .iter()
        .any(|entry| entry.address().parse().is_ok_and(|it| own.contains(&it)));

    ensure!(
        is_this_machine || !nodes::is_ready(node),
        "another machine is the node {name}; choose a name with --name, or first: kubectl delete node {name}"
    );
    Ok(())
}
