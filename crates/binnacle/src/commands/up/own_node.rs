//! `up --with-node`: the node of a member, in the member's process.
//!
//! Invariant: once the flag has been accepted, no fault of the node stops the member.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use machines::network::Host;
use machines::nodes::{self, Description};
use machines::{join, token};
use node::{Agent, Invitation, Options, Sponsor};
use terminal::{printable_lines, say};
use tokio_util::sync::CancellationToken;
use tracing::error;

use super::Started;
use super::flags::Flags;
use crate::commands::node::ready_line;
use crate::config_file::Parts;

const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// Before the first start with the flag. Pods reach the API server only at an advertised address.
pub(super) async fn prepare(
    flags: &mut Flags,
    parts: &Parts,
    invitation: Option<&join::Invitation>,
) -> Result<()> {
    let host = match &flags.advertise {
        Some(host) => host.clone(),
        None => {
            Host::Address(node::of_default_route().context("--with-node needs an address besides loopback")?)
        }
    };

    let address = host.resolve().await?.address;
    ensure!(!address.is_loopback(), "--with-node: pods cannot reach {host}; --advertise another address");
    flags.advertise = Some(host);

    let cluster = match invitation {
        Some(invitation) => nodes::describe(invitation.client())
            .await
            .context("--with-node needs members of this release, and a token that one of them has made")?,
        None => expected_cluster(parts),
    };
    node::check_machine(&Options::default(), &cluster).await
}

/// The node checks again once the member runs, and its range of Services is known.
fn expected_cluster(parts: &Parts) -> Description {
    let mut pod_ranges: Vec<String> =
        parts.controllers.pod_ranges.all().iter().map(ToString::to_string).collect();
    if pod_ranges.is_empty() {
        pod_ranges.push(nodes::POD_RANGE.to_owned());
    }

    Description { features: parts.nodes, pod_ranges, ..Description::of_release(parts.release) }
}

/// Returns at once if the member has no node.
pub(super) async fn run(started: &Started, began: Instant, stop: &CancellationToken) {
    if !started.flags.with_node {
        return;
    }

    if let Some(agent) = stop.run_until_cancelled(join_with_retries(started)).await {
        agent.run(stop, || say(&ready_line(agent.name(), began))).await;
        say("the pods of its node go on; `binnacle node reset` removes them");
    }
}

async fn join_with_retries(started: &Started) -> Agent {
    let mut reported = String::new();
    loop {
        let error = match join(started).await {
            Ok(agent) => return agent,
            Err(error) => printable_lines(&format!("{error:#}")),
        };
        if error != reported {
            error!("failed to start this member's node, retrying: {error}");
            reported = error;
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

async fn join(started: &Started) -> Result<Agent> {
    let admin = started.member.admin("binnacle:member", "binnacle-up");
    token::admit_nodes(&admin).await?;

    let invitation = Invitation { url: started.member.live.plan().api_url(), sponsor: Ok(Sponsor(admin)) };
    let joined = node::join(&Options::default(), Some(invitation)).await?;
    joined.context("this machine's node runs already, in another process")
}
