//! Metrics under kube-scheduler's names, and health checks.
//!
//! Invariant: labels come from closed sets (results, queues, plugins, profiles of the configuration), so the number of
//! series is limited. Source: Kubernetes 1.36 `pkg/scheduler/metrics/metrics.go`.
//! Not here: access (server.rs).

mod durations;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use monitoring::{ClientRequests, register};
use prometheus::{
    Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGaugeVec, Opts, Registry,
    exponential_buckets,
};

use crate::queue::Counts;
use crate::records::Timing;

pub(crate) use durations::Durations;

/// Attempts of a pod are distinguished up to this number.
const ATTEMPTS_MAX: u32 = 15;

/// Counters that several schedulers can share.
#[derive(Clone)]
pub struct Monitor(Arc<Inner>);

struct Inner {
    registry: Registry,
    durations: Durations,
    attempts: IntCounterVec,
    attempt_s: HistogramVec,
    decision_s: Histogram,
    since_arrival_s: HistogramVec,
    attempts_of_pods: Histogram,
    victims: Histogram,
    preemptions: IntCounter,
    pending: IntGaugeVec,
    rejected: IntGaugeVec,
    cache: IntGaugeVec,
    requests: ClientRequests,
    is_leading: AtomicBool,
    is_synced: AtomicBool,
    is_stopping: AtomicBool,
}

/// While it exists, the instance leads.
pub(crate) struct Leading(Monitor);

impl Drop for Leading {
    fn drop(&mut self) {
        self.0.0.is_leading.store(false, Ordering::Relaxed);
        self.0.0.is_synced.store(false, Ordering::Relaxed);
    }
}

impl std::fmt::Debug for Monitor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Monitor")
    }
}

impl Default for Monitor {
    /// # Panics
    /// Only if two metrics below had the same name.
    fn default() -> Monitor {
        let registry = Registry::new();
        let options = |name: &str, help: &str| Opts::new(name, help);
        // From `first` on, each bucket ends at twice the one before it.
        let doubling = |name: &str, help: &str, first: f64, count: usize| {
            let buckets = exponential_buckets(first, 2.0, count).expect("the bounds rise");
            HistogramOpts::new(name, help).buckets(buckets)
        };
        let counters = |name: &str, help: &str, labels: &[&str]| {
            register(&registry, IntCounterVec::new(options(name, help), labels))
        };
        let gauges = |name: &str, help: &str, labels: &[&str]| {
            register(&registry, IntGaugeVec::new(options(name, help), labels))
        };
        let histograms =
            |options: HistogramOpts, labels: &[&str]| register(&registry, HistogramVec::new(options, labels));
        let histogram = |options: HistogramOpts| register(&registry, Histogram::with_opts(options));
        register(&registry, monitoring::build_info(&apimachinery::version::git_version()));
        let preemptions =
            options("scheduler_preemption_attempts_total", "Pods for which others had to leave.");
        let inner = Inner {
            attempts: counters(
                "scheduler_schedule_attempts_total",
                "Attempts to schedule pods by result: unschedulable, or error for problems of the scheduler.",
                &["result", "profile"],
            ),
            attempt_s: histograms(
                doubling(
                    "scheduler_scheduling_attempt_duration_seconds",
                    "Duration of an attempt with its binding.",
                    0.001,
                    15,
                ),
                &["result", "profile"],
            ),
            decision_s: histogram(doubling(
                "scheduler_scheduling_algorithm_duration_seconds",
                "Duration of the choice of a node.",
                0.001,
                15,
            )),
            since_arrival_s: histograms(
                doubling(
                    "scheduler_pod_scheduling_sli_duration_seconds",
                    "Time from a pod's arrival to its binding, over all attempts.",
                    0.01,
                    20,
                ),
                &["attempts"],
            ),
            attempts_of_pods: histogram(doubling(
                "scheduler_pod_scheduling_attempts",
                "Attempts until a pod was bound.",
                1.0,
                5,
            )),
            victims: histogram(doubling(
                "scheduler_preemption_victims",
                "Pods that had to leave for another one.",
                1.0,
                7,
            )),
            preemptions: register(&registry, IntCounter::with_opts(preemptions)),
            pending: gauges(
                "scheduler_pending_pods",
                "Pending pods by queue: active, backoff, unschedulable, gated.",
                &["queue"],
            ),
            rejected: gauges(
                "scheduler_unschedulable_pods",
                "Unschedulable pods by the plugin that has rejected them; a pod counts for each of its plugins.",
                &["plugin", "profile"],
            ),
            cache: gauges(
                "scheduler_cache_size",
                "Nodes, pods on nodes, and pods whose binding is not confirmed yet.",
                &["type"],
            ),
            requests: register(&registry, Ok(ClientRequests::default())),
            durations: Durations::new(&registry),
            is_leading: AtomicBool::new(false),
            is_synced: AtomicBool::new(false),
            is_stopping: AtomicBool::new(false),
            registry,
        };
        Monitor(Arc::new(inner))
    }
}

fn gauge(count: usize) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

impl Monitor {
    pub(crate) fn lead(&self) -> Leading {
        self.0.is_leading.store(true, Ordering::Relaxed);
        Leading(self.clone())
    }

    /// The initial state of the cluster was read completely.
    pub(crate) fn set_synced(&self) {
        self.0.is_synced.store(true, Ordering::Relaxed);
    }

    pub(crate) fn set_stopping(&self) {
        self.0.is_stopping.store(true, Ordering::Relaxed);
    }

    /// Checks of `/readyz` by name. An instance that waits for the Lease is ready: it can take over.
    pub(crate) fn checks(&self) -> [(&'static str, bool); 3] {
        let is = |flag: &AtomicBool| flag.load(Ordering::Relaxed);
        [
            ("ping", true),
            ("shutdown", !is(&self.0.is_stopping)),
            ("sched-handler-sync", !is(&self.0.is_leading) || is(&self.0.is_synced)),
        ]
    }

    pub(crate) fn durations(&self) -> &Durations {
        &self.0.durations
    }

    pub(crate) fn decided(&self, took: Duration) {
        self.0.decision_s.observe(took.as_secs_f64());
    }

    pub(crate) fn attempted(&self, result: &str, profile: &str, took: Duration) {
        self.0.attempts.with_label_values(&[result, profile]).inc();
        self.0.attempt_s.with_label_values(&[result, profile]).observe(took.as_secs_f64());
    }

    pub(crate) fn bound(&self, profile: &str, attempt: u32, timing: Timing) {
        self.attempted("scheduled", profile, timing.attempt_began.elapsed());
        self.0.attempts_of_pods.observe(attempt.into());
        let attempts = if attempt > ATTEMPTS_MAX { format!("{ATTEMPTS_MAX}+") } else { attempt.to_string() };
        let since_arrival = timing.arrived.elapsed().as_secs_f64();
        self.0.since_arrival_s.with_label_values(&[attempts.as_str()]).observe(since_arrival);
    }

    pub(crate) fn preempted(&self, victims: usize) {
        self.0.preemptions.inc();
        self.0.victims.observe(f64::from(u32::try_from(victims).unwrap_or(u32::MAX)));
    }

    #[doc(hidden)]
    pub fn requests(&self) -> &ClientRequests {
        &self.0.requests
    }

    /// Returns `true` if something has changed.
    pub(crate) fn set_queue(
        &self,
        counts: Counts,
        rejected: &BTreeMap<&'static str, usize>,
        profile: &str,
    ) -> bool {
        let Counts { active, backoff, unschedulable, gated } = counts;
        let mut changed = false;
        for (queue, count) in
            [("active", active), ("backoff", backoff), ("unschedulable", unschedulable), ("gated", gated)]
        {
            changed |= set(&self.0.pending, &[queue], count);
        }
        for (plugin, count) in rejected {
            changed |= set(&self.0.rejected, &[plugin, profile], *count);
        }
        changed
    }

    /// The same for numbers of cached objects.
    pub(crate) fn set_cache(&self, sizes: [(&'static str, usize); 3]) -> bool {
        let mut changed = false;
        for (kind, count) in sizes {
            changed |= set(&self.0.cache, &[kind], count);
        }
        changed
    }

    /// The page `/metrics`.
    pub(crate) fn page(&self) -> Vec<u8> {
        let mut page = monitoring::encode(&self.0.registry.gather());
        let is_leading = u8::from(self.0.is_leading.load(Ordering::Relaxed));
        page.extend_from_slice(
            format!(
                "# HELP leader_election_master_status Whether this instance leads.\n\
                 # TYPE leader_election_master_status gauge\n\
                 leader_election_master_status{{name=\"kube-scheduler\"}} {is_leading}\n"
            )
            .as_bytes(),
        );
        page
    }
}

fn set(gauges: &IntGaugeVec, labels: &[&str], count: usize) -> bool {
    let (gauge, count) = (gauges.with_label_values(labels), self::gauge(count));
    let changed = gauge.get() != count;
    gauge.set(count);
    changed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_instance_is_ready_while_it_waits_and_once_it_knows_the_cluster() {
        let monitor = Monitor::default();
        let is_ready = || monitor.checks().iter().all(|(_, passes)| *passes);
        assert!(is_ready());
        let _leading = monitor.lead();
        assert!(!is_ready());
        monitor.set_synced();
        assert!(is_ready());
    }

    #[test]
    fn metrics_have_the_names_that_dashboards_read() {
        let monitor = Monitor::default();
        monitor.attempted("unschedulable", "default-scheduler", Duration::from_millis(3));
        monitor.requests().observe("api:6443", "GET", Some("200"), Duration::from_millis(3));
        monitor.durations().took(
            crate::plugins::ExtensionPoint::Filter,
            "Success",
            "p",
            std::time::Instant::now(),
        );
        monitor.set_queue(
            crate::queue::Counts { active: 2, ..Default::default() },
            &[("NodeName", 1)].into(),
            "p",
        );
        let page = String::from_utf8(monitor.page()).unwrap();
        for line in [
            "scheduler_schedule_attempts_total{profile=\"default-scheduler\",result=\"unschedulable\"} 1",
            "scheduler_framework_extension_point_duration_seconds_count{extension_point=\"Filter\",profile=\"p\",status=\"Success\"} 1",
            "scheduler_pending_pods{queue=\"active\"} 2",
            "scheduler_unschedulable_pods{plugin=\"NodeName\",profile=\"p\"} 1",
            "rest_client_requests_total{code=\"200\",host=\"api:6443\",method=\"GET\"} 1",
            "leader_election_master_status{name=\"kube-scheduler\"} 0",
        ] {
            assert!(page.lines().any(|found| found == line), "{line} is not in\n{page}");
        }
    }
}
