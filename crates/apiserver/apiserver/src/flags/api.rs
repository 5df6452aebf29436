//! Flags that say which APIs are served, and what they admit.

use std::collections::BTreeMap;

use apiconfig::{Config, ConfigError, FeatureGates, RuntimeConfig};
use apimachinery::kinds::Catalog;
use registry::strategy::addresses::HOST_BITS_MAX;

use super::emulation::EmulationFlags;
use super::{GoBool, invalid};

#[derive(Debug, Clone, clap::Args)]
pub(super) struct ApiFlags {
    /// Admit privileged and hostProcess containers. The default of kube-apiserver is false
    #[arg(long, num_args = 0..=1, require_equals = true, default_value = "true", default_missing_value = "true")]
    allow_privileged: GoBool,
    /// KEY=true|false: switches built-in APIs. A key is GROUP/VERSION, GROUP/VERSION/RESOURCE, v1, api/all, api/ga,
    /// api/beta or api/alpha. Alpha and beta versions of Kubernetes' APIs cannot be switched on
    #[arg(long, value_delimiter = ',')]
    runtime_config: Vec<String>,
    /// GATE=true|false: switches features; AllAlpha and AllBeta stand for all gates of the stage
    #[arg(long, value_delimiter = ',')]
    feature_gates: Vec<String>,
    #[command(flatten)]
    emulation: EmulationFlags,
    /// How long pods tolerate a node that is not ready, unless they say otherwise
    #[arg(long, default_value_t = 300)]
    default_not_ready_toleration_seconds: i64,
    /// How long pods tolerate a node that is unreachable, unless they say otherwise
    #[arg(long, default_value_t = 300)]
    default_unreachable_toleration_seconds: i64,
    /// Add the finalizers orphan and foregroundDeletion, which only a garbage collector removes
    #[arg(long, num_args = 0..=1, require_equals = true, default_value = "true", default_missing_value = "true")]
    enable_garbage_collector: GoBool,
    /// Answer 502 instead of passing on a redirect of an aggregated API server
    #[arg(long, num_args = 0..=1, require_equals = true, default_value = "true", default_missing_value = "true")]
    aggregator_reject_forwarding_redirect: GoBool,
    /// Host in the addresses that discovery and the OpenID configuration name [default: the advertised address]
    #[arg(long)]
    external_hostname: Option<String>,
    /// CIDR of the addresses given to services, or one of each IP family; the first is that of the default family. It
    /// becomes the ServiceCIDR kubernetes, which a later start only extends by the second family
    #[arg(long, default_value = "10.0.0.0/24")]
    service_cluster_ip_range: String,
    /// Ports given to services of type NodePort
    #[arg(long, default_value = "30000-32767")]
    service_node_port_range: String,
    /// Makes the Service kubernetes of type NodePort, with this port; 0 is ClusterIP
    #[arg(long, default_value_t = 0)]
    kubernetes_service_node_port: u16,
    /// none leaves the endpoints of the Service kubernetes alone. With lease, as without the flag, each server adds its
    /// address; with --advertise-address it also removes those of servers that have stopped
    #[arg(long)]
    endpoint_reconciler_type: Option<String>,
}

impl ApiFlags {
    /// `config` with the settings of these flags.
    pub(super) fn apply(self, config: Config, warnings: &mut Vec<String>) -> Result<Config, ConfigError> {
        let runtime_config = switches("runtime-config", &self.runtime_config, Some(true))?;
        let releases = self.emulation.releases(warnings)?;
        let runtime_config = RuntimeConfig::of(Catalog::of(releases.emulated), &runtime_config, warnings)
            .and_then(|given| given.emulating(releases.emulated, self.emulation.forward_compatibility()));
        let (low, high) = port_range(&self.service_node_port_range)?;
        let node_port = Some(self.kubernetes_service_node_port).filter(|port| *port != 0);
        if let Some(port) = node_port.filter(|port| !(low..=high).contains(port)) {
            let why = format!("kubernetes service node port range {low}-{high} doesn't contain {port}");
            return Err(ConfigError::Usage(why));
        }
        let config = Config {
            allow_privileged: self.allow_privileged.0,
            runtime_config: runtime_config.map_err(ConfigError::Usage)?,
            feature_gates: FeatureGates::of(
                releases,
                &switches("feature-gates", &self.feature_gates, None)?,
                warnings,
            ),
            not_ready_toleration_s: self.default_not_ready_toleration_seconds,
            unreachable_toleration_s: self.default_unreachable_toleration_seconds,
            garbage_collection: self.enable_garbage_collector.0,
            aggregator_rejects_redirects: self.aggregator_reject_forwarding_redirect.0,
            external_hostname: self.external_hostname,
            service_cluster_ip_range: self.service_cluster_ip_range,
            service_node_port_range: (low, high),
            kubernetes_service_node_port: node_port,
            publishes_endpoints: publishes_endpoints(self.endpoint_reconciler_type.as_deref(), warnings)?,
            ..config
        };
        for range in config.service_ranges()?.all().iter().filter(|range| range.host_bits() > HOST_BITS_MAX) {
            warnings.push(format!(
                "--service-cluster-ip-range={} is honoured in part: {range} is larger than a /64, and gives no addresses",
                config.service_cluster_ip_range
            ));
        }
        Ok(config)
    }
}

/// Reads `KEY=true` and `KEY=false`; the last value of a key counts. `bare` is the value of a key alone.
fn switches(
    flag: &'static str,
    pairs: &[String],
    bare: Option<bool>,
) -> Result<BTreeMap<String, bool>, ConfigError> {
    let mut switches = BTreeMap::new();
    for pair in pairs.iter().filter(|pair| !pair.is_empty()) {
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        let value = match value.trim() {
            "" => bare,
            text => text.parse().ok().map(|GoBool(value)| value),
        };
        let value = value.ok_or_else(|| invalid(flag, pair, "the value must be true or false"))?;
        // A gate may name its component, and `kube` is the only one.
        switches.insert(key.trim().trim_start_matches("kube:").to_owned(), value);
    }
    Ok(switches)
}

fn publishes_endpoints(reconciler: Option<&str>, warnings: &mut Vec<String>) -> Result<bool, ConfigError> {
    match reconciler {
        None | Some("lease") => Ok(true),
        Some("none") => Ok(false),
        Some("master-count") => {
            warnings
                .push("--endpoint-reconciler-type=master-count is not honoured: it acts as lease".to_owned());
            Ok(true)
        }
        Some(other) => Err(invalid("endpoint-reconciler-type", other, "must be lease, master-count or none")),
    }
}

/// `30000-32767`
fn port_range(text: &str) -> Result<(u16, u16), ConfigError> {
    let bounds = text.split_once('-').and_then(|(low, high)| Some((low.parse().ok()?, high.parse().ok()?)));
    match bounds {
        Some((low, high)) if low <= high && low > 0 => Ok((low, high)),
        _ => Err(invalid("service-node-port-range", text, "must be LOW-HIGH")),
    }
}
