//! Authorization of every operation, including nested ones.
//!
//! Invariants: the matches over `Operation` and `Command` name every variant, so a new one does not compile without a
//! decision. What no rule allows is denied. `apply` checks again, on the state in which the command takes effect.
//! Not here: users and roles (auth.rs), authentication.

use crate::auth::{Auth, Rights};
use crate::command::{AuthCommand, Caller, Command, Compare, DeleteRange, Op, Put, RangeQuery, Txn};
use crate::keys::KeyRange;
use crate::leases::Leases;
use crate::reply::AuthError;
use std::cell::RefCell;
use std::collections::BTreeSet;

/// Every operation that needs authorization.
#[derive(Clone, Copy, Debug)]
pub enum Operation<'a> {
    Command(&'a Command),
    Range(&'a RangeQuery),
    /// A transaction without writes, which does not use the log.
    ReadTxn(&'a Txn),
    Watch(&'a KeyRange),
    LeaseKeepAlive {
        id: i64,
    },
    LeaseTimeToLive {
        id: i64,
        keys: bool,
    },
    LeaseLeases,
    AlarmList,
    Status,
    MemberList,
    /// Add, remove, update, promote.
    MemberChange,
    AuthStatus,
    /// Exchanging a password for a token.
    Login,
    UserGet {
        name: &'a str,
    },
    UserList,
    RoleGet {
        name: &'a str,
    },
    RoleList,
    /// Defragment, Hash, HashKV, Snapshot, MoveLeader, Downgrade.
    Maintenance,
}

pub(crate) fn authorize(
    auth: &Auth,
    leases: &Leases,
    caller: &Caller,
    operation: Operation<'_>,
) -> Result<(), AuthError> {
    if !auth.enabled {
        return Ok(());
    }
    let judge = match caller {
        Caller::System => return Ok(()),
        Caller::Anonymous => Authorizer { auth, leases, user: None },
        Caller::User { name, auth_revision } => {
            Authorizer { auth, leases, user: Some((name.as_str(), *auth_revision)) }
        }
    };
    match operation {
        Operation::Command(command) => judge.command(command),
        Operation::Range(query) => judge.reader()?.range(query),
        Operation::ReadTxn(txn) => judge.reader()?.txn(txn),
        Operation::Watch(range) => judge.reader()?.read(range),
        Operation::LeaseKeepAlive { id } => judge.reader()?.write_lease(id),
        Operation::LeaseTimeToLive { id, keys: true } => judge.reader()?.read_lease(id),
        Operation::LeaseTimeToLive { id: _, keys: false } => judge.known(),
        Operation::LeaseLeases => {
            let reader = judge.reader()?;
            leases.iter().try_for_each(|(id, _)| reader.read_lease(id))
        }
        Operation::AlarmList | Operation::Status | Operation::MemberList => judge.known(),
        Operation::AuthStatus | Operation::Login => Ok(()),
        Operation::UserGet { name } => match judge.user {
            Some((own, _)) if own == name => Ok(()),
            Some(_) | None => judge.root(),
        },
        Operation::RoleGet { name } => match judge.user {
            Some((own, _)) if auth.users.get(own).is_some_and(|user| user.roles.contains(name)) => Ok(()),
            Some(_) | None => judge.root(),
        },
        Operation::MemberChange | Operation::UserList | Operation::RoleList | Operation::Maintenance => {
            judge.root()
        }
    }
}

/// The caller; no rights were checked yet.
struct Authorizer<'a> {
    auth: &'a Auth,
    leases: &'a Leases,
    user: Option<(&'a str, u64)>,
}

impl<'a> Authorizer<'a> {
    fn command(&self, command: &Command) -> Result<(), AuthError> {
        match command {
            Command::Noop | Command::LeaseGrant(_) => self.known(),
            Command::Put(put) => self.reader()?.put(put),
            Command::DeleteRange(delete) => self.reader()?.delete_range(delete),
            Command::Txn(txn) => self.reader()?.txn(txn),
            Command::LeaseRevoke(revoke) => self.reader()?.write_lease(revoke.id),
            // Proposed only by the store itself.
            Command::Auth(AuthCommand::Token { .. })
            | Command::LeaseExpire(_)
            | Command::LeaseCheckpoint(_)
            | Command::MemberAttributes(_)
            | Command::ClusterVersion(_)
            | Command::LogVersion { .. } => match self.user {
                Some(_) => Err(AuthError::PermissionDenied),
                None => Err(AuthError::UserEmpty),
            },
            Command::Compact(_) | Command::Alarm(_) | Command::Auth(_) => self.root(),
        }
    }

    /// Requires that the user exists.
    fn known(&self) -> Result<(), AuthError> {
        let (name, _) = self.user.ok_or(AuthError::UserEmpty)?;
        self.auth.rights(name).map(|_| ()).ok_or(AuthError::PermissionDenied)
    }

    /// Requires the role root. An old auth revision does not matter, because the role is looked up now.
    fn root(&self) -> Result<(), AuthError> {
        let (name, _) = self.user.ok_or(AuthError::UserEmpty)?;
        match self.auth.rights(name) {
            Some(rights) if rights.is_root => Ok(()),
            Some(_) => Err(AuthError::PermissionDenied),
            // etcd's `IsAdminPermitted` returns this error, unlike its other checks.
            None => Err(AuthError::UserNotFound),
        }
    }

    /// The caller's rights to keys.
    fn reader(&self) -> Result<KeyAuthorizer<'a>, AuthError> {
        let (name, auth_revision) = self.user.ok_or(AuthError::UserEmpty)?;
        if auth_revision < self.auth.revision {
            return Err(AuthError::OldRevision);
        }
        let rights = self.auth.rights(name).ok_or(AuthError::PermissionDenied)?;
        Ok(KeyAuthorizer { rights, leases: self.leases, writable_leases: RefCell::default() })
    }
}

/// Checks operations on keys against the rights of one user.
struct KeyAuthorizer<'a> {
    rights: &'a Rights,
    leases: &'a Leases,
    /// Leases whose keys were all checked: a transaction may name a lease with many keys thousands of times.
    writable_leases: RefCell<BTreeSet<i64>>,
}

impl KeyAuthorizer<'_> {
    fn read(&self, range: &KeyRange) -> Result<(), AuthError> {
        allow(self.rights.is_root || self.rights.read.covers(range))
    }

    fn write(&self, range: &KeyRange) -> Result<(), AuthError> {
        allow(self.rights.is_root || self.rights.write.covers(range))
    }

    fn range(&self, query: &RangeQuery) -> Result<(), AuthError> {
        self.read(&query.range)
    }

    fn put(&self, put: &Put) -> Result<(), AuthError> {
        let key = KeyRange::Key(put.key.clone());
        self.write(&key)?;
        if put.prev_kv {
            self.read(&key)?;
        }
        // A caller may attach keys only to leases that it may revoke.
        self.write_lease(put.lease)
    }

    fn delete_range(&self, delete: &DeleteRange) -> Result<(), AuthError> {
        self.write(&delete.range)?;
        if delete.prev_kv { self.read(&delete.range) } else { Ok(()) }
    }

    /// Checks both branches, with all nested operations, whichever will run.
    fn txn(&self, txn: &Txn) -> Result<(), AuthError> {
        txn.compare.iter().try_for_each(|Compare { range, .. }| self.read(range))?;
        txn.success.iter().chain(&txn.failure).try_for_each(|op| match op {
            Op::Range(query) => self.range(query),
            Op::Put(put) => self.put(put),
            Op::DeleteRange(delete) => self.delete_range(delete),
            Op::Txn(nested) => self.txn(nested),
        })
    }

    fn read_lease(&self, id: i64) -> Result<(), AuthError> {
        self.lease_keys(id, |range| self.read(range))
    }

    fn write_lease(&self, id: i64) -> Result<(), AuthError> {
        if self.rights.is_root || self.writable_leases.borrow().contains(&id) {
            return Ok(());
        }
        self.lease_keys(id, |range| self.write(range))?;
        self.writable_leases.borrow_mut().insert(id);
        Ok(())
    }

    /// Checks all keys of a lease. Usually one permission covers them, and the first and the last key prove that.
    fn lease_keys(
        &self,
        id: i64,
        check: impl Fn(&KeyRange) -> Result<(), AuthError>,
    ) -> Result<(), AuthError> {
        let (Some(first), Some(last)) = (self.leases.keys(id).next(), self.leases.keys(id).next_back())
        else {
            return Ok(());
        };
        let span = KeyRange::Span { start: first.clone(), end: [last, &[0][..]].concat().into() };
        check(&span).or_else(|_| self.leases.keys(id).try_for_each(|key| check(&KeyRange::Key(key.clone()))))
    }
}

fn allow(allowed: bool) -> Result<(), AuthError> {
    if allowed { Ok(()) } else { Err(AuthError::PermissionDenied) }
}
