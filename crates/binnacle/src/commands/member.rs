//! `binnacle member`: lists and removes members, opens the first one to others, and makes and revokes tokens.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use http::Method;
use kubeclient::{Client, DeleteOptions, Endpoint, Transport};
use machines::network::{self, Host};
use machines::record::Record;
use machines::token::{self, JoinToken};
use machines::{ADVERTISE_PATH, join};
use serde::Deserialize;
use statuspage::MEMBERS_PATH;
use terminal::{printable, say};
use tracing::Level;

use crate::cli::{self, Access, MemberAction};
use crate::kubeconfig;
use crate::logging::{self, Format};

/// The first token is for the two machines that make three members.
pub(crate) const FIRST_TOKEN: (u8, Duration) = (2, Duration::from_secs(24 * 3600));
const TIMEOUT: Duration = Duration::from_secs(20);

/// A cluster as a command reaches it.
pub(super) struct Cluster {
    pub(super) endpoint: Endpoint,
    pub(super) client: Client,
}

/// The answer to `GET members`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Members {
    /// The name of the member that has answered.
    #[serde(rename = "self")]
    pub(super) own: String,
    pub(super) members: Vec<Member>,
    error: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Member {
    pub(super) name: String,
    pub(super) id: String,
    /// Empty unless it runs with `--advertise`.
    pub(super) api: String,
    pub(super) peer: String,
    pub(super) dir: Option<PathBuf>,
    pub(super) learner: bool,
    pub(super) leader: bool,
    pub(super) has_leader: bool,
    pub(super) applied: u64,
    pub(super) bytes_in_use: u64,
    pub(super) quota: u64,
    pub(super) alarms: Vec<String>,
    /// Why its store does not answer.
    pub(super) error: Option<String>,
}

impl Member {
    pub(super) fn label(&self) -> &str {
        if self.name.is_empty() { &self.id } else { &self.name }
    }

    fn role(&self) -> &'static str {
        match self {
            Member { error: Some(_), .. } => "no answer",
            Member { leader: true, .. } => "leader",
            Member { learner: true, .. } => "learner",
            Member { has_leader: true, .. } => "follower",
            _ => "no leader",
        }
    }
}

impl Cluster {
    pub(super) fn open(access: &Access) -> Result<Cluster> {
        logging::install(Format::Text, Level::WARN);
        let config = kubeconfig::choose(access.kubeconfig.as_deref(), access.context.as_deref())?;
        Cluster::at(kubeconfig::endpoint(&config, access.context.as_deref())?)
    }

    fn at(endpoint: Endpoint) -> Result<Cluster> {
        let client =
            Client::new(Transport::connect_like_kubectl(endpoint.clone())?, "binnacle").with_timeout(TIMEOUT);
        Ok(Cluster { endpoint, client })
    }

    /// With the same credentials.
    pub(super) fn through(&self, servers: Vec<String>) -> Result<Cluster> {
        Cluster::at(Endpoint { servers, ..self.endpoint.clone() })
    }

    pub(super) async fn members(&self) -> Result<Members> {
        let members: Members = match self.client.request(Method::GET, MEMBERS_PATH, None).await {
            Err(error) if error.is_not_found() => {
                bail!("this API server is no part of `binnacle up` or `local-cluster`")
            }
            answer => serde_json::from_value(answer?).context("cannot read the list of members")?,
        };
        if !members.error.is_empty() {
            bail!("the store does not list its members: {}", members.error);
        }
        Ok(members)
    }

    /// The URL at which other machines join, and the CA by which they recognize it.
    pub(super) async fn entrance(&self) -> Result<(String, Vec<u8>)> {
        let Members { own, members, .. } = self.members().await?;
        let reachable = members.into_iter().find(|member| member.name == own && !member.api.is_empty());
        let url = reachable
            .context("other machines cannot reach this cluster; first: binnacle member advertise IP")?
            .api;

        let trusted = self.endpoint.ca_pem.clone().unwrap_or_default();
        let authority = join::authority_to_pin(&url, trusted).await;
        Ok((url, authority))
    }
}

pub(crate) async fn run(options: cli::Member) -> Result<()> {
    let action =
        options.action.context("say what to do: list, advertise, token, revoke, remove, leave or reset")?;
    let access = &options.access;
    match action {
        MemberAction::List => list(&Cluster::open(access)?).await,
        MemberAction::Advertise { address } => {
            let cluster = Cluster::open(access)?;
            let body = serde_json::to_value(&address)?;
            let advertised = cluster.client.request(Method::POST, ADVERTISE_PATH, Some(&body)).await;
            advertised.with_context(|| format!("cannot advertise {address}"))?;
            let (uses, ttl) = FIRST_TOKEN;
            first_invitation(&invite(&cluster, uses, ttl).await?).iter().for_each(|line| say(line));
            Ok(())
        }
        MemberAction::Token { uses, ttl } => {
            say(&invite(&Cluster::open(access)?, uses, ttl).await?);
            Ok(())
        }
        MemberAction::Revoke { token } => {
            let id = token.trim().split('.').next().unwrap_or_default();
            match token::secrets(&Cluster::open(access)?.client)
                .delete(&token::secret_name(id), &DeleteOptions::default())
                .await
            {
                Err(error) if error.is_not_found() => bail!("there is no token {id}; it may have expired"),
                deleted => deleted?,
            };
            say(&format!("the token {id} is revoked"));
            Ok(())
        }
        MemberAction::Remove { name } => {
            let cluster = Cluster::open(access)?;
            remove(&cluster, &cluster.members().await?, &name).await
        }
        MemberAction::Leave => leave(access).await,
        MemberAction::Reset(member) => crate::commands::up::repair::reset(&member),
    }
}

async fn leave(access: &Access) -> Result<()> {
    let cluster = Cluster::open(access)?;
    // No other member may answer in its place.
    let cluster = cluster.through(cluster.endpoint.servers.iter().take(1).cloned().collect())?;
    let members = cluster.members().await?;
    // Behind a load balancer, an arbitrary member would leave. New connections reveal that.
    for _ in 1..members.members.len() * 2 {
        if cluster.through(cluster.endpoint.servers.clone())?.members().await?.own != members.own {
            bail!(
                "the kubeconfig leads to several members; name the one to remove: binnacle member remove NAME"
            );
        }
    }

    let name = &members.own;
    let own = members.members.iter().find(|member| member.name == *name);
    let api = own.map_or("", |member| &member.api);
    ensure!(
        access.context.is_some() || api.is_empty() || is_on_this_machine(api).await,
        "the kubeconfig leads to {name} at {api}, which is not this machine. Give --kubeconfig the admin.kubeconfig \
         in this member's folder, or name the member: binnacle member remove NAME"
    );
    remove(&cluster, &members, name).await
}

async fn is_on_this_machine(api_url: &str) -> bool {
    let Some((host, _)) = Host::split_port(api_url.trim_start_matches("https://")) else { return false };
    if host.resolve().await.is_ok_and(|found| network::is_own(found.address)) {
        return true;
    }

    // Behind NAT, only the member's folder knows its address.
    let own = kubeconfig::of_this_machine().and_then(|path| Record::read(path.parent()?).ok()?);
    own.is_some_and(|record| {
        let peer = record.own_peer_url().and_then(|url| Host::split_port(url.trim_start_matches("https://")));
        !record.own.had_address && peer.is_some_and(|(own, _)| own == host)
    })
}

/// Returns the command for other machines.
async fn invite(cluster: &Cluster, uses: u8, ttl: Duration) -> Result<String> {
    let (url, authority) = cluster.entrance().await?;
    Ok(join_command(&printable(&url), &token::for_members(&cluster.client, &authority, uses, ttl).await?))
}

/// The lines that show a command with a `FIRST_TOKEN`.
pub(crate) fn first_invitation(command: &str) -> Vec<String> {
    vec!["Type on two other machines, within 24 hours:".to_owned(), format!("  {command}")]
}

pub(crate) fn join_command(url: &str, token: &JoinToken) -> String {
    format!("binnacle up --join {url} --token {token}")
}

async fn list(cluster: &Cluster) -> Result<()> {
    let members = cluster.members().await?.members;
    let width = members.iter().map(|member| member.api.len()).max().unwrap_or(0).max(3) + 3;
    say(&format!("{:<7}{:<12}{:<width$}PEER", "NAME", "ROLE", "API"));
    for member in &members {
        let api = if member.api.is_empty() { "-" } else { &member.api };
        say(&printable(&format!("{:<6} {:<12}{api:<width$}{}", member.label(), member.role(), member.peer)));
    }
    Ok(())
}

async fn remove(cluster: &Cluster, members: &Members, name: &str) -> Result<()> {
    let (named, others): (Vec<&Member>, Vec<_>) =
        members.members.iter().partition(|member| member.label() == name);
    if named.is_empty() {
        bail!(
            "there is no member {name}; there are {}",
            others.iter().map(|member| member.label()).collect::<Vec<_>>().join(", ")
        );
    }
    // A member that removes itself ends before it can answer.
    let answering = others
        .iter()
        .filter(|member| name == members.own && member.error.is_none() && !member.api.is_empty());
    let servers: Vec<String> = answering.map(|member| member.api.clone()).collect();
    let client = if servers.is_empty() { cluster.client.clone() } else { cluster.through(servers)?.client };
    let removed = client.request(Method::DELETE, &format!("{MEMBERS_PATH}/{name}"), None).await;
    removed.with_context(|| format!("cannot remove {name}"))?;
    say(&printable(&format!(
        "{name} is removed. Stop it if it still runs, and delete its folder, which has the cluster's keys"
    )));
    if others.iter().filter(|member| !member.learner).count() == 2 {
        say("2 members are left. Until a third joins, the cluster stops if either is lost");
    }
    Ok(())
}
