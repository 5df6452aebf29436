//! Periodically checks that every other member answers, and measures the round trip for `/metrics`. A member without a
//! leader logs which members it waits for.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::cluster::Cluster;
use crate::codec::Question;
use crate::config::{Config, Member};
use crate::peers::AskError;
use crate::raft_types::Node;

/// Time between two probes of each member. Source: etcd rafthttp `proberInterval`.
pub(crate) const PROBE_INTERVAL: Duration = Duration::from_secs(4);
/// Rounds of probes between two log lines about the missing leader.
const ROUNDS_PER_LINE: u64 = 8;

pub(crate) async fn run(cluster: Arc<Cluster>, shutdown: CancellationToken) {
    let mut leaderless_rounds = 0;
    let outcomes = Outcomes::default();
    loop {
        let me = cluster.me();
        // From the log, not only the applied membership, because a joining member has connections earlier.
        let membership = cluster.raft.metrics().borrow_watched().membership_config.clone();
        let others = membership.nodes().filter(|(id, _)| **id != me);
        let mut nodes: Vec<(u64, Node)> = others.map(|(id, node)| (*id, node.clone())).collect();
        if membership.nodes().next().is_none() {
            // No leader has contacted this member yet. If it was removed meanwhile, it learns that only by asking.
            nodes = first_members(&cluster.config, me);
        }
        cluster.peers.meters.keep(&nodes);
        let probes = nodes.iter().map(async |(member, node)| {
            let begin = Instant::now();
            let timeout = cluster.peers.first_answer_timeout();
            let answer = cluster.peers.ask(*member, node, &Question::WhoAreYou, timeout).await;
            cluster.peers.meters.of(*member).probed(answer.is_ok().then(|| begin.elapsed()));
            outcomes.log_change(*member, answer.as_ref().err());
            answer.err().map(|error| format!("{} ({error})", node.peer_urls.join(",")))
        });
        tokio::select! {
            () = shutdown.cancelled() => return,
            () = async {
                let failures = futures_util::future::join_all(probes).await;
                leaderless_rounds = if cluster.leader().is_some() { 0 } else { leaderless_rounds + 1 };
                // One round without a leader is an ordinary election.
                if leaderless_rounds % ROUNDS_PER_LINE == 2 {
                    tracing::warn!(
                        members = nodes.len() + 1,
                        no_answer_from = failures.into_iter().flatten().collect::<Vec<_>>().join("; "),
                        "no leader: waiting for a majority of the members. If they are lost for good, see \
                         docs/guides/disaster-recovery.md"
                    );
                }
                tokio::time::sleep(PROBE_INTERVAL).await;
            } => {}
        }
    }
}

/// The error of the last probe of each member, if it had one.
#[derive(Default)]
struct Outcomes(Mutex<BTreeMap<u64, Option<String>>>);

impl Outcomes {
    /// Bitnami's start script waits for the first message, or for `"error":"cluster ID mismatch"`.
    fn log_change(&self, member: u64, error: Option<&AskError>) {
        let error = error.map(|error| match error {
            AskError::Refused(reason) => reason.clone(),
            other => other.to_string(),
        });
        if self.0.lock().insert(member, error.clone()).as_ref() == Some(&error) {
            return;
        }
        let remote_peer_id = format!("{member:x}");
        match error {
            None => tracing::info!(remote_peer_id, "established TCP streaming connection with remote peer"),
            Some(error) => tracing::info!(remote_peer_id, error, "failed to connect to remote peer"),
        }
    }
}

/// The members that this one was started with.
fn first_members(config: &Config, me: u64) -> Vec<(u64, Node)> {
    let others = config.initial_members.iter().filter(|member| member.id != me);
    let node = |member: &Member| Node {
        name: member.name.clone(),
        peer_urls: member.peer_urls.clone(),
        joining: false,
    };
    others.map(|member| (member.id, node(member))).collect()
}
