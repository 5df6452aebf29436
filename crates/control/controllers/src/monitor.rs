//! Metrics under kube-controller-manager's names, and health checks.

use apimachinery::Value;
use component::{Check, Content};
use monitoring::{ClientRequests, WorkQueues, register};
use prometheus::{IntGauge, Opts, Registry};

/// Clones share their series.
#[doc(hidden)]
#[derive(Clone)]
pub struct Monitor {
    registry: Registry,
    pub requests: ClientRequests,
    pub(crate) queues: WorkQueues,
    pub(crate) is_leading: IntGauge,
}

impl Default for Monitor {
    fn default() -> Monitor {
        let registry = Registry::new();
        register(&registry, monitoring::build_info(&apimachinery::version::git_version()));
        let is_leading = Opts::new("leader_election_master_status", "Whether this instance leads.")
            .const_label("name", "kube-controller-manager");

        Monitor {
            requests: register(&registry, Ok(ClientRequests::default())),
            queues: WorkQueues::new(&registry),
            is_leading: register(&registry, IntGauge::with_opts(is_leading)),
            registry,
        }
    }
}

impl Content for Monitor {
    /// The process is healthy while it answers: a task that fails ends it.
    fn checks(&self) -> Vec<Check> {
        vec![("ping", true)]
    }

    fn metrics(&self) -> Vec<u8> {
        monitoring::encode(&self.registry.gather())
    }

    fn configuration(&self) -> Option<Value> {
        None
    }
}
