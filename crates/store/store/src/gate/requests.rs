//! The kinds of requests, and what each of them may do with the replica.

use std::{ops::Range, time::Duration};

use bytes::Bytes;
use mvcc::{
    AlarmAction, AlarmCommand, AlarmKind, AlarmMember, ApplyError, AuthCommand, AuthError, Caller, Command,
    Event, EventsBound, EventsError, HashKv, KeyRange, KeyValue, Operation, Planning, RangeCursor,
    RangeError, RangeQuery, ReadPlan, RecordsError, Reply, RoleView, Store, TokenDigest, Txn, UserView,
};
use replica::{Handle, HistoryRead, LeaseRemaining, Member, ProposeError};
use tokio::time::Instant;
use tonic::Status;

use super::{Authorizable, Authorized};
use crate::status::{self, Refusal};

/// Pause before an overloaded replica is asked again.
const OVERLOAD_PAUSE: Duration = Duration::from_millis(20);

pub(crate) struct ReadTxn(pub Txn);
/// The keys of one watch.
#[derive(Clone)]
pub(crate) struct WatchRange(pub KeyRange);
pub(crate) struct LeaseKeepAlive {
    pub id: i64,
}
pub(crate) struct LeaseTimeToLive {
    pub id: i64,
    pub keys: bool,
}
pub(crate) struct LeaseLeases;
pub(crate) struct AlarmList;
/// `Maintenance.Status`.
pub(crate) struct MemberStatus;
pub(crate) struct MemberList;
/// Add, remove, update or promote a member.
pub(crate) struct MemberChange;
pub(crate) struct AuthStatus;
/// Exchanges a user's name and password for a token.
pub(crate) struct Login {
    pub name: String,
}
pub(crate) struct UserGet {
    pub name: String,
}
pub(crate) struct UserList;
pub(crate) struct RoleGet {
    pub name: String,
}
pub(crate) struct RoleList;
/// Defragment, Hash, HashKV, Snapshot, MoveLeader, Downgrade. Only root may use them.
pub(crate) struct Maintenance;

macro_rules! operations {
    ($($kind:ty: |$request:ident| $operation:expr;)*) => {
        $(impl Authorizable for $kind {
            fn operation(&self) -> Operation<'_> {
                let $request = self;
                $operation
            }
        })*
    };
}

operations! {
    Command: |request| Operation::Command(request);
    RangeQuery: |request| Operation::Range(request);
    ReadTxn: |request| Operation::ReadTxn(&request.0);
    WatchRange: |request| Operation::Watch(&request.0);
    LeaseKeepAlive: |request| Operation::LeaseKeepAlive { id: request.id };
    LeaseTimeToLive: |request| Operation::LeaseTimeToLive { id: request.id, keys: request.keys };
    LeaseLeases: |_request| Operation::LeaseLeases;
    AlarmList: |_request| Operation::AlarmList;
    MemberStatus: |_request| Operation::Status;
    MemberList: |_request| Operation::MemberList;
    MemberChange: |_request| Operation::MemberChange;
    AuthStatus: |_request| Operation::AuthStatus;
    Login: |_request| Operation::Login;
    UserGet: |request| Operation::UserGet { name: &request.name };
    UserList: |_request| Operation::UserList;
    RoleGet: |request| Operation::RoleGet { name: &request.name };
    RoleList: |_request| Operation::RoleList;
    Maintenance: |_request| Operation::Maintenance;
}

impl Authorized<Command> {
    /// Proposes the command and returns the store's revision after it.
    pub(crate) fn propose_by(
        self,
        deadline: Instant,
    ) -> impl Future<Output = Result<(i64, Reply), Status>> + Send + use<> {
        let may_pass = self.may_pass_quota();
        let Authorized { handle, caller, request } = self;
        // Many callers wait at a time. Each keeps the encoded command only.
        let prepared = may_pass.then(|| handle.prepare(caller, request));
        async move {
            let Some(prepared) = prepared else { return Err(Box::pin(refuse_for_space(&handle)).await) };
            let prepared = prepared.map_err(status::propose)?;
            let applied = handle.propose_prepared(prepared, deadline).await.map_err(status::propose)?;
            let reply = applied.result.map_err(status::apply)?;
            Ok((applied.revision, reply))
        }
    }

    /// Like `propose_by`, but proposes again while the replica has too many requests.
    pub(crate) async fn propose_with_retries(self, deadline: Instant) -> Result<(i64, Reply), Status> {
        loop {
            let proposed = self.handle.propose_by(self.caller.clone(), self.request.clone(), deadline).await;
            match proposed {
                Err(ProposeError::TooManyRequests) if Instant::now() + OVERLOAD_PAUSE < deadline => {
                    tokio::time::sleep(OVERLOAD_PAUSE).await;
                }
                Err(error) => return Err(status::propose(error)),
                Ok(applied) => return Ok((applied.revision, applied.result.map_err(status::apply)?)),
            }
        }
    }

    /// Whether the quota has room for the command. A write without permission passes this check, because apply refuses
    /// it. So a caller without permission to write cannot raise the alarm.
    fn may_pass_quota(&self) -> bool {
        self.handle.read(|store, _| {
            let operation = Operation::Command(&self.request);
            store.has_space_for(&self.request) || store.authorize(&self.caller, operation).is_err()
        })
    }
}

/// Raises the NOSPACE alarm for the cluster. Returns the refusal of a write beyond the quota.
async fn refuse_for_space(handle: &Handle) -> Status {
    let member = handle.identity().member_id;
    tracing::warn!("database space exceeded, raising alarm NOSPACE");
    let alarm = AlarmCommand { action: AlarmAction::Activate, member, kind: Some(AlarmKind::NoSpace) };
    if let Err(error) = handle.propose(Caller::System, Command::Alarm(alarm)).await {
        tracing::warn!(%error, "failed to raise the alarm NOSPACE");
    }
    Refusal::NoSpace.into()
}

/// Why a chunk of a read failed.
pub(crate) enum ChunkError {
    Refused(Status),
    Range(RangeError),
}

impl From<Status> for ChunkError {
    fn from(status: Status) -> ChunkError {
        ChunkError::Refused(status)
    }
}

impl From<RangeError> for ChunkError {
    fn from(error: RangeError) -> ChunkError {
        ChunkError::Range(error)
    }
}

impl From<ChunkError> for Status {
    fn from(error: ChunkError) -> Status {
        match error {
            ChunkError::Refused(status) => status,
            ChunkError::Range(error) => status::range(error),
        }
    }
}

impl Authorized<RangeQuery> {
    /// Starts a read in chunks.
    pub(crate) fn cursor(&self) -> RangeCursor {
        RangeCursor::new(self.request.clone())
    }

    pub(crate) fn query(&self) -> &RangeQuery {
        &self.request
    }

    /// The next chunk and the store's current revision. The cursor must come from `cursor`.
    pub(crate) async fn chunk(
        &self,
        cursor: &mut RangeCursor,
        rows_max: usize,
        size_bytes_max: usize,
    ) -> Result<(Vec<KeyValue>, i64), ChunkError> {
        let taken = self.handle.read_piece(|store| {
            let decided = store.authorize(&self.caller, self.request.operation());
            decided.map_err(|error| ChunkError::Refused(status::auth(error)))?;
            store.range_piece(cursor, rows_max, size_bytes_max).map_err(ChunkError::Range)
        });
        let chunk = taken.await?;
        let revision = chunk.revision;
        Ok((cursor.take(chunk), revision))
    }
}

impl Authorized<ReadTxn> {
    /// Evaluates the compares and returns the reads that remain.
    pub(crate) async fn plan(&self) -> Result<ReadPlan, ChunkError> {
        self.handle.read_ahead(|store| store.records_compared(&self.request.0)).await;
        let mut planning = Planning::new(&self.request.0);
        loop {
            let planned = self.handle.read(|store, records| {
                let decided = store.authorize(&self.caller, self.request.operation());
                decided.map_err(|error| ChunkError::Refused(status::auth(error)))?;
                store.plan_read_slice(records, &mut planning).map_err(ChunkError::Range)
            });
            if let Some(plan) = planned? {
                return Ok(plan);
            }
            tokio::task::yield_now().await;
            self.handle.read_ahead(|store| store.records_for_planning(&planning)).await;
        }
    }

    /// One read of the plan. Each chunk is authorized again.
    pub(crate) fn part(&self, query: RangeQuery) -> Authorized<RangeQuery> {
        Authorized { handle: self.handle.clone(), caller: self.caller.clone(), request: query }
    }
}

impl Authorized<WatchRange> {
    pub(crate) fn range(&self) -> &KeyRange {
        &self.request.0
    }

    /// The store's revision and its compacted revision, read together.
    pub(crate) fn revisions(&self) -> (i64, i64) {
        self.handle.read(|store, _| (store.revision(), store.compact_revision()))
    }

    /// Events of the watched keys in these revisions, as many as one call returns. As in etcd, permissions are checked
    /// when the watch is created, not for each event.
    pub(crate) async fn history(
        &self,
        revisions: Range<i64>,
        bound: EventsBound,
    ) -> Result<HistoryRead, EventsError> {
        self.handle.history_in_parts(&self.request.0, revisions, bound).await
    }

    /// Reads the previous values of the wanted events from disk, before the state is locked for them.
    pub(crate) async fn read_previous_ahead(
        &self,
        events: &[Event],
        wanted: &(dyn Fn(&Event) -> bool + Sync),
    ) {
        let records = |store: &Store| store.records_replaced_by(events.iter().filter(|event| wanted(event)));
        self.handle.read_ahead(records).await;
    }

    /// The key's value before an event of this watch.
    pub(crate) fn previous(&self, event: &Event) -> Result<Option<KeyValue>, RecordsError> {
        self.handle.read(|store, records| store.previous(records, event))
    }
}

impl Authorized<LeaseKeepAlive> {
    /// Renews the lease and returns its granted TTL. `None` if there is no such lease.
    pub(crate) async fn renew(&self) -> Result<Option<i64>, Status> {
        self.handle.lease_renew(self.request.id).await.map_err(status::lease)
    }
}

impl Authorized<LeaseTimeToLive> {
    pub(crate) async fn remaining(&self) -> Result<Option<LeaseRemaining>, Status> {
        self.handle.lease_remaining(self.request.id).await.map_err(status::lease)
    }

    /// The lease's keys, if they were requested. Authorizes again, because the lease may have new keys.
    pub(crate) async fn keys(&self) -> Result<Vec<Bytes>, Status> {
        loop {
            let next_index = self.handle.applied_index() + 1;
            let keys = self.read(|request, store| match request.keys {
                // The lease may have lost a part of the keys that the entry deletes.
                true if store.is_applying() => None,
                true => Some(store.lease(request.id).map_or_else(Vec::new, |lease| lease.keys)),
                false => Some(Vec::new()),
            });
            match keys? {
                Some(keys) => return Ok(keys),
                None => self.handle.applied(next_index).await,
            }
        }
    }
}

impl Authorized<LeaseLeases> {
    pub(crate) fn ids(&self) -> Result<Vec<i64>, Status> {
        self.read(|_, store| store.leases().map(|lease| lease.id).collect())
    }
}

impl Authorized<AlarmList> {
    pub(crate) fn alarms(&self) -> Vec<AlarmMember> {
        self.handle.read(|store, _| store.alarms())
    }
}

impl Authorized<MemberStatus> {
    pub(crate) fn status(&self) -> (replica::Status, Vec<AlarmMember>) {
        (self.handle.status(), self.handle.read(|store, _| store.alarms()))
    }
}

impl Authorized<MemberList> {
    pub(crate) fn members(&self) -> Vec<Member> {
        self.handle.members()
    }
}

impl Authorized<MemberChange> {
    pub(crate) async fn add(
        &self,
        peer_urls: Vec<String>,
        is_learner: bool,
    ) -> Result<(Member, Vec<Member>), Status> {
        self.handle.add_member(peer_urls, is_learner).await.map_err(status::membership)
    }

    pub(crate) async fn remove(&self, id: u64) -> Result<Vec<Member>, Status> {
        self.handle.remove_member(id).await.map_err(status::membership)
    }

    pub(crate) async fn update(&self, id: u64, peer_urls: Vec<String>) -> Result<Vec<Member>, Status> {
        self.handle.update_member(id, peer_urls).await.map_err(status::membership)
    }

    pub(crate) async fn promote(&self, id: u64) -> Result<Vec<Member>, Status> {
        self.handle.promote_member(id).await.map_err(status::membership)
    }
}

impl Authorized<AuthStatus> {
    /// Whether authentication is on, and the revision of users and roles.
    pub(crate) fn status(&self) -> (bool, u64) {
        self.handle.read(|store, _| (store.auth_enabled(), store.auth_revision()))
    }
}

impl Authorized<Login> {
    /// Whether authentication is on, and the user with its password hash.
    pub(crate) fn user(&self) -> (bool, Option<UserView>) {
        self.handle.read(|store, _| (store.auth_enabled(), store.user(&self.request.name)))
    }

    /// Makes a token known to every member, unless users or roles have changed since `auth_revision`. Returns a log
    /// index at which the token is known.
    pub(crate) async fn register_token(
        &self,
        digest: TokenDigest,
        auth_revision: u64,
    ) -> Result<Result<u64, AuthError>, Status> {
        let name = self.request.name.clone();
        let command = Command::Auth(AuthCommand::Token { name, digest, auth_revision });
        let applied = self.handle.propose(Caller::System, command).await.map_err(status::propose)?;
        match applied.result {
            Ok(_) => Ok(Ok(self.handle.applied_index())),
            Err(ApplyError::Auth(error)) => Ok(Err(error)),
            Err(error) => Err(status::apply(error)),
        }
    }
}

impl Authorized<UserGet> {
    pub(crate) fn user(&self) -> Option<UserView> {
        self.handle.read(|store, _| store.user(&self.request.name))
    }
}

impl Authorized<UserList> {
    pub(crate) fn users(&self) -> Vec<String> {
        self.handle.read(|store, _| store.users())
    }
}

impl Authorized<RoleGet> {
    pub(crate) fn role(&self) -> Option<RoleView> {
        self.handle.read(|store, _| store.role(&self.request.name))
    }
}

impl Authorized<RoleList> {
    pub(crate) fn roles(&self) -> Vec<String> {
        self.handle.read(|store, _| store.roles())
    }
}

impl Authorized<Maintenance> {
    /// The checksum of all records up to a revision (0: the current one). It is computed in steps, so that a large
    /// store keeps serving. A compaction restarts the computation.
    pub(crate) async fn hash_kv(&self, revision: i64) -> Result<HashKv, Status> {
        self.handle.hash_kv(revision).await.map_err(status::range)
    }

    pub(crate) fn replica(&self) -> &Handle {
        &self.handle
    }
}
