//! State that all services of a member share, and the checks before each request.
//!
//! Not here: what the services do.

use std::{
    sync::Arc,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use http::{HeaderMap, header::AUTHORIZATION};
use mvcc::{Caller, Command, Reply};
use prost::encoding::encoded_len_varint;
use replica::{Handle, Identity, Leadership};
use supervise::Tasks;
use tokio::{
    sync::{Semaphore, watch},
    time::Instant,
};
use tokio_util::sync::CancellationToken;
use tonic::{Request, Status, metadata::MetadataMap};
use wire::etcdserverpb as pb;

use crate::{
    budget::{self, Budget},
    config::Config,
    convert::Freshness,
    fair_queue::{Client, Connection, FairQueue},
    gate::Gate,
    jwt::Claims,
    metrics::Metrics,
    passwords::Passwords,
    past::Past,
    planted::{self, Bug},
    status::Refusal,
    tokens::Tokens,
    watch_hub::Hub,
};

/// User named by the client's verified certificate. Stored in the request's extensions.
#[derive(Debug, Clone)]
pub(crate) struct CertificateUser(pub Arc<str>);

/// Credentials of a request. Users and permissions can change during a stream, so a stream keeps its credentials and
/// resolves them again for each operation (`Context::caller`).
#[derive(Clone)]
pub(crate) enum Credentials {
    Absent,
    /// A token that is not valid text.
    Malformed,
    Token(Arc<str>),
    Certificate(CertificateUser),
}

impl Credentials {
    /// A token takes precedence over a certificate.
    fn of<T>(request: &Request<T>) -> Credentials {
        match token(request.metadata().as_ref()) {
            Some(Some(text)) => Credentials::Token(text.into()),
            Some(None) => Credentials::Malformed,
            None => match request.extensions().get::<CertificateUser>() {
                Some(user) => Credentials::Certificate(user.clone()),
                None => Credentials::Absent,
            },
        }
    }
}

/// Most snapshots at a time. Each reads the whole state twice.
const EXPORTS_MAX: usize = 2;
/// How long a serializable read waits for a revision that this member has not applied yet.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// Whether a learner serves the request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Learner {
    Serves,
    Refuses,
}

/// What the member's background tasks work with. They have no caller, so they bypass the gate.
#[derive(Clone)]
pub(crate) struct Internals {
    pub context: Arc<Context>,
    pub handle: Handle,
}

/// Shared by all services of this member.
pub(crate) struct Context {
    pub gate: Gate,
    pub identity: Identity,
    pub config: Config,
    pub metrics: Metrics,
    pub budget: Arc<Budget>,
    pub hub: Hub,
    pub tokens: Tokens,
    pub passwords: Passwords,
    pub past: Past,
    pub write_queue: FairQueue,
    /// Limits the number of snapshots that are streamed at a time.
    pub exports: Arc<Semaphore>,
    pub shutdown: CancellationToken,
    /// Tasks of streams and requests. The member's other tasks are groups of them.
    pub tasks: Tasks,
    leadership: watch::Receiver<Leadership>,
    /// Whether the state is that of the cluster at some time, and not the empty one of a new member.
    has_data: AtomicBool,
}

impl Context {
    pub(crate) fn new(handle: Handle, past: Past, config: Config, shutdown: CancellationToken) -> Context {
        let limit_bytes = match config.memory_budget_bytes {
            0 => budget::default_limit_bytes(),
            given => given,
        };
        handle.set_memory_budget(limit_bytes);
        let gate = Gate::new(handle);
        let state = gate.clone();
        let budget = Arc::new(Budget::new(limit_bytes, move || state.memory_bytes()));
        Context {
            identity: gate.identity(),
            leadership: gate.leadership(),
            has_data: AtomicBool::new(false),
            metrics: Metrics::default(),
            hub: Hub::new(gate.revision(), budget.clone(), config.watches_max),
            budget,
            tokens: Tokens::new(config.auth_token_ttl, config.jwt.clone()),
            passwords: Passwords::new(config.surroundings.clone()),
            write_queue: FairQueue::default(),
            exports: Arc::new(Semaphore::new(EXPORTS_MAX)),
            tasks: Tasks::new("store"),
            gate,
            past,
            config,
            shutdown,
        }
    }

    pub(crate) fn header(&self, revision: i64) -> pb::ResponseHeader {
        pb::ResponseHeader {
            cluster_id: self.identity.cluster_id,
            member_id: self.identity.member_id,
            revision,
            raft_term: self.leadership.borrow().term,
        }
    }

    /// A header with the store's current revision.
    pub(crate) fn header_now(&self) -> pb::ResponseHeader {
        self.header(self.revision())
    }

    pub(crate) fn revision(&self) -> i64 {
        self.gate.revision()
    }

    pub(crate) fn has_leader(&self) -> bool {
        self.leadership.borrow().leader.is_some()
    }

    /// The error for a request that requires a leader while there is none.
    pub(crate) fn no_leader(&self) -> Status {
        if self.gate.has_had_leader() { Refusal::NoLeader } else { Refusal::Starting }.into()
    }

    /// How long a stream that requires a leader continues without one. Source: etcd v3rpc/interceptor.go.
    pub(crate) fn leaderless_time_max(&self) -> Duration {
        3 * Duration::from_millis(self.config.election_timeout_ms)
    }

    /// Resolves when there has been no leader for `leaderless_time_max`.
    pub(crate) async fn leader_lost(self: Arc<Self>) -> Status {
        let mut leadership = self.leadership.clone();
        let mut deadline = None;
        loop {
            deadline = match leadership.borrow_and_update().leader {
                Some(_) => None,
                None => deadline.or_else(|| Some(Instant::now() + self.leaderless_time_max())),
            };
            let expired = async {
                match deadline {
                    Some(deadline) => tokio::time::sleep_until(deadline).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                changed = leadership.changed() => if changed.is_err() { return Refusal::Stopped.into() },
                () = expired => return self.no_leader(),
            }
        }
    }

    /// Checks a request and returns its caller.
    pub(crate) fn admit<T>(&self, request: &Request<T>, learner: Learner) -> Result<Caller, Status> {
        self.caller(&self.precheck(request, learner)?)
    }

    /// Like `admit`, but validates the request before the credentials, in etcd's order for key requests.
    pub(crate) fn admit_parsed<T, A>(
        &self,
        request: Request<T>,
        learner: Learner,
        read: impl FnOnce(T) -> Result<A, Status>,
    ) -> Result<(Caller, A), Status> {
        let credentials = self.precheck(&request, learner)?;
        let parsed = read(request.into_inner())?;
        Ok((self.caller(&credentials)?, parsed))
    }

    /// Like `precheck`, but also returns the message. Call `caller` before each operation.
    pub(crate) fn precheck_owned<T>(
        &self,
        request: Request<T>,
        learner: Learner,
    ) -> Result<(Credentials, T), Status> {
        Ok((self.precheck(&request, learner)?, request.into_inner()))
    }

    /// Checks that need no caller. A request that waits for the barrier resolves its credentials afterwards, because
    /// this member's view of users may be outdated before.
    pub(crate) fn precheck<T>(&self, request: &Request<T>, learner: Learner) -> Result<Credentials, Status> {
        if learner == Learner::Refuses && self.gate.is_learner() {
            return Err(Refusal::Learner.into());
        }
        if wants_leader(request.metadata()) && !self.has_leader() {
            return Err(self.no_leader());
        }
        Ok(Credentials::of(request))
    }

    /// Resolves the credentials after the barrier, so that every acknowledged change of users counts. `kind` names the
    /// request in the metrics.
    pub(crate) async fn admit_after_barrier(
        &self,
        kind: &'static str,
        credentials: Credentials,
    ) -> Result<Caller, Status> {
        self.metrics.requests.begin(kind).end(self.barrier().await)?;
        self.caller(&credentials)
    }

    /// The caller with these credentials, as of now. While authentication is off, every caller is anonymous.
    pub(crate) fn caller(&self, credentials: &Credentials) -> Result<Caller, Status> {
        let user =
            |name| self.gate.identify(|users| Caller::User { name, auth_revision: users.auth_revision() });
        match credentials {
            Credentials::Absent => Ok(Caller::Anonymous),
            _ if !self.gate.identify(|users| users.auth_enabled()) => Ok(Caller::Anonymous),
            Credentials::Malformed => Err(Refusal::InvalidToken.into()),
            Credentials::Certificate(CertificateUser(name)) => Ok(user(name.to_string())),
            Credentials::Token(text) => {
                // Verify the signature before locking the state.
                let presented = self.tokens.examine(text).ok_or(Refusal::InvalidToken)?;
                let claims = self.gate.identify(|users| {
                    self.tokens.claims(presented, users.auth_revision(), |digest| users.token(digest))
                });
                let Claims { name, auth_revision } = claims.ok_or(Refusal::InvalidToken)?;
                Ok(Caller::User { name, auth_revision })
            }
        }
    }

    /// Waits until this member has applied everything that was acknowledged before the call.
    pub(crate) async fn barrier(&self) -> Result<(), Status> {
        if planted::is(Bug::BarrierSkipped) {
            return Ok(());
        }
        self.gate.barrier().await
    }

    /// For requests that use only this member's state. A new or emptied member first catches up once: its empty state
    /// would say that no key exists and that authentication is off.
    pub(crate) async fn wait_for_data(&self) -> Result<(), Status> {
        if !self.has_data.load(Ordering::Acquire) {
            if !self.gate.has_joined() {
                self.barrier().await.map_err(|_| Refusal::Starting)?;
            }
            self.has_data.store(true, Ordering::Release);
        }
        Ok(())
    }

    /// Waits until this member is fresh enough for a read. A serializable read usually does not wait. But clients
    /// learn a revision from one member and read at it from another (clientv3's software transactions do), so a read
    /// at a future revision waits briefly. If the revision is still missing, the read itself returns the error.
    pub(crate) async fn catch_up(&self, freshness: Freshness) -> Result<(), Status> {
        if !freshness.serializable {
            return self.barrier().await;
        }
        self.wait_for_data().await?;
        if freshness.revision_max > self.revision() && self.has_leader() {
            let _late_is_no_error = tokio::time::timeout(CATCH_UP_TIMEOUT, self.barrier()).await;
        }
        Ok(())
    }

    /// Waits briefly if this member has not applied the login of the request's token yet. Does not verify the token.
    /// Does nothing while authentication is off.
    pub(crate) async fn wait_for_token(&self, headers: &HeaderMap) {
        let Some(Some(text)) = token(headers) else { return };
        if let Some(index) = self.tokens.index(text)
            && self.gate.identify(|users| users.auth_enabled())
        {
            let _late_is_no_error = tokio::time::timeout(CATCH_UP_TIMEOUT, self.gate.applied(index)).await;
        }
    }

    /// Refuses a command if etcd's log entry for it would exceed the request limit. etcd logs the message as a field
    /// of a larger one, with a header that holds a request id and the user. Source: etcd v3_server.go
    /// `processInternalRaftRequestOnce`, pkg/idutil.
    fn check_size(&self, caller: &Caller, size_bytes: usize) -> Result<(), Status> {
        let entry_size_bytes = entry_size_bytes(self.identity.member_id, caller, size_bytes);
        if entry_size_bytes > self.config.request_size_bytes_max {
            return Err(Refusal::TooLarge.into());
        }
        Ok(())
    }

    /// Proposes a client's change of keys or leases. It first waits in the fair queue; waiting and proposing share one
    /// deadline.
    pub(crate) async fn write(
        &self,
        (caller, connection): (Caller, Option<Connection>),
        size_bytes: usize,
        command: Command,
    ) -> Result<(i64, Reply), Status> {
        let timer = self.metrics.requests.begin_proposal(&command);
        self.check_size(&caller, size_bytes)?;
        let needs_space = command.needs_space();
        if needs_space && self.gate.disk_space().is_low() {
            return Err(Refusal::NoSpace.into());
        }

        let grows = needs_space && self.gate.may_refuse_for_memory();
        // The request, and its entry in the log.
        let _counted_until_answered = self.budget.admit_write(2 * size_bytes, grows)?;
        let deadline = self.deadline();
        let permit = self.write_queue.acquire(Client::of(connection, &caller), size_bytes, deadline).await;
        let _held_until_answered = permit.map_err(|refusal| match refusal {
            Refusal::TimedOut if !self.has_leader() => Refusal::NoLeader,
            refusal => refusal,
        })?;
        timer.end(self.gate.authorize(&caller, command)?.propose_by(deadline).await)
    }

    /// Proposes a command that frees resources. It bypasses the fair queue and is proposed again if the replica is
    /// overloaded.
    pub(crate) async fn propose_unqueued(
        &self,
        caller: Caller,
        command: Command,
    ) -> Result<(i64, Reply), Status> {
        let timer = self.metrics.requests.begin_proposal(&command);
        timer.end(self.gate.authorize(&caller, command)?.propose_with_retries(self.deadline()).await)
    }

    /// Proposes a command and returns the store's revision after it.
    pub(crate) async fn propose(&self, caller: Caller, command: Command) -> Result<(i64, Reply), Status> {
        let timer = self.metrics.requests.begin_proposal(&command);
        timer.end(self.gate.authorize(&caller, command)?.propose_by(self.deadline()).await)
    }

    /// Deadline of a request that starts now.
    fn deadline(&self) -> Instant {
        Instant::now() + self.config.request_timeout()
    }
}

/// Size of etcd's log entry for a message of this size. All command fields have a tag of one byte.
fn entry_size_bytes(member_id: u64, caller: &Caller, size_bytes: usize) -> usize {
    // etcd's request ids start with the last 16 bits of the member id.
    let number = member_id << 48 | 1 << 47;
    let user = match caller {
        Caller::User { name, auth_revision } => {
            1 + encoded_len_varint(name.len() as u64) + name.len() + 1 + encoded_len_varint(*auth_revision)
        }
        Caller::Anonymous | Caller::System => 0,
    };
    let header = 1 + encoded_len_varint(number) + user;
    let field = |tag: usize, length: usize| tag + encoded_len_varint(length as u64) + length;
    field(2, header) + field(1, size_bytes)
}

/// The token of a request. `Some(None)` if it is not valid text.
fn token(headers: &HeaderMap) -> Option<Option<&str>> {
    let value = headers.get("token").or_else(|| headers.get(AUTHORIZATION))?;
    Some(value.to_str().ok().map(|text| text.strip_prefix("Bearer ").unwrap_or(text)))
}

/// Whether the client asked for an error if there is no leader.
pub(crate) fn wants_leader(metadata: &MetadataMap) -> bool {
    metadata.get("hasleader").is_some_and(|value| value == "true")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Measured with a real etcd: with these ids, a put of one byte more was refused.
    #[test]
    fn entry_sizes_are_those_of_etcd() {
        let user = Caller::User { name: "root".to_owned(), auth_revision: 300 };
        for (member_id, caller, overhead_bytes) in [
            (0x8e9e_05c5_2164_694d, Caller::Anonymous, 17),
            (0x8e9e_05c5_2164_e94d, Caller::Anonymous, 18),
            (0x8e9e_05c5_2164_694d, user, 26),
        ] {
            assert_eq!(entry_size_bytes(member_id, &caller, 1_572_000), 1_572_000 + overhead_bytes);
        }
    }
}
