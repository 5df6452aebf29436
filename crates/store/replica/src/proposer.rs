//! This member's proposals: admission, sending, waiting. See forward.rs for the connection to the leader.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::{self, ThreadId};
use std::time::Duration;

use bytes::Bytes;
use mvcc::{Applied, Caller, Command, LOG_VERSION_FIRST, Proposal};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::cluster::Cluster;
use crate::codec;
use crate::forward::Forwarder;
use crate::planted::{self, Bug};
use crate::raft_types::{Payload, RefusalReceiver, write_responder};
use crate::space::Claim;
use crate::storage::Storage;
use crate::waiters::{Outcome, Waiters};

/// Pause before a proposal is sent again that no leader accepted.
const RETRY_PAUSE: Duration = Duration::from_millis(10);
/// For the planted bug.
const ATTEMPT: Duration = Duration::from_millis(150);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Nothing was appended on any member.
    #[error("no leader")]
    NoLeader,
    #[error("too many requests")]
    TooManyRequests,
    #[error("request is too large: {size_bytes} bytes, limit is {limit_bytes}")]
    TooLarge { size_bytes: usize, limit_bytes: usize },
    /// A member might not know the command; nothing was proposed.
    #[error(
        "the command needs log version {needed}, the cluster's is {version}: start every member with a build that applies it"
    )]
    TooNew { needed: u32, version: u32 },
    #[error("not applied within {waited:?}, it may still be")]
    OutcomeUnknown { waited: Duration },
    #[error("server stopped")]
    Stopped,
}

/// Proposes commands, whichever member leads.
pub(crate) struct Proposer {
    pub cluster: Arc<Cluster>,
    pub storage: Arc<Storage>,
    pub waiters: Arc<Waiters>,
    pub forwarder: Forwarder,
    /// The thread on which Raft runs.
    pub raft_thread: ThreadId,
    pub shutdown: CancellationToken,
}

/// A checked command, encoded for the log.
#[must_use]
pub struct Prepared {
    id: u64,
    payload: Bytes,
    claim: Option<Claim>,
}

// As in 0.2.0. The holder can only drop the claim, so a panic leaves nothing half changed.
impl std::panic::UnwindSafe for Prepared {}
impl std::panic::RefUnwindSafe for Prepared {}

/// A proposal on its way into this member's own log.
pub(crate) struct Submitted<'a> {
    receiver: oneshot::Receiver<Outcome>,
    started: Instant,
    deadline: Instant,
    _abandon: WaiterGuard<'a>,
}

impl Submitted<'_> {
    pub(crate) async fn applied(self) -> Result<Applied, ProposeError> {
        match tokio::time::timeout_at(self.deadline, self.receiver).await {
            Ok(Ok(result)) => outcome(result, self.started.elapsed()).unwrap_or(Err(ProposeError::NoLeader)),
            Ok(Err(_)) => Err(ProposeError::Stopped),
            Err(_) => Err(ProposeError::OutcomeUnknown { waited: self.started.elapsed() }),
        }
    }
}

/// Lease expiry deletes keys and costs little. It has its own quota, so that an overloaded store can still shrink.
/// Source: etcd server/etcdserver/util.go `exceedsRequestLimit`.
pub(crate) fn is_exempt_from_overload(command: &Command) -> bool {
    matches!(command, Command::LeaseRevoke(_) | Command::LeaseExpire(_))
}

impl Proposer {
    pub(crate) async fn propose(&self, caller: Caller, command: Command) -> Result<Applied, ProposeError> {
        self.propose_by(caller, command, Instant::now() + self.cluster.config.request_timeout).await
    }

    pub(crate) async fn propose_by(
        &self,
        caller: Caller,
        command: Command,
        deadline: Instant,
    ) -> Result<Applied, ProposeError> {
        let prepared = self.prepare(caller, command)?;
        self.propose_prepared(prepared, deadline).await
    }

    /// Checks and encodes a command. The caller can drop it and wait with the bytes alone.
    pub(crate) fn prepare(&self, caller: Caller, command: Command) -> Result<Prepared, ProposeError> {
        self.check_log_version(&command)?;
        let id = self.waiters.next_id();
        let is_exempt = is_exempt_from_overload(&command);
        let proposal = Proposal { id, member: self.cluster.me(), caller, command };
        let mut bytes = vec![codec::ENTRY_NORMAL];
        proposal.encode(&mut bytes);
        // The encoding may be slightly larger than the request that the limit is about.
        let limit_bytes = self.cluster.config.request_size_bytes_max + 4_096;
        if bytes.len() > limit_bytes {
            return Err(ProposeError::TooLarge { size_bytes: bytes.len(), limit_bytes });
        }
        if self.shutdown.is_cancelled() {
            return Err(ProposeError::Stopped);
        }
        let waiting_max =
            if is_exempt { 2 * self.cluster.config.proposals_max } else { self.cluster.config.proposals_max };
        if self.waiters.waiting() >= waiting_max || !is_exempt && self.storage.is_overloaded() {
            return Err(ProposeError::TooManyRequests);
        }

        let mut claim = None;
        if proposal.command.needs_space() {
            claim = Some(self.storage.space.claim(bytes.len() as u64).ok_or(ProposeError::TooManyRequests)?);
        }
        Ok(Prepared { id, payload: bytes.into(), claim })
    }

    /// Refuses a command that a member might not know.
    fn check_log_version(&self, command: &Command) -> Result<(), ProposeError> {
        let needed = command.log_version();
        if needed == LOG_VERSION_FIRST {
            return Ok(());
        }
        let version = self.storage.state.log_version();
        if needed > version { Err(ProposeError::TooNew { needed, version }) } else { Ok(()) }
    }

    /// Call this right after `prepare`.
    pub(crate) async fn propose_prepared(
        &self,
        Prepared { id, payload, claim }: Prepared,
        deadline: Instant,
    ) -> Result<Applied, ProposeError> {
        if claim.as_ref().is_some_and(|claim| claim.is_throttled) {
            // Boxed, so that this rare wait does not enlarge the future of every proposal.
            Box::pin(self.storage.space.throttle_put()).await;
        }
        let result = self.propose_encoded(id, payload, deadline).await;
        drop(claim);
        if result.is_err() {
            self.waiters.failed.fetch_add(1, Ordering::Relaxed);
        }
        result
    }

    /// Proposes only to this member's own log, while it leads; never forwards. The log keeps the order of the calls.
    pub(crate) async fn submit_as_leader(&self, command: Command) -> Result<Submitted<'_>, ProposeError> {
        let id = self.waiters.next_id();
        let proposal = Proposal { id, member: self.cluster.me(), caller: Caller::System, command };
        let mut bytes = vec![codec::ENTRY_NORMAL];
        proposal.encode(&mut bytes);
        let started = Instant::now();
        let abandon = WaiterGuard { waiters: &self.waiters, id };
        let receiver = self.waiters.register(id);
        self.waiters.mark_sent(id);
        let responder = write_responder(id, RefusalReceiver::Local(self.waiters.clone()));
        let deadline = started + self.cluster.config.request_timeout;
        let submitting = self.cluster.raft.client_write_ff(Payload(bytes.into()), Some(responder));
        match tokio::time::timeout_at(deadline, submitting).await {
            Ok(Ok(())) => Ok(Submitted { receiver, started, deadline, _abandon: abandon }),
            Ok(Err(_)) => Err(ProposeError::Stopped),
            Err(_) => Err(ProposeError::OutcomeUnknown { waited: started.elapsed() }),
        }
    }

    async fn propose_encoded(
        &self,
        id: u64,
        payload: Bytes,
        deadline: Instant,
    ) -> Result<Applied, ProposeError> {
        let started = Instant::now();
        let _abandon = WaiterGuard { waiters: &self.waiters, id };
        loop {
            let receiver = self.waiters.register(id);
            self.offer(id, payload.clone(), deadline).await?;
            let attempt = match planted::is(Bug::ProposeTwice) {
                true => deadline.min(Instant::now() + ATTEMPT),
                false => deadline,
            };
            match tokio::time::timeout_at(attempt, receiver).await {
                Err(_) if attempt < deadline => {}
                Ok(Ok(result)) => {
                    if let Some(result) = outcome(result, started.elapsed()) {
                        return result;
                    }
                    if self.shutdown.is_cancelled() {
                        return Err(ProposeError::Stopped);
                    }
                    if Instant::now() + RETRY_PAUSE >= deadline {
                        return Err(ProposeError::NoLeader);
                    }
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                // The table always answers a waiter before it drops it.
                Ok(Err(_)) => return Err(ProposeError::Stopped),
                Err(_) => {
                    let waited = started.elapsed();
                    return Err(if self.waiters.abandon(id) {
                        ProposeError::OutcomeUnknown { waited }
                    } else {
                        ProposeError::NoLeader
                    });
                }
            }
        }
    }

    /// Sends a registered proposal to the current leader. Fails only if no leader has received it.
    async fn offer(&self, id: u64, payload: Bytes, deadline: Instant) -> Result<(), ProposeError> {
        let known = self.cluster.leader();
        let leader = match known {
            Some(leader) => leader,
            // Boxed: every waiting proposal would have room for this, and nearly none needs it.
            None => match Box::pin(self.cluster.known_leader(deadline)).await {
                Some(Ok(leader)) => leader,
                Some(Err(())) => return Err(ProposeError::Stopped),
                None => return Err(ProposeError::NoLeader),
            },
        };
        if leader != self.cluster.me() {
            return if self.forwarder.offer(id, payload) {
                Ok(())
            } else {
                Err(ProposeError::TooManyRequests)
            };
        }
        if thread::current().id() != self.raft_thread {
            // What other tasks of the caller's thread are about to propose comes with it: the log's thread then wakes
            // up, writes and answers once for all of them.
            tokio::task::yield_now().await;
        }
        self.waiters.mark_sent(id);
        let responder = write_responder(id, RefusalReceiver::Local(self.waiters.clone()));
        match self.cluster.raft.client_write_ff(Payload(payload), Some(responder)).await {
            Ok(()) => Ok(()),
            Err(_) => Err(ProposeError::Stopped),
        }
    }
}

/// Removes a waiter whose caller was cancelled.
struct WaiterGuard<'a> {
    waiters: &'a Waiters,
    id: u64,
}

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        self.waiters.abandon(self.id);
    }
}

/// Converts an outcome for the caller; `None`: send the proposal again.
fn outcome(outcome: Outcome, waited: Duration) -> Option<Result<Applied, ProposeError>> {
    match outcome {
        Outcome::Applied(applied) => Some(Ok(applied)),
        Outcome::Refused => None,
        Outcome::TooManyRequests => Some(Err(ProposeError::TooManyRequests)),
        Outcome::Unknown => Some(Err(ProposeError::OutcomeUnknown { waited })),
    }
}
