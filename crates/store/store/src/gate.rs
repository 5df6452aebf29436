//! Access control between the services and the replica.
//!
//! A service passes its request to `Gate::authorize` and gets an `Authorized`, which can do only what was requested.
//! Invariants: the replica is private to this file and its children. Only `Gate::authorize` creates an `Authorized`.
//! mvcc's `authorize` decides, in an exhaustive match over every operation and command, including nested ones. Every
//! member decides on a command again when it applies it. A read of keys is decided when it is requested and again
//! under the lock that it reads with, so a revoked permission has no effect afterwards.
//! Not here: identifying the caller (context.rs); the member's background tasks, which have no caller.

mod requests;
mod sizes;

use mvcc::{Caller, Operation, Store, TokenDigest, TokenView};
use replica::{Handle, Identity, Leadership};
use tokio::sync::watch;
use tonic::Status;

pub(crate) use requests::{
    AlarmList, AuthStatus, ChunkError, LeaseKeepAlive, LeaseLeases, LeaseTimeToLive, Login, Maintenance,
    MemberChange, MemberList, MemberStatus, ReadTxn, RoleGet, RoleList, UserGet, UserList, WatchRange,
};
pub(crate) use sizes::READS_AT_ONCE_MAX;

use crate::status;

/// A request that needs authorization.
pub(crate) trait Authorizable {
    fn operation(&self) -> Operation<'_>;
}

/// Wraps the replica and authorizes access to it.
#[derive(Clone)]
pub(crate) struct Gate {
    handle: Handle,
}

/// An authorized request, with access to the replica.
#[derive(Clone)]
pub(crate) struct Authorized<A> {
    handle: Handle,
    caller: Caller,
    request: A,
}

/// The part of the state that identifies callers: users and tokens.
pub(crate) struct Users<'a>(&'a Store);

impl Users<'_> {
    pub(crate) fn auth_enabled(&self) -> bool {
        self.0.auth_enabled()
    }

    pub(crate) fn auth_revision(&self) -> u64 {
        self.0.auth_revision()
    }

    pub(crate) fn token(&self, digest: &TokenDigest) -> Option<&TokenView> {
        self.0.token(digest)
    }
}

impl Gate {
    pub(crate) fn new(handle: Handle) -> Gate {
        Gate { handle }
    }

    /// Authorizes a request.
    pub(crate) fn authorize<A: Authorizable>(
        &self,
        caller: &Caller,
        request: A,
    ) -> Result<Authorized<A>, Status> {
        match request.operation() {
            // Apply decides on commands, because this member may not have applied the latest permissions yet.
            Operation::Command(_) => {}
            operation => {
                self.handle.read(|store, _| store.authorize(caller, operation)).map_err(status::auth)?;
            }
        }
        Ok(Authorized { handle: self.handle.clone(), caller: caller.clone(), request })
    }

    /// Reads users and tokens. Needs no authorization, because the caller is not known yet.
    pub(crate) fn identify<T>(&self, read: impl FnOnce(Users<'_>) -> T) -> T {
        self.handle.read(|store, _| read(Users(store)))
    }

    /// Waits until this member has applied everything that was acknowledged before the call.
    pub(crate) async fn barrier(&self) -> Result<(), Status> {
        self.handle.read_barrier().await.map_err(status::read)
    }

    /// Resolves when this member has applied the log up to `index`.
    pub(crate) async fn applied(&self, index: u64) {
        self.handle.applied(index).await;
    }

    pub(crate) fn identity(&self) -> Identity {
        self.handle.identity()
    }

    pub(crate) fn leadership(&self) -> watch::Receiver<Leadership> {
        self.handle.leader_watch()
    }

    /// Whether the state is known to reach up to this member's own arrival in the cluster.
    pub(crate) fn has_joined(&self) -> bool {
        let id = self.handle.identity().member_id;
        !self.handle.is_new_here() && self.handle.read(|store, _| store.member_attributes(id).is_some())
            || crate::planted::is(crate::planted::Bug::ServesBeforeJoining)
    }

    pub(crate) fn is_member_change_overdue(&self) -> bool {
        self.handle.is_member_change_overdue()
    }

    pub(crate) fn has_had_leader(&self) -> bool {
        self.handle.has_had_leader()
    }

    pub(crate) fn is_learner(&self) -> bool {
        self.handle.is_learner()
    }

    pub(crate) fn revision(&self) -> i64 {
        self.handle.read(|store, _| store.revision())
    }

    /// About the memory of the state.
    pub(crate) fn memory_bytes(&self) -> usize {
        usize::try_from(self.handle.read(|store, _| store.memory_bytes())).unwrap_or(usize::MAX)
    }

    /// The same once the flusher has caught up.
    pub(crate) fn lasting_memory_bytes(&self) -> u64 {
        let newest_bytes_max = mvcc::Limits::default().event_log_size_bytes as u64;
        self.handle.read(|store, _| store.memory_bytes().min(store.overhead_bytes() + newest_bytes_max))
    }

    /// False if only another put lets a compaction free the memory.
    pub(crate) fn may_refuse_for_memory(&self) -> bool {
        !self.handle.read(|store, _| store.needs_revision_to_shrink())
    }

    pub(crate) fn disk_space(&self) -> replica::DiskSpace {
        self.handle.disk_space()
    }

    pub(crate) fn compact_revision(&self) -> i64 {
        self.handle.read(|store, _| store.compact_revision())
    }

    pub(crate) fn compaction_pending(&self) -> bool {
        self.handle.read(|store, _| store.compaction_pending())
    }
}

impl<A: Authorizable> Authorized<A> {
    /// Authorizes again and reads, both under one lock.
    fn read<T>(&self, read: impl FnOnce(&A, &Store) -> T) -> Result<T, Status> {
        self.handle.read(|store, _| {
            store.authorize(&self.caller, self.request.operation()).map_err(status::auth)?;
            Ok(read(&self.request, store))
        })
    }
}
