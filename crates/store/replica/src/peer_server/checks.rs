//! Checks who calls: requests of other clusters and lineages, for other members, and of removed members are refused.
//!
//! A leader has a majority of its cluster. So if one of another history counts this member as its own, this member
//! stops, unless it works with other members itself. Otherwise clients of one cluster would get two sets of data.
//! A member of a lineage that this one has superseded is told that it was removed.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use openraft::async_runtime::watch::WatchReceiver;
use tonic::{Code, Request, Status};

use super::{QUARANTINED_TEXT, STOPPING_TEXT, Service, VOTES_LOST_TEXT};
use crate::cluster::Cluster;
use crate::codec::CodecError;
use crate::data_dir::Mark;
use crate::fatal::FatalReason;
use crate::lineage::{Admission, Call, Lineage};
use crate::peers::meter::Meter;
use crate::peers::{CLUSTER_KEY, FROM_KEY, LINEAGE_KEY, REMOVED_TEXT, TO_KEY};
use crate::raft::node_of;
use crate::storage::Storage;

/// What a call shows its sender to be.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Member,
    Leader,
}

impl Service {
    /// Id of the member that sent the request.
    pub(super) fn sender<T>(&self, request: &Request<T>, role: Role) -> Result<u64, Status> {
        if id(request, CLUSTER_KEY)? != self.cluster.config.identity.cluster_id {
            return self.refuse_foreign_call(request, role, "cluster ID mismatch");
        }
        id(request, FROM_KEY)
    }

    /// Refuses a call for a member that had this one's address, and decides which of the two clusters stops.
    fn refuse_foreign_call<T>(&self, request: &Request<T>, role: Role, reason: &str) -> Result<u64, Status> {
        let own = &self.cluster.peers.lineage;
        // Without TLS, the caller may be a stranger at a reused port. A member of this cluster that runs a release
        // without lineages may call a replaced member.
        let theirs = lineage(request)?.unwrap_or(Lineage::UNRECORDED);
        let is_member = id(request, CLUSTER_KEY)? == self.cluster.config.identity.cluster_id
            && (theirs == own.get() || theirs == Lineage::UNRECORDED);
        if is_member || self.cluster.peers.tls.lock().is_none() {
            return Err(Status::failed_precondition(reason));
        }

        if yields_to_former_cluster(&self.cluster, &self.storage) {
            if role == Role::Leader || own.is_contested {
                self.stop_for_other_history(id(request, FROM_KEY)?);
            }
        } else if own.supersedes(theirs) {
            return Err(Status::permission_denied(REMOVED_TEXT));
        } else if role == Role::Leader && !own.get().is_blank() {
            own.note_foreign_leader();
        }
        Err(Status::failed_precondition(reason))
    }

    /// Checks that the request comes from a member and is meant for this one. Returns the sender's id.
    pub(super) fn check<T>(&self, request: &Request<T>, role: Role) -> Result<u64, Status> {
        if self.fatal.is_stale() {
            return Err(Status::unavailable(STOPPING_TEXT));
        }
        let from = self.sender(request, role)?;
        if id(request, TO_KEY)? != self.cluster.me() {
            return self.refuse_foreign_call(request, role, "this is another member");
        }
        self.check_lineage(request, from, role)?;
        if let Some(meter) = request.extensions().get::<Arc<Meter>>()
            && !meter.is_owned()
            && node_of(&self.cluster.raft, from).is_some()
        {
            meter.belongs_to(self.cluster.peers.meters.of(from));
        }
        Ok(from)
    }

    fn check_lineage<T>(&self, request: &Request<T>, from: u64, role: Role) -> Result<(), Status> {
        let own = self.cluster.peers.lineage.get();
        let lineage = lineage(request)?;
        let theirs = lineage.unwrap_or(Lineage::UNRECORDED);
        if theirs == own {
            return Ok(());
        }

        let call = Call {
            lineage,
            is_from_leader: role == Role::Leader,
            caller_was_added: self.was_added(from),
            receiver_was_added: self.was_added(self.cluster.me()),
            receiver_is_alone: is_alone(&self.cluster),
        };
        match own.admit(call) {
            Admission::Accept => Ok(()),
            Admission::Adopt(lineage) => self.cluster.peers.lineage.set(lineage).map_err(|error| {
                self.fatal.set(FatalReason::StateFile(format!("cannot record the lineage: {error}")));
                Status::unavailable(STOPPING_TEXT)
            }),
            Admission::Refuse if self.cluster.peers.lineage.supersedes(theirs) => {
                Err(Status::permission_denied(REMOVED_TEXT))
            }
            Admission::Refuse => {
                let works_with_others = !call.receiver_is_alone && self.cluster.leader().is_some();
                let is_contested = self.cluster.peers.lineage.is_contested
                    && yields_to_former_cluster(&self.cluster, &self.storage);
                if (call.is_from_leader || is_contested) && !works_with_others && !self.is_removed(from) {
                    self.stop_for_other_history(from);
                } else if call.is_from_leader {
                    self.cluster.peers.lineage.note_foreign_leader();
                }
                Err(Status::failed_precondition(format!(
                    "lineage mismatch: the member has the history {own}, the caller has {theirs}"
                )))
            }
        }
    }

    /// Only the members of `--initial-cluster` have a name in the log.
    fn was_added(&self, id: u64) -> bool {
        node_of(&self.cluster.raft, id).is_some_and(|node| node.name.is_empty())
    }

    fn stop_for_other_history(&self, caller: u64) {
        if yields_to_former_cluster(&self.cluster, &self.storage) {
            self.fatal.record(Mark::Contested);
        }
        self.fatal.set_diverged(FatalReason::Raft(format!(
            "the running cluster of the member {caller:x} counts this member as its own, but has another history \
             than this member's data (lineage {}). To follow that cluster, start this member with an empty data \
             directory. To go on with this data, stop the members of that cluster first",
            self.cluster.peers.lineage.get()
        )));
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
        let from = self.check(request, Role::Member)?;
        if self.is_removed(from) { Err(Status::permission_denied(REMOVED_TEXT)) } else { Ok(from) }
    }

    /// Like `check`, for calls of leaders. A removed leader keeps followers that do not know of its removal yet; all
    /// other members refuse it, because members that `--force-new-cluster` left behind may elect one of themselves.
    pub(super) fn check_leader<T>(&self, request: &Request<T>) -> Result<u64, Status> {
        let from = self.check(request, Role::Leader)?;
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

/// Whether the call of another cluster's leader stops this member. Restored data has another cluster id, and a
/// certificate shows that the caller is no stranger at a reused port. Once the member has acknowledged a write, it
/// goes on: then the former members are the ones that came back by mistake.
///
/// After such a stop, any call of that cluster stops it again. Otherwise a supervisor would restart it until it came
/// up during an election, and it would supersede a healthy cluster.
pub(crate) fn yields_to_former_cluster(cluster: &Cluster, storage: &Storage) -> bool {
    cluster.peers.lineage.get().is_just_restored()
        && cluster.peers.tls.lock().is_some()
        && storage.state.with_core(|core| core.position.membership.nodes().count() == 1)
}

fn is_alone(cluster: &Cluster) -> bool {
    cluster.raft.metrics().borrow_watched().membership_config.nodes().map(|(id, _)| *id).eq([cluster.me()])
}

fn id<T>(request: &Request<T>, key: &str) -> Result<u64, Status> {
    let text = request.metadata().get(key).and_then(|value| value.to_str().ok());
    text.and_then(|text| u64::from_str_radix(text, 16).ok())
        .ok_or_else(|| Status::invalid_argument(format!("call without {key}")))
}

fn lineage<T>(request: &Request<T>) -> Result<Option<Lineage>, Status> {
    let Some(value) = request.metadata().get(LINEAGE_KEY) else { return Ok(None) };
    let lineage = value.to_str().ok().and_then(Lineage::parse);
    lineage.map(Some).ok_or_else(|| Status::invalid_argument(format!("malformed {LINEAGE_KEY}")))
}
