//! Checks who calls: requests of other clusters, for other members, and of removed members are refused.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use openraft::async_runtime::watch::WatchReceiver;
use tonic::{Code, Request, Status};

use super::{QUARANTINED_TEXT, Service, VOTES_LOST_TEXT};
use crate::codec::CodecError;
use crate::peers::meter::Meter;
use crate::peers::{CLUSTER_KEY, FROM_KEY, REMOVED_TEXT, TO_KEY};
use crate::raft::node_of;

impl Service {
    /// Id of the member that sent the request.
    pub(super) fn sender<T>(&self, request: &Request<T>) -> Result<u64, Status> {
        if id(request, CLUSTER_KEY)? != self.cluster.config.identity.cluster_id {
            return Err(Status::failed_precondition("cluster ID mismatch"));
        }
        id(request, FROM_KEY)
    }

    /// Checks that the request comes from a member and is meant for this one. Returns the sender's id.
    pub(super) fn check<T>(&self, request: &Request<T>) -> Result<u64, Status> {
        let from = self.sender(request)?;
        if id(request, TO_KEY)? != self.cluster.me() {
            return Err(Status::failed_precondition("this is another member"));
        }
        if let Some(meter) = request.extensions().get::<Arc<Meter>>()
            && !meter.is_owned()
            && node_of(&self.cluster.raft, from).is_some()
        {
            meter.belongs_to(self.cluster.peers.meters.of(from));
        }
        Ok(from)
    }

    /// Counts a message that cannot be decoded.
    pub(super) fn malformed(&self, from: u64, error: &CodecError) -> Status {
        if node_of(&self.cluster.raft, from).is_some() {
            self.cluster.peers.meters.of(from).received_failures.fetch_add(1, Ordering::Relaxed);
        }
        Status::new(Code::InvalidArgument, error.to_string())
    }

    fn is_removed(&self, id: u64) -> bool {
        self.removed_by_force.contains(&id)
            || self.storage.state.with_core(|core| core.position.removed.contains(&id))
    }

    /// Like `check`, for calls that a removed member must not make.
    pub(super) fn check_member<T>(&self, request: &Request<T>) -> Result<u64, Status> {
        let from = self.check(request)?;
        if self.is_removed(from) { Err(Status::permission_denied(REMOVED_TEXT)) } else { Ok(from) }
    }

    /// Like `check`, for calls of leaders. A removed leader keeps followers that do not know of its removal yet; all
    /// other members refuse it, because members that `--force-new-cluster` left behind may elect one of themselves.
    pub(super) fn check_leader<T>(&self, request: &Request<T>) -> Result<u64, Status> {
        let from = self.check(request)?;
        self.check_not_removed(from)?;
        Ok(from)
    }

    /// Like `check_leader`, for log entries and snapshots.
    pub(super) fn check_append<T>(&self, request: &Request<T>) -> Result<u64, Status> {
        let from = self.check_leader(request)?;
        if !self.voting.min_term.is_known() {
            return Err(Status::unavailable(VOTES_LOST_TEXT));
        }
        if self.storage.is_disk_stalled() {
            return Err(Status::unavailable("the member's disk is stalled"));
        }
        if self.storage.space.last().is_critical() {
            return Err(Status::unavailable("the member's disk is almost full"));
        }
        Ok(from)
    }

    pub(super) fn check_not_removed(&self, from: u64) -> Result<(), Status> {
        let followed = || self.cluster.raft.metrics().borrow_watched().current_leader == Some(from);
        if self.is_removed(from) && !followed() {
            return Err(Status::permission_denied(REMOVED_TEXT));
        }
        Ok(())
    }

    pub(super) fn check_voter<T>(&self, request: &Request<T>) -> Result<u64, Status> {
        let from = self.check_member(request)?;
        if self.voting.is_quarantined() { Err(Status::unavailable(QUARANTINED_TEXT)) } else { Ok(from) }
    }
}

fn id<T>(request: &Request<T>, key: &str) -> Result<u64, Status> {
    let text = request.metadata().get(key).and_then(|value| value.to_str().ok());
    text.and_then(|text| u64::from_str_radix(text, 16).ok())
        .ok_or_else(|| Status::invalid_argument(format!("call without {key}")))
}
