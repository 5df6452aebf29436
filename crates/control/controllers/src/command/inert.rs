//! Flags of kube-controller-manager that change nothing here.

use goflags::inert::Same::{Any, AnySwitch, Switch, Values};
use goflags::inert::{NONE, Row};

const AT_ONCE: &str = "the controllers act when an object changes, not in periods";
const CLOUD: &str = "it is for the controllers of a cloud, which a cloud-controller-manager runs";
const LEASE: &str =
    "instances always take turns by the Lease kube-system/binnacle-controllers, with the default times";
const REQUESTS: &str = "the rate of requests has no limit, but their number at a time has";
const VOLUMES: &str = "no volume plugin is built in, and no file is touched";
const WORKERS: &str = "each controller works on up to 16 objects at a time";

pub(super) const ROWS: &[Row] = &[
    ("attach-detach-reconcile-sync-period", Any, AT_ONCE),
    ("cidr-allocator-type", Values(&["RangeAllocator"]), CLOUD),
    ("cloud-config", NONE, CLOUD),
    ("cloud-provider", Values(&["external"]), CLOUD),
    ("cluster-name", Any, CLOUD),
    ("concurrent-cron-job-syncs", Any, WORKERS),
    ("concurrent-daemonset-syncs", Any, WORKERS),
    ("concurrent-deployment-syncs", Any, WORKERS),
    ("concurrent-device-taint-eviction-syncs", Any, WORKERS),
    ("concurrent-endpoint-syncs", Any, WORKERS),
    ("concurrent-ephemeralvolume-syncs", Any, WORKERS),
    ("concurrent-gc-syncs", Any, WORKERS),
    ("concurrent-horizontal-pod-autoscaler-syncs", Any, WORKERS),
    ("concurrent-job-syncs", Any, WORKERS),
    ("concurrent-namespace-syncs", Any, WORKERS),
    ("concurrent-rc-syncs", Any, WORKERS),
    ("concurrent-replicaset-syncs", Any, WORKERS),
    ("concurrent-resource-quota-syncs", Any, WORKERS),
    ("concurrent-resourceclaim-syncs", Any, WORKERS),
    ("concurrent-service-endpoint-syncs", Any, WORKERS),
    ("concurrent-service-syncs", Any, WORKERS),
    ("concurrent-serviceaccount-token-syncs", Any, WORKERS),
    ("concurrent-statefulset-syncs", Any, WORKERS),
    ("concurrent-ttl-after-finished-syncs", Any, WORKERS),
    ("concurrent-validating-admission-policy-status-syncs", Any, WORKERS),
    ("configure-cloud-routes", AnySwitch, CLOUD),
    ("controller-shutdown-timeout", Any, "at a stop, requests under way get 5 s"),
    ("controller-start-interval", Any, AT_ONCE),
    ("disable-attach-detach-reconcile-sync", AnySwitch, AT_ONCE),
    ("enable-hostpath-provisioner", Switch(false), VOLUMES),
    ("enable-leader-migration", Switch(false), LEASE),
    ("endpoint-updates-batch-period", Values(&["0"]), AT_ONCE),
    ("endpointslice-updates-batch-period", Values(&["0"]), AT_ONCE),
    ("external-cloud-volume-plugin", NONE, CLOUD),
    ("flex-volume-plugin-dir", Any, VOLUMES),
    ("kube-api-burst", NONE, REQUESTS),
    ("kube-api-qps", NONE, REQUESTS),
    ("leader-elect", AnySwitch, LEASE),
    ("leader-elect-lease-duration", Values(&["15s"]), LEASE),
    ("leader-elect-renew-deadline", Values(&["10s"]), LEASE),
    ("leader-elect-resource-name", Values(&["kube-controller-manager"]), LEASE),
    ("leader-elect-resource-namespace", Values(&["kube-system"]), LEASE),
    ("leader-elect-retry-period", Values(&["2s"]), LEASE),
    ("leader-migration-config", NONE, LEASE),
    ("min-resync-period", Any, AT_ONCE),
    ("mirroring-concurrent-service-endpoint-syncs", Any, WORKERS),
    ("mirroring-endpointslice-updates-batch-period", Values(&["0"]), AT_ONCE),
    ("namespace-sync-period", Any, AT_ONCE),
    ("node-monitor-period", Any, AT_ONCE),
    ("pv-recycler-increment-timeout-nfs", Any, VOLUMES),
    ("pv-recycler-minimum-timeout-hostpath", Any, VOLUMES),
    ("pv-recycler-minimum-timeout-nfs", Any, VOLUMES),
    ("pv-recycler-pod-template-filepath-hostpath", NONE, VOLUMES),
    ("pv-recycler-pod-template-filepath-nfs", NONE, VOLUMES),
    ("pv-recycler-timeout-increment-hostpath", Any, VOLUMES),
    ("pvclaimbinder-sync-period", Any, AT_ONCE),
    ("resource-quota-sync-period", Any, AT_ONCE),
    ("route-reconciliation-period", Any, CLOUD),
    ("service-account-private-key-file", Any, "our API server makes the tokens in Secrets itself"),
];
