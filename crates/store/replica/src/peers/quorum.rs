//! A leader without a quorum steps down: it stops the heartbeats to the voters that still answer.
//!
//! A follower that gets heartbeats votes for nobody else, so it could keep a connected majority from electing. The
//! leader keeps its term and goes on calling the other voters. When one of them answers, all get heartbeats again. So a
//! quorum that returns needs no election, which it could not even hold if the returning member is in quarantine.
//!
//! Invariant: the voters that get no heartbeats are, with the leader, no majority.
//! Not here: what clients hear of it (../leadership.rs). openraft refuses writes by itself.

use std::time::Duration;

use tokio::time::Instant;

use crate::follower_commit::is_majority;
use crate::planted::{self, Bug};
use crate::raft_types::Membership;

#[derive(Default)]
pub(crate) struct QuorumCheck {
    /// The term in which this member leads, or has led.
    term: u64,
    state: State,
}

#[derive(Default)]
enum State {
    #[default]
    Leading,
    Doubting {
        since: Instant,
    },
    SteppedDown {
        released: Vec<u64>,
    },
}

/// How the leader treats a member.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Heartbeat {
    Send,
    /// Only if the member answers a question: heartbeats might reach it although its answers are lost.
    AskFirst,
    Withhold,
}

impl QuorumCheck {
    /// `answering` are the leader and the voters that have answered within the election timeout.
    pub(crate) fn update(
        &mut self,
        term: u64,
        membership: &Membership,
        answering: Vec<u64>,
        timeout: Duration,
    ) {
        let has_quorum = is_majority(membership, &answering) || planted::is(Bug::LeadsWithoutQuorum);
        if has_quorum || term != self.term {
            *self = QuorumCheck { term, state: State::Leading };
            return;
        }

        self.state = match &self.state {
            State::Doubting { since } if since.elapsed() < timeout => return,
            State::Doubting { .. } => {
                tracing::warn!(term, "stepping down until a quorum answers");
                State::SteppedDown { released: answering }
            }
            State::SteppedDown { released } if answering.iter().all(|id| released.contains(id)) => return,
            State::Leading | State::SteppedDown { .. } => State::Doubting { since: Instant::now() },
        };
    }

    pub(crate) fn heartbeat(&self, term: u64, member: u64) -> Heartbeat {
        match &self.state {
            State::SteppedDown { released } if term == self.term && released.contains(&member) => {
                Heartbeat::Withhold
            }
            State::SteppedDown { .. } if term == self.term => Heartbeat::AskFirst,
            _ => Heartbeat::Send,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Heartbeat::*;
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_minority_gets_no_heartbeats_until_another_voter_answers() {
        let membership = Membership::new_with_defaults(vec![(1..=5).collect()], []);
        let timeout = Duration::from_secs(1);
        let mut check = QuorumCheck::default();
        let steps = [
            (vec![1, 2, 3], [Send, Send]),
            (vec![1, 2], [Send, Send]),
            (vec![1, 2], [Withhold, AskFirst]),
            (vec![1], [Withhold, AskFirst]),
            (vec![1, 3], [Send, Send]),
            (vec![1, 3], [AskFirst, Withhold]),
        ];

        for (answering, expected) in steps {
            check.update(7, &membership, answering, timeout);
            assert_eq!([2, 3].map(|member| check.heartbeat(7, member)), expected);
            tokio::time::sleep(timeout).await;
        }
        assert_eq!(check.heartbeat(8, 3), Send, "elected again");
    }
}
