//! Raft's two timers: a leader sends heartbeats, and a follower that gets none campaigns.
//!
//! openraft's own timers are off. Its followers wait for the leader's lease and then for an election timeout, which
//! doubles the time without a leader, and its heartbeat timer also wakes the only member of a cluster.
//!
//! Where a round trip is longer than the random part of the timers, two followers would campaign at once and split the
//! votes. So pre-votes decide between them (peers/campaigns.rs).
//!
//! Invariants: a member in quarantine does not campaign. The only member of a cluster has no timer while it leads.
//! Not here: the first election after a start (first_election.rs).

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::cluster::Cluster;
use crate::metrics::Counters;
use crate::raft::wait_until;
use crate::raft_types::ServerMetrics;
use crate::voting::Voting;

/// Election timeouts from a leader's last message to a campaign. The other followers refuse votes during the first.
const AFTER_LEADER: Range<f64> = 1.02..1.2;
/// Election timeouts from a campaign or a vote to the next campaign. The range is wide, to resolve split votes.
const AFTER_VOTE: Range<f64> = 0.6..1.4;
/// Added if a voter has a longer log, so that this voter campaigns first.
const BEHIND: f64 = 2.0;

pub(crate) async fn run(
    cluster: Arc<Cluster>,
    voting: Arc<Voting>,
    counters: Arc<Counters>,
    shutdown: CancellationToken,
) {
    let timers = async { tokio::join!(heartbeats(&cluster, &counters), elections(&cluster, &voting)) };
    shutdown.run_until_cancelled(timers).await;
}

/// Like the functions below, returns `None` when openraft has stopped.
async fn heartbeats(cluster: &Cluster, counters: &Counters) -> Option<()> {
    let has_followers = |raft: &ServerMetrics| {
        let memberships = [&raft.membership_config, &raft.committed_membership_config];
        raft.state.is_leader()
            && memberships.iter().flat_map(|list| list.nodes()).any(|(id, _)| *id != raft.id)
    };
    loop {
        wait_until(&cluster.raft, has_followers).await?;
        cluster.raft.trigger().heartbeat().await.ok()?;
        let (sent, interval) = (Instant::now(), Duration::from_millis(cluster.config.heartbeat_interval_ms));
        sleep(interval).await;
        // Source: etcd server/etcdserver/raft.go `processMessages`.
        if sent.elapsed() > 2 * interval {
            counters.heartbeats_late.fetch_add(1, Ordering::Relaxed);
        }
    }
}

async fn elections(cluster: &Cluster, voting: &Voting) -> Option<()> {
    loop {
        election_timeout(cluster).await?;
        let campaigns = &cluster.peers.campaigns;
        campaigns.saw_longer_log.store(false, Ordering::Relaxed);
        if !voting.is_quarantined() && !campaigns.supports_other(&cluster.config) {
            campaigns.begin_own();
            // openraft ignores this on a leader and on a learner.
            cluster.raft.trigger().elect(cluster.config.pre_vote).await.ok()?;
        }
    }
}

/// Resolves when neither a leader nor a candidate has renewed this member's vote for a random time.
async fn election_timeout(cluster: &Cluster) -> Option<()> {
    let timeouts = |count: f64| cluster.election_timeout().mul_f64(count);
    let (after_leader, after_vote) = (rand::random_range(AFTER_LEADER), rand::random_range(AFTER_VOTE));
    let began = Instant::now();
    loop {
        end_of_leadership(cluster).await?;
        let vote =
            cluster.raft.with_raft_state(|state| (state.vote_ref().committed, state.vote_last_modified()));
        let (has_leader, renewed) = vote.await.ok()?;
        let silent = renewed.map_or(Duration::MAX, |at| at.elapsed());
        // A pre-vote leaves the vote as it is, so the wait after one counts from the call.
        let is_renewed = silent < began.elapsed();
        let mut limit = if has_leader && is_renewed { after_leader } else { after_vote };
        if cluster.peers.campaigns.saw_longer_log.load(Ordering::Relaxed) && !(has_leader && is_renewed) {
            limit += BEHIND;
        }
        match timeouts(limit).checked_sub(silent.min(began.elapsed())) {
            Some(rest) if !rest.is_zero() => sleep(rest.min(timeouts(AFTER_VOTE.start))).await,
            _ => return Some(()),
        }
    }
}

/// Resolves when this member does not lead. Until then openraft's election timer is on: on a leader it only ends a
/// failed transfer of the leadership, by a new election.
async fn end_of_leadership(cluster: &Cluster) -> Option<()> {
    let leads = cluster.raft.server_metrics().borrow_watched().state.is_leader();
    if leads {
        cluster.raft.runtime_config().elect(true);
        wait_until(&cluster.raft, |raft| !raft.state.is_leader()).await?;
        cluster.raft.runtime_config().elect(false);
    }
    Some(())
}
