//! Executes the commands of the log.

use super::Store;
use super::txn::{Deletion, TxnProgress};
use crate::command::*;
use crate::meta::{self, MetaRow};
use crate::reply::*;
use crate::rows::Records;
use crate::work::{Answers, Slice};

/// The part of a command that earlier slices have done. A command uses the fields for its kind.
#[derive(Default)]
pub(crate) struct Progress<'a> {
    pub(crate) deletion: Deletion,
    pub(crate) txn: Option<TxnProgress<'a>>,
    /// Number of leases whose keys are deleted.
    leases_emptied: usize,
}

impl Store {
    /// `None`: the slice is used up.
    pub(super) fn execute<'a>(
        &mut self,
        records: &dyn Records,
        term: u64,
        command: &'a Command,
        progress: &mut Progress<'a>,
        answers: &mut Answers,
        slice: &mut Slice,
    ) -> Result<Option<Reply>, ApplyError> {
        Ok(Some(match command {
            Command::Noop => Reply::Noop,
            Command::Put(put) => Reply::Put(self.apply_put(records, put, answers, slice)?),
            Command::DeleteRange(delete) => {
                let reply = self.delete_slice(records, delete, &mut progress.deletion, answers, slice)?;
                return Ok(reply.map(Reply::DeleteRange));
            }
            Command::Txn(txn) => {
                let progress = progress.txn.get_or_insert_with(|| TxnProgress::new(txn));
                return Ok(self.txn_slice(records, progress, answers, slice)?.map(Reply::Txn));
            }
            Command::Compact(compact) => {
                self.space.compact(compact.revision)?;
                self.save(&MetaRow::CompactScheduled(compact.revision));
                Reply::Compact
            }
            Command::LeaseGrant(grant) => {
                let reply = self.leases.grant(grant)?;
                self.save(&MetaRow::Lease { id: reply.id, ttl_s: reply.ttl_s, remaining_s: 0 });
                Reply::LeaseGrant(reply)
            }
            Command::LeaseRevoke(revoke) => match self.end_leases(&[revoke.id], progress, slice) {
                None => return Ok(None),
                Some(ended) if ended.is_empty() => return Err(ApplyError::LeaseNotFound),
                Some(_) => Reply::LeaseRevoke,
            },
            Command::LeaseExpire(expire) if expire.term != term => Reply::LeaseExpire(Vec::new()),
            Command::LeaseExpire(expire) => {
                return Ok(self.end_leases(&expire.ids, progress, slice).map(Reply::LeaseExpire));
            }
            Command::LeaseCheckpoint(checkpoint) => {
                Reply::LeaseCheckpoint(self.checkpoint_leases(checkpoint))
            }
            Command::Alarm(alarm) => Reply::Alarm(self.set_alarm(alarm)),
            Command::Auth(command) => {
                self.auth.apply(command)?;
                if !matches!(command, AuthCommand::Token { .. }) {
                    self.save_auth();
                }
                Reply::Auth
            }
            Command::MemberAttributes(attributes) => {
                self.save(&MetaRow::Member(attributes.clone()));
                self.members.insert(attributes.member, attributes.clone());
                Reply::MemberAttributes
            }
            Command::ClusterVersion(ClusterVersion { version }) => {
                self.save(&MetaRow::ClusterVersion(version.clone()));
                self.cluster_version = Some(version.clone());
                Reply::ClusterVersion
            }
            Command::LogVersion { version } => {
                if *version > self.log_version {
                    self.save(&MetaRow::LogVersion(*version));
                    self.log_version = *version;
                }
                Reply::LogVersion
            }
        }))
    }

    pub(super) fn check_alarms(&self, command: &Command) -> Result<(), ApplyError> {
        let is_on = |kind| self.alarms.iter().any(|alarm| alarm.kind == kind);
        if self.alarms.is_empty() {
            return Ok(());
        }
        if is_on(AlarmKind::Corrupt) && touches_keys(command) {
            return Err(ApplyError::Corrupt);
        }
        if is_on(AlarmKind::NoSpace) && command.needs_space() {
            return Err(ApplyError::NoSpace);
        }
        Ok(())
    }

    /// Deletes the keys of each lease, in key order, in one revision. The last slice removes the leases and returns
    /// those that existed.
    fn end_leases(
        &mut self,
        ids: &[i64],
        progress: &mut Progress<'_>,
        slice: &mut Slice,
    ) -> Option<Vec<i64>> {
        while let Some(id) = ids.get(progress.leases_emptied) {
            loop {
                let Some(key) = self.leases.keys(*id).next().cloned() else { break };
                if slice.is_over() {
                    return None;
                }
                slice.record(key.len());
                self.space.delete(&key);
                self.leases.attach(&key, 0);
            }
            self.space.end_revision();
            progress.leases_emptied += 1;
        }
        let ended: Vec<i64> = ids.iter().copied().filter(|id| self.leases.remove(*id)).collect();
        ended.iter().for_each(|id| self.space.unflushed.delete_meta(meta::lease_key(*id)));
        Some(ended)
    }

    fn checkpoint_leases(&mut self, checkpoint: &LeaseCheckpoint) -> Vec<LeaseRemaining> {
        let mut changed = Vec::new();
        for remaining in &checkpoint.leases {
            let Some(lease) = self.leases.checkpoint(*remaining) else { continue };
            let (id, remaining_s) = (remaining.id, lease.remaining_s);
            let row = MetaRow::Lease { id, ttl_s: lease.ttl_s, remaining_s };
            self.save(&row);
            changed.push(LeaseRemaining { id, remaining_s });
        }
        changed
    }

    fn set_alarm(&mut self, command: &AlarmCommand) -> Vec<AlarmMember> {
        // As in etcd, clears only the named alarm; clients list all alarms and clear each.
        let Some(kind) = command.kind else { return Vec::new() };
        let alarm = AlarmMember { member: command.member, kind };
        let is_told = match command.action {
            AlarmAction::Activate => {
                if self.alarms.insert(alarm) {
                    self.save(&MetaRow::Alarm(alarm));
                }
                true
            }
            AlarmAction::Deactivate => {
                let was_on = self.alarms.remove(&alarm);
                if was_on {
                    self.space.unflushed.delete_meta(meta::alarm_key(alarm));
                }
                was_on
            }
        };
        is_told.then_some(alarm).into_iter().collect()
    }

    fn save_auth(&mut self) {
        self.save(&MetaRow::Auth { enabled: self.auth.enabled, revision: self.auth.revision });
        let changed = std::mem::take(&mut self.auth.changed);
        for name in changed.users {
            match self.auth.users.get(&name).cloned() {
                Some(user) => self.save(&MetaRow::User(name, user)),
                None => self.space.unflushed.delete_meta(meta::user_key(&name)),
            }
        }
        for name in changed.roles {
            match self.auth.roles.get(&name).cloned() {
                Some(role) => self.save(&MetaRow::Role(name, role)),
                None => self.space.unflushed.delete_meta(meta::role_key(&name)),
            }
        }
    }
}

/// Whether the command must be refused while the alarm CORRUPT is raised.
fn touches_keys(command: &Command) -> bool {
    match command {
        Command::Put(_)
        | Command::DeleteRange(_)
        | Command::Txn(_)
        | Command::Compact(_)
        | Command::LeaseGrant(_)
        | Command::LeaseRevoke(_)
        | Command::LeaseExpire(_) => true,
        Command::Noop
        | Command::LeaseCheckpoint(_)
        | Command::Alarm(_)
        | Command::Auth(_)
        | Command::MemberAttributes(_)
        | Command::ClusterVersion(_)
        | Command::LogVersion { .. } => false,
    }
}
