//! What this member knows of the campaigns under way. It only ever delays an election (../timers.rs).

use std::sync::atomic::AtomicBool;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::config::Config;
use crate::raft_types::{LogId, VoteRequest};

#[derive(Default)]
pub(crate) struct Campaigns {
    /// A voter has answered this member's campaign with a longer log.
    pub saw_longer_log: AtomicBool,
    /// When this member last campaigned.
    own: Mutex<Option<Instant>>,
    /// When this member last granted a pre-vote.
    supported: Mutex<Option<Instant>>,
}

impl Campaigns {
    pub(crate) fn begin_own(&self) {
        *self.own.lock() = Some(Instant::now());
    }

    /// Whether this member's own campaign goes first: with a log as long, it has the higher id.
    pub(crate) fn own_precedes(&self, config: &Config, last: Option<LogId>, request: &VoteRequest) -> bool {
        is_under_way(config, &self.own)
            && (last, config.identity.member_id) > (request.last_log_id, request.vote.leader_id.voted_for)
    }

    /// Delays this member's own campaign, after it has granted a pre-vote.
    pub(crate) fn support_other(&self) {
        *self.supported.lock() = Some(Instant::now());
    }

    pub(crate) fn supports_other(&self, config: &Config) -> bool {
        is_under_way(config, &self.supported)
    }
}

/// For half an election timeout, the longest round trip at which a cluster works.
fn is_under_way(config: &Config, campaign: &Mutex<Option<Instant>>) -> bool {
    campaign.lock().is_some_and(|at| at.elapsed() < Duration::from_millis(config.election_timeout_ms / 2))
}
