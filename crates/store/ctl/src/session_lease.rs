//! A lease that a command keeps alive while it runs, like etcd's client.
//!
//! It is renewed three times per TTL. After connection errors, renewing is tried again until the lease must have
//! expired. Not here: the keys with the lease (lock.rs).

use std::time::{Duration, Instant};

use supervise::Task;
use tokio_stream::StreamExt;
use tonic::{Code, Status};
use wire::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseRevokeRequest,
};

use crate::{failure::Failure, login, session::Session};

/// Pause between attempts after a failed renewal.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) struct SessionLease {
    pub(crate) id: i64,
    /// The renewing task. It ends when the lease is lost.
    renewing: Task<()>,
}

impl SessionLease {
    pub(crate) async fn new(session: &Session, ttl_s: i64) -> Result<SessionLease, Failure> {
        let mut client = session.client.lease.clone();
        let call = client.lease_grant(session.request(LeaseGrantRequest { ttl: ttl_s, id: 0 }));
        let granted = session.call(call).await?;
        let (session, id) = (session.clone(), granted.id);
        let renewing = Task::spawn("lease renewal", async move {
            let mut expiry = LeaseExpiry::new(granted.ttl);
            tokio::time::sleep(expiry.ttl / 3).await;
            // Ends when the lease has expired or cannot be renewed any more.
            while let Ok(Some(_)) = expiry.renew(&session, id).await {
                tokio::time::sleep(expiry.ttl / 3).await;
            }
        });
        Ok(SessionLease { id, renewing })
    }

    /// Waits until the lease has expired or was revoked.
    pub(crate) async fn lost(&mut self) {
        self.renewing.join().await;
    }

    /// Revokes the lease, which deletes its keys. If no member answers, the lease expires later.
    pub(crate) async fn release(self, session: &Session) {
        drop(self.renewing);
        let mut client = session.client.lease.clone();
        let _ = session.call(client.lease_revoke(session.request(LeaseRevokeRequest { id: self.id }))).await;
    }
}

/// The earliest time at which the lease can expire.
pub(crate) struct LeaseExpiry {
    pub(crate) ttl: Duration,
    ends: Instant,
}

impl LeaseExpiry {
    pub(crate) fn new(ttl_s: i64) -> LeaseExpiry {
        let ttl = ttl(ttl_s);
        LeaseExpiry { ttl, ends: Instant::now() + ttl }
    }

    /// Tries to renew the lease until a member answers. `None` if the lease has expired or must be assumed so.
    pub(crate) async fn renew(
        &mut self,
        session: &Session,
        id: i64,
    ) -> Result<Option<LeaseKeepAliveResponse>, Status> {
        loop {
            let (sent, left) = (Instant::now(), self.ends.saturating_duration_since(Instant::now()));
            if left.is_zero() {
                return Ok(None);
            }
            match tokio::time::timeout(left.min(self.ttl), renew_once(session, id)).await {
                Ok(Ok(Some(answer))) if answer.ttl > 0 => {
                    self.ttl = ttl(answer.ttl);
                    self.ends = sent + self.ttl;
                    return Ok(Some(answer));
                }
                Ok(Ok(Some(_))) => return Ok(None),
                Ok(Err(status)) if status.code() == Code::NotFound => return Ok(None),
                // A further attempt would fail the same way.
                Ok(Err(status)) if is_final(&status) => return Err(status),
                Ok(Ok(None) | Err(_)) | Err(_) => {
                    tokio::time::sleep(RETRY_INTERVAL.min(self.ttl / 3)).await;
                }
            }
        }
    }
}

fn ttl(ttl_s: i64) -> Duration {
    Duration::from_secs(u64::try_from(ttl_s).unwrap_or(0).max(1))
}

/// Renews the lease once. Logs in again if the token has expired, which `Login` does not do for streams.
pub(crate) async fn renew_once(session: &Session, id: i64) -> Result<Option<LeaseKeepAliveResponse>, Status> {
    for _ in 0..login::ATTEMPTS_MAX {
        match send_renewal(session, id).await {
            Err(status) if login::is_stale(&status) => {
                if !session.log_in_again().await? {
                    return Err(status);
                }
            }
            answer => return answer,
        }
    }
    send_renewal(session, id).await
}

/// Opens a new stream for each request, so nothing is lost when a connection breaks.
async fn send_renewal(session: &Session, id: i64) -> Result<Option<LeaseKeepAliveResponse>, Status> {
    let mut client = session.client.lease.clone();
    let request = tokio_stream::once(LeaseKeepAliveRequest { id });
    let answers = client.lease_keep_alive(session.request(request)).await?;
    answers.into_inner().next().await.transpose()
}

fn is_final(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::PermissionDenied | Code::Unauthenticated | Code::InvalidArgument | Code::Unimplemented
    )
}
