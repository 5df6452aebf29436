//! Converts requests in etcd's log to proposals.
//!
//! Format: etcd's `InternalRaftRequest`, of which one field is set. `convert` validates each request again. Requests
//! without effect here are skipped: logins, versions, names of members (each member publishes its own when it starts)
//! and the v2 API.

use base64::Engine as _;
use bytes::Bytes;
use mvcc::{
    AlarmAction, AlarmCommand, AlarmKind, AuthCommand, Caller, Command, Compact, KeyRange, LeaseCheckpoint,
    LeaseGrant, LeaseRemaining, LeaseRevoke, Proposal,
};
use prost::Message as _;
use tonic::Status;
use wire::etcdserverpb as pb;

use crate::{auth, convert};

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Header {
    #[prost(string, tag = "2")]
    pub user: String,
    #[prost(uint64, tag = "3")]
    pub auth_revision: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Checkpoints {
    #[prost(message, repeated, tag = "1")]
    pub leases: Vec<Checkpoint>,
}

#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(super) struct Checkpoint {
    #[prost(int64, tag = "1")]
    pub id: i64,
    #[prost(int64, tag = "2")]
    pub remaining_s: i64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Request {
    #[prost(message, optional, tag = "100")]
    pub header: Option<Header>,
    #[prost(message, optional, tag = "4")]
    pub put: Option<pb::PutRequest>,
    #[prost(message, optional, tag = "5")]
    pub delete_range: Option<pb::DeleteRangeRequest>,
    #[prost(message, optional, tag = "6")]
    pub txn: Option<pb::TxnRequest>,
    #[prost(message, optional, tag = "7")]
    pub compaction: Option<pb::CompactionRequest>,
    #[prost(message, optional, tag = "8")]
    pub lease_grant: Option<pb::LeaseGrantRequest>,
    #[prost(message, optional, tag = "9")]
    pub lease_revoke: Option<pb::LeaseRevokeRequest>,
    #[prost(message, optional, tag = "10")]
    pub alarm: Option<pb::AlarmRequest>,
    #[prost(message, optional, tag = "11")]
    pub lease_checkpoint: Option<Checkpoints>,
    #[prost(message, optional, tag = "1000")]
    pub auth_enable: Option<pb::AuthEnableRequest>,
    #[prost(message, optional, tag = "1011")]
    pub auth_disable: Option<pb::AuthDisableRequest>,
    #[prost(message, optional, tag = "1100")]
    pub user_add: Option<pb::AuthUserAddRequest>,
    #[prost(message, optional, tag = "1101")]
    pub user_delete: Option<pb::AuthUserDeleteRequest>,
    #[prost(message, optional, tag = "1103")]
    pub user_change_password: Option<pb::AuthUserChangePasswordRequest>,
    #[prost(message, optional, tag = "1104")]
    pub user_grant_role: Option<pb::AuthUserGrantRoleRequest>,
    #[prost(message, optional, tag = "1105")]
    pub user_revoke_role: Option<pb::AuthUserRevokeRoleRequest>,
    #[prost(message, optional, tag = "1200")]
    pub role_add: Option<pb::AuthRoleAddRequest>,
    #[prost(message, optional, tag = "1201")]
    pub role_delete: Option<pb::AuthRoleDeleteRequest>,
    #[prost(message, optional, tag = "1203")]
    pub role_grant_permission: Option<pb::AuthRoleGrantPermissionRequest>,
    #[prost(message, optional, tag = "1204")]
    pub role_revoke_permission: Option<pb::AuthRoleRevokePermissionRequest>,
}

/// `None` if the request has no effect here.
pub(super) fn proposal(data: Bytes, member: u64) -> Result<Option<Proposal>, Status> {
    // Other data is a request of the v2 API.
    let Ok(mut request) = Request::decode(data) else { return Ok(None) };
    let caller = match request.header.take() {
        Some(Header { user, auth_revision }) if !user.is_empty() => {
            Caller::User { name: user, auth_revision }
        }
        _ => Caller::Anonymous,
    };
    // etcd checks permissions for these requests before it logs them, so they run as the system.
    let (caller, command) = match keys(&mut request)? {
        Some(command) => (caller, Some(command)),
        None => match users(&mut request)? {
            Some(command) => (caller, Some(Command::Auth(command))),
            None => (Caller::System, others(&request)),
        },
    };
    Ok(command.map(|command| Proposal { id: 0, member, caller, command }))
}

fn keys(request: &mut Request) -> Result<Option<Command>, Status> {
    if let Some(put) = request.put.take() {
        return convert::put(put).map(Command::Put).map(Some);
    }
    if let Some(delete) = request.delete_range.take() {
        return convert::delete_range(delete).map(Command::DeleteRange).map(Some);
    }
    if let Some(txn) = request.txn.take() {
        return convert::txn(txn, usize::MAX).map(|parsed| Some(Command::Txn(parsed.txn)));
    }
    Ok(request.lease_revoke.map(|revoke| Command::LeaseRevoke(LeaseRevoke { id: revoke.id })))
}

fn others(request: &Request) -> Option<Command> {
    if let Some(compaction) = &request.compaction {
        return Some(Command::Compact(Compact { revision: compaction.revision }));
    }
    if let Some(grant) = &request.lease_grant {
        return Some(Command::LeaseGrant(LeaseGrant { id: grant.id, ttl_s: grant.ttl }));
    }
    if let Some(checkpoints) = &request.lease_checkpoint {
        let remaining = |lease: &Checkpoint| LeaseRemaining { id: lease.id, remaining_s: lease.remaining_s };
        let leases = checkpoints.leases.iter().map(remaining).collect();
        return Some(Command::LeaseCheckpoint(LeaseCheckpoint { leases }));
    }
    use pb::{AlarmType, alarm_request::AlarmAction as RequestedAction};
    let alarm = request.alarm.as_ref()?;
    let action = match RequestedAction::try_from(alarm.action) {
        Ok(RequestedAction::Activate) => AlarmAction::Activate,
        Ok(RequestedAction::Deactivate) => AlarmAction::Deactivate,
        Ok(RequestedAction::Get) | Err(_) => return None,
    };
    let kind = match AlarmType::try_from(alarm.alarm) {
        Ok(AlarmType::Nospace) => AlarmKind::NoSpace,
        Ok(AlarmType::Corrupt) => AlarmKind::Corrupt,
        Ok(AlarmType::None) | Err(_) => return None,
    };
    Some(Command::Alarm(AlarmCommand { action, member: alarm.member_id, kind: Some(kind) }))
}

fn users(request: &mut Request) -> Result<Option<AuthCommand>, Status> {
    if request.auth_enable.is_some() {
        return Ok(Some(AuthCommand::Enable));
    }
    if request.auth_disable.is_some() {
        return Ok(Some(AuthCommand::Disable));
    }
    if let Some(pb::AuthUserAddRequest { name, password, options, hashed_password }) = request.user_add.take()
    {
        let no_password = options.is_some_and(|options| options.no_password);
        let password_hash = if no_password { Bytes::new() } else { hash(&password, &hashed_password)? };
        return Ok(Some(AuthCommand::UserAdd { name, password_hash, no_password }));
    }
    if let Some(pb::AuthUserChangePasswordRequest { name, password, hashed_password }) =
        request.user_change_password.take()
    {
        let password_hash = hash(&password, &hashed_password)?;
        return Ok(Some(AuthCommand::UserChangePassword { name, password_hash }));
    }
    if let Some(pb::AuthRoleGrantPermissionRequest { name, perm }) = request.role_grant_permission.take() {
        let Some(permission) = perm else { return Ok(None) };
        let permission = auth::permission_from_wire(permission)?;
        return Ok(Some(AuthCommand::RoleGrantPermission { role: name, permission }));
    }
    Ok(names(request))
}

/// Commands that consist only of names.
fn names(request: &mut Request) -> Option<AuthCommand> {
    if let Some(delete) = request.user_delete.take() {
        return Some(AuthCommand::UserDelete { name: delete.name });
    }
    if let Some(grant) = request.user_grant_role.take() {
        return Some(AuthCommand::UserGrantRole { user: grant.user, role: grant.role });
    }
    if let Some(revoke) = request.user_revoke_role.take() {
        return Some(AuthCommand::UserRevokeRole { user: revoke.name, role: revoke.role });
    }
    if let Some(add) = request.role_add.take() {
        return Some(AuthCommand::RoleAdd { name: add.name });
    }
    if let Some(delete) = request.role_delete.take() {
        return Some(AuthCommand::RoleDelete { name: delete.role });
    }
    let pb::AuthRoleRevokePermissionRequest { role, key, range_end } =
        request.role_revoke_permission.take()?;
    Some(AuthCommand::RoleRevokePermission { role, range: KeyRange::from_wire(key, range_end) })
}

/// etcd 3.4 logs the password itself, later versions its hash.
fn hash(password: &str, hashed: &str) -> Result<Bytes, Status> {
    if password.is_empty() {
        let hash = base64::engine::general_purpose::STANDARD.decode(hashed);
        return hash.map(Bytes::from).map_err(|error| Status::unknown(error.to_string()));
    }
    let hash = bcrypt::hash(password, bcrypt::DEFAULT_COST);
    hash.map(Bytes::from).map_err(|error| Status::unknown(error.to_string()))
}
