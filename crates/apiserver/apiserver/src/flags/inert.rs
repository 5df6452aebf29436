//! Flags of kube-apiserver that change nothing here, because they tune or enable parts that this server lacks.

use clap::{ArgMatches, Command};
use goflags::inert::Same::{Any, AnySwitch, Switch, Values};
use goflags::inert::{self, NONE, Row, Same};

const ZERO: Same = Values(&["0"]);
const AUDIT_QUEUE: &str = "audit events are written to the log within 10 ms, without a limit on their rate";
const ELECTION: &str = "there is no coordinated leader election";
const IDENTITY: &str = "the server holds no identity Lease";
const LOG: &str = "each line of the log is written to standard error at once";
const PEERS: &str = "requests are not passed on to other API servers";
const PROFILES: &str = "there are no profiles of Go's runtime, and /debug/pprof is not served";
const STORE_METRICS: &str = "the store is not polled for metrics; it serves its own";
const UNUSED: &str = "kube-apiserver does not use it either";
const WATCH_CACHE: &str = "every kind is cached, with a history of the server's own size";

const ROWS: &[Row] = &[
    ("alsologtostderr", AnySwitch, LOG),
    ("apiserver-count", Values(&["1"]), "each server adds its own address to the Service kubernetes"),
    ("audit-log-batch-max-size", Values(&["1"]), AUDIT_QUEUE),
    ("audit-log-batch-max-wait", ZERO, AUDIT_QUEUE),
    ("audit-log-batch-throttle-burst", ZERO, AUDIT_QUEUE),
    ("audit-log-batch-throttle-enable", Switch(false), AUDIT_QUEUE),
    ("audit-log-batch-throttle-qps", ZERO, AUDIT_QUEUE),
    (
        "audit-log-truncate-max-batch-size",
        Any,
        "the log has one line for each event, whatever the size of a batch",
    ),
    ("audit-log-version", Values(&["audit.k8s.io/v1"]), "events are of audit.k8s.io/v1"),
    ("audit-webhook-version", Values(&["audit.k8s.io/v1"]), "events are of audit.k8s.io/v1"),
    ("contention-profiling", Switch(false), PROFILES),
    ("coordinated-leadership-lease-duration", NONE, ELECTION),
    ("coordinated-leadership-renew-deadline", NONE, ELECTION),
    ("coordinated-leadership-retry-period", NONE, ELECTION),
    ("debug-socket-path", NONE, "no socket for profiles is opened"),
    ("default-watch-cache-size", NONE, WATCH_CACHE),
    (
        "delete-collection-workers",
        NONE,
        "the server chooses how many objects of a collection it deletes at once",
    ),
    (
        "enable-aggregator-routing",
        Switch(true),
        "Services are reached at their endpoints, not at their cluster IP",
    ),
    ("enable-logs-handler", Switch(false), "/logs is not served"),
    ("etcd-count-metric-poll-period", ZERO, STORE_METRICS),
    ("etcd-db-metric-poll-interval", ZERO, STORE_METRICS),
    ("identity-lease-duration-seconds", NONE, IDENTITY),
    ("identity-lease-renew-interval-seconds", NONE, IDENTITY),
    ("kubelet-port", Values(&["10250"]), "a kubelet is reached at the port in its Node's status"),
    ("kubelet-read-only-port", Any, UNUSED),
    ("kubelet-timeout", Values(&["5s"]), UNUSED),
    ("lease-reuse-duration-seconds", NONE, "the server chooses how long events share a lease of the store"),
    ("livez-grace-period", ZERO, "/livez fails until the server has read the store"),
    ("log-flush-frequency", Any, LOG),
    ("log-json-info-buffer-size", ZERO, LOG),
    ("log-json-split-stream", Switch(false), LOG),
    ("log-text-info-buffer-size", ZERO, LOG),
    ("log-text-split-stream", Switch(false), LOG),
    ("logtostderr", Switch(true), LOG),
    ("peer-advertise-ip", NONE, PEERS),
    ("peer-advertise-port", NONE, PEERS),
    ("peer-ca-file", NONE, PEERS),
    ("permit-address-sharing", AnySwitch, "SO_REUSEADDR is always set, as Go's listeners set it"),
    ("profiling", Switch(false), PROFILES),
    ("show-hidden-metrics-for-version", Any, "no metric is hidden"),
    ("shutdown-watch-termination-grace-period", ZERO, "all watches end at once when the server stops"),
    ("storage-backend", Values(&["etcd3"]), "the store is reached by etcd's v3 protocol"),
    ("storage-initialization-timeout", NONE, "the server is not ready until it has read the whole store"),
    ("unsupported-kube-api-over-localhost", Switch(false), "the API is served with HTTPS only"),
    ("vmodule", NONE, "-v applies to all modules; the variable RUST_LOG sets levels by module"),
    ("watch-cache", Switch(true), WATCH_CACHE),
    ("watch-cache-sizes", NONE, WATCH_CACHE),
];

/// A line for the log about each value that is not honoured.
#[derive(Debug, Clone)]
pub(super) struct InertFlags(pub(super) Vec<String>);

impl clap::Args for InertFlags {
    fn augment_args(command: Command) -> Command {
        command.args(inert::arguments(ROWS))
    }

    fn augment_args_for_update(command: Command) -> Command {
        InertFlags::augment_args(command)
    }
}

impl clap::FromArgMatches for InertFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<InertFlags, clap::Error> {
        Ok(InertFlags(inert::warnings(ROWS, matches)))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = InertFlags::from_arg_matches(matches)?;
        Ok(())
    }
}
