//! Leader election with a `coordination.k8s.io/v1` Lease, compatible with client-go.
//!
//! Invariants:
//! - At most one process leads at a time, as long as clocks run at about the same speed. A candidate takes over only
//!   after it has seen the lease unchanged for the whole lease duration. A leader stops after `renew_deadline`
//!   without a renewal, which is shorter. Wall clocks of different machines are never compared.
//! - A restarted process waits for the lease of its predecessor to expire, even under the same name, because requests
//!   of the predecessor may still be in flight. `LeaderConfig::alone` is for processes of which that is known to be
//!   false.
//! - A process that was suspended past its deadline detects this with `Term::holds` before it sends anything.
//! - The lease is released only if no request of the term can still take effect. Otherwise it expires.

use std::future::Future;
use std::time::Duration;

use apimachinery::time;
use apimachinery::views::coordinationv1::{Lease, LeaseMut, LeaseSpec};
use apimachinery::views::{View, ViewMut};
use serde_json::json;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::{Api, Client, Error, Value};

#[derive(Clone, Debug)]
pub struct LeaderConfig {
    pub namespace: String,
    pub name: String,
    /// Unique for each process, also across restarts.
    pub identity: String,
    /// How long other candidates wait after the last renewal that they observed.
    pub lease_duration: Duration,
    /// How long the leader retries a renewal before it stops leading.
    pub renew_deadline: Duration,
    pub retry_period: Duration,
    /// See `alone`.
    is_alone: bool,
}

impl LeaderConfig {
    /// Uses client-go's defaults: 15 s, 10 s and 2 s. The identity is the given name with a random suffix, as in
    /// client-go.
    pub fn new(namespace: &str, name: &str, identity: &str) -> LeaderConfig {
        LeaderConfig {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            identity: format!("{identity}_{:032x}", rand::random::<u128>()),
            lease_duration: Duration::from_secs(15),
            renew_deadline: Duration::from_secs(10),
            retry_period: Duration::from_secs(2),
            is_alone: false,
        }
    }

    /// For a process whose predecessors of the same name have certainly ended, with all their requests: it takes over
    /// their lease at once. It renews its own rarely, because nobody else waits for it.
    pub fn alone(mut self) -> LeaderConfig {
        (self.lease_duration, self.renew_deadline) = (Duration::from_secs(60), Duration::from_secs(40));
        self.is_alone = true;
        self
    }

    /// Whether the holder was a process of the same name, and has ended.
    fn succeeds(&self, holder: &str) -> bool {
        let name = |identity: &str| identity.rsplit_once('_').map(|(name, _)| name.to_owned());
        self.is_alone && name(holder).is_some_and(|holder| Some(holder) == name(&self.identity))
    }

    /// How long a renewal is good before the next: 4 s with the defaults, 16 s alone. Each one is a write to the log of
    /// every member.
    fn renew_period(&self) -> Duration {
        self.retry_period.max(self.renew_deadline * 2 / 5)
    }
}

/// Interval between warnings of a candidate that keeps failing.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// One term of leadership, passed to the work that runs during it.
#[derive(Clone, Debug)]
pub struct Term {
    ended: CancellationToken,
    /// `None` without an election.
    valid_until: Option<watch::Receiver<Instant>>,
}

impl Term {
    /// A term without an election; it lasts until `ended` is cancelled.
    pub fn unlimited(ended: CancellationToken) -> Term {
        Term { ended, valid_until: None }
    }

    /// A term that lasts until `ended` is cancelled or the time in `valid_until` is reached.
    pub fn new(ended: CancellationToken, valid_until: watch::Receiver<Instant>) -> Term {
        Term { ended, valid_until: Some(valid_until) }
    }

    /// A part of this term that also ends when `ended` is cancelled, which must be a child of this term's token.
    pub fn until(&self, ended: CancellationToken) -> Term {
        Term { ended, valid_until: self.valid_until.clone() }
    }

    /// Cancelled when leadership is lost, and on shutdown.
    pub fn ended(&self) -> &CancellationToken {
        &self.ended
    }

    /// Whether this process certainly still holds the lease. Check it before each request that only a leader may
    /// send: after a suspended process resumes, the task that cancels `ended` may not have run yet.
    pub fn holds(&self) -> bool {
        let in_time = |until: &watch::Receiver<Instant>| Instant::now() < *until.borrow();
        !self.ended.is_cancelled() && self.valid_until.as_ref().is_none_or(in_time)
    }
}

/// What happens to the lease at the end of a term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Handover {
    /// No request of the term can still take effect or do harm. The lease is released, and the next leader starts at
    /// once.
    ReleaseLease,
    /// A request may still take effect. The lease is left to expire.
    LetLeaseExpire,
}

#[derive(Debug)]
pub struct LeaderElector {
    api: Api,
    config: LeaderConfig,
    /// The lease as last read or written, and when this version was first seen.
    observed: Option<(Value, Instant)>,
    leading: watch::Sender<bool>,
    /// The end of the current term unless the lease is renewed.
    valid_until: watch::Sender<Instant>,
}

impl LeaderElector {
    pub fn new(client: &Client, config: LeaderConfig) -> LeaderElector {
        let api = client.api("coordination.k8s.io", "v1", "leases").namespace(&config.namespace);
        let valid_until = watch::channel(Instant::now()).0;
        LeaderElector { api, config, observed: None, leading: watch::channel(false).0, valid_until }
    }

    pub fn leading(&self) -> watch::Receiver<bool> {
        self.leading.subscribe()
    }

    /// Calls `lead` for each term. Its future must return soon after the term ends. `run` returns after shutdown, or
    /// when `lead` returns on its own; in both cases the lease is released if the `Handover` allows it.
    pub async fn run<F, T>(mut self, shutdown: CancellationToken, mut lead: F)
    where
        F: FnMut(Term) -> T,
        T: Future<Output = Handover>,
    {
        loop {
            let acquired = tokio::select! {
                () = shutdown.cancelled() => return,
                acquired = self.acquire() => acquired,
            };
            tracing::info!(lease = %self.config.name, identity = %self.config.identity, "became leader");
            self.leading.send_replace(true);
            let term = shutdown.child_token();
            let work = lead(Term::new(term.clone(), self.valid_until.subscribe()));
            tokio::pin!(work);
            let (finished, handover) = tokio::select! {
                handover = &mut work => (true, handover),
                () = self.renew_until_lost(&term, acquired) => {
                    term.cancel();
                    (false, work.await)
                }
            };
            self.leading.send_replace(false);
            if finished || shutdown.is_cancelled() {
                match handover {
                    Handover::ReleaseLease => self.release().await,
                    Handover::LetLeaseExpire => {
                        tracing::info!(lease = %self.config.name, "lease is left to expire")
                    }
                }
                return;
            }
            tracing::warn!(lease = %self.config.name, "lost leadership");
        }
    }

    /// Waits for the lease. Returns the time at which the successful request was sent.
    async fn acquire(&mut self) -> Instant {
        let mut reported: Option<Instant> = None;
        loop {
            let started = Instant::now();
            let failure = match tokio::time::timeout(self.config.renew_deadline, self.try_acquire()).await {
                Ok(Ok(true)) => {
                    self.valid_until.send_replace(started + self.config.renew_deadline);
                    return started;
                }
                Ok(Ok(false)) => None,
                // Another candidate was first.
                Ok(Err(error)) if error.is_already_exists() => None,
                Ok(Err(error)) => Some(error.to_string()),
                Err(_) => Some("the API server did not answer in time".to_owned()),
            };
            if let Some(error) = failure.filter(|_| reported.is_none_or(|at| at.elapsed() >= REPORT_INTERVAL))
            {
                tracing::warn!(lease = %self.config.name, error, "failed to acquire the lease, retrying");
                reported = Some(started);
            }
            tokio::time::sleep(self.config.retry_period.mul_f64(rand::random_range(1.0..1.6))).await;
        }
    }

    /// Renews the lease until that fails for `renew_deadline`, or the term is cancelled.
    async fn renew_until_lost(&mut self, term: &CancellationToken, mut renewed: Instant) {
        let mut pause = self.config.renew_period();
        loop {
            tokio::select! {
                () = term.cancelled() => return,
                () = tokio::time::sleep(pause) => {}
            }
            let attempt = tokio::time::timeout_at(renewed + self.config.renew_deadline, self.try_acquire());
            let started = Instant::now();
            let result = tokio::select! {
                () = term.cancelled() => return,
                result = attempt => result,
            };
            pause = self.config.retry_period;
            match result {
                Ok(Ok(true)) => {
                    pause = self.config.renew_period();
                    renewed = started;
                    self.valid_until.send_replace(renewed + self.config.renew_deadline);
                }
                Ok(Ok(false)) => return,
                Ok(Err(error)) => {
                    tracing::warn!(lease = %self.config.name, %error, "failed to renew the lease, retrying")
                }
                Err(_) => return,
            }
            if renewed.elapsed() >= self.config.renew_deadline {
                return;
            }
        }
    }

    /// Acquires or renews the lease; true if this process holds it now.
    async fn try_acquire(&mut self) -> Result<bool, Error> {
        // the leader first tries to update the version that it wrote last, which saves a read
        if let Some((lease, _)) = &self.observed
            && holder(lease) == self.config.identity
        {
            match self.api.update(&self.claimed(lease)).await {
                Ok(lease) => {
                    self.observed = Some((lease, Instant::now()));
                    return Ok(true);
                }
                Err(error) if error.is_conflict() || error.is_not_found() => {}
                Err(error) => return Err(error),
            }
        }
        let lease = match self.api.get_opt(&self.config.name).await? {
            Some(lease) => lease,
            None => {
                let lease = self.api.create(&self.new_lease()).await?;
                self.observed = Some((lease, Instant::now()));
                return Ok(true);
            }
        };
        let known =
            self.observed.as_ref().is_some_and(|(known, _)| spec(known).json() == spec(&lease).json());
        if !known {
            self.observed = Some((lease.clone(), Instant::now()));
        }
        let holder = holder(&lease);
        let is_free = holder.is_empty() || holder == self.config.identity || self.config.succeeds(holder);
        let held = !is_free && !self.has_expired(&lease);
        if held {
            return Ok(false);
        }
        match self.api.update(&self.claimed(&lease)).await {
            Ok(lease) => {
                self.observed = Some((lease, Instant::now()));
                Ok(true)
            }
            Err(error) if error.is_conflict() => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Applies the duration that the holder wrote to the local monotonic clock.
    fn has_expired(&self, lease: &Value) -> bool {
        let duration_s =
            spec(lease).lease_duration_seconds().and_then(|seconds| seconds.try_into().ok()).unwrap_or(0);
        let since = self.observed.as_ref().map_or(Duration::ZERO, |(_, since)| since.elapsed());
        since > Duration::from_secs(duration_s)
    }

    fn new_lease(&self) -> Value {
        let now = now_text();
        json!({
            "apiVersion": "coordination.k8s.io/v1",
            "kind": "Lease",
            "metadata": {"name": self.config.name, "namespace": self.config.namespace},
            "spec": {
                "holderIdentity": self.config.identity,
                "leaseDurationSeconds": self.config.lease_duration.as_secs(),
                "acquireTime": now,
                "renewTime": now,
                "leaseTransitions": 0,
            },
        })
    }

    /// The lease with this process as holder. It keeps the resource version, so that a concurrent update causes a
    /// conflict.
    fn claimed(&self, lease: &Value) -> Value {
        let mut lease = lease.clone();
        let ours = holder(&lease) == self.config.identity;
        let transitions = spec(&lease).lease_transitions().unwrap_or(0);
        let acquired = spec(&lease).acquire_time().option().map(|time| time.json().clone());
        let now = json!(now_text());
        LeaseMut::of(&mut lease).spec().set_json(json!({
            "holderIdentity": self.config.identity,
            "leaseDurationSeconds": self.config.lease_duration.as_secs(),
            "acquireTime": acquired.filter(|_| ours).unwrap_or_else(|| now.clone()),
            "renewTime": now,
            "leaseTransitions": if ours { transitions } else { transitions + 1 },
        }));
        lease
    }

    /// Releases the lease, so that the next leader need not wait. Best effort.
    async fn release(&mut self) {
        let released = tokio::time::timeout(self.config.retry_period, async {
            let Some(mut lease) = self.api.get_opt(&self.config.name).await? else { return Ok(()) };
            if holder(&lease) != self.config.identity {
                return Ok(());
            }
            let now = now_text();
            let transitions = spec(&lease).lease_transitions().unwrap_or(0);
            LeaseMut::of(&mut lease).spec().set_json(json!({
                "holderIdentity": "",
                "leaseDurationSeconds": 1,
                "acquireTime": now,
                "renewTime": now,
                "leaseTransitions": transitions,
            }));
            self.api.update(&lease).await.map(|_| ())
        });
        match released.await {
            Ok(Ok(())) => self.observed = None,
            Ok(Err(error)) => {
                tracing::info!(lease = %self.config.name, %error, "failed to release the lease")
            }
            Err(_) => tracing::info!(lease = %self.config.name, "timed out releasing the lease"),
        }
    }
}

fn spec(lease: &Value) -> LeaseSpec<'_> {
    Lease::of(lease).spec()
}

fn holder(lease: &Value) -> &str {
    spec(lease).holder_identity().unwrap_or("")
}

fn now_text() -> String {
    time::format_us(crate::event::now_us())
}

#[cfg(test)]
mod tests;
