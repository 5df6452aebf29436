//! The Lease service. The leader's replica keeps the time; this file only answers requests.
//!
//! Invariants: the header of a keep-alive is created before the renewal, so its revision is never newer than the state
//! of the lease. For an unknown lease, a keep-alive returns a TTL of 0 instead of an error. lease/renewals.rs orders
//! the answers of a stream.

mod renewals;

use std::sync::{Arc, atomic::Ordering::Relaxed};

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt};
use mvcc::{Command, LeaseGrant, LeaseRevoke, ReadSize, Reply};
use prost::Message as _;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};
use wire::etcdserverpb::{self as pb, lease_server::Lease};

use crate::{
    context::{Context, Credentials, Learner, wants_leader},
    fair_queue::Connection,
    gate::{LeaseKeepAlive, LeaseLeases, LeaseTimeToLive},
    long::Room,
    status::{self, Refusal},
};

/// Keep-alive answers buffered for a slow client.
const ANSWERS_MAX: usize = 16;
/// The encoding of one lease in the list of leases.
const LISTED_LEASE_SIZE_BYTES: usize = 12;

#[derive(Clone)]
pub(crate) struct LeaseService {
    pub context: Arc<Context>,
}

#[tonic::async_trait]
impl Lease for LeaseService {
    type LeaseKeepAliveStream = ReceiverStream<Result<pb::LeaseKeepAliveResponse, Status>>;

    async fn lease_grant(
        &self,
        request: Request<pb::LeaseGrantRequest>,
    ) -> Result<Response<pb::LeaseGrantResponse>, Status> {
        let (connection, size_bytes) = (Connection::of(&request), request.get_ref().encoded_len());
        let caller = self.context.admit(&request, Learner::Refuses)?;
        let pb::LeaseGrantRequest { ttl, id } = request.into_inner();
        let grant = LeaseGrant {
            id: if id == 0 { rand::random_range(1..=i64::MAX) } else { id },
            ttl_s: ttl.max(ttl_min_s(self.context.config.election_timeout_ms)),
        };
        match self.context.write((caller, connection), size_bytes, Command::LeaseGrant(grant)).await? {
            (revision, Reply::LeaseGrant(reply)) => Ok(Response::new(pb::LeaseGrantResponse {
                header: Some(self.context.header(revision)),
                id: reply.id,
                ttl: reply.ttl_s,
                error: String::new(),
            })),
            _ => Err(status::mismatched_reply()),
        }
    }

    async fn lease_revoke(
        &self,
        request: Request<pb::LeaseRevokeRequest>,
    ) -> Result<Response<pb::LeaseRevokeResponse>, Status> {
        let caller = self.context.admit(&request, Learner::Refuses)?;
        let revoke = LeaseRevoke { id: request.into_inner().id };
        let (revision, _) = self.context.propose_unqueued(caller, Command::LeaseRevoke(revoke)).await?;
        Ok(Response::new(pb::LeaseRevokeResponse { header: Some(self.context.header(revision)) }))
    }

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<pb::LeaseKeepAliveRequest>>,
    ) -> Result<Response<Self::LeaseKeepAliveStream>, Status> {
        let needs_leader = wants_leader(request.metadata());
        let (credentials, requests) = self.context.precheck_owned(request, Learner::Refuses)?;
        let (answers, receiver) = mpsc::channel(ANSWERS_MAX);
        let context = self.context.clone();
        self.context.tasks.spawn_isolated("lease renewals", async move {
            let ids =
                requests.map(|request| request.map(|request| request.id).map_err(status::refused_message));
            let end = tokio::select! {
                end = renewals::answer_all(ids, |id| renew(&context, &credentials, id).boxed(), &answers) => end,
                status = context.clone().leader_lost(), if needs_leader => Err(status),
                () = answers.closed() => Ok(()),
                () = context.shutdown.cancelled() => Err(Refusal::Stopped.into()),
            };
            if let Err(status) = end {
                // If the client has disconnected, the error is lost.
                let _ = answers.send(Err(status)).await;
            }
        });
        Ok(Response::new(ReceiverStream::new(receiver)))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<pb::LeaseTimeToLiveRequest>,
    ) -> Result<Response<pb::LeaseTimeToLiveResponse>, Status> {
        let connection = Connection::of(&request);
        let credentials = self.context.precheck(&request, Learner::Refuses)?;
        let pb::LeaseTimeToLiveRequest { id, keys } = request.into_inner();
        if keys {
            self.context.barrier().await?;
        }
        let caller = self.context.caller(&credentials)?;
        let authorized = self.context.gate.authorize(&caller, LeaseTimeToLive { id, keys })?;
        let remaining = authorized.remaining().await?;
        let header = Some(self.context.header_now());
        let Some(remaining) = remaining else {
            return Ok(Response::new(pb::LeaseTimeToLiveResponse {
                header,
                id,
                ttl: -1,
                ..Default::default()
            }));
        };
        let keys = authorized.keys().await?;
        let (ttl, granted_ttl) = (remaining.remaining_s, remaining.granted_ttl_s);
        let size =
            ReadSize { rows: keys.len(), size_bytes: keys.iter().map(Bytes::len).sum(), sorting_bytes: 0 };
        self.respond(size, connection, move || pb::LeaseTimeToLiveResponse {
            header,
            id,
            ttl,
            granted_ttl,
            keys,
        })
        .await
    }

    async fn lease_leases(
        &self,
        request: Request<pb::LeaseLeasesRequest>,
    ) -> Result<Response<pb::LeaseLeasesResponse>, Status> {
        self.context.wait_for_data().await?;
        let caller = self.context.admit(&request, Learner::Refuses)?;
        let ids = self.context.gate.authorize(&caller, LeaseLeases)?.ids()?;
        let size = ReadSize { size_bytes: ids.len() * LISTED_LEASE_SIZE_BYTES, ..ReadSize::default() };
        let header = Some(self.context.header_now());
        let leases = ids.into_iter().map(|id| pb::LeaseStatus { id });
        let make = move || pb::LeaseLeasesResponse { header, leases: leases.collect() };
        self.respond(size, Connection::of(&request), make).await
    }
}

impl LeaseService {
    async fn respond<M: prost::Message + Default + 'static>(
        &self,
        size: ReadSize,
        connection: Option<Connection>,
        make: impl FnOnce() -> M + Send + 'static,
    ) -> Result<Response<M>, Status> {
        let room = Room::try_reserve(&self.context.budget, size, connection)?;
        room.respond(&self.context.config.surroundings, size.size_bytes, make).await
    }
}

/// Renews a lease. Resolves the caller again, because its permissions may have changed during the stream.
async fn renew(
    context: &Context,
    credentials: &Credentials,
    id: i64,
) -> Result<pb::LeaseKeepAliveResponse, Status> {
    let header = Some(context.header_now());
    let authorized = context.gate.authorize(&context.caller(credentials)?, LeaseKeepAlive { id })?;
    let ttl = authorized.renew().await?.unwrap_or(0);
    if ttl > 0 {
        context.metrics.leases_renewed.fetch_add(1, Relaxed);
    }
    Ok(pb::LeaseKeepAliveResponse { header, id, ttl })
}

/// The shortest TTL, in seconds: one and a half election timeouts, rounded up. Source: etcd server.go `minTTL`.
fn ttl_min_s(election_timeout_ms: u64) -> i64 {
    i64::try_from((election_timeout_ms * 3).div_ceil(2000)).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::ttl_min_s;

    #[test]
    fn no_lease_is_shorter_than_one_and_a_half_elections() {
        for (election_timeout_ms, ttl_s) in [(1000, 2), (100, 1), (2000, 3), (50_000, 75)] {
            assert_eq!(ttl_min_s(election_timeout_ms), ttl_s);
        }
    }
}
