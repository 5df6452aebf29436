//! Changes of the member list, with etcd's checks and errors.
//!
//! A member that is added as a voter joins Raft as a learner with the mark `joining`, and becomes a voter by itself
//! once it has caught up. So an added member that never starts cannot cost the cluster its quorum. Clients see it as a
//! voter from the start, as in etcd.
//! Invariants: only the leader changes members, one change at a time; other members forward the request. A change of
//! voters takes two entries. If its request ends between them, the current leader writes the second one.

mod watchdog;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::{ChangeMembers, Instant as _};
use tokio::time::Instant;

use crate::cluster::Cluster;
use crate::codec::{Answer, MembershipChange, MembershipError, Question};
use crate::config::Member;
use crate::peers::AskError;
use crate::planted::{self, Bug};
use crate::raft::Raft;
use crate::raft_types::{JointChange, Node};
use crate::read_index::{ReadError, ReadIndex};
use crate::state::State;

/// A member that answered within this time counts as connected. Source: etcd server/etcdserver/server.go
/// `HealthInterval`.
const HEALTH_INTERVAL: Duration = Duration::from_secs(5);
const IN_PROGRESS_RETRY: Duration = Duration::from_millis(50);
/// Pause between two attempts to find a leader that accepts a change.
const RETRY_PAUSE: Duration = Duration::from_millis(10);
const READY_PERCENT: u64 = 90;

/// The applied membership on this member, with published names and URLs, by id.
pub(crate) fn members(raft: &Raft, state: &State) -> Vec<Member> {
    let logged = raft.metrics().borrow_watched().membership_config.clone();
    state.with_core(|core| {
        let applied = core.position.membership.membership();
        // A new cluster knows its members before it has applied anything.
        let membership = if core.position.applied.is_none() { logged.membership() } else { applied };
        let voters: BTreeSet<u64> = membership.voter_ids().collect();
        let member = |(id, node): (&u64, &Node)| {
            let attributes = core.store.member_attributes(*id);
            Member {
                id: *id,
                name: attributes.map_or_else(|| node.name.clone(), |published| published.name.clone()),
                peer_urls: node.peer_urls.clone(),
                client_urls: attributes.map(|published| published.client_urls.clone()).unwrap_or_default(),
                is_learner: !voters.contains(id) && !node.joining,
            }
        };
        membership.nodes().map(member).collect()
    })
}

pub(crate) struct MembershipChanges {
    cluster: Arc<Cluster>,
    state: Arc<State>,
    read_index: ReadIndex,
    /// Held while this member changes the membership.
    changing: tokio::sync::Mutex<()>,
    /// When this member first saw the joint configuration that it is in.
    joint_since: parking_lot::Mutex<Option<Instant>>,
}

impl MembershipChanges {
    pub(crate) fn new(cluster: Arc<Cluster>, state: Arc<State>, read_index: ReadIndex) -> MembershipChanges {
        let (changing, joint_since) = Default::default();
        MembershipChanges { cluster, state, read_index, changing, joint_since }
    }

    /// Whether this member has been in a joint configuration for longer than an election timeout.
    pub(crate) fn is_overdue(&self) -> bool {
        self.joint_since.lock().is_some_and(|since| since.elapsed() > self.cluster.election_timeout())
    }

    /// Makes the change on the leader, and waits until this member has applied it.
    pub(crate) async fn change(&self, change: MembershipChange) -> Result<(), MembershipError> {
        let timeout = self.cluster.config.request_timeout;
        let deadline = Instant::now() + timeout;
        let question = Question::Membership(change.clone());
        loop {
            let leader = match self.cluster.known_leader(deadline).await {
                Some(Ok(leader)) => leader,
                Some(Err(())) => return Err(MembershipError::Stopped),
                None => return Err(MembershipError::NoLeader),
            };
            let result = if leader == self.cluster.me() {
                self.change_as_leader(&change).await
            } else {
                match self.cluster.ask(leader, &question, deadline).await {
                    Ok(Answer::Changed { index }) => Ok(index),
                    Ok(Answer::Refused(error)) => Err(error),
                    Ok(Answer::NotLeader) => Err(MembershipError::NotLeader),
                    Ok(_) | Err(AskError::TimedOut) => Err(MembershipError::Timeout { waited: timeout }),
                    Err(
                        AskError::Link(_)
                        | AskError::Refused(_)
                        | AskError::NotUnderstood(_)
                        | AskError::Codec(_),
                    ) => Err(MembershipError::NotLeader),
                }
            };
            match result {
                Ok(index) => {
                    let mut applied = self.state.applied_watch();
                    let applied =
                        tokio::time::timeout_at(deadline, applied.wait_for(|next| *next > index)).await;
                    return applied.map(|_| ()).map_err(|_| MembershipError::Timeout { waited: timeout });
                }
                Err(MembershipError::NotLeader) if Instant::now() < deadline => {
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                // A leader is known, but did not accept the change in time.
                Err(MembershipError::NotLeader) => return Err(MembershipError::Timeout { waited: timeout }),
                Err(error) => return Err(error),
            }
        }
    }

    /// Makes a change on this member, which must be the leader. Returns the index at which the change is committed.
    pub(crate) async fn change_as_leader(&self, change: &MembershipChange) -> Result<u64, MembershipError> {
        if !self.cluster.leads() {
            return Err(MembershipError::NotLeader);
        }
        let waited = self.cluster.config.request_timeout;
        let changing = tokio::time::timeout(waited, self.changing.lock()).await;
        let _changing = changing.map_err(|_| MembershipError::Timeout { waited })?;
        self.finish_change().await?;
        // The checks must see everything that was acknowledged.
        self.read_index
            .index(true, self.cluster.config.request_timeout)
            .await
            .map_err(|error| read_failed(&error))?;
        let (members, retain) = self.checked_change(change)?;
        let index = self.commit_change(members, retain).await?;
        if let MembershipChange::Remove { id } = change {
            self.cluster.peers.forget(*id);
        }
        Ok(index)
    }

    /// The change for openraft, and whether removed voters stay as learners.
    fn checked_change(
        &self,
        change: &MembershipChange,
    ) -> Result<(ChangeMembers<u64, Node>, bool), MembershipError> {
        let members = members(&self.cluster.raft, &self.state);
        let (membership, removed) =
            self.state.with_core(|core| (core.position.membership.clone(), core.position.removed.clone()));
        let find =
            |id: &u64| members.iter().find(|member| member.id == *id).ok_or(MembershipError::MemberNotFound);
        match change {
            MembershipChange::Add { id, peer_urls, is_learner } => {
                check_urls(&members, peer_urls, None)?;
                if removed.contains(id) || members.iter().any(|member| member.id == *id) {
                    return Err(MembershipError::MemberIdExists);
                }
                let learners = members.iter().filter(|member| member.is_learner).count();
                if *is_learner && learners >= self.cluster.config.learners_max {
                    return Err(MembershipError::TooManyLearners);
                }
                self.check_may_add(&members, *is_learner)?;
                let node = Node { name: String::new(), peer_urls: peer_urls.clone(), joining: !is_learner };
                Ok((ChangeMembers::AddNodes(BTreeMap::from([(*id, node)])), true))
            }
            MembershipChange::Promote { id } => {
                if !find(id)?.is_learner {
                    return Err(MembershipError::MemberNotLearner);
                }
                if !self.is_caught_up(*id) {
                    return Err(MembershipError::LearnerNotReady);
                }
                Ok((ChangeMembers::AddVoterIds(BTreeSet::from([*id])), true))
            }
            MembershipChange::Remove { id } => {
                let member = find(id)?;
                if !member.is_learner {
                    self.check_may_remove(&members, *id)?;
                }
                let voter = membership.voter_ids().any(|voter| voter == *id);
                let set = BTreeSet::from([*id]);
                let members =
                    if voter { ChangeMembers::RemoveVoters(set) } else { ChangeMembers::RemoveNodes(set) };
                Ok((members, false))
            }
            MembershipChange::Update { id, peer_urls } => {
                find(id)?;
                check_urls(&members, peer_urls, Some(*id))?;
                let node = membership.get_node(id).cloned().ok_or(MembershipError::MemberNotFound)?;
                let node = Node { peer_urls: peer_urls.clone(), ..node };
                Ok((ChangeMembers::SetNodes(BTreeMap::from([(*id, node)])), true))
            }
        }
    }

    /// Source: etcd server/etcdserver/server.go `mayAddMember`, membership/cluster.go `IsReadyToAddVotingMember`.
    fn check_may_add(&self, members: &[Member], is_learner: bool) -> Result<(), MembershipError> {
        if !self.cluster.config.strict_reconfig_check {
            return Ok(());
        }
        let voting: Vec<&Member> = members.iter().filter(|member| !member.is_learner).collect();
        let started = voting.iter().filter(|member| !member.name.is_empty()).count();
        let quorum_after = voting.len().div_ceil(2) + 1;
        let first_addition = started == 1 && voting.len() == 1;
        if !is_learner && !first_addition && started < quorum_after {
            return Err(MembershipError::NotEnoughStartedMembers);
        }
        // Assumes that the new member never starts.
        let connected = self.connected(voting.iter().map(|member| member.id));
        if voting.len() > 1 && connected < quorum_after { Err(MembershipError::Unhealthy) } else { Ok(()) }
    }

    /// Source: etcd server/etcdserver/server.go `mayRemoveMember`, membership/cluster.go `IsReadyToRemoveVotingMember`.
    fn check_may_remove(&self, members: &[Member], id: u64) -> Result<(), MembershipError> {
        if !self.cluster.config.strict_reconfig_check {
            return Ok(());
        }
        let left = || members.iter().filter(|member| !member.is_learner && member.id != id);
        let started = left().filter(|member| !member.name.is_empty()).count();
        if started < left().count() / 2 + 1 {
            return Err(MembershipError::NotEnoughStartedMembers);
        }
        if self.connected([id].into_iter()) == 0 {
            return Ok(());
        }
        let connected = self.connected(left().map(|member| member.id));
        if connected < left().count() / 2 + 1 { Err(MembershipError::Unhealthy) } else { Ok(()) }
    }

    /// Number of these members that answered recently, including this one. A member counts as disconnected if a call to
    /// it has failed since.
    fn connected(&self, ids: impl Iterator<Item = u64>) -> usize {
        let receiver = self.cluster.raft.metrics();
        let metrics = receiver.borrow_watched();
        let heard = |id: u64| {
            id == self.cluster.me()
                || metrics
                    .heartbeat
                    .as_ref()
                    .and_then(|beats| beats.get(&id).cloned().flatten())
                    .map(|at| at.into_inner().elapsed())
                    .filter(|heard| *heard < HEALTH_INTERVAL)
                    .is_some_and(|heard| {
                        self.cluster.peers.meters.of(id).failed_before().is_none_or(|failed| heard < failed)
                    })
        };
        ids.filter(|id| heard(*id)).count()
    }

    /// Has at least nine tenths of the leader's log. Source: etcd server/etcdserver/server.go `readyPercent`.
    fn is_caught_up(&self, id: u64) -> bool {
        let receiver = self.cluster.raft.metrics();
        let metrics = receiver.borrow_watched();
        let matched = metrics.replication.as_ref().and_then(|progress| progress.get(&id).copied().flatten());
        let last = metrics.last_log_index.unwrap_or(0);
        matched.is_some_and(|matched| matched.index.saturating_mul(100) >= last.saturating_mul(READY_PERCENT))
    }

    async fn commit_change(
        &self,
        mut members: ChangeMembers<u64, Node>,
        retain: bool,
    ) -> Result<u64, MembershipError> {
        assert!(self.changing.try_lock().is_err(), "member changes are made one at a time, under the lock");

        let deadline = Instant::now() + self.cluster.config.request_timeout;
        loop {
            let timed_out = MembershipError::Timeout { waited: self.cluster.config.request_timeout };
            let attempt = self.cluster.raft.change_membership(JointChange(members.clone()), retain);
            let result = tokio::time::timeout_at(deadline, attempt).await.map_err(|_| timed_out)?;
            let error = match result {
                Ok(response)
                    if response.membership.as_ref().is_some_and(|now| now.get_joint_config().len() > 1) =>
                {
                    // A change without an effect leaves the joint configuration.
                    members = ChangeMembers::AddVoterIds(BTreeSet::new());
                    continue;
                }
                Ok(response) => return Ok(response.log_id.index),
                Err(RaftError::Fatal(_)) => return Err(MembershipError::Stopped),
                Err(RaftError::APIError(error)) => error,
            };
            match error {
                ClientWriteError::ForwardToLeader(_) => return Err(MembershipError::NotLeader),
                ClientWriteError::LogEntryDiscarded(_) => {
                    return Err(MembershipError::Timeout { waited: self.cluster.config.request_timeout });
                }
                ClientWriteError::ChangeMembershipError(
                    ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_),
                ) => tokio::time::sleep(IN_PROGRESS_RETRY).await,
                ClientWriteError::ChangeMembershipError(ChangeMembershipError::LearnerNotFound(_)) => {
                    return Err(MembershipError::MemberNotFound);
                }
                ClientWriteError::ChangeMembershipError(ChangeMembershipError::EmptyMembership(_)) => {
                    return Err(MembershipError::NotEnoughStartedMembers);
                }
                ClientWriteError::ChangeMembershipError(error) => {
                    tracing::warn!(%error, "Raft rejected a member change");
                    return Err(MembershipError::InProgress);
                }
                ClientWriteError::PreconditionFailed(_) => return Err(MembershipError::InProgress),
            }
        }
    }

    /// Leaves a joint configuration, in which a write needs a majority of the old voters and one of the new ones.
    async fn finish_change(&self) -> Result<(), MembershipError> {
        if planted::is(Bug::JointNotFinished) {
            return Ok(());
        }
        let joint = self.cluster.raft.server_metrics().borrow_watched().membership_config.clone();
        let [old, new] = joint.membership().get_joint_config().as_slice() else { return Ok(()) };
        self.commit_change(ChangeMembers::AddVoterIds(BTreeSet::new()), false).await?;
        old.difference(new).for_each(|id| self.cluster.peers.forget(*id));
        tracing::info!("finished an interrupted member change");
        Ok(())
    }

    /// The steps of changes that no request waits for. The leader calls this periodically.
    async fn continue_changes(&self) {
        let Ok(_changing) = self.changing.try_lock() else { return };
        match self.finish_change().await {
            Ok(()) => self.promote_joined().await,
            Err(error) => tracing::warn!(%error, "failed to finish a member change, retrying"),
        }
    }

    /// Promotes members that were added as voters and have caught up.
    async fn promote_joined(&self) {
        let joined: Vec<u64> = self.state.with_core(|core| {
            let membership = core.position.membership.membership();
            let learners: BTreeSet<u64> = membership.non_write_voter_ids().collect();
            membership
                .nodes()
                .filter(|(id, node)| node.joining && learners.contains(id))
                .map(|(id, _)| *id)
                .collect()
        });
        for id in joined {
            if self.is_caught_up(id) && self.connected([id].into_iter()) == 1 {
                match self.commit_change(ChangeMembers::AddVoterIds(BTreeSet::from([id])), true).await {
                    Ok(_) => tracing::info!(member = format!("{id:x}"), "promoted a joining member to voter"),
                    Err(error) => {
                        tracing::warn!(member = format!("{id:x}"), %error, "failed to promote a joining member, retrying")
                    }
                }
            }
        }
    }
}

fn read_failed(error: &ReadError) -> MembershipError {
    match error {
        ReadError::NoLeader | ReadError::LeaderChanged => MembershipError::NoLeader,
        ReadError::Timeout { waited } => MembershipError::Timeout { waited: *waited },
        ReadError::TooManyRequests => MembershipError::InProgress,
        ReadError::Stopped => MembershipError::Stopped,
    }
}

fn check_urls(members: &[Member], urls: &[String], except: Option<u64>) -> Result<(), MembershipError> {
    let valid = |url: &String| {
        let file = url.strip_prefix("unix://").or_else(|| url.strip_prefix("unixs://"));
        if let Some(path) = file {
            return !path.is_empty();
        }
        url.parse::<http::Uri>().is_ok_and(|uri| {
            matches!(uri.scheme_str(), Some("http" | "https"))
                && uri.host().is_some()
                && uri.port_u16().is_some()
        })
    };
    if urls.is_empty() || !urls.iter().all(valid) {
        return Err(MembershipError::InvalidUrls);
    }
    let taken = members
        .iter()
        .filter(|member| Some(member.id) != except)
        .any(|member| member.peer_urls.iter().any(|url| urls.contains(url)));
    if taken { Err(MembershipError::PeerUrlExists) } else { Ok(()) }
}
