//! The current priority levels and FlowSchemas, rebuilt from the feed when an object changes.
//!
//! Invariants: a level keeps its queues and waiting requests when its configuration changes. A deleted level still
//! serves its remaining requests.
//! Not here: matching schemas (`schemas.rs`), the queues (`queues.rs`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use apimachinery::{Value, meta};
use apirequest::metrics::Metrics;
use apirequest::{RequestInfo, User};
use audit::Flow;
use http::HeaderValue;
use parking_lot::{Mutex, RwLock};
use prometheus::{IntCounter, IntCounterVec, IntGaugeVec, Opts};
use storage::feed::{Change, Reader};
use storage::watch_cache::WatchCache;
use supervise::Tasks;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::defaults;
use crate::queues::{Entry, Queues, Queuing, RejectReason, WorkEstimate};
use crate::retry::DroppedRequests;
use crate::schemas::{LevelSpec, Schema};
use crate::shares::{Bounds, Demand, LevelDemand, divide};
use crate::watches::Watches;

const GROUP: &str = "flowcontrol.apiserver.k8s.io";
const CATCH_ALL: &str = "catch-all";
const EXEMPT: &str = "exempt";
/// Largest part of a level's seats for one request. Source: apf_controller.go `priorityLevelMaxSeatsPercent`.
const SEATS_PART_MAX: f64 = 0.15;

pub struct Levels {
    /// Of the whole server.
    seats: usize,
    objects: Mutex<Objects>,
    configuration: RwLock<Arc<Configuration>>,
    watches: Arc<Watches>,
    metrics: FlowMetrics,
    /// Notified when a schema or level has changed.
    pub changed: Notify,
}

#[derive(Default)]
struct Objects {
    schemas: BTreeMap<String, Schema>,
    levels: BTreeMap<String, LevelSpec>,
    is_changed: bool,
}

struct Configuration {
    /// In the order of matching.
    schemas: Vec<Arc<BoundSchema>>,
    levels: BTreeMap<String, Arc<Level>>,
}

/// A schema with its level.
pub(crate) struct BoundSchema {
    schema: Schema,
    level: Arc<Level>,
    flow: Flow,
    dispatched: IntCounter,
    rejected: IntCounterVec,
}

pub struct Level {
    uid: HeaderValue,
    seats_max: usize,
    state: Arc<Mutex<State>>,
    timers: Tasks,
}

struct State {
    spec: LevelSpec,
    bounds: Bounds,
    /// The current number, including borrowed seats and without lent ones.
    seats: usize,
    queues: Queues,
    demand: Demand,
    rejected: DroppedRequests,
}

struct FlowMetrics {
    dispatched: IntCounterVec,
    rejected: IntCounterVec,
    nominal: IntGaugeVec,
    current: IntGaugeVec,
    waiting: IntGaugeVec,
    executing: IntGaugeVec,
}

impl FlowMetrics {
    fn new(metrics: &Metrics) -> FlowMetrics {
        let name = |name: &str| format!("apiserver_flowcontrol_{name}");
        let counter = |what: &str, help: &str, labels: &[&str]| {
            let counter = IntCounterVec::new(Opts::new(name(what), help), labels);
            metrics.register(counter.expect("the name and labels are valid"))
        };
        let gauge = |what: &str, help: &str| {
            let gauge = IntGaugeVec::new(Opts::new(name(what), help), &["priority_level"]);
            metrics.register(gauge.expect("the name and labels are valid"))
        };
        let flow = ["priority_level", "flow_schema"];
        FlowMetrics {
            dispatched: counter("dispatched_requests_total", "Requests that got a seat.", &flow),
            rejected: counter(
                "rejected_requests_total",
                "Requests that got none, by reason.",
                &["priority_level", "flow_schema", "reason"],
            ),
            nominal: gauge("nominal_limit_seats", "Seats of a level by its shares."),
            current: gauge("current_limit_seats", "Seats of a level now."),
            waiting: gauge("current_inqueue_requests", "Requests that wait for a seat."),
            executing: gauge("current_executing_requests", "Requests that have a seat."),
        }
    }
}

fn default_object(name: &str, all: &[Value]) -> Value {
    let found = all.iter().find(|one| meta::of(one).name() == name);
    found.cloned().unwrap_or_default()
}

impl Reader for Levels {
    fn observe(&self, change: &Change) {
        let Some(resource) = change.resource.as_ref().filter(|resource| resource.group == GROUP) else {
            return;
        };
        let object = change.new.as_ref().map(|object| &**object.value());
        let mut objects = self.objects.lock();
        let name = change.name.clone();
        match &*resource.plural {
            "flowschemas" => match object {
                Some(object) => drop(objects.schemas.insert(name, Schema::read(object))),
                None => drop(objects.schemas.remove(&name)),
            },
            _ => match object.and_then(LevelSpec::read) {
                Some(spec) => drop(objects.levels.insert(name, spec)),
                None => drop(objects.levels.remove(&name)),
            },
        }
        objects.is_changed = true;
    }

    fn settled(&self, _: &WatchCache) {
        let mut objects = self.objects.lock();
        if std::mem::take(&mut objects.is_changed) {
            *self.configuration.write() = Arc::new(self.configure(&objects, Instant::now()));
            self.changed.notify_one();
        }
    }
}

impl Levels {
    pub(crate) fn new(seats: usize, metrics: &Metrics) -> Levels {
        let levels = Levels {
            seats,
            objects: Mutex::default(),
            configuration: RwLock::new(Arc::new(Configuration {
                schemas: Vec::new(),
                levels: BTreeMap::new(),
            })),
            watches: Arc::default(),
            metrics: FlowMetrics::new(metrics),
            changed: Notify::new(),
        };
        let first = levels.configure(&levels.objects.lock(), Instant::now());
        *levels.configuration.write() = Arc::new(first);
        levels
    }

    pub(crate) fn watches(&self) -> &Arc<Watches> {
        &self.watches
    }

    /// Whether the level that a schema names exists.
    pub fn has_level(&self, name: &str) -> bool {
        self.objects.lock().levels.contains_key(name)
    }

    pub(crate) fn classify(&self, caller: &User, info: &RequestInfo) -> (Arc<BoundSchema>, Arc<Level>) {
        let configuration = self.configuration.read().clone();
        let matching = configuration.schemas.iter().find(|bound| bound.schema.matches(caller, info));
        let catch_all = || configuration.schemas.iter().find(|bound| bound.schema.name == CATCH_ALL);
        let bound = matching.or_else(catch_all).expect("catch-all is part of every configuration").clone();
        let level = bound.level.clone();
        (bound, level)
    }

    /// The levels and schemas for these objects. Queues of existing levels are kept.
    fn configure(&self, objects: &Objects, now: Instant) -> Configuration {
        let mut specs = objects.levels.clone();
        for name in [EXEMPT, CATCH_ALL] {
            if !specs.contains_key(name) {
                let object = default_object(name, &defaults::priority_levels());
                specs.extend(LevelSpec::read(&object).map(|spec| (name.to_owned(), spec)));
            }
        }
        let old = self.configuration.read().clone();
        let shares: f64 = specs.values().map(|spec| spec.shares).sum();
        let mut levels = BTreeMap::new();
        for (name, spec) in specs {
            let bounds =
                Bounds::new(self.seats, spec.shares, shares, spec.lendable_percent, spec.borrowing_percent);
            let state = old.levels.get(&name).map(|level| level.state.clone()).unwrap_or_else(|| {
                Arc::new(Mutex::new(State {
                    spec: spec.clone(),
                    bounds,
                    seats: bounds.nominal - (bounds.nominal - bounds.min) / 2,
                    queues: Queues::new(now),
                    demand: Demand::new(now),
                    rejected: DroppedRequests::default(),
                }))
            });
            let nominal = bounds.nominal as f64;
            let seats_max = match spec.queuing {
                Queuing::Queue { hand_size, .. } => {
                    let part = (nominal * SEATS_PART_MAX).ceil() as usize;
                    part.min(bounds.nominal / hand_size).max(1)
                }
                Queuing::Exempt | Queuing::Reject => 0,
            };
            let uid = header(&spec.uid);
            {
                let mut state = state.lock();
                (state.spec, state.bounds) = (spec, bounds);
            }
            levels
                .insert(name, Arc::new(Level { uid, seats_max, state, timers: Tasks::new("flow control") }));
        }
        self.distribute_seats(&levels, now);
        let mut schemas: Vec<Schema> =
            objects.schemas.values().filter(|schema| levels.contains_key(&schema.level)).cloned().collect();
        schemas.sort_by(|a, b| a.order().cmp(&b.order()));
        let mandatory = |name: &str| Schema::read(&default_object(name, &defaults::flow_schemas()));
        if !schemas.iter().any(|schema| schema.name == EXEMPT) {
            schemas.insert(0, mandatory(EXEMPT));
        }
        if !schemas.iter().any(|schema| schema.name == CATCH_ALL) {
            schemas.push(mandatory(CATCH_ALL));
        }
        let bound = |schema: Schema| {
            let level = levels.get(&schema.level)?.clone();
            let dispatched = self.metrics.dispatched.with_label_values(&[&schema.level, &schema.name]);
            let flow = Flow { schema: header(&schema.uid), level: level.uid.clone() };
            Some(Arc::new(BoundSchema {
                schema,
                level,
                flow,
                dispatched,
                rejected: self.metrics.rejected.clone(),
            }))
        };
        Configuration { schemas: schemas.into_iter().filter_map(bound).collect(), levels }
    }

    /// Redistributes seats between levels according to their demand since the last call.
    pub fn rebalance(&self) {
        let configuration = self.configuration.read().clone();
        self.distribute_seats(&configuration.levels, Instant::now());
    }

    fn distribute_seats(&self, levels: &BTreeMap<String, Arc<Level>>, now: Instant) {
        let level_demand = |level: &Arc<Level>| {
            let mut state = level.state.lock();
            let (highest, smoothed) = state.demand.end_period(now);
            LevelDemand {
                bounds: state.bounds,
                exempt: state.spec.queuing == Queuing::Exempt,
                highest,
                smoothed,
            }
        };
        let demands: Vec<LevelDemand> = levels.values().map(level_demand).collect();
        for ((name, level), seats) in levels.iter().zip(divide(&demands)) {
            let mut state = level.state.lock();
            state.seats = seats;
            let queuing = state.spec.queuing;
            state.queues.configure(queuing, seats, now);
            let set = |gauge: &IntGaugeVec, value: usize| {
                gauge.with_label_values(&[name]).set(i64::try_from(value).unwrap_or(i64::MAX));
            };
            set(&self.metrics.nominal, state.bounds.nominal);
            set(&self.metrics.current, seats);
            set(&self.metrics.waiting, state.queues.waiting());
            set(&self.metrics.executing, state.queues.executing());
        }
    }
}

/// A uid is plain text; an object that is not in the store has none.
fn header(uid: &str) -> HeaderValue {
    HeaderValue::try_from(uid).unwrap_or(HeaderValue::from_static(""))
}

impl BoundSchema {
    /// The headers of responses.
    pub(crate) fn flow(&self) -> Flow {
        self.flow.clone()
    }

    /// The number of the request's flow.
    pub(crate) fn hash(&self, caller: &User, info: &RequestInfo) -> u64 {
        self.schema.flow(caller, info)
    }

    pub(crate) fn count_dispatched(&self) {
        self.dispatched.inc();
    }

    pub(crate) fn count_rejected(&self, why: RejectReason) {
        self.rejected
            .with_label_values(&[self.schema.level.as_str(), self.schema.name.as_str(), why.name()])
            .inc();
    }
}

impl Level {
    /// Limit of seats for one request; 0: no separate limit.
    pub(crate) fn seats_max(&self) -> usize {
        self.seats_max
    }

    /// `hash` is called only if the level has queues.
    pub(crate) fn enter(&self, hash: impl FnOnce() -> u64, estimate: WorkEstimate, now: Instant) -> Entry {
        let mut state = self.state.lock();
        let hash = if matches!(state.spec.queuing, Queuing::Queue { .. }) { hash() } else { 0 };
        let entry = state.queues.enter(hash, estimate, now);
        state.note_demand(now);
        entry
    }

    pub(crate) fn leave(&self, id: u64) {
        let now = Instant::now();
        let release = {
            let mut state = self.state.lock();
            let release = state.queues.leave(id, now);
            state.note_demand(now);
            release
        };
        let Some((release, after)) = release else { return };
        let state = self.state.clone();
        let release_now = move || {
            let now = Instant::now();
            let mut state = state.lock();
            state.queues.release(release, now);
            state.note_demand(now);
        };
        match tokio::runtime::Handle::try_current() {
            Ok(_) => self.timers.spawn_isolated("seat release", async move {
                tokio::time::sleep(after).await;
                release_now();
            }),
            Err(_) => release_now(),
        }
    }

    /// Counts a refused request, and returns when to retry.
    pub(crate) fn retry_after_s(&self) -> u32 {
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or(Duration::ZERO);
        self.state.lock().rejected.count(now.as_secs())
    }
}

impl State {
    fn note_demand(&mut self, now: Instant) {
        self.demand.set(self.queues.demand(), now);
    }
}
