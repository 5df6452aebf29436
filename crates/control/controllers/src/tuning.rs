//! The times, rates and thresholds by which controllers decide.
//!
//! Source of names, defaults and bounds: the flags of kube-controller-manager.

use std::sync::LazyLock;
use std::time::Duration;

use clap::builder::RangedU64ValueParser;
use clap::{Args as _, FromArgMatches as _};
use goflags::GoBool;
use reconciler::prelude::*;

/// Times, rates and thresholds. [`parse_options`](crate::command::parse_options) makes others than the defaults.
#[derive(Clone, Copy, Debug, clap::Args)]
#[command(about = None, long_about = None)]
pub struct Tuning {
    /// Time without a heartbeat after which a node becomes unknown
    #[arg(long, default_value = "50s", value_parser = duration::parse, value_name = "DURATION")]
    pub(crate) node_monitor_grace_period: Duration,
    /// The same for a node that has not reported its conditions yet
    #[arg(long, default_value = "1m", value_parser = duration::parse, value_name = "DURATION")]
    pub(crate) node_startup_grace_period: Duration,
    /// Lost nodes per second and zone whose pods are evicted
    #[arg(long, default_value = "0.1", value_name = "RATE")]
    pub(crate) node_eviction_rate: f64,
    /// The same in a large zone that is unhealthy; in a small one, nothing is evicted then
    #[arg(long, default_value = "0.01", value_name = "RATE")]
    pub(crate) secondary_node_eviction_rate: f64,
    /// A zone is unhealthy if this fraction of its nodes, and at least three, are not ready
    #[arg(long, default_value = "0.55", value_name = "FRACTION")]
    pub(crate) unhealthy_zone_threshold: f64,
    /// A zone with more nodes than this is large
    #[arg(long, default_value = "50", value_name = "NODES")]
    pub(crate) large_cluster_size_threshold: u32,
    /// Finished pods beyond this number are deleted; with 0 or less, none
    #[arg(long, default_value = "12500", value_name = "PODS", allow_negative_numbers = true)]
    pub(crate) terminated_pod_gc_threshold: i32,
    /// A lost node keeps the volumes that it has in use until it is tainted as out of service
    #[arg(long, num_args = 0..=1, require_equals = true, default_value = "false", default_missing_value = "true", value_name = "BOOL")]
    pub(crate) disable_force_detach_on_timeout: GoBool,
    /// With false, claims are bound only to volumes that exist
    #[arg(long, num_args = 0..=1, require_equals = true, default_value = "true", default_missing_value = "true", value_name = "BOOL")]
    pub(crate) enable_dynamic_provisioning: GoBool,
    /// Endpoints in an EndpointSlice of a Service with a selector
    #[arg(long, default_value = "100", value_parser = slice_size(), value_name = "NUMBER")]
    pub(crate) max_endpoints_per_slice: usize,
    /// Addresses of a subset of Endpoints that are mirrored to EndpointSlices
    #[arg(long, default_value = "1000", value_parser = slice_size(), value_name = "NUMBER")]
    pub(crate) mirroring_max_endpoints_per_subset: usize,
    /// Time without a use after which an automatically made token in a Secret is invalidated, and later deleted
    #[arg(long = "legacy-service-account-token-clean-up-period", default_value = "8760h", value_parser = period, value_name = "DURATION")]
    pub(crate) token_clean_up_period: Duration,
    #[command(flatten)]
    pub(crate) autoscaler: AutoscalerTuning,
}

#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct AutoscalerTuning {
    /// Time between two evaluations of an autoscaler
    #[arg(long = "horizontal-pod-autoscaler-sync-period", default_value = "15s", value_parser = period, value_name = "DURATION")]
    pub(crate) sync_period: Duration,
    /// A workload keeps the largest size that was recommended within this time, unless its autoscaler sets another
    #[arg(long = "horizontal-pod-autoscaler-downscale-stabilization", default_value = "5m", value_parser = duration::parse, value_name = "DURATION")]
    pub(crate) downscale_stabilization: Duration,
    /// Deviation from a metric's target that is ignored, unless the autoscaler sets another
    #[arg(long = "horizontal-pod-autoscaler-tolerance", default_value = "0.1", value_name = "FRACTION")]
    pub(crate) tolerance: f64,
    /// Time after a pod's start in which its CPU usage may be that of its startup
    #[arg(long = "horizontal-pod-autoscaler-cpu-initialization-period", default_value = "5m", value_parser = duration::parse, value_name = "DURATION")]
    pub(crate) cpu_initialization_period: Duration,
    /// A pod that became unready within this time after its start counts as never having been ready
    #[arg(long = "horizontal-pod-autoscaler-initial-readiness-delay", default_value = "30s", value_parser = duration::parse, value_name = "DURATION")]
    pub(crate) initial_readiness_delay: Duration,
}

impl Default for Tuning {
    fn default() -> Tuning {
        static DEFAULT: LazyLock<Tuning> = LazyLock::new(|| {
            let no_flags = Tuning::augment_args(clap::Command::new("")).get_matches_from([""]);
            Tuning::from_arg_matches(&no_flags).expect("every flag has a default")
        });
        *DEFAULT
    }
}

fn slice_size() -> RangedU64ValueParser<usize> {
    (1..=1000).into()
}

#[derive(Debug, thiserror::Error)]
enum PeriodError {
    #[error(transparent)]
    Invalid(#[from] duration::ParseError),
    #[error("must be greater than 0")]
    Zero,
}

fn period(text: &str) -> Result<Duration, PeriodError> {
    Some(duration::parse(text)?).filter(|period| !period.is_zero()).ok_or(PeriodError::Zero)
}

/// For arithmetic with the times of objects, which have whole seconds.
pub(crate) fn whole_s(duration: Duration) -> i64 {
    i64::try_from(duration.as_secs()).unwrap_or(i64::MAX)
}

/// A controller without state whose plans depend on the tuning.
pub(crate) struct Tuned {
    pub(crate) tuning: Tuning,
    pub(crate) name: &'static str,
    pub(crate) watches: &'static [Kind],
    pub(crate) affected: fn(&Cache, &Change<'_>, &mut Vec<Key>),
    pub(crate) plan: fn(&Tuning, &Context<'_>, &Key) -> Plan,
}

impl Controller for Tuned {
    fn is_stateless(&self) -> bool {
        true
    }

    fn name(&self) -> &'static str {
        self.name
    }

    fn watches(&self) -> &'static [Kind] {
        self.watches
    }

    fn affected(&mut self, cache: &Cache, change: &Change<'_>, keys: &mut Vec<Key>) {
        (self.affected)(cache, change, keys);
    }

    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan {
        (self.plan)(&self.tuning, context, key)
    }
}

#[cfg(test)]
mod tests {
    use crate::command::parse_options;

    #[test]
    fn values_that_no_controller_can_work_with_are_refused() {
        for (flag, is_valid) in [
            ("--max-endpoints-per-slice 1000", true),
            ("--max-endpoints-per-slice 1001", false),
            ("--mirroring-max-endpoints-per-subset 0", false),
            ("--horizontal-pod-autoscaler-sync-period 0s", false),
            ("--horizontal-pod-autoscaler-downscale-stabilization 0", true),
            ("--legacy-service-account-token-clean-up-period 0", false),
            ("--node-monitor-grace-period 40", false),
            ("--terminated-pod-gc-threshold -1", true),
        ] {
            assert_eq!(parse_options(flag.split(' ').map(Into::into).collect()).is_ok(), is_valid, "{flag}");
        }
    }
}
