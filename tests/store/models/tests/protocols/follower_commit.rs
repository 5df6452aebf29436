//! Model of `crates/store/replica/src/follower_commit.rs`: in a cluster of three, a follower commits entries that are
//! on its own disk and, as the leader told it, on the leader's. It acknowledges them to its clients before the leader
//! knows that they are committed.
//!
//! The members are the first leader, the follower, and a third one that may become the second leader. A log is the
//! number of its entries, which are all of the first leader's term. Not here: who may confirm a read
//! (follower_reads.rs), entries of earlier terms.

use models::{Model, check, check_finds};

const ENTRIES_MAX: u8 = 2;

const LEADER: usize = 0;
const FOLLOWER: usize = 1;
const THIRD: usize = 2;

/// A way in which the model deviates from the code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    None,
    /// The leader tells what is in its log, but not yet on its disk.
    TellsTooMuch,
    /// The follower commits what it has received, but not yet on its disk.
    CommitsTooMuch,
    /// The leader serves reads with what it knows to be committed.
    ReadForgetsTold,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default)]
struct State {
    /// For each member, the entries that it has, and those on its disk.
    log: [u8; 3],
    disk: [u8; 3],
    /// What the leader has told the follower, and what of that has arrived.
    told: u8,
    heard: u8,
    /// The leader's commit index.
    known: u8,
    acknowledged: u8,
    deposed: bool,
    /// Votes for the third member.
    voted: [bool; 3],
    /// The entries of the third member when it was elected.
    elected_with: Option<u8>,
    /// Entries that were acknowledged when the read arrived.
    reader: Option<u8>,
    read_too_little: bool,
}

#[derive(Clone, Copy, Debug)]
#[allow(dead_code, reason = "the fields are shown in the report of a violation")]
enum Step {
    Write,
    Receive(usize),
    Store(usize),
    Tell,
    Hear,
    FollowerCommits,
    LeaderCommits,
    Crash(usize),
    Vote(usize),
    ReaderComes,
    LeaderAnswers,
}

impl Model for Fault {
    type State = State;
    type Step = Step;

    fn initial(&self) -> State {
        State::default()
    }

    fn broken(&self, state: &State) -> Option<&'static str> {
        if state.read_too_little {
            return Some("a read misses a write that was acknowledged before");
        }
        let is_lost = state.elected_with.is_some_and(|log| log < state.acknowledged);
        is_lost.then_some("the new leader does not have an acknowledged write")
    }

    fn steps(&self, state: &State) -> Vec<(Step, State)> {
        let mut steps = Vec::new();
        let mut add = |step: Step, change: &dyn Fn(&mut State)| {
            let mut next = *state;
            change(&mut next);
            if next != *state {
                steps.push((step, next));
            }
        };
        let leads = !state.deposed;
        let follows = |member: usize| !state.voted[member];
        if leads && state.log[LEADER] < ENTRIES_MAX {
            add(Step::Write, &|next| next.log[LEADER] += 1);
        }
        if leads {
            let told = if *self == Fault::TellsTooMuch { state.log[LEADER] } else { state.disk[LEADER] };
            add(Step::Tell, &|next| next.told = told);
        }
        if follows(FOLLOWER) {
            add(Step::Hear, &|next| next.heard = next.told);
            let has = if *self == Fault::CommitsTooMuch { state.log[FOLLOWER] } else { state.disk[FOLLOWER] };
            add(Step::FollowerCommits, &|next| {
                next.acknowledged = next.acknowledged.max(next.heard.min(has));
            });
        }
        for member in [FOLLOWER, THIRD] {
            if leads && follows(member) && state.elected_with.is_none() {
                add(Step::Receive(member), &|next| next.log[member] = next.log[LEADER].max(next.log[member]));
            }
            if leads && follows(member) {
                add(Step::LeaderCommits, &|next| {
                    next.known = next.known.max(next.disk[LEADER].min(next.disk[member]));
                    next.acknowledged = next.acknowledged.max(next.known);
                });
            }
        }
        for member in [LEADER, FOLLOWER, THIRD] {
            add(Step::Store(member), &|next| next.disk[member] = next.log[member]);
            add(Step::Crash(member), &|next| {
                next.log[member] = next.disk[member];
                next.deposed |= member == LEADER;
            });
        }
        for member in [LEADER, FOLLOWER] {
            if follows(member) && state.log[THIRD] >= state.log[member] {
                // The votes are in the logs, behind the entries.
                add(Step::Vote(member), &|next| {
                    next.voted[member] = true;
                    next.voted[THIRD] = true;
                    next.disk[member] = next.log[member];
                    next.disk[THIRD] = next.log[THIRD];
                    next.deposed |= member == LEADER;
                    next.elected_with = Some(next.log[THIRD]);
                });
            }
        }
        if state.reader.is_none() {
            add(Step::ReaderComes, &|next| next.reader = Some(next.acknowledged));
        }
        if let Some(must_show) = state.reader
            && leads
            && follows(FOLLOWER)
        {
            let told = if *self == Fault::ReadForgetsTold { 0 } else { state.told };
            add(Step::LeaderAnswers, &|next| {
                next.reader = None;
                next.read_too_little = next.known.max(told) < must_show;
            });
        }
        steps
    }
}

#[test]
fn what_a_follower_acknowledges_is_kept_and_read() {
    check(&Fault::None, 10_000_000);
}

#[test]
fn each_part_of_the_rule_is_needed() {
    let faults = [Fault::TellsTooMuch, Fault::CommitsTooMuch, Fault::ReadForgetsTold];
    for fault in faults {
        check_finds(&fault, 10_000_000);
    }
}
