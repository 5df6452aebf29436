//! Raft's two timers: a leader sends heartbeats, and a follower that gets none campaigns.
//!
//! openraft's own timers are off. Its followers wait for the leader's lease and then for an election timeout, which
//! doubles the time without a leader, and its heartbeat timer also wakes the only member of a cluster.
//!
//! Where a round trip is longer than the random part of the timers, two followers would campaign at once and split the
//! votes. So pre-votes decide between them (peers/campaigns.rs).
//!
//! A vote takes two syncs, on the candidate and then on each voter, which can be several election timeouts in all. So
//! the timer starts when the vote is on disk, and runs longer after each term that has had no leader.
//!
//! Invariants: a member in quarantine does not campaign. The only member of a cluster has no timer while it leads.
//! Not here: the first election after a start (first_election.rs), stepping down (peers/quorum.rs).

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::cluster::Cluster;
use crate::log_store::LogStore;
use crate::metrics::Counters;
use crate::planted::{self, Bug};
use crate::raft::wait_until;
use crate::raft_types::ServerMetrics;
use crate::voting::Voting;

/// Election timeouts from a leader's last message to a campaign. The other followers refuse votes during the first.
const AFTER_LEADER: Range<f64> = 1.02..1.2;
/// Election timeouts from a campaign or a vote to the next campaign. The range is wide, to resolve split votes.
const AFTER_VOTE: Range<f64> = 0.6..1.4;
/// Added if a voter has a longer log, so that this voter campaigns first.
const BEHIND: f64 = 2.0;
/// Largest factor for `AFTER_VOTE`. It covers a voter that finishes one sync and then needs two for its vote.
const BACKOFF_MAX: u64 = 4;

/// From what the election timer has counted.
#[derive(PartialEq, Eq)]
enum Since {
    /// A leader's message or a vote.
    Renewal,
    /// Its last expiry, of which nothing came.
    Expiry,
}

pub(crate) async fn run(
    cluster: Arc<Cluster>,
    log: LogStore,
    voting: Arc<Voting>,
    counters: Arc<Counters>,
    shutdown: CancellationToken,
) {
    let timers = async { tokio::join!(heartbeats(&cluster, &counters), elections(&cluster, &log, &voting)) };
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
        check_quorum(cluster);
        cluster.raft.trigger().heartbeat().await.ok()?;
        let (sent, interval) = (Instant::now(), Duration::from_millis(cluster.config.heartbeat_interval_ms));
        sleep(interval).await;
        // Source: etcd server/etcdserver/raft.go `processMessages`.
        if sent.elapsed() > 2 * interval {
            counters.heartbeats_late.fetch_add(1, Ordering::Relaxed);
        }
    }
}

fn check_quorum(cluster: &Cluster) {
    let receiver = cluster.raft.metrics();
    let metrics = receiver.borrow_watched();
    let Some(acknowledged) = &metrics.heartbeat else { return };

    let timeout = cluster.election_timeout();
    let answers = |id: &u64| {
        let sent = acknowledged.get(id).copied().flatten();
        *id == cluster.me() || sent.is_some_and(|at| at.into_inner().elapsed() <= timeout)
    };
    let membership = metrics.membership_config.membership();
    let answering = membership.voter_ids().filter(answers).collect();
    cluster.peers.quorum.lock().update(metrics.current_term, membership, answering, timeout);
}

async fn elections(cluster: &Cluster, log: &LogStore, voting: &Voting) -> Option<()> {
    let campaigns = &cluster.peers.campaigns;
    loop {
        let since = election_timeout(cluster, log).await?;
        campaigns.saw_longer_log.store(false, Ordering::Relaxed);
        if voting.is_quarantined() {
            continue;
        }

        // Only in the first round do members give way to each other: the one that goes first may reach no majority.
        if since == Since::Renewal {
            if campaigns.supports_other(&cluster.config) {
                continue;
            }
            campaigns.begin_own();
        }

        // openraft ignores this on a leader and on a learner.
        cluster.raft.trigger().elect(cluster.config.pre_vote).await.ok()?;
    }
}

/// Resolves when neither a leader nor a candidate has renewed this member's vote for a random time.
async fn election_timeout(cluster: &Cluster, log: &LogStore) -> Option<Since> {
    let timeouts = |count: f64| cluster.election_timeout().mul_f64(count);
    let after_leader = rand::random_range(AFTER_LEADER);
    let after_vote = rand::random_range(AFTER_VOTE);
    let began = Instant::now();

    loop {
        end_of_leadership(cluster).await?;

        // openraft does not answer while it saves a vote.
        let state = cluster.raft.with_raft_state(|state| (*state.vote_ref(), state.vote_last_modified()));
        let (vote, renewed) = state.await.ok()?;
        let since_sync = log.last_vote_sync().map_or(Duration::MAX, |sync| sync.end.elapsed());
        let silent = renewed.map_or(Duration::MAX, |at| at.elapsed()).min(since_sync);

        // A pre-vote leaves the vote as it is, so the wait after one counts from the call.
        let since = if silent < began.elapsed() { Since::Renewal } else { Since::Expiry };
        let is_behind = cluster.peers.campaigns.saw_longer_log.load(Ordering::Relaxed);
        let behind = if is_behind { BEHIND } else { 0.0 };
        let limit = match since {
            Since::Renewal if vote.committed => after_leader,
            Since::Renewal => after_vote * backoff(log, vote.leader_id.term) + behind,
            Since::Expiry => after_vote + behind,
        };

        match timeouts(limit).checked_sub(silent.min(began.elapsed())) {
            Some(rest) if !rest.is_zero() => sleep(rest.min(timeouts(AFTER_VOTE.start))).await,
            _ => return Some(since),
        }
    }
}

/// The number of terms before this one that had no leader, within limits. Every leader writes an entry.
fn backoff(log: &LogStore, term: u64) -> f64 {
    if planted::is(Bug::VoteSyncIgnored) {
        return 1.0;
    }
    let last_led = log.last().map_or(0, |id| id.leader_id.term);
    term.saturating_sub(last_led).saturating_sub(1).clamp(1, BACKOFF_MAX) as f64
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
