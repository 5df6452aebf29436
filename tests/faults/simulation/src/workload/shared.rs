//! State shared by all clients of a run: their recordings and their instructions.
//!
//! Not here: the checks (checks.rs).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use faults::history::{Entry, Key, Operation, Outcome, Request, Value};
use faults::log::{Change, FIRST_REVISION};
use parking_lot::Mutex;

use super::{LEASE_KEYS, Load};
use crate::observers::{Batch, Observed};
use crate::permissions::{CheckedCall, RequestedChange};
use crate::roster::Roster;
use crate::trace::Trace;

/// A serializable read, which may return old data.
#[derive(Clone, Debug)]
pub(crate) struct LocalRead {
    pub client: usize,
    pub member: usize,
    pub revision: i64,
    pub key: Key,
    pub entry: Option<Entry>,
    pub return_ns: u64,
}

impl std::fmt::Display for LocalRead {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let LocalRead { client, member, revision, key, entry, return_ns } = self;
        let at_s = Duration::from_nanos(*return_ns).as_secs_f64();
        write!(
            f,
            "client {client} was told by member {member} at {at_s:.3} s: {key} is {entry:?} at {revision}"
        )
    }
}

/// A lease as its holder knows it.
#[derive(Clone, Debug)]
pub(crate) struct HeldLease {
    pub key: Key,
    pub ttl_ns: u64,
    /// When the holder sent the last acknowledged renewal, or the grant.
    pub renewed_ns: u64,
    /// Whether the holder asked to revoke it.
    pub revoked: bool,
    /// When the holder stopped to renew it.
    pub left_ns: u64,
}

/// The state itself.
pub(crate) struct Shared {
    pub load: Load,
    pub trace: Arc<Trace>,
    pub roster: Roster,
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    next_value: Value,
    next_lease_key: Key,
    stop: bool,
    /// The last revision that watchers wait for, once it is known.
    until: Option<i64>,
    operations: Vec<Operation>,
    /// When the last call was answered, by machine and whether it was a read.
    answered_ns: BTreeMap<(usize, bool), u64>,
    local_reads: Vec<LocalRead>,
    leases: Vec<HeldLease>,
    streams: BTreeMap<usize, Vec<Change>>,
    observed: Vec<Observed>,
    batches: Vec<Batch>,
    /// Since when there has been no fault.
    calm_since_ns: Option<u64>,
    clients_running: usize,
    compacted: i64,
    compactions: u64,
    member_changes: u64,
    alarms_cleared: u64,
    findings: Vec<String>,
    asked: Vec<RequestedChange>,
    tried: Vec<CheckedCall>,
    /// The leader that should transfer its leadership, and the id of its successor.
    to_move: Option<(usize, u64)>,
}

/// The recording of a run.
pub(crate) struct Recorded {
    pub operations: Vec<Operation>,
    pub local_reads: Vec<LocalRead>,
    pub leases: Vec<HeldLease>,
    pub streams: Vec<Vec<Change>>,
    pub observed: Vec<Observed>,
    pub batches: Vec<Batch>,
    pub calm_since_ns: Option<u64>,
    pub compactions: u64,
    pub findings: Vec<String>,
    /// Changes of users and roles.
    pub asked: Vec<RequestedChange>,
    /// Calls of users that were permitted or denied.
    pub tried: Vec<CheckedCall>,
}

pub(crate) fn now_ns() -> u64 {
    let elapsed = turmoil::sim_elapsed().expect("asked inside of a simulation");
    u64::try_from(elapsed.as_nanos()).expect("a simulation of less than centuries")
}

impl Shared {
    pub(crate) fn new(load: Load, trace: Arc<Trace>, roster: Roster) -> Arc<Shared> {
        let inner = Inner { next_value: 1, next_lease_key: LEASE_KEYS, ..Inner::default() };
        Arc::new(Shared { load, trace, roster, inner: Mutex::new(inner) })
    }

    pub(crate) fn value(&self) -> Value {
        let mut inner = self.inner.lock();
        inner.next_value += 1;
        inner.next_value
    }

    pub(crate) fn stopping(&self) -> bool {
        self.inner.lock().stop
    }

    pub(crate) fn stop(&self) {
        self.inner.lock().stop = true;
    }

    pub(crate) fn clients_running(&self) -> usize {
        self.inner.lock().clients_running
    }

    /// Counts a client as running until the returned value is dropped.
    pub(crate) fn begin(self: &Arc<Shared>) -> Running {
        self.inner.lock().clients_running += 1;
        Running(Arc::clone(self))
    }

    /// The last acknowledged compaction, and the newest revision that a watcher has received.
    pub(crate) fn compacted_and_last(&self) -> (i64, i64) {
        let inner = self.inner.lock();
        let last = |stream: &Vec<Change>| stream.last().map_or(1, |change| change.revision);
        (inner.compacted, inner.streams.values().map(last).max().unwrap_or(1))
    }

    pub(crate) fn member_changed(&self) {
        self.inner.lock().member_changes += 1;
    }

    pub(crate) fn alarm_cleared(&self) {
        self.inner.lock().alarms_cleared += 1;
    }

    pub(crate) fn alarms_cleared(&self) -> u64 {
        self.inner.lock().alarms_cleared
    }

    pub(crate) fn member_changes(&self) -> u64 {
        self.inner.lock().member_changes
    }

    pub(crate) fn observed(&self, observed: Observed) {
        self.inner.lock().observed.push(observed);
    }

    pub(crate) fn batch(&self, batch: Batch) {
        self.inner.lock().batches.push(batch);
    }

    pub(crate) fn read(&self, read: LocalRead) {
        self.inner.lock().local_reads.push(read);
    }

    /// Requires every operation to succeed from this time on. `None` ends this.
    pub(crate) fn set_calm_since(&self, since_ns: Option<u64>) {
        self.inner.lock().calm_since_ns = since_ns;
    }

    /// Returns a key that no lease has used.
    pub(crate) fn lease_key(&self) -> Key {
        let mut inner = self.inner.lock();
        inner.next_lease_key += 1;
        inner.next_lease_key
    }

    pub(crate) fn held(&self, held: HeldLease) {
        self.inner.lock().leases.push(held);
    }

    /// The newest revision that all watchers have received.
    pub(crate) fn seen_by_all(&self) -> i64 {
        let inner = self.inner.lock();
        let last = |stream: &Vec<Change>| stream.last().map_or(1, |change| change.revision);
        inner.streams.values().map(last).min().unwrap_or(1)
    }

    pub(crate) fn compacted(&self, revision: i64) {
        let mut inner = self.inner.lock();
        inner.compacted = revision;
        inner.compactions += 1;
    }

    pub(crate) fn begin_stream(&self, member: usize) {
        self.inner.lock().streams.insert(member, Vec::new());
    }

    /// The revision at which a member's watcher continues. `None` if it has received all changes.
    pub(crate) fn next_of_stream(&self, member: usize) -> Option<i64> {
        let inner = self.inner.lock();
        let last = inner.streams[&member].last().map_or(FIRST_REVISION - 1, |change| change.revision);
        if inner.until.is_some_and(|until| last >= until) { None } else { Some(last + 1) }
    }

    pub(crate) fn is_end_known(&self) -> bool {
        self.inner.lock().until.is_some()
    }

    pub(crate) fn changed(&self, member: usize, change: Change) {
        if let Some(stream) = self.inner.lock().streams.get_mut(&member) {
            stream.push(change);
        }
    }

    /// Returns a requested transfer of leadership once: the leader, and the id of its successor.
    pub(crate) fn take_move(&self) -> Option<(usize, u64)> {
        self.inner.lock().to_move.take()
    }

    pub(crate) fn ask_to_move(&self, leader: usize, to: u64) {
        self.inner.lock().to_move = Some((leader, to));
    }

    pub(crate) fn set_until(&self, revision: i64) {
        self.inner.lock().until = Some(revision);
    }

    pub(crate) fn asked(&self, asked: RequestedChange) {
        self.inner.lock().asked.push(asked);
    }

    pub(crate) fn tried(&self, tried: CheckedCall) {
        self.inner.lock().tried.push(tried);
    }

    pub(crate) fn find(&self, finding: String) {
        self.trace.line(&format!("finding: {finding}"));
        self.inner.lock().findings.push(finding);
    }

    /// The members whose watchers have not received all changes, with their positions.
    pub(crate) fn watchers_behind(&self) -> Vec<(usize, i64)> {
        let inner = self.inner.lock();
        let until = inner.until.unwrap_or(0);
        let at = |stream: &Vec<Change>| stream.last().map_or(FIRST_REVISION - 1, |change| change.revision);
        inner
            .streams
            .iter()
            .map(|(member, stream)| (*member, at(stream)))
            .filter(|(_, at)| *at < until)
            .collect()
    }

    pub(crate) fn take(&self) -> Recorded {
        let inner = std::mem::take(&mut *self.inner.lock());
        Recorded {
            operations: inner.operations,
            local_reads: inner.local_reads,
            leases: inner.leases,
            streams: inner.streams.into_values().collect(),
            observed: inner.observed,
            batches: inner.batches,
            calm_since_ns: inner.calm_since_ns,
            compactions: inner.compactions,
            findings: inner.findings,
            asked: inner.asked,
            tried: inner.tried,
        }
    }

    pub(crate) fn record(&self, operation: Operation) {
        self.trace.line(&operation.to_string());
        let mut inner = self.inner.lock();
        if let Outcome::Done(_) = operation.outcome {
            let is_read = matches!(operation.request, Request::Get { .. });
            let last = inner.answered_ns.entry((operation.member, is_read)).or_default();
            *last = operation.return_ns.max(*last);
        }
        inner.operations.push(operation);
    }

    /// The last time since which the member has answered both a write and a linearizable read.
    pub(crate) fn answered_ms(&self, member: usize) -> u64 {
        let inner = self.inner.lock();
        let last_ns = |is_read| inner.answered_ns.get(&(member, is_read)).copied().unwrap_or(0);
        last_ns(true).min(last_ns(false)) / 1_000_000
    }
}

/// Counts as a running client until it is dropped.
pub(crate) struct Running(Arc<Shared>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.inner.lock().clients_running -= 1;
    }
}
