//! Decides from the answers of other members whether an empty directory was always empty.

use std::time::Duration;

use futures_util::future::join_all;

use super::survey::PeerSurvey;
use crate::codec::VotingStatus;
use crate::config::{Config, Member};
use crate::peers::{Discovered, discover};
use crate::storage::Storage;

/// How long a new member asks others before it opens its port. A refused connection returns at once, so this only
/// delays the start if a member is slow or its machine unreachable.
const DISCOVER_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FirstStart {
    /// A majority of the new cluster has no data yet. Contains the highest term that one of them has seen.
    New {
        term: u64,
    },
    /// A member has more than the first entry.
    HasHistory,
    Unknown,
}

/// Another member's last index, whether it votes, and its term.
type PeerState = (u64, VotingStatus, Option<u64>);

fn classify(voters: usize, others: &[PeerState]) -> FirstStart {
    if others
        .iter()
        .any(|(last_index, voting_status, _)| *last_index > 0 || *voting_status == VotingStatus::Quarantined)
    {
        return FirstStart::HasHistory;
    }
    let term = others.iter().filter_map(|(.., term)| *term).max().unwrap_or(0);
    if others.len() + 1 > voters / 2 { FirstStart::New { term } } else { FirstStart::Unknown }
}

/// Evaluates the other members' answers before this member opens its port. If a term was seen, Raft must run before the
/// case can be decided.
pub(crate) async fn first_start(config: &Config) -> FirstStart {
    let answers = ask_members(config, voters(&config.initial_members)).await;
    let others: Vec<PeerState> = answers.iter().map(peer_state).collect();
    match classify(voters(&config.initial_members).count(), &others) {
        FirstStart::New { term: 1.. } => FirstStart::Unknown,
        other => other,
    }
}

fn peer_state(found: &Discovered) -> PeerState {
    (found.last_index, found.voting_status, found.term)
}

/// The answers of all running `members`, except this one and members of other clusters.
pub(crate) async fn ask_members<'a>(
    config: &Config,
    members: impl Iterator<Item = &'a Member>,
) -> Vec<Discovered> {
    let (identity, network) = (config.identity, &config.surroundings.network);
    let others = members.filter(|member| member.id != identity.member_id);
    let asked =
        others.map(|member| discover(network, &member.peer_urls, config.peer_tls.as_ref(), DISCOVER_TIMEOUT));
    let answers = join_all(asked).await.into_iter().flatten();
    answers.filter(|found| found.cluster_id == identity.cluster_id).collect()
}

fn voters(members: &[Member]) -> impl Iterator<Item = &Member> {
    members.iter().filter(|member| !member.is_learner)
}

/// Whether a running cluster already has this member's URLs: then it ran before and its data directory was lost. Also
/// true if no member answers, because a joining member was added through a running one a moment ago.
pub(crate) fn was_started_before(config: &Config, answers: &[Discovered]) -> bool {
    let has_published =
        |member: &Member| member.id == config.identity.member_id && !member.client_urls.is_empty();
    answers.iter().all(|found| found.members.is_empty())
        || answers.iter().any(|found| found.members.iter().any(has_published))
}

/// Waits for a decision. Returns the highest term that the others have seen, or `None` if a member has a history.
pub(super) async fn new_cluster_since(config: &Config, storage: &Storage) -> Option<u64> {
    let members = &config.initial_members;
    let voters: Vec<&Member> = voters(members).collect();
    let mut survey =
        PeerSurvey::new(config, "whether the cluster is new, or this member's directory was emptied");
    for member in &voters {
        survey.add(&member.name, &member.peer_urls);
    }
    loop {
        if storage.last_index() > 0 {
            return None;
        }
        let others: Vec<PeerState> = survey.ask().await.values().map(peer_state).collect();
        match classify(voters.len(), &others) {
            FirstStart::New { term } => return Some(term),
            FirstStart::HasHistory => return None,
            FirstStart::Unknown => survey.pause().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_majority_without_a_history_makes_a_new_cluster() {
        use FirstStart::{HasHistory, New, Unknown};
        let new = (0, VotingStatus::FirstStart, None);
        let none_seen = New { term: 0 };
        for (voters, others, expected) in [
            (1, vec![], none_seen),
            (3, vec![], Unknown),
            (3, vec![new], none_seen),
            (3, vec![(0, VotingStatus::Votes, Some(0))], none_seen),
            (3, vec![(0, VotingStatus::Votes, Some(2)), new], New { term: 2 }),
            (3, vec![new, (1, VotingStatus::Votes, Some(1))], HasHistory),
            (3, vec![(0, VotingStatus::Quarantined, None)], HasHistory),
            (5, vec![new], Unknown),
            (5, vec![new, new], none_seen),
            (4, vec![new], Unknown),
            (4, vec![new, new], none_seen),
        ] {
            assert_eq!(classify(voters, &others), expected, "{voters} voters, {others:?}");
        }
    }
}
