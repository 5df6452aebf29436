//! Model of the rules in `crates/store/replica/src/leases.rs`: no lease ends before the time last promised to its
//! holder, regardless of leader changes (Z15).
//!
//! The model has one lease, one shared clock, and the log of the newest leader. A deposed leader continues to check
//! its clock, and its proposals may still reach its successor's log. Not here: checkpoints, several leases, failing
//! members.

use models::{Model, check, check_finds};

const TIME_MAX: u8 = 7;
const TTL: u8 = 2;
const TERM_MAX: u8 = 3;
const LOG_MAX: usize = 5;

/// A way in which the model deviates from the code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    None,
    /// Z15: an expiry applies in any term in which it reaches the log.
    ExpiresInAnyTerm,
    /// A new leader does not extend leases to their full time.
    NoFullTime,
    /// A new leader renews before it has applied the entries of its predecessors.
    RenewsBeforeApply,
    /// A lease is renewed after its deadline, when its expiry may already be proposed.
    RenewsAfterDeadline,
    /// A leader renews without confirming its leadership.
    RenewsUnconfirmed,
}

/// A log entry: its term, and for an expiry the term stored in it.
type Entry = (u8, Option<u8>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Clock {
    term: u8,
    deadline: u8,
    expiring: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct State {
    time: u8,
    log: Vec<Entry>,
    committed: usize,
    /// Index that the leader has applied.
    applied: usize,
    leader: Clock,
    /// The clock of a deposed leader that does not know of its successor.
    deposed: Option<Clock>,
    /// The term of an expiry that was proposed and is not in the log yet.
    offered: Option<u8>,
    promised_until: u8,
    ended_early: bool,
}

#[derive(Clone, Copy, Debug)]
#[allow(dead_code, reason = "the fields are shown in the report of a violation")]
enum Step {
    TimePasses,
    Renews,
    DeposedRenews,
    Expires,
    DeposedExpires,
    OffersExpiry,
    TakesOffered,
    Commits(usize),
    Applies,
    Leads { keeps: usize, applied: usize },
}

impl State {
    fn push(&mut self, entry: Entry) {
        self.log.push(entry);
    }
}

impl Fault {
    fn counts(self, (term, carried): Entry) -> bool {
        carried.is_some_and(|carried| carried == term || self == Fault::ExpiresInAnyTerm)
    }

    fn is_alive(self, state: &State, upto: usize) -> bool {
        !state.log.iter().take(upto).any(|entry| self.counts(*entry))
    }

    /// Whether the leader has applied its first entry, and so all earlier ones.
    fn caught_up(self, state: &State) -> bool {
        let own = state.log.iter().position(|(term, _)| *term == state.leader.term);
        own.is_some_and(|own| state.applied > own) || self == Fault::RenewsBeforeApply
    }
}

impl Model for Fault {
    type State = State;
    type Step = Step;

    fn initial(&self) -> State {
        State {
            time: 0,
            log: vec![(1, None)],
            committed: 1,
            applied: 1,
            leader: Clock { term: 1, deadline: TTL, expiring: false },
            deposed: None,
            offered: None,
            promised_until: TTL,
            ended_early: false,
        }
    }

    fn broken(&self, state: &State) -> Option<&'static str> {
        state.ended_early.then_some("a lease ended before its promised time")
    }

    fn steps(&self, state: &State) -> Vec<(Step, State)> {
        let mut steps = Vec::new();
        let mut add = |step: Step, change: &dyn Fn(&mut State)| {
            let mut next = state.clone();
            change(&mut next);
            steps.push((step, next));
        };
        let alive = self.is_alive(state, state.applied);
        let has_room = state.log.len() < LOG_MAX;
        let may_renew = |clock: &Clock| state.time < clock.deadline || *self == Fault::RenewsAfterDeadline;
        if state.time < TIME_MAX {
            add(Step::TimePasses, &|next| next.time += 1);
        }
        if alive && may_renew(&state.leader) && self.caught_up(state) {
            add(Step::Renews, &|next| {
                next.leader.deadline = next.time + TTL;
                next.promised_until = next.time + TTL;
            });
        }
        let runs_out = |clock: &Clock| alive && state.time >= clock.deadline && !clock.expiring;
        if runs_out(&state.leader) {
            if has_room {
                add(Step::Expires, &|next| {
                    next.leader.expiring = true;
                    next.push((next.leader.term, Some(next.leader.term)));
                });
            }
            add(Step::OffersExpiry, &|next| {
                next.leader.expiring = true;
                next.offered = Some(next.leader.term);
            });
        }
        if let Some(deposed) = state.deposed {
            if runs_out(&deposed) {
                add(Step::DeposedExpires, &|next| {
                    next.deposed = Some(Clock { expiring: true, ..deposed });
                    next.offered = Some(deposed.term);
                });
            }
            if *self == Fault::RenewsUnconfirmed && may_renew(&deposed) {
                add(Step::DeposedRenews, &|next| {
                    next.deposed = Some(Clock { deadline: next.time + TTL, ..deposed });
                    next.promised_until = next.time + TTL;
                });
            }
        }
        if let Some(carried) = state.offered
            && has_room
        {
            add(Step::TakesOffered, &|next| {
                next.offered = None;
                next.push((next.leader.term, Some(carried)));
            });
        }
        for upto in state.committed + 1..=state.log.len() {
            if state.log[upto - 1].0 == state.leader.term {
                add(Step::Commits(upto), &|next| next.committed = upto);
            }
        }
        if state.applied < state.committed {
            add(Step::Applies, &|next| {
                let ends = self.counts(next.log[next.applied]) && alive;
                next.applied += 1;
                next.ended_early |= ends && next.time < next.promised_until;
            });
        }
        if state.leader.term < TERM_MAX && has_room {
            for keeps in state.committed..=state.log.len() {
                for applied in 0..=state.committed {
                    add(Step::Leads { keeps, applied }, &|next| {
                        next.deposed = Some(next.leader);
                        let time = if *self == Fault::NoFullTime { 0 } else { TTL };
                        let term = next.leader.term + 1;
                        next.leader = Clock { term, deadline: next.time + time, expiring: false };
                        next.log.truncate(keeps);
                        next.push((term, None));
                        next.applied = applied;
                    });
                }
            }
        }
        steps
    }
}

#[test]
fn no_lease_ends_before_its_promised_time() {
    check(&Fault::None, 4_000_000);
}

#[test]
fn each_part_of_the_rule_is_needed() {
    for fault in [
        Fault::ExpiresInAnyTerm,
        Fault::NoFullTime,
        Fault::RenewsBeforeApply,
        Fault::RenewsAfterDeadline,
        Fault::RenewsUnconfirmed,
    ] {
        check_finds(&fault, 4_000_000);
    }
}
