//! Repeatedly asks the other members until enough of them have answered.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

use crate::config::Config;
use crate::peers::{Discovered, UnidentifiedPeer};

const ASK_PAUSE_MIN: Duration = Duration::from_millis(15);
const ASK_PAUSE_MAX: Duration = Duration::from_millis(500);
/// Far above the number of members of a cluster.
const ASKED_MAX: usize = 64;
/// Interval of log lines about missing answers.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The members to ask. They are identified by URL, because the ids derived from flags may be outdated.
pub(super) struct PeerSurvey<'a> {
    config: &'a Config,
    question: &'static str,
    asked: BTreeMap<Vec<String>, (String, UnidentifiedPeer)>,
    missing: Vec<String>,
    backoff: Backoff,
}

impl<'a> PeerSurvey<'a> {
    pub(super) fn new(config: &'a Config, question: &'static str) -> PeerSurvey<'a> {
        PeerSurvey { config, question, asked: BTreeMap::new(), missing: Vec::new(), backoff: Backoff::new() }
    }

    pub(super) fn add(&mut self, name: &str, peer_urls: &[String]) {
        let config = self.config;
        let itself = config.initial_members.iter().find(|member| member.id == self.config.identity.member_id);
        let is_me = |url: &String| {
            config.advertise_peer_urls.contains(url)
                || itself.is_some_and(|member| member.peer_urls.contains(url))
        };
        let mut peer_urls = peer_urls.to_vec();
        peer_urls.sort();
        let is_full = self.asked.len() >= ASKED_MAX;
        if is_full || peer_urls.iter().any(is_me) || self.asked.contains_key(&peer_urls) {
            return;
        }
        let (network, tls) = (&config.surroundings.network, config.peer_tls.as_ref());
        match UnidentifiedPeer::new(network, &peer_urls, tls, config.answer_timeout()) {
            Ok(peer) => _ = self.asked.insert(peer_urls, (name.to_owned(), peer)),
            Err(error) => tracing::warn!(%error, name, "cannot query a member: invalid peer URLs"),
        }
    }

    /// Answers from members of this cluster, by the ids that they report.
    pub(super) async fn ask(&mut self) -> BTreeMap<u64, Discovered> {
        let identity = self.config.identity;
        let asked = self.asked.iter().map(async |(urls, (name, peer))| {
            let answer = peer.ask().await;
            let answer = answer.filter(|peer| peer.cluster_id == identity.cluster_id);
            answer.ok_or_else(|| format!("{name} ({})", urls.join(",")))
        });
        let (mut answers, mut missing) = (BTreeMap::new(), Vec::new());
        for answer in join_all(asked).await {
            match answer {
                Ok(found) if found.member_id == identity.member_id => {}
                Ok(found) => _ = answers.insert(found.member_id, found),
                Err(name) => missing.push(name),
            }
        }
        self.missing = missing;
        answers
    }

    pub(super) async fn pause(&mut self) {
        if self.backoff.pause().await {
            tracing::warn!(
                waiting_for = self.question,
                no_answer_from = self.missing.join(" "),
                "not voting: waiting for answers from more members"
            );
        }
    }
}

/// Increasing pauses, with a log line at an interval.
pub(super) struct Backoff {
    began: Instant,
    logged: Instant,
}

impl Backoff {
    pub(super) fn new() -> Backoff {
        let now = Instant::now();
        Backoff { began: now, logged: now }
    }

    /// Returns `true` if it is time to log which answers are missing.
    pub(super) async fn pause(&mut self) -> bool {
        tokio::time::sleep((self.began.elapsed() / 8).clamp(ASK_PAUSE_MIN, ASK_PAUSE_MAX)).await;
        let due = self.logged.elapsed() >= LOG_INTERVAL;
        if due {
            self.logged = Instant::now();
        }
        due
    }
}

/// The highest term that others know, as soon as each possible majority includes a member that answered.
pub(super) async fn terms_of_others(config: &Config) -> u64 {
    let mut survey =
        PeerSurvey::new(config, "the terms in which this member may have voted before it lost its data");
    for member in &config.initial_members {
        survey.add(&member.name, &member.peer_urls);
    }
    loop {
        let answers = survey.ask().await;
        if let Some(term) = highest_term(config.identity.member_id, &answers) {
            return term;
        }
        // The flags may describe an earlier state of the cluster.
        for member in answers.values().flat_map(|peer| &peer.members) {
            survey.add(&member.name, &member.peer_urls);
        }
        survey.pause().await;
    }
}

/// `None`: too few members know a term. With an odd number of voters, more than half of the others must have answered;
/// then each majority that this member was part of includes one of them. With an even number it is one more, so that
/// this also holds if the newest membership change, one voter more or less, has not reached all of them.
fn highest_term(me: u64, answers: &BTreeMap<u64, Discovered>) -> Option<u64> {
    let newest = answers.values().max_by_key(|peer| peer.last_index)?;
    let others = newest.members.iter().filter(|member| !member.is_learner && member.id != me);
    let others: Vec<u64> = others.map(|member| member.id).collect();
    let needed = others.len().min(others.len().div_ceil(2) + 1);
    let terms: Vec<u64> = others.iter().filter_map(|id| answers.get(id)?.term).collect();
    if terms.len() < needed { None } else { terms.into_iter().max() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::VotingStatus;
    use crate::config::Member;

    #[test]
    fn the_terms_of_so_many_others_are_needed_that_each_majority_has_one_of_them() {
        let members = |ids: &[u64]| {
            let member = |id: &u64| Member { id: *id, is_learner: *id > 100, ..Member::default() };
            ids.iter().map(member).collect::<Vec<_>>()
        };
        let highest = |ids: &[u64], answers: &[(u64, u64, Option<u64>)]| {
            let answers = answers.iter().map(|(id, last_index, term)| {
                let answers = Discovered {
                    cluster_id: 7,
                    members: members(ids),
                    leader: None,
                    member_id: *id,
                    term: *term,
                    last_index: *last_index,
                    voting_status: VotingStatus::Votes,
                    log_version: 1,
                };
                (*id, answers)
            });
            highest_term(1, &answers.collect())
        };
        assert_eq!(highest(&[1, 2, 3], &[]), None);
        assert_eq!(
            highest(&[1, 2, 3], &[(2, 9, Some(4))]),
            None,
            "3 may have won a later term with this member's vote"
        );
        assert_eq!(highest(&[1, 2, 3], &[(2, 9, Some(4)), (3, 5, Some(6))]), Some(6));
        assert_eq!(highest(&[1, 2, 3], &[(2, 9, Some(4)), (3, 5, None)]), None, "3 forgot, too");
        assert_eq!(highest(&[1, 2], &[(2, 9, Some(4))]), Some(4));
        let five = [1, 2, 3, 4, 5, 101];
        assert_eq!(
            highest(&five, &[(2, 9, Some(4)), (3, 9, Some(4)), (101, 9, Some(9))]),
            None,
            "learners do not vote"
        );
        assert_eq!(highest(&five, &[(2, 9, Some(4)), (3, 9, Some(4)), (5, 0, Some(5))]), Some(5));
        assert_eq!(
            highest(&[1, 2, 3, 4], &[(2, 9, Some(4)), (4, 9, Some(4))]),
            None,
            "3 may lead the three that were members before 4, with this member's vote"
        );
    }
}
