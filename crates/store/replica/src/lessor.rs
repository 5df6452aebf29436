//! Renews leases, reports their remaining time, and proposes their checkpoints and expiry.
//!
//! Only the leader knows the deadlines (leases.rs), so other members ask it.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use mvcc::{Caller, Command, LeaseCheckpoint, LeaseExpire, LeaseRemaining as LeaseCheckpointed};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::cluster::Cluster;
use crate::codec::{Answer, Question};
use crate::leases::{LeaseRemaining, Leases, ROUND_INTERVAL, Renewal, Renewed};
use crate::proposer::{ProposeError, Proposer};
use crate::read_index::{ReadError, ReadIndex};

/// Pause between two attempts to find a leader that answers.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LeaseError {
    #[error("no leader")]
    NoLeader,
    #[error("request timed out")]
    Timeout { waited: Duration },
    #[error("server stopped")]
    Stopped,
}

pub(crate) struct Lessor {
    pub cluster: Arc<Cluster>,
    pub leases: Arc<Leases>,
    pub read_index: ReadIndex,
    pub proposer: Arc<Proposer>,
    pub shutdown: CancellationToken,
}

impl Lessor {
    /// Asks the current leader, repeatedly, until one answers or the request times out.
    pub(crate) async fn ask_leader(&self, question: &Question) -> Result<Option<LeaseRemaining>, LeaseError> {
        let timeout = self.cluster.config.request_timeout;
        let deadline = Instant::now() + timeout;
        while Instant::now() < deadline {
            let leader = self.cluster.leader();
            match leader {
                Some(id) if id == self.cluster.me() => match self.answer_as_leader(question).await {
                    Err(LeaseError::NoLeader) => {}
                    answer => return answer,
                },
                Some(id) => {
                    if let Ok(Answer::Lease(lease)) = self.cluster.ask(id, question, deadline).await {
                        return Ok(lease.map(|(granted_ttl_s, remaining_s)| LeaseRemaining {
                            granted_ttl_s,
                            remaining_s,
                        }));
                    }
                }
                None => {}
            }
            if self.shutdown.is_cancelled() {
                return Err(LeaseError::Stopped);
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        if self.cluster.leader().is_none() {
            return Err(LeaseError::NoLeader);
        }
        Err(LeaseError::Timeout { waited: timeout })
    }

    /// Confirms that this member still leads, because a deposed leader must not extend a lease.
    async fn confirm_leadership(&self) -> Result<(), LeaseError> {
        let timeout = self.cluster.config.request_timeout;
        let confirmed = self.read_index.index(true, timeout).await;
        confirmed.map(drop).map_err(|error| match error {
            ReadError::Stopped => LeaseError::Stopped,
            ReadError::NoLeader | ReadError::LeaderChanged => LeaseError::NoLeader,
            ReadError::Timeout { .. } | ReadError::TooManyRequests => LeaseError::Timeout { waited: timeout },
        })
    }

    /// Renews the lease to its full time. Another leader may still renew an expired lease, so the caller learns that it
    /// is gone only after its deletion is applied.
    async fn renew_as_leader(&self, id: i64) -> Result<Option<LeaseRemaining>, LeaseError> {
        let timeout = self.cluster.config.request_timeout;
        let deadline = Instant::now() + timeout;
        loop {
            self.confirm_leadership().await?;
            let mut changed = pin!(self.leases.changed.notified());
            changed.as_mut().enable();
            match self.leases.renew(id).map_err(|_| LeaseError::NoLeader)? {
                Renewal::Unknown => return Ok(None),
                Renewal::Renewed(Renewed { ttl_s, was_checkpointed }) => {
                    if was_checkpointed {
                        self.void_checkpoint(id).await?;
                    }
                    return Ok(Some(LeaseRemaining { granted_ttl_s: ttl_s, remaining_s: ttl_s }));
                }
                Renewal::Over => {}
            }
            tokio::select! {
                () = changed => {}
                () = tokio::time::sleep_until(deadline) => return Err(LeaseError::Timeout { waited: timeout }),
                () = self.shutdown.cancelled() => return Err(LeaseError::Stopped),
            }
        }
    }

    pub(crate) async fn answer_as_leader(
        &self,
        question: &Question,
    ) -> Result<Option<LeaseRemaining>, LeaseError> {
        if !self.cluster.leads() {
            return Err(LeaseError::NoLeader);
        }
        match question {
            Question::LeaseRenew { id } => self.renew_as_leader(*id).await,
            Question::LeaseRemaining { id } => {
                self.confirm_leadership().await?;
                self.leases.remaining(*id).map_err(|_| LeaseError::NoLeader)
            }
            Question::WhoAreYou
            | Question::Membership(_)
            | Question::HashKv { .. }
            | Question::LogSample { .. } => Ok(None),
        }
    }

    /// After this a new leader gives the lease its full time again.
    async fn void_checkpoint(&self, id: i64) -> Result<(), LeaseError> {
        let leases = vec![LeaseCheckpointed { id, remaining_s: 0 }];
        let command = Command::LeaseCheckpoint(LeaseCheckpoint { leases });
        let (submitted, before) = {
            let _in_order = self.leases.checkpointing.lock().await;
            let before = self.leases.submitted();
            (self.proposer.submit_as_leader(command).await, before)
        };
        let applied = match submitted {
            Ok(submitted) => submitted.applied().await,
            Err(error) => Err(error),
        };
        match applied {
            Ok(_) => {
                self.leases.voided(id, before);
                Ok(())
            }
            Err(ProposeError::NoLeader) => Err(LeaseError::NoLeader),
            Err(ProposeError::Stopped) => Err(LeaseError::Stopped),
            Err(
                ProposeError::OutcomeUnknown { .. }
                | ProposeError::TooManyRequests
                | ProposeError::TooLarge { .. }
                | ProposeError::TooNew { .. },
            ) => Err(LeaseError::Timeout { waited: self.cluster.config.request_timeout }),
        }
    }

    async fn checkpoint_leases(&self) {
        let submitted = {
            let _in_order = self.leases.checkpointing.lock().await;
            let leases = self.leases.due_checkpoints();
            if leases.is_empty() {
                return;
            }
            self.proposer.submit_as_leader(Command::LeaseCheckpoint(LeaseCheckpoint { leases })).await
        };
        let applied = match submitted {
            Ok(submitted) => submitted.applied().await,
            Err(error) => Err(error),
        };
        if let Err(error) = applied {
            tracing::warn!(%error, "failed to checkpoint leases");
        }
    }

    /// While this member leads, proposes the expiry of leases that have ended.
    pub(crate) async fn expire_leases(self: Arc<Self>) {
        let mut round = tokio::time::interval(ROUND_INTERVAL);
        round.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = self.shutdown.cancelled() => return,
                _ = round.tick() => {}
            }
            let leadership = *self.cluster.leadership.borrow();
            if leadership.leader != Some(self.cluster.me()) {
                continue;
            }
            if self.cluster.config.lease_checkpoint_interval.is_some() {
                self.checkpoint_leases().await;
            }
            let ids = self.leases.expired();
            if ids.is_empty() {
                continue;
            }
            let command = Command::LeaseExpire(LeaseExpire { ids, term: leadership.term });
            if let Err(error) = self.proposer.propose(Caller::System, command).await {
                tracing::warn!(%error, "failed to expire leases");
            }
        }
    }
}
