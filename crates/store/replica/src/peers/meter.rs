//! Traffic between this member and each other one, for `/metrics`, and whether the other member answers.
//!
//! Bytes are counted at the sockets, without TLS. An accepted connection belongs to a peer from its first call on;
//! earlier bytes are added then. Counters of addresses that are not members are dropped.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::histogram::Histogram;
use crate::metrics::PeerMetrics;
use crate::raft_types::Node;

/// Source: etcd rafthttp/metrics.go, as `prometheus.ExponentialBuckets(0.0001, 2, 16)`.
const ROUND_TRIP_BUCKETS_S: [f64; 16] = [
    0.0001, 0.0002, 0.0004, 0.0008, 0.0016, 0.0032, 0.0064, 0.0128, 0.0256, 0.0512, 0.1024, 0.2048, 0.4096,
    0.8192, 1.6384, 3.2768,
];
const MEMBERS_MAX: usize = 256;

pub(crate) struct PeerCounters {
    sent_bytes: AtomicU64,
    received_bytes: AtomicU64,
    pub sent_failures: AtomicU64,
    pub received_failures: AtomicU64,
    pub snapshots_sent: AtomicU64,
    pub snapshot_send_failures: AtomicU64,
    pub snapshots_received: AtomicU64,
    pub snapshot_receive_failures: AtomicU64,
    is_active: AtomicBool,
    disconnections: AtomicU64,
    /// Time of the last failed call to the member.
    failed_at: Mutex<Option<Instant>>,
    round_trip: Histogram,
}

impl PeerCounters {
    fn new() -> PeerCounters {
        PeerCounters {
            sent_bytes: AtomicU64::new(0),
            received_bytes: AtomicU64::new(0),
            sent_failures: AtomicU64::new(0),
            received_failures: AtomicU64::new(0),
            snapshots_sent: AtomicU64::new(0),
            snapshot_send_failures: AtomicU64::new(0),
            snapshots_received: AtomicU64::new(0),
            snapshot_receive_failures: AtomicU64::new(0),
            is_active: AtomicBool::new(false),
            disconnections: AtomicU64::new(0),
            failed_at: Mutex::default(),
            round_trip: Histogram::new(&ROUND_TRIP_BUCKETS_S),
        }
    }

    pub(crate) fn failed(&self) {
        self.sent_failures.fetch_add(1, Relaxed);
        *self.failed_at.lock() = Some(Instant::now());
    }

    /// Time since the last failed call to the member.
    pub(crate) fn failed_before(&self) -> Option<Duration> {
        self.failed_at.lock().map(|at| at.elapsed())
    }

    pub(crate) fn probed(&self, took: Option<Duration>) {
        let was_active = self.is_active.swap(took.is_some(), Relaxed);
        match took {
            Some(took) => self.round_trip.observe(took),
            None if was_active => _ = self.disconnections.fetch_add(1, Relaxed),
            None => {}
        }
    }

    fn metrics(&self, member: u64) -> PeerMetrics {
        let load = |counter: &AtomicU64| counter.load(Relaxed);
        PeerMetrics {
            member,
            sent_bytes: load(&self.sent_bytes),
            received_bytes: load(&self.received_bytes),
            sent_failures: load(&self.sent_failures),
            received_failures: load(&self.received_failures),
            snapshots_sent: load(&self.snapshots_sent),
            snapshot_send_failures: load(&self.snapshot_send_failures),
            snapshots_received: load(&self.snapshots_received),
            snapshot_receive_failures: load(&self.snapshot_receive_failures),
            is_active: self.is_active.load(Relaxed),
            disconnections: load(&self.disconnections),
            round_trip: self.round_trip.durations(),
        }
    }
}

/// The other members' counters.
#[derive(Default)]
pub(crate) struct Meters {
    by_member: Mutex<BTreeMap<u64, Arc<PeerCounters>>>,
}

impl Meters {
    /// Above the limit of members, further ids get counters that are not exported.
    pub(crate) fn of(&self, member: u64) -> Arc<PeerCounters> {
        let mut by_member = self.by_member.lock();
        if let Some(counters) = by_member.get(&member) {
            return counters.clone();
        }
        let counters = Arc::new(PeerCounters::new());
        if by_member.len() < MEMBERS_MAX {
            by_member.insert(member, counters.clone());
        }
        counters
    }

    pub(crate) fn keep(&self, members: &[(u64, Node)]) {
        self.by_member.lock().retain(|id, _| members.iter().any(|(member, _)| member == id));
    }

    pub(crate) fn forget(&self, member: u64) {
        self.by_member.lock().remove(&member);
    }

    pub(crate) fn metrics(&self) -> Vec<PeerMetrics> {
        self.by_member.lock().iter().map(|(member, counters)| counters.metrics(*member)).collect()
    }
}

/// Counts the bytes of one connection.
#[derive(Default)]
pub(crate) struct Meter {
    owner: OnceLock<Arc<PeerCounters>>,
    sent_bytes: AtomicU64,
    received_bytes: AtomicU64,
}

impl Meter {
    pub(crate) fn sent(&self, size_bytes: usize) {
        let counter = self.owner.get().map_or(&self.sent_bytes, |owner| &owner.sent_bytes);
        counter.fetch_add(size_bytes as u64, Relaxed);
    }

    pub(crate) fn received(&self, size_bytes: usize) {
        let counter = self.owner.get().map_or(&self.received_bytes, |owner| &owner.received_bytes);
        counter.fetch_add(size_bytes as u64, Relaxed);
    }

    pub(crate) fn is_owned(&self) -> bool {
        self.owner.get().is_some()
    }

    pub(crate) fn belongs_to(&self, owner: Arc<PeerCounters>) {
        if self.owner.set(owner.clone()).is_ok() {
            owner.sent_bytes.fetch_add(self.sent_bytes.swap(0, Relaxed), Relaxed);
            owner.received_bytes.fetch_add(self.received_bytes.swap(0, Relaxed), Relaxed);
        }
    }
}
