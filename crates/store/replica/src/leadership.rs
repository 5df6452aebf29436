//! The current leader from this member's point of view.
//!
//! openraft names a leader until it votes for another one, even if that leader has been unreachable for long. Clients
//! need a current answer. So a follower that has not heard from its leader for an election timeout reports no leader,
//! and so does a leader that has not heard from a quorum for as long.
//!
//! The only member of a cluster exchanges no messages. While it leads, this task has no timer.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;

use crate::fatal::{Fatal, FatalReason};
use crate::follower_commit::AdvertisedDurableIndex;
use crate::leases::Leases;
use crate::metrics::Counters;
use crate::planted::{self, Bug};
use crate::raft::Raft;
use crate::raft_types::ServerMetrics;
use crate::state::State;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    pub term: u64,
    pub leader: Option<u64>,
}

/// When this member last heard from a leader.
pub(crate) struct LeaderContact {
    start: Instant,
    last_ms: AtomicU64,
    /// Whether it has heard from a leader, or has led a quorum, since its start.
    has_had_leader: AtomicBool,
}

impl LeaderContact {
    pub(crate) fn new() -> LeaderContact {
        LeaderContact {
            start: Instant::now(),
            last_ms: AtomicU64::new(0),
            has_had_leader: AtomicBool::new(false),
        }
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    pub(crate) fn touch(&self) {
        self.last_ms.store(self.now_ms(), Ordering::Relaxed);
        self.has_had_leader.store(true, Ordering::Relaxed);
    }

    pub(crate) fn has_had_leader(&self) -> bool {
        self.has_had_leader.load(Ordering::Relaxed)
    }

    fn silent_for(&self) -> Duration {
        Duration::from_millis(self.now_ms().saturating_sub(self.last_ms.load(Ordering::Relaxed)))
    }
}

pub(crate) struct LeaderTracker {
    pub member_id: u64,
    pub raft: Raft,
    pub state: Arc<State>,
    pub leases: Arc<Leases>,
    pub contact: Arc<LeaderContact>,
    pub advertised: Arc<AdvertisedDurableIndex>,
    pub counters: Arc<Counters>,
    pub fatal: Fatal,
    pub election_timeout: Duration,
    pub sender: watch::Sender<Leadership>,
}

/// Whether this member leads a cluster of its own, and `known` says so.
pub(crate) fn leads_alone(raft: &ServerMetrics, known: Leadership) -> bool {
    let term = raft.vote.leader_id.term;
    let memberships = [&raft.membership_config, &raft.committed_membership_config];
    raft.state.is_leader()
        && known == Leadership { term, leader: Some(raft.id) }
        && memberships.iter().all(|membership| membership.nodes().count() == 1)
}

impl LeaderTracker {
    pub(crate) async fn run(self, shutdown: CancellationToken) {
        let mut changes = self.raft.server_metrics();
        let mut tick = tokio::time::interval(Duration::from_millis(50));
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut leading = None;
        let mut alone = false;
        loop {
            tokio::select! {
                () = shutdown.cancelled() => break,
                changed = changes.changed() => if changed.is_err() {
                    if !shutdown.is_cancelled() {
                        self.raft_ended();
                    }
                    break;
                },
                _ = tick.tick(), if !alone => {}
            }
            self.update(&mut leading);
            let known = *self.sender.borrow();
            alone = leads_alone(&changes.borrow_watched(), known);
        }
        self.leases.demote();
    }

    fn raft_ended(&self) {
        let state = self.raft.metrics().borrow_watched().running_state.clone();
        let reason = state.err().map_or_else(|| "raft stopped".to_owned(), |error| error.to_string());
        self.fatal.set(FatalReason::Raft(reason));
    }

    /// `leading`: the term in which this member leads, and since when.
    fn update(&self, leading: &mut Option<(u64, Instant)>) {
        let receiver = self.raft.metrics();
        let (term, mut leader, state, quorum_silent) = {
            let metrics = receiver.borrow_watched();
            if let Err(error) = &metrics.running_state {
                self.fatal.set(FatalReason::Raft(error.to_string()));
            }
            let voters = metrics.membership_config.voter_ids().count();
            self.advertised.set_voter_count(voters);
            let silent = match metrics.last_quorum_acked {
                Some(at) if voters > 1 => at.into_inner().elapsed(),
                // The members that elected this one may have stopped before they acknowledged its first entry.
                None if voters > 1
                    && self.state.applied_term.load(Ordering::Relaxed) != metrics.current_term =>
                {
                    let leading = leading.filter(|(term, _)| *term == metrics.current_term);
                    leading.map_or(Duration::ZERO, |(_, since)| since.elapsed())
                }
                Some(_) | None => Duration::ZERO,
            };
            // A leader resumes its term after a restart, before any other member has answered.
            if metrics.state.is_leader() && (voters == 1 || metrics.last_quorum_acked.is_some()) {
                self.contact.has_had_leader.store(true, Ordering::Relaxed);
            }
            (metrics.current_term, metrics.current_leader, metrics.state, silent)
        };
        let leads = leader == Some(self.member_id) && state.is_leader();
        let is_promoted = leads && leading.is_none_or(|(led, _)| led != term);
        if is_promoted {
            self.state.with_core(|core| self.leases.promote(&core.store));
            *leading = Some((term, Instant::now()));
        } else if !leads && leading.take().is_some() {
            self.leases.demote();
        }
        let unreachable = match leader {
            Some(id) if id == self.member_id => !leads || quorum_silent > self.election_timeout,
            Some(_) => self.contact.silent_for() > self.election_timeout,
            None => false,
        };
        if unreachable {
            leader = None;
        }
        let next = Leadership { term, leader };
        if leads
            && !is_promoted
            && !planted::is(Bug::NoTimeAfterOutage)
            && leader.is_some()
            && *self.sender.borrow() == (Leadership { term, leader: None })
        {
            // Before the expiry of leases learns that this member leads again.
            self.leases.extend_after_outage();
        }
        self.sender.send_if_modified(|current| {
            if *current == next {
                return false;
            }
            if next.leader.is_some() && current.leader != next.leader {
                self.counters.leader_changes.fetch_add(1, Ordering::Relaxed);
                tracing::info!(leader = next.leader.map(|id| format!("{id:x}")), term, "leader changed");
            }
            *current = next;
            true
        });
    }
}
