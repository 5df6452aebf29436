//! Model of the rules in `crates/store/replica/src/read_index.rs`: a linearizable read shows every write that was
//! acknowledged before the read began, even if messages are late.
//!
//! The model has a leader, which may be deposed without knowing it, and its successor. The acknowledged writes are a
//! number. In a round, the leader asks a majority whether they still follow it; their answers may arrive at any later
//! time. Not here: elections, and waiting until the index is applied.

use models::{Model, check, check_finds};

const WRITES_MAX: u8 = 3;
const ROUNDS_MAX: u8 = 3;

/// A way in which the model deviates from the code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    None,
    /// Z13: the leader does not ask a majority.
    NoQuorum,
    /// An answer to an earlier round confirms the current one.
    LateAnswersCount,
    /// A read that arrives during a round is confirmed by that round.
    JoinsRunningRound,
    /// A new leader assumes that it knows all committed entries before it has committed one of its own.
    NoEntryOfItsOwn,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default)]
struct State {
    /// Number of acknowledged writes.
    acknowledged: u8,
    /// Writes that the first leader knows of.
    known: u8,
    deposed: bool,
    /// Writes that the second leader knows of, once there is one.
    second_knows: u8,
    second_committed_its_own: bool,
    rounds: u8,
    /// Read index of the current round.
    round: Option<u8>,
    /// For each round: whether a question and an answer are in flight.
    asked: [bool; ROUNDS_MAX as usize],
    answers: [bool; ROUNDS_MAX as usize],
    /// Writes acknowledged when the read arrived, and whether the round began after that.
    reader: Option<(u8, bool)>,
    read_too_little: bool,
}

#[derive(Clone, Copy, Debug)]
#[allow(dead_code, reason = "the fields are shown in the report of a violation")]
enum Step {
    Writes,
    IsDeposed { successor_knows: u8 },
    SuccessorWrites,
    ReaderComes,
    ReaderGivesUp,
    RoundBegins,
    MajorityAnswers(usize),
    AnswerArrives(usize),
    RoundFails,
    SuccessorReads,
}

impl State {
    fn read(&mut self, index: u8, must_show: u8) {
        self.read_too_little |= index < must_show;
    }

    fn answer(&mut self, fault: Fault) {
        let Some(index) = self.round.take() else { return };
        match self.reader {
            Some((must_show, waited)) if waited || fault == Fault::JoinsRunningRound => {
                self.reader = None;
                self.read(index, must_show);
            }
            _ => {}
        }
    }
}

impl Model for Fault {
    type State = State;
    type Step = Step;

    fn initial(&self) -> State {
        State::default()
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
        if !state.deposed {
            if state.acknowledged < WRITES_MAX {
                add(Step::Writes, &|next| {
                    next.acknowledged += 1;
                    next.known += 1;
                });
            }
            for successor_knows in 0..=state.acknowledged {
                add(Step::IsDeposed { successor_knows }, &|next| {
                    next.deposed = true;
                    next.second_knows = successor_knows;
                });
            }
        }
        if state.deposed && state.acknowledged < WRITES_MAX {
            // This also commits all earlier entries.
            add(Step::SuccessorWrites, &|next| {
                next.acknowledged += 1;
                next.second_knows = next.acknowledged;
                next.second_committed_its_own = true;
            });
        }
        if state.deposed && (state.second_committed_its_own || *self == Fault::NoEntryOfItsOwn) {
            add(Step::SuccessorReads, &|next| next.read(next.second_knows, next.acknowledged));
        }
        if state.reader.is_none() {
            add(Step::ReaderComes, &|next| next.reader = Some((next.acknowledged, false)));
        }
        if state.reader.is_some() {
            add(Step::ReaderGivesUp, &|next| next.reader = None);
        }
        if state.reader.is_some() && state.round.is_none() && state.rounds < ROUNDS_MAX {
            add(Step::RoundBegins, &|next| {
                next.round = Some(next.known);
                next.asked[next.rounds as usize] = true;
                next.rounds += 1;
                next.reader = next.reader.map(|(must_show, _)| (must_show, true));
                if *self == Fault::NoQuorum {
                    next.answer(*self);
                }
            });
        }
        for round in 0..ROUNDS_MAX as usize {
            if state.asked[round] && !state.deposed {
                add(Step::MajorityAnswers(round), &|next| {
                    next.asked[round] = false;
                    next.answers[round] = true;
                });
            }
            if state.answers[round] {
                add(Step::AnswerArrives(round), &|next| {
                    next.answers[round] = false;
                    if round + 1 == next.rounds as usize || *self == Fault::LateAnswersCount {
                        next.answer(*self);
                    }
                });
            }
        }
        if state.round.is_some() {
            add(Step::RoundFails, &|next| {
                next.round = None;
                next.reader = next.reader.map(|(must_show, _)| (must_show, false));
            });
        }
        steps
    }
}

#[test]
fn a_linearizable_read_shows_every_write_that_was_acknowledged_before_it() {
    check(&Fault::None, 1_000_000);
}

#[test]
fn each_part_of_the_rule_is_needed() {
    for fault in [Fault::NoQuorum, Fault::LateAnswersCount, Fault::JoinsRunningRound, Fault::NoEntryOfItsOwn]
    {
        check_finds(&fault, 1_000_000);
    }
}
