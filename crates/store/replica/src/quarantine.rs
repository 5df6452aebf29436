//! Quarantine: a member that may have lost acknowledged entries or votes does not vote until this is safe.
//!
//! Raft needs two guarantees from every member: it still has its acknowledged entries when it votes, and it votes once
//! per term and follows no leader of an earlier term. A damaged log breaks the first guarantee, an emptied directory
//! breaks both. `tests/store/models/tests/protocols/quarantine.rs` searches all histories of three members for a
//! violation, with these rules and with each of them left out:
//!
//! 1. **A member that lost entries does not vote.** The leader may still count a lost entry as stored here, because
//!    openraft corrects its view only when the member refuses an append. So an entry may be committed with one copy too
//!    few. Without this member's vote, every new leader is elected by a majority in which another member has the entry.
//! 2. **It votes again after it has applied an entry that it proposed after its return** (`catch_up`). That entry is
//!    later than everything that a leader can falsely believe to be stored here. To have all *committed* entries is not
//!    enough, because a later commit may still count a lost copy.
//! 3. **Acknowledgements after the loss are valid** and count, also in quarantine: they describe the current disk.
//! 4. **A member that may have forgotten its votes follows no leader of an earlier term** (`MinTerm`). It first asks
//!    the other members for their terms, until each possible majority includes one that answered. A damaged log usually
//!    still has the votes, because each is stored in two files; an emptied directory has none.
//! 5. **An empty directory of a new cluster votes once a majority, itself included, has nothing but the first entry**,
//!    and only in terms that none of them has seen, because it may have voted in those before it was emptied. If
//!    another member has more entries, this one counts as emptied, even if it never ran.
//!
//! Not covered:
//! - Data loss on a majority of the members.
//! - A member is emptied, and all members that it can reach have only the first entry, while those with more entries
//!   are down. Then a new history begins without the acknowledged entries. So before a member with an empty directory
//!   is started, another member with the acknowledged entries must run; when a whole cluster is started, no directory
//!   of it may have been emptied.
//! - In clusters of four and more members, a vote request that was in flight when the directory was emptied.
//!
//! Not here: damage in a log (wal), refusing calls (peer_server.rs).

mod first_start;
mod survey;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use mvcc::{Caller, Command, LeaseCheckpoint};
use openraft::errors::RaftError;
use tokio_util::sync::CancellationToken;

use crate::cluster::Cluster;
use crate::data_dir::{DataDir, QuarantineReason};
use crate::first_election;
use crate::proposer::Proposer;
use crate::raft_types::{TypeConfig, Vote, VoteRequest, log_id};
use crate::storage::Storage;
use crate::voting::Voting;
use first_start::new_cluster_since;
pub(crate) use first_start::{FirstStart, ask_members, first_start, was_started_before};
use survey::{Backoff, terms_of_others};

/// The task that ends a quarantine.
pub(crate) struct Quarantine {
    pub cluster: Arc<Cluster>,
    pub storage: Arc<Storage>,
    pub voting: Arc<Voting>,
    pub proposer: Arc<Proposer>,
    pub data_dir: Arc<DataDir>,
}

impl Quarantine {
    /// Ends the quarantine as soon as the rules above allow it.
    pub(crate) async fn run(self, shutdown: CancellationToken) {
        let Some(reason) = self.voting.quarantine else { return };
        tokio::select! {
            () = shutdown.cancelled() => {}
            () = self.end(reason) => {}
        }
    }

    async fn end(&self, reason: QuarantineReason) {
        let seen = if reason == QuarantineReason::FirstStart {
            new_cluster_since(&self.cluster.config, &self.storage).await
        } else {
            None
        };
        let is_new = seen.is_some();
        if let Some(term) = seen {
            if term > 0
                && let Err(error) = self.abstain_in_term(term).await
            {
                tracing::error!(%error, "failed to abstain in a term in which this member may have voted");
                return;
            }
            self.voting.min_term.set(0);
        } else {
            if !self.voting.min_term.is_known() {
                let term = terms_of_others(&self.cluster.config).await;
                tracing::info!(
                    term,
                    "this member may have lost its votes: rejecting leaders of earlier terms"
                );
                self.voting.min_term.set(term);
            }
            self.catch_up().await;
            if let Err(error) = self.storage.log.healed().await {
                tracing::error!(%error, "failed to mark the WAL as repaired");
                return;
            }
        }
        if let Err(error) = self.data_dir.clear_quarantine() {
            tracing::error!(%error, "failed to clear the quarantine");
            return;
        }
        assert!(
            self.voting.min_term.is_known(),
            "a member votes only when it knows which terms it may follow"
        );
        self.voting.quarantined.store(false, Ordering::Relaxed);
        if is_new {
            tracing::info!("voting: a majority of the members confirmed that the cluster is new");
            first_election::elect_early(&self.cluster, &self.voting).await;
        } else {
            tracing::info!("voting again: caught up with the leader");
        }
    }

    /// Enters the term without voting for a candidate. Before the data loss this member may have voted in the term, or
    /// led it with entries that reached no other member.
    async fn abstain_in_term(&self, term: u64) -> Result<(), RaftError<TypeConfig>> {
        let nobody = VoteRequest::new(Vote::new(term, u64::MAX), Some(log_id(term, u64::MAX)));
        let answer = self.cluster.raft.vote(nobody).await?;
        // If the vote was not granted, this member is already in a later term.
        tracing::info!(term, vote = %answer.vote, "abstaining in a term that other members have already seen");
        Ok(())
    }

    /// Resolves when this member has every entry that a leader may believe to be stored here; see rule 2 above.
    async fn catch_up(&self) {
        let mut backoff = Backoff::new();
        loop {
            // An entry without an effect.
            let command = Command::LeaseCheckpoint(LeaseCheckpoint { leases: Vec::new() });
            if self.cluster.leader().is_some()
                && self.proposer.propose(Caller::System, command).await.is_ok()
                && self.storage.flusher.flush().await.is_ok()
            {
                return;
            }
            if backoff.pause().await {
                tracing::warn!("not voting: waiting for a leader to commit a proposal of this member");
            }
        }
    }
}
