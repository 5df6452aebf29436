//! `--force-new-cluster`: turns one member's data into a cluster with a single member, after the others were lost.
//!
//! A membership with this member alone is appended to its log. Then the member starts normally, elects itself as the
//! only voter, and so commits its whole log. etcd discards entries that this member did not know to be committed; here
//! they are kept, because an acknowledged entry may be in the log before the member learns that it is committed.
//! Cluster and member id stay, as in etcd, and a new lineage begins.
//!
//! The other members count as removed: this member refuses their calls, and a former member that is started on its old
//! directory stops for good when it hears this. Two of three members that have never reached this one are still a
//! majority of the old cluster; their directories do not tell them that it was replaced.
//!
//! Invariants:
//! - Nothing is written if another member follows a leader. A member that does not answer is asked again until a
//!   timeout; a refused connection counts as absence.
//! - The new entry has a term of its own, and the vote for that term is durable first. So no other leader ever has an
//!   entry with the same id.
//! - The flag acts once: it has no effect until the member has started without it (`flag_is_spent`).
//! - After a crash between any two steps, a second start with the flag finishes the work. A quarantined member gets its
//!   vote back in the last step.
//! - The other members are refused from the first call on, before the entry is applied (`removed_by_force`).
//!
//! Not here: the log and Raft (start.rs), what a removed member is told (peer_server.rs).

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use futures_util::future::join_all;
use openraft::storage::RaftLogStorage;
use tokio::time::Instant;

use crate::config::{Config, Member};
use crate::data_dir::{DataDir, Mark};
use crate::log_store::{LogStore, further};
use crate::peers::{DiscoverError, Discovered, discover};
use crate::raft_types::*;
use crate::recovered_log::RecoveredLog;
use crate::start_error::StartError;
use crate::state::State;
use crate::state_file::Position;

/// Timeout of one question to another member. If the member does not run, the connection is refused at once.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a member is asked again that neither answers nor refuses the connection. It may be unreachable, or its
/// machine very slow. By setting the flag, the operator states that it is lost.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// Members that run without a leader are asked again for so many election timeouts, because they may be about to elect
/// one.
const ELECTIONS_WAITED: u64 = 3;
const ASK_PAUSE: Duration = Duration::from_millis(100);
/// Distance to the next term: more elections than the other members can have had without this one.
const TERM_GAP: u64 = 1_000_000;

/// Remaining work of a start with the flag.
pub(crate) struct Forced {
    /// `None`: the cluster already consists of this member alone.
    step: Option<Step>,
    pub removed: Vec<FormerMember>,
}

/// A member that a recovery leaves behind.
#[doc(hidden)]
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct FormerMember {
    pub member: Member,
    pub state: FormerState,
}

#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FormerState {
    NotRunning,
    /// It may run, cut off from this member.
    Silent,
    Leaderless {
        last_index: u64,
    },
    /// Its address answers for a cluster with another id.
    OtherCluster,
}

struct Step {
    vote: Vote,
    entry: RaftEntry,
}

/// Whether the flag was left over from an earlier start.
pub(crate) fn flag_is_spent(data_dir: &DataDir, recovered: &RecoveredLog) -> Result<bool, StartError> {
    // Releases without lineages left no mark, only a gap in the terms.
    let has_gap = recovered.last().is_some_and(|last| last.leader_id.term >= TERM_GAP);
    let is_spent = data_dir.has(Mark::Forced)? || has_gap && data_dir.lineage()?.is_none();
    if is_spent {
        tracing::warn!(
            "ignoring force-new-cluster, which acts only at the first start that has it; remove it. For another \
             recovery, use the command recover"
        );
    }
    Ok(is_spent)
}

/// Reads the directory and asks the other members; writes nothing. A directory without entries is an error: there is no
/// data to save, and a member that lost everything must not vote.
pub(crate) async fn prepare(
    config: &Config,
    state: &State,
    recovered: &RecoveredLog,
) -> Result<Forced, StartError> {
    let me = config.identity.member_id;
    let position = state.position();
    let Some(last) = further(recovered.last(), position.applied) else {
        return Err(StartError::Config(
            "--force-new-cluster: the data directory holds nothing to make a cluster of".to_owned(),
        ));
    };
    let newest = recovered.newest_membership(&position);
    if is_alone(&newest, me) {
        tracing::info!("no member to remove: this member is the whole cluster already");
        return Ok(Forced { step: None, removed: Vec::new() });
    }

    let others = newest.nodes().filter(|(id, _)| **id != me).map(|(id, node)| {
        let published = state.read(|store, _| store.member_attributes(*id).map(|known| known.name.clone()));
        let name = published.unwrap_or_else(|| node.name.clone());
        Member { id: *id, name, peer_urls: node.peer_urls.clone(), ..Member::default() }
    });
    let removed = refuse_if_led(config, others.collect(), Some(config.identity.cluster_id)).await?;

    let known = newest.get_node(&me).cloned();
    let new =
        || Node { name: config.name.clone(), peer_urls: config.advertise_peer_urls.clone(), joining: false };
    let node = Node { joining: false, ..known.unwrap_or_else(new) };
    let membership = Membership::new(vec![BTreeSet::from([me])], BTreeMap::from([(me, node)]))
        .map_err(|error| StartError::Config(format!("--force-new-cluster: {error}")))?;
    let term = recovered.vote.map_or(0, |vote| vote.leader_id.term).max(last.leader_id.term);
    let term = term.saturating_add(TERM_GAP);
    let payload = EntryPayload::Membership(membership);
    let entry = RaftEntry { log_id: log_id(term, last.index + 1), payload };
    Ok(Forced { step: Some(Step { vote: Vote::new(term, me), entry }), removed })
}

impl Forced {
    pub(crate) fn removes_members(&self) -> bool {
        self.step.is_some()
    }

    pub(crate) async fn write(self, log: &LogStore) -> std::io::Result<()> {
        let Some(Step { vote, entry }) = self.step else { return Ok(()) };
        let removed: Vec<String> = self
            .removed
            .iter()
            .map(|former| format!("{:x} ({:?})", former.member.id, former.state))
            .collect();
        tracing::warn!(
            removed = removed.join(","),
            last_index = entry.log_id.index - 1,
            "forcing a new cluster of this member alone: writes that only the other members have are lost. Stop \
             those members, and do not start them with their data again"
        );

        log.clone().save_vote(&vote).await?;
        log.bootstrap(entry).await
    }
}

/// The last step: entries that are missing from the log are given up.
pub(crate) fn end_quarantine(data_dir: &DataDir) -> Result<(), StartError> {
    data_dir.clear_quarantine().map_err(|source| StartError::Io { path: PathBuf::from("quarantine"), source })
}

/// Fails if one of `others` follows a leader other than this member. With a `cluster_id`, members of other clusters
/// count only if those have a member at this one's address, as after a restore.
pub(crate) async fn refuse_if_led(
    config: &Config,
    others: Vec<Member>,
    cluster_id: Option<u64>,
) -> Result<Vec<FormerMember>, StartError> {
    let began = Instant::now();
    let elections = Duration::from_millis(config.election_timeout_ms.saturating_mul(ELECTIONS_WAITED));
    loop {
        let answers = join_all(others.iter().map(|member| ask(config, member, cluster_id))).await;
        let former: Vec<FormerMember> = answers.into_iter().collect::<Result<_, _>>()?;

        let is_settled = former.iter().all(|former| match former.state {
            FormerState::NotRunning | FormerState::OtherCluster => true,
            FormerState::Silent => began.elapsed() >= SILENCE_MAX,
            FormerState::Leaderless { .. } => began.elapsed() >= elections,
        });
        if is_settled {
            return Ok(former);
        }
        tokio::time::sleep(ASK_PAUSE).await;
    }
}

async fn ask(config: &Config, member: &Member, cluster_id: Option<u64>) -> Result<FormerMember, StartError> {
    let network = &config.surroundings.network;
    let lists_own_address = |found: &Discovered| {
        let mut urls = found.members.iter().flat_map(|member| &member.peer_urls);
        found.leader.is_some() && urls.any(|url| config.advertise_peer_urls.contains(url))
    };
    let state = match discover(network, &member.peer_urls, config.peer_tls.as_ref(), ANSWER_TIMEOUT).await {
        Ok(found) if cluster_id.is_none_or(|id| id == found.cluster_id) || lists_own_address(&found) => {
            // The other member may still name this one, which led before it stopped.
            if let Some(leader) = found.leader.filter(|leader| *leader != config.identity.member_id) {
                let url = member.peer_urls.join(",");
                return Err(StartError::StillLed {
                    name: member.name.clone(),
                    member: found.member_id,
                    url,
                    leader,
                });
            }
            FormerState::Leaderless { last_index: found.last_index }
        }
        Err(DiscoverError::NoAnswer { silent: true, .. }) => FormerState::Silent,
        Ok(_) => FormerState::OtherCluster,
        Err(DiscoverError::NoAnswer { .. } | DiscoverError::Link(_)) => FormerState::NotRunning,
    };
    Ok(FormerMember { member: member.clone(), state })
}

fn is_alone(membership: &Membership, me: u64) -> bool {
    membership.nodes().all(|(id, _)| *id == me) && membership.voter_ids().any(|id| id == me)
}

/// Members that count as removed before the log is applied: all others, if this member is the only one left. This
/// membership is committed by this member's vote alone, so it already holds before the commit.
pub(crate) fn removed_by_force(
    me: u64,
    forced: Option<&Forced>,
    recovered: &RecoveredLog,
    position: &Position,
) -> BTreeSet<u64> {
    let forced = forced.is_some_and(Forced::removes_members);
    if !forced && !is_alone(&recovered.newest_membership(position), me) {
        return BTreeSet::new();
    }
    let all = recovered.memberships.iter().chain([position.membership.membership()]);
    all.flat_map(|membership| membership.nodes()).map(|(id, _)| *id).filter(|id| *id != me).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME: u64 = 1;

    fn membership(ids: &[u64]) -> Membership {
        let nodes: BTreeMap<u64, Node> = ids.iter().map(|id| (*id, Node::default())).collect();
        Membership::new(vec![ids.iter().copied().collect()], nodes).unwrap()
    }

    fn recovered(memberships: &[&[u64]]) -> RecoveredLog {
        RecoveredLog {
            terms: wal::Terms::default(),
            vote: None,
            committed: None,
            purged: None,
            damage: wal::Damage::None,
            memberships: memberships.iter().map(|ids| membership(ids)).collect(),
            cut_from: None,
        }
    }

    fn left(applied: &[u64], logged: &[&[u64]]) -> Vec<u64> {
        let position = Position {
            applied: Some(log_id(3, 4)),
            membership: StoredMembership::new(Some(log_id(0, 0)), membership(applied)),
            removed: Vec::new(),
        };
        removed_by_force(ME, None, &recovered(logged), &position).into_iter().collect()
    }

    #[test]
    fn all_who_ever_were_members_are_refused_before_the_forced_entry_is_applied() {
        assert_eq!(left(&[1, 2, 3], &[&[1, 2, 3, 4], &[1]]), [2, 3, 4]);
        assert_eq!(left(&[1], &[]), [], "applied already: the position knows the removed");
        assert_eq!(left(&[1, 2], &[&[1, 2, 3]]), [], "others are members still");
        assert_eq!(left(&[1, 2], &[&[1], &[1, 5]]), [], "a new member came since");
    }
}
