//! Raises the cluster's log version, which prevents commands that older members do not know (mvcc/src/log_version.rs).
//!
//! If the leader supports a higher version than the cluster's, it asks all members which version they support, and
//! raises the cluster's version to the lowest answer.
//! Invariants: if a member does not answer, the version stays. It never decreases. A member with an empty directory
//! does not join a cluster whose log it cannot apply. A member that is downgraded to an older build finds the higher
//! version in its own state or in the log, and ends with the same error.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use mvcc::Command;
use openraft::async_runtime::watch::WatchReceiver;
use tokio_util::sync::CancellationToken;

use crate::cluster::Cluster;
use crate::codec::{Answer, Question};
use crate::config::Config;
use crate::peers::Discovered;
use crate::proposer::{ProposeError, Proposer};
use crate::raft_types::Node;
use crate::start_error::StartError;
use crate::state::State;

const ASK_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn run(
    cluster: Arc<Cluster>,
    state: Arc<State>,
    proposer: Arc<Proposer>,
    shutdown: CancellationToken,
) {
    tokio::select! {
        () = shutdown.cancelled() => {}
        () = raise(&cluster, &state, &proposer) => {}
    }
}

async fn raise(cluster: &Cluster, state: &State, proposer: &Proposer) {
    let own = cluster.config.limits.log_version;
    while state.log_version() < own {
        if cluster.leads()
            && let Some(version) = common_version(cluster).await
            && version > state.log_version()
        {
            match raise_to(proposer, version).await {
                Ok(()) => {
                    tracing::info!(version, "raised the cluster's log version, which every member supports")
                }
                Err(error) => {
                    tracing::warn!(%error, version, "failed to raise the cluster's log version, retrying")
                }
            }
        }
        tokio::time::sleep(ASK_INTERVAL).await;
    }
}

async fn raise_to(proposer: &Proposer, version: u32) -> Result<(), ProposeError> {
    proposer.submit_as_leader(Command::LogVersion { version }).await?.applied().await.map(|_| ())
}

/// The log version that every member supports, learners and joining members included. `None`: a member did not answer.
async fn common_version(cluster: &Cluster) -> Option<u32> {
    let me = cluster.me();
    let others: Vec<(u64, Node)> = {
        let metrics = cluster.raft.metrics();
        let logged = metrics.borrow_watched().membership_config.clone();
        logged.nodes().filter(|(id, _)| **id != me).map(|(id, node)| (*id, node.clone())).collect()
    };
    let asked = others.iter().map(async |(id, node)| {
        match cluster.peers.ask(*id, node, &Question::WhoAreYou, cluster.config.answer_timeout()).await {
            Ok(Answer::Description(description)) if description.member_id == *id => Some(description.applies),
            _ => None,
        }
    });
    join_all(asked)
        .await
        .into_iter()
        .try_fold(cluster.config.limits.log_version, |least, version| Some(least.min(version?)))
}

/// Checks the cluster's log version before a member with an empty directory joins.
pub(crate) fn check(config: &Config, peers: &[Discovered]) -> Result<(), StartError> {
    let applies = config.limits.log_version;
    match peers.iter().map(|peer| peer.log_version).max() {
        Some(version) if version > applies => Err(StartError::NewerCluster { version, applies }),
        _ => Ok(()),
    }
}
