//! Model of `index_for` in `crates/store/replica/src/read_index.rs`: in a cluster of three, a follower asks its leader
//! for a read index and says whom it voted for last. The leader answers without asking the third member.
//!
//! The members are the first leader, the follower that reads, and a third one that may become the second leader. The
//! acknowledged writes are a number. Not here: rounds with heartbeats (read_index.rs), waiting until the index is
//! applied.

use models::{Model, check, check_finds};

const WRITES_MAX: u8 = 3;

/// A way in which the model deviates from the code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    None,
    /// The follower asks although it has voted for the third member.
    VoteNotTold,
    /// The leader answers although it has voted for the third member.
    VoterAnswers,
    /// A read that arrives after the question was sent is served by its answer.
    JoinsRunningRound,
    /// The leader answers before it has committed an entry of its own term.
    NoEntryOfItsOwn,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default)]
struct State {
    /// Number of acknowledged writes.
    acknowledged: u8,
    /// Writes that the first leader knows to be committed. When it is elected, it may not know of the last ones.
    known: u8,
    committed_its_own: bool,
    /// Votes for the third member.
    follower_voted: bool,
    leader_voted: bool,
    elected: bool,
    is_asked: bool,
    answer: Option<u8>,
    /// Writes acknowledged when the read arrived, and whether the question was sent after that.
    reader: Option<(u8, bool)>,
    read_too_little: bool,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    LeaderWrites,
    FollowerVotes,
    LeaderVotes,
    ThirdIsElected,
    ThirdWrites,
    ReaderComes,
    Asks,
    LeaderAnswers,
    AnswerArrives,
    Fails,
}

impl Model for Fault {
    type State = State;
    type Step = Step;

    /// A write of an earlier leader was acknowledged, and the first leader does not know that it is committed.
    fn initial(&self) -> State {
        State { acknowledged: 1, ..State::default() }
    }

    fn broken(&self, state: &State) -> Option<&'static str> {
        state.read_too_little.then_some("a read misses a write that was acknowledged before")
    }

    fn steps(&self, state: &State) -> Vec<(Step, State)> {
        let mut steps = Vec::new();
        let mut add = |step: Step, change: &dyn Fn(&mut State)| {
            let mut next = *state;
            change(&mut next);
            steps.push((step, next));
        };
        let may_write = state.acknowledged < WRITES_MAX;
        // The follower stores the entry. The third member may be a candidate.
        if may_write && !state.leader_voted && !state.follower_voted {
            add(Step::LeaderWrites, &|next| {
                next.acknowledged += 1;
                next.known = next.acknowledged;
                next.committed_its_own = true;
            });
        }
        if !state.follower_voted {
            add(Step::FollowerVotes, &|next| next.follower_voted = true);
        }
        if !state.leader_voted {
            add(Step::LeaderVotes, &|next| next.leader_voted = true);
        }
        if !state.elected && (state.follower_voted || state.leader_voted) {
            add(Step::ThirdIsElected, &|next| next.elected = true);
        }
        if may_write && state.elected {
            add(Step::ThirdWrites, &|next| next.acknowledged += 1);
        }
        if state.reader.is_none() {
            add(Step::ReaderComes, &|next| next.reader = Some((next.acknowledged, false)));
        }
        let tells = !state.follower_voted || *self == Fault::VoteNotTold;
        if state.reader.is_some() && !state.is_asked && state.answer.is_none() && tells {
            add(Step::Asks, &|next| {
                next.is_asked = true;
                next.reader = next.reader.map(|(must_show, _)| (must_show, true));
            });
        }
        let leads = !state.leader_voted || *self == Fault::VoterAnswers;
        if state.is_asked && leads && (state.committed_its_own || *self == Fault::NoEntryOfItsOwn) {
            add(Step::LeaderAnswers, &|next| {
                next.is_asked = false;
                next.answer = Some(next.known);
            });
        }
        if let Some(index) = state.answer {
            add(Step::AnswerArrives, &|next| {
                next.answer = None;
                if let Some((must_show, waited)) = next.reader
                    && (waited || *self == Fault::JoinsRunningRound)
                {
                    next.reader = None;
                    next.read_too_little |= index < must_show;
                }
            });
        }
        if state.reader.is_some() {
            // The reader gives up; the question or its answer may still be on the way.
            add(Step::Fails, &|next| next.reader = None);
        }
        steps
    }
}

#[test]
fn a_followers_read_shows_every_write_that_was_acknowledged_before_it() {
    check(&Fault::None, 1_000_000);
}

#[test]
fn each_part_of_the_rule_is_needed() {
    let faults = [Fault::VoteNotTold, Fault::VoterAnswers, Fault::JoinsRunningRound, Fault::NoEntryOfItsOwn];
    for fault in faults {
        check_finds(&fault, 1_000_000);
    }
}
