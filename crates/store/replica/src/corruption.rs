//! Members compare their data: at start, at an interval, and after each compaction.
//!
//! They compare checksums at one revision and one compact revision. By default each member checks itself
//! (corruption/self_check.rs). With etcd's flags the leader asks, and members that differ from a majority get the alarm
//! CORRUPT; without a majority the alarm names member 0, as in etcd's check after compactions.
//! With this alarm no member accepts writes.
//! Invariant: a comparison that could not be made is a warning and a metric, never a success.
//! Not here: the checksum (mvcc), checksums of single records (scrub.rs).

mod self_check;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use mvcc::{AlarmAction, AlarmCommand, AlarmKind, AlarmMember, Caller, Command, HashKv, RangeError};
use tokio_util::sync::CancellationToken;

use crate::cluster::Cluster;
use crate::codec::{Answer, Question};
use crate::metrics::Counters;
use crate::peers::{AskError, Peers};
use crate::planted::{self, Bug};
use crate::proposer::Proposer;
use crate::raft_types::Node;
use crate::read_index::{ReadError, ReadIndex};
use crate::start_error::Inconsistent;
use crate::state::State;
pub use self_check::Comparison;
pub(crate) use self_check::compare_with_others;

/// Pause between two attempts to raise the alarm for damage.
const ALARM_RETRY_PAUSE: Duration = Duration::from_secs(1);
/// A large state takes seconds to read.
const HASH_TIMEOUT: Duration = Duration::from_secs(120);

/// Another member's answer about the requested revision.
struct PeerHash {
    member: u64,
    answer: Result<RevisionHash, PeerHashError>,
}

#[derive(Debug, thiserror::Error)]
enum PeerHashError {
    #[error(transparent)]
    Ask(#[from] AskError),
    /// The peer's own words, such as that the revision is compacted.
    #[error("{0}")]
    Refused(String),
    #[error("unexpected answer {0:?}")]
    Unexpected(Box<Answer>),
}

#[derive(Clone, Copy)]
struct RevisionHash {
    hash: u32,
    compact_revision: i64,
    /// The member's current revision.
    revision: i64,
}

/// Result of a comparison.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    /// All members have the same data.
    Equal,
    /// The members that could be compared have the same data.
    Incomplete,
    /// These members differ from a majority; 0 if there is no majority.
    Differ(Vec<u64>),
}

async fn ask(peers: &Peers, member: u64, node: &Node, revision: i64) -> Result<RevisionHash, PeerHashError> {
    // First with a short timeout: a member that is starting accepts connections but does not answer.
    peers.ask(member, node, &Question::WhoAreYou, peers.first_answer_timeout()).await?;
    match peers.ask(member, node, &Question::HashKv { revision }, HASH_TIMEOUT).await? {
        Answer::HashKv { hash, compact_revision, revision } => {
            Ok(RevisionHash { hash, compact_revision, revision })
        }
        Answer::NoHash { reason } => Err(PeerHashError::Refused(reason)),
        other => Err(PeerHashError::Unexpected(Box::new(other))),
    }
}

/// Asks all other members concurrently.
async fn ask_others(me: u64, state: &State, peers: &Peers, revision: i64) -> Vec<PeerHash> {
    let nodes: Vec<(u64, Node)> = state.with_core(|core| {
        let others = core.position.membership.nodes().filter(|(id, _)| **id != me);
        others.map(|(id, node)| (*id, node.clone())).collect()
    });
    join_all(nodes.iter().map(async |(member, node)| {
        let answer = ask(peers, *member, node, revision).await;
        PeerHash { member: *member, answer }
    }))
    .await
}

/// `current` is a revision and a compact revision that no correct member has passed.
fn compare_hashes(me: u64, own: HashKv, others: &[PeerHash], current: Option<(i64, i64)>) -> Verdict {
    let mut by_hash: BTreeMap<u32, Vec<u64>> = BTreeMap::from([(own.hash, vec![me])]);
    let mut ahead = Vec::new();
    let mut compared = 0;
    for PeerHash { member, answer } in others {
        let skipped = match answer {
            Ok(peer) if current.is_some_and(|now| peer.revision > now.0 || peer.compact_revision > now.1) => {
                tracing::warn!(
                    peer = format!("{member:x}"),
                    revision = peer.revision,
                    compact_revision = peer.compact_revision,
                    "revision from follower must be less than or equal to leader's"
                );
                ahead.push(*member);
                continue;
            }
            Ok(peer) if peer.compact_revision == own.compact_revision => {
                by_hash.entry(peer.hash).or_default().push(*member);
                compared += 1;
                continue;
            }
            Ok(peer) => format!(
                "it is compacted to {}, this member to {}",
                peer.compact_revision, own.compact_revision
            ),
            Err(error) => error.to_string(),
        };
        tracing::info!(peer = format!("{member:x}"), reason = skipped, "skipped peer's hash");
    }
    if by_hash.len() == 1 && ahead.is_empty() {
        let is_whole = compared == others.len() || planted::is(Bug::NotComparedIsEqual);
        return if is_whole { Verdict::Equal } else { Verdict::Incomplete };
    }
    let members = others.len() + 1;
    let quorum = members / 2 + 1;
    let Some(right) = by_hash.iter().find(|(_, members)| members.len() >= quorum).map(|(hash, _)| *hash)
    else {
        // A member that is ahead of a confirmed leader is wrong, whatever the others answer.
        return Verdict::Differ(if by_hash.len() == 1 { ahead } else { vec![0] });
    };
    by_hash.remove(&right);
    let mut wrong: Vec<u64> = by_hash.into_values().flatten().chain(ahead).collect();
    wrong.sort_unstable();
    Verdict::Differ(wrong)
}

fn count(counters: &Counters, verdict: &Verdict) {
    let checks = &counters.corruption_checks;
    let counter: &AtomicU64 = match verdict {
        Verdict::Equal => &checks.passed,
        Verdict::Incomplete => &checks.incomplete,
        Verdict::Differ(_) => &checks.failed,
    };
    counter.fetch_add(1, Ordering::Relaxed);
}

/// Runs before the member serves. Members that do not answer do not prevent the start.
pub(crate) async fn initial(
    me: u64,
    state: &State,
    peers: &Peers,
    counters: &Counters,
) -> Result<(), Inconsistent> {
    if state.position().applied.is_none() {
        return Ok(());
    }
    tracing::info!("starting initial corruption check");
    let own = match state.hash_kv(0).await {
        Ok(own) => own,
        Err(error) => {
            tracing::error!(%error, "initial corruption check cannot read this member's own state");
            counters.corruption_checks.failed.fetch_add(1, Ordering::Relaxed);
            return Err(Inconsistent { member: me });
        }
    };
    let others = ask_others(me, state, peers, own.hash_revision).await;
    let verdict = compare_hashes(me, own, &others, None);
    count(counters, &verdict);
    match verdict {
        Verdict::Equal => tracing::info!("initial corruption checking passed; no corruption"),
        Verdict::Incomplete => {
            tracing::warn!("initial corruption check is incomplete: failed to get the hash of some members");
        }
        Verdict::Differ(members) => {
            tracing::error!(members = names(&members), "found different hash values from remote peer");
            if members.contains(&me) || members == [0] {
                return Err(Inconsistent { member: me });
            }
        }
    }
    Ok(())
}

/// Compares the data of the members while this one runs, and raises the alarm.
#[derive(Clone)]
pub(crate) struct CorruptionChecker {
    pub cluster: Arc<Cluster>,
    pub state: Arc<State>,
    pub read_index: ReadIndex,
    pub proposer: Arc<Proposer>,
    pub counters: Arc<Counters>,
}

/// Why this member could not begin or finish a comparison.
#[derive(Debug, thiserror::Error)]
enum CompareError {
    #[error(transparent)]
    OwnHash(#[from] RangeError),
    #[error(transparent)]
    NotConfirmed(#[from] ReadError),
}

impl CorruptionChecker {
    /// The leader's periodic comparisons.
    pub(crate) async fn run(self, shutdown: CancellationToken) {
        let (all, compacted) =
            (self.cluster.config.corrupt_check_interval, self.cluster.config.compact_hash_check_interval);
        tokio::select! {
            () = shutdown.cancelled() => {}
            () = async { tokio::join!(self.compare_all(all), self.compare_compacted(compacted)); } => {}
        }
    }

    /// Raises the alarm for this member each time that more damage is found.
    pub(crate) async fn report_damage(self, shutdown: CancellationToken) {
        let mut found = self.state.damage.subscribe();
        let work = async {
            let mut reported = 0;
            while found.wait_for(|found| *found > reported).await.is_ok() {
                let now = self.state.damage.found();
                while !self.raise_alarm(self.cluster.me()).await {
                    tokio::time::sleep(ALARM_RETRY_PAUSE).await;
                }
                reported = now;
            }
        };
        tokio::select! {
            () = work => {}
            () = shutdown.cancelled() => {}
        }
    }

    async fn compare_all(&self, interval: Option<Duration>) {
        let Some(interval) = interval else { return };
        loop {
            tokio::time::sleep(interval).await;
            if self.cluster.leads()
                && let Err(error) = self.compare(0, true).await
            {
                tracing::warn!(error = error.to_string(), "failed to check hash KV");
                self.counters.corruption_checks.incomplete.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    async fn compare_compacted(&self, interval: Option<Duration>) {
        let Some(interval) = interval else { return };
        let mut done = 0;
        loop {
            tokio::time::sleep(interval).await;
            let revision = self.state.read(|store, _| store.compact_revision());
            if !self.cluster.leads() || revision <= done {
                continue;
            }
            match self.compare(revision, false).await {
                Ok(Verdict::Equal | Verdict::Differ(_)) => done = revision,
                // The next round tries again.
                Ok(Verdict::Incomplete) => {}
                Err(error) => {
                    tracing::warn!(
                        error = error.to_string(),
                        revision,
                        "failed to check hash KV after compaction"
                    );
                    self.counters.corruption_checks.incomplete.fetch_add(1, Ordering::Relaxed);
                }
            }
        }
    }

    /// Makes one comparison and raises the alarm if members differ.
    async fn compare(&self, revision: i64, bounded: bool) -> Result<Verdict, CompareError> {
        let me = self.cluster.me();
        let own = self.state.hash_kv(revision).await?;
        let others = ask_others(me, &self.state, &self.cluster.peers, own.hash_revision).await;
        // Only a confirmed leader knows the newest revision that the others can have.
        self.read_index.index(true, self.cluster.config.request_timeout).await?;
        let current = self.state.read(|store, _| (store.revision(), store.compact_revision()));
        let verdict = compare_hashes(me, own, &others, bounded.then_some(current));
        count(&self.counters, &verdict);
        let (revision, compact_revision) = (own.hash_revision, own.compact_revision);
        match &verdict {
            Verdict::Equal => {
                tracing::info!(
                    revision,
                    compact_revision,
                    peers = others.len(),
                    "successfully checked hash on whole cluster"
                );
            }
            Verdict::Incomplete => {
                tracing::warn!(
                    revision,
                    compact_revision,
                    "was not able to check all peers: their data is unverified"
                );
            }
            Verdict::Differ(members) => {
                tracing::error!(
                    revision,
                    compact_revision,
                    members = names(members),
                    "members hold different data"
                );
                for member in members {
                    self.raise_alarm(*member).await;
                }
            }
        }
        Ok(verdict)
    }

    /// Raises the alarm that stops all writes of the cluster until an operator has repaired the member. Returns `false`
    /// if the alarm was not committed.
    async fn raise_alarm(&self, member: u64) -> bool {
        let kind = AlarmKind::Corrupt;
        if self.state.read(|store, _| store.alarms().contains(&AlarmMember { member, kind })) {
            return true;
        }
        tracing::error!(member = format!("{member:x}"), "raising alarm CORRUPT");
        let alarm = AlarmCommand { action: AlarmAction::Activate, member, kind: Some(kind) };
        let proposed = self.proposer.propose(Caller::System, Command::Alarm(alarm)).await;
        if let Err(error) = &proposed {
            tracing::error!(%error, "failed to raise the alarm CORRUPT");
        }
        proposed.is_ok()
    }
}

fn names(members: &[u64]) -> String {
    members.iter().map(|id| format!("{id:x}")).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn own(hash: u32) -> HashKv {
        HashKv { hash, compact_revision: 3, hash_revision: 9 }
    }

    fn peer(member: u64, hash: u32) -> PeerHash {
        PeerHash { member, answer: Ok(RevisionHash { hash, compact_revision: 3, revision: 9 }) }
    }

    fn silent(member: u64) -> PeerHash {
        PeerHash { member, answer: Err(AskError::TimedOut.into()) }
    }

    #[test]
    fn a_minority_is_named_and_without_a_majority_nobody() {
        let rows: [(u32, Vec<PeerHash>, Verdict); 8] = [
            (5, vec![peer(2, 5), peer(3, 5)], Verdict::Equal),
            (5, vec![], Verdict::Equal),
            (5, vec![peer(2, 5), silent(3)], Verdict::Incomplete),
            (5, vec![silent(2), silent(3)], Verdict::Incomplete),
            (5, vec![peer(2, 5), peer(3, 6)], Verdict::Differ(vec![3])),
            // The leader itself.
            (6, vec![peer(2, 5), peer(3, 5)], Verdict::Differ(vec![1])),
            (5, vec![peer(2, 6), silent(3)], Verdict::Differ(vec![0])),
            (4, vec![peer(2, 5), peer(3, 6)], Verdict::Differ(vec![0])),
        ];
        for (number, (hash, others, verdict)) in rows.into_iter().enumerate() {
            assert_eq!(compare_hashes(1, own(hash), &others, Some((9, 3))), verdict, "row {number}");
        }
    }

    #[test]
    fn members_that_are_compacted_differently_are_not_compared() {
        let other =
            PeerHash { member: 2, answer: Ok(RevisionHash { hash: 6, compact_revision: 2, revision: 9 }) };
        assert_eq!(compare_hashes(1, own(5), &[other], Some((9, 3))), Verdict::Incomplete);
    }

    #[test]
    fn a_member_ahead_of_the_leader_is_wrong() {
        let other =
            PeerHash { member: 2, answer: Ok(RevisionHash { hash: 5, compact_revision: 3, revision: 10 }) };
        assert_eq!(compare_hashes(1, own(5), &[other], Some((9, 3))), Verdict::Differ(vec![2]));
    }
}
