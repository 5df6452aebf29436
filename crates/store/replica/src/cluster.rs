//! The cluster as this member sees it: its configuration, Raft, the current leader, and calls to other members.
//!
//! Not here: the log and the state (storage.rs), changes of the member list (membership.rs).

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::codec::{Answer, Question};
use crate::config::Config;
use crate::leadership::Leadership;
use crate::peers::{AskError, Peers};
use crate::raft::{Raft, node_of};

pub(crate) struct Cluster {
    pub config: Config,
    pub raft: Raft,
    pub peers: Arc<Peers>,
    pub leadership: watch::Receiver<Leadership>,
}

impl Cluster {
    /// This member's id.
    pub(crate) fn me(&self) -> u64 {
        self.config.identity.member_id
    }

    pub(crate) fn leader(&self) -> Option<u64> {
        self.leadership.borrow().leader
    }

    pub(crate) fn leads(&self) -> bool {
        self.leader() == Some(self.me())
    }

    pub(crate) fn election_timeout(&self) -> Duration {
        Duration::from_millis(self.config.election_timeout_ms)
    }

    /// Waits until a leader is known. `None`: not before the deadline; `Err`: the member is stopping.
    pub(crate) async fn known_leader(&self, deadline: Instant) -> Option<Result<u64, ()>> {
        if let Some(leader) = self.leadership.borrow().leader {
            return Some(Ok(leader));
        }
        let mut leadership = self.leadership.clone();
        loop {
            match tokio::time::timeout_at(deadline, leadership.changed()).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => return Some(Err(())),
                Err(_) => return None,
            }
            if let Some(leader) = leadership.borrow_and_update().leader {
                return Some(Ok(leader));
            }
        }
    }

    pub(crate) async fn ask(
        &self,
        id: u64,
        question: &Question,
        deadline: Instant,
    ) -> Result<Answer, AskError> {
        let node = node_of(&self.raft, id).ok_or(AskError::TimedOut)?;
        self.peers.ask(id, &node, question, deadline.saturating_duration_since(Instant::now())).await
    }
}
