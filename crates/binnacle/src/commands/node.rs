//! `binnacle node`: runs this machine's node, checks and resets it, and makes the tokens of nodes.
//!
//! Not here: the node itself (crate `node`), and that of a member (up/own_node.rs).

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use kubeclient::Endpoint;
use machines::{join, token};
use node::proxy::Proxy;
use node::{Invitation, Options, Sponsor};
use terminal::{printable, say};
use tracing::Level;

use super::member::Cluster;
use crate::cli::Access;
use crate::cli::node::{Action, Flags, Node};
use crate::logging::{self, Format};
use crate::signals;

pub(crate) async fn run(options: Node) -> Result<()> {
    logging::install(Format::Text, Level::WARN);
    let lines = match options.action {
        None => return serve(&options.flags).await,
        Some(Action::Proxy { members, ca_file, listen }) => return proxy(&members, &ca_file, &listen).await,
        Some(Action::Token { ttl, access }) => vec![invite(&access, ttl).await?],
        Some(Action::Check(flags)) => node::check(&options_of(&flags)?, invitation(&flags).await?).await?,
        Some(Action::Reset) => node::reset().await?,
    };

    lines.iter().for_each(|line| say(&printable(line)));
    Ok(())
}

async fn serve(flags: &Flags) -> Result<()> {
    let began = Instant::now();
    let stop = signals::Stop::install()?;
    let stop = stop.token();

    let joining = async { node::join(&options_of(flags)?, invitation(flags).await?).await };
    let joined = stop.run_until_cancelled(joining).await.context("stopped before the node has started")?;
    let Some(agent) = joined? else {
        say("this machine's node runs, and goes on with that member and a valid certificate");
        return Ok(());
    };

    say(&format!("the node {} starts. Ctrl-C stops it, and its pods go on", agent.name()));
    agent.run(&stop, || say(&ready_line(agent.name(), began))).await;
    say("stopped. Go on with `binnacle node`, or remove the pods with `binnacle node reset`");
    Ok(())
}

pub(super) fn ready_line(name: &str, began: Instant) -> String {
    format!("the node {name} is Ready after {:.1} s", began.elapsed().as_secs_f32())
}

fn options_of(flags: &Flags) -> Result<Options> {
    let has_one_of_each = match flags.address[..] {
        [] | [_] => true,
        [first, second] => first.is_ipv4() != second.is_ipv4(),
        _ => false,
    };
    ensure!(has_one_of_each, "--address takes one address, or one of IPv4 and one of IPv6");

    Ok(Options {
        name: flags.name.clone(),
        addresses: flags.address.clone(),
        containerd: flags.containerd.clone(),
        skipped_checks: flags.skip_checks.clone(),
    })
}

async fn invitation(flags: &Flags) -> Result<Option<Invitation>> {
    let Some(url) = &flags.join else { return Ok(None) };
    let url = join::complete_url(url)?;
    let verified = join::Invitation::verify(&url, flags.token.as_deref(), "node").await;
    Ok(Some(Invitation { url, sponsor: verified.map(|verified| Sponsor(verified.client().clone())) }))
}

/// Returns the command for other machines.
async fn invite(access: &Access, ttl: Duration) -> Result<String> {
    let cluster = Cluster::open(access)?;
    let (url, authority) = cluster.entrance().await?;
    let token = token::for_nodes(&cluster.client, &authority, ttl).await?;
    Ok(format!("binnacle node --join {url} --token {token}"))
}

async fn proxy(members: &[String], ca_file: &Path, listen: &str) -> Result<()> {
    let stop = signals::Stop::install()?;
    let authority = std::fs::read(ca_file).with_context(|| format!("cannot read {}", ca_file.display()))?;
    certificates::certificates(&authority).with_context(|| format!("cannot use {}", ca_file.display()))?;

    let servers = members.iter().map(|url| join::complete_url(url)).collect::<Result<_>>();
    let servers = servers.ok().context("--members takes URLs like https://10.0.0.1:6443")?;
    let proxy =
        Proxy::bind(listen, Endpoint { servers, ca_pem: Some(authority), ..Endpoint::default() }).await?;
    stop.token().run_until_cancelled(proxy.serve()).await;
    Ok(())
}
