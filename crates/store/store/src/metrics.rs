//! Counters of requests. Not here: their names and the page `/metrics` (metrics_page.rs).
//!
//! Counting a request costs a few relaxed atomic additions. Metrics of the log and the state are read at each scrape.

mod clients;
mod durations;

use std::{
    collections::{BTreeMap, HashMap},
    sync::{
        Arc, LazyLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Instant,
};

use parking_lot::Mutex;
use prost::Message as _;
use prost_reflect::{DescriptorPool, prost_types::FileDescriptorSet};
use replica::Histogram;
use tonic::{Code, Status};

pub(crate) use clients::{Clients, Requests};
use durations::{RequestDurations, WatchDurations};

/// Number of gRPC codes.
pub(crate) const CODES: usize = 17;
/// Most reasons for which failed promotions are counted.
const PROMOTION_REASONS_MAX: usize = 32;

/// Upper bounds of durations in seconds. Sources: the defaults of Prometheus' libraries, etcd
/// server/storage/backend/metrics.go.
const HANDLING_BUCKETS_S: [f64; 11] = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];
const DEFRAGMENT_BUCKETS_S: [f64; 13] =
    [0.1, 0.2, 0.4, 0.8, 1.6, 3.2, 6.4, 12.8, 25.6, 51.2, 102.4, 204.8, 409.6];
const HASH_BUCKETS_S: [f64; 15] =
    [0.01, 0.02, 0.04, 0.08, 0.16, 0.32, 0.64, 1.28, 2.56, 5.12, 10.24, 20.48, 40.96, 81.92, 163.84];
const BACKUP_BUCKETS_S: [f64; 17] = [
    0.01, 0.02, 0.04, 0.08, 0.16, 0.32, 0.64, 1.28, 2.56, 5.12, 10.24, 20.48, 40.96, 81.92, 163.84, 327.68,
    655.36,
];

/// Descriptors of all messages and services. Never `None`: this build generated the bytes.
pub(crate) static POOL: LazyLock<Option<DescriptorPool>> =
    LazyLock::new(|| DescriptorPool::decode(wire::DESCRIPTORS).ok());

/// Decodes the descriptors now. Otherwise the first start of a member does, and a simulation would see a difference to
/// the second start.
pub fn read_descriptors() {
    LazyLock::force(&POOL);
}

/// One gRPC method of the client API.
#[derive(Debug)]
pub(crate) struct Method {
    pub service: String,
    pub name: String,
    pub client_stream: bool,
    pub server_stream: bool,
}

impl Method {
    pub(crate) fn kind(&self) -> &'static str {
        match (self.client_stream, self.server_stream) {
            (false, false) => "unary",
            (true, false) => "client_stream",
            (false, true) => "server_stream",
            (true, true) => "bidi_stream",
        }
    }
}

/// Counters of one method.
pub(crate) struct MethodCounters {
    pub method: Method,
    pub started: AtomicU64,
    pub handled: [AtomicU64; CODES],
    pub handling: Histogram,
}

impl MethodCounters {
    pub(crate) fn finished(&self, code: Code, begin: Instant) {
        self.handled[code as usize].fetch_add(1, Relaxed);
        self.handling.observe(begin.elapsed());
    }
}

/// Results of one check of a probe.
#[derive(Default)]
pub(crate) struct HealthCheck {
    pub passes: bool,
    /// Failures, then successes.
    pub counts: [u64; 2],
}

/// Request counters of this member.
pub(crate) struct Metrics {
    /// By path, `/package.Service/Method`.
    methods: HashMap<String, Arc<MethodCounters>>,
    pub received_bytes: Arc<AtomicU64>,
    pub sent_bytes: Arc<AtomicU64>,
    pub health_success: AtomicU64,
    pub health_failures: AtomicU64,
    /// By probe (`livez`, `readyz`) and name of the check.
    pub health_checks: Mutex<BTreeMap<(String, &'static str), HealthCheck>>,
    pub ranges: AtomicU64,
    pub leases_renewed: AtomicU64,
    pub learner_promotions: AtomicU64,
    /// By the text of the error.
    pub promotion_failures: Mutex<BTreeMap<String, u64>>,
    pub requests: RequestDurations,
    pub watch_sends: WatchDurations,
    pub backup: Histogram,
    pub defragment: Histogram,
    /// Events sent to watch streams.
    pub events_sent: AtomicU64,
    pub scrapes: AtomicU64,
    pub clients: Clients,
    pub hash: Histogram,
    pub hash_at_revision: Histogram,
    /// Durations of range requests: failed ones first, then successful ones.
    pub range: [Histogram; 2],
}

impl Default for Metrics {
    fn default() -> Metrics {
        // Not from `POOL`: only the gateway needs that, and it takes megabytes.
        let files = FileDescriptorSet::decode(wire::DESCRIPTORS).unwrap_or_default().file;
        // The peer protocol is not for clients.
        let files = files.into_iter().filter(|file| !file.package().starts_with("binnacle"));
        let methods = files.flat_map(|file| {
            let package = file.package().to_owned();
            file.service.into_iter().flat_map(move |service| {
                let service_name = format!("{package}.{}", service.name());
                service.method.into_iter().map(move |method| Method {
                    service: service_name.clone(),
                    name: method.name().to_owned(),
                    client_stream: method.client_streaming(),
                    server_stream: method.server_streaming(),
                })
            })
        });
        let counters = methods.map(|method| {
            let path = format!("/{}/{}", method.service, method.name);
            let handled = std::array::from_fn(|_| AtomicU64::new(0));
            let counters = MethodCounters {
                method,
                started: AtomicU64::new(0),
                handled,
                handling: Histogram::new(&HANDLING_BUCKETS_S),
            };
            (path, Arc::new(counters))
        });
        Metrics {
            methods: counters.collect(),
            received_bytes: Arc::default(),
            sent_bytes: Arc::default(),
            health_success: AtomicU64::new(0),
            health_failures: AtomicU64::new(0),
            health_checks: Mutex::default(),
            ranges: AtomicU64::new(0),
            leases_renewed: AtomicU64::new(0),
            learner_promotions: AtomicU64::new(0),
            promotion_failures: Mutex::default(),
            requests: RequestDurations::default(),
            watch_sends: WatchDurations::default(),
            backup: Histogram::new(&BACKUP_BUCKETS_S),
            defragment: Histogram::new(&DEFRAGMENT_BUCKETS_S),
            events_sent: AtomicU64::new(0),
            scrapes: AtomicU64::new(0),
            clients: Clients::default(),
            hash: Histogram::new(&HASH_BUCKETS_S),
            hash_at_revision: Histogram::new(&HASH_BUCKETS_S),
            range: std::array::from_fn(|_| Histogram::new(&replica::APPLY_BUCKETS_S)),
        }
    }
}

impl Metrics {
    /// Counts the start of a request. `None` if the path is no method.
    pub(crate) fn started(&self, path: &str) -> Option<&Arc<MethodCounters>> {
        let counters = self.methods.get(path)?;
        counters.started.fetch_add(1, Relaxed);
        Some(counters)
    }

    /// Counts and passes on the result of a check of the probe at `path`.
    pub(crate) fn checked<E>(&self, path: &str, name: &'static str, result: Result<(), E>) -> Result<(), E> {
        let mut checks = self.health_checks.lock();
        let check = checks.entry((path.trim_matches('/').to_owned(), name)).or_default();
        check.passes = result.is_ok();
        check.counts[usize::from(check.passes)] += 1;
        result
    }

    pub(crate) fn promotion_failed(&self, status: &Status) {
        let mut failures = self.promotion_failures.lock();
        if failures.len() < PROMOTION_REASONS_MAX || failures.contains_key(status.message()) {
            *failures.entry(status.message().to_owned()).or_default() += 1;
        }
    }

    /// Sorted by path, so that scrapes have the same order.
    pub(crate) fn methods(&self) -> Vec<&Arc<MethodCounters>> {
        let mut methods: Vec<_> = self.methods.iter().collect();
        methods.sort_unstable_by_key(|(path, _)| *path);
        methods.into_iter().map(|(_, counters)| counters).collect()
    }
}
