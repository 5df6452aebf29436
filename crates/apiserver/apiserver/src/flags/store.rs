//! Flags of the stores: where objects are kept, and in which form.

use std::path::PathBuf;
use std::time::Duration;

use apiconfig::config::StoreOverride;
use apiconfig::{Config, ConfigError, go_duration};

use super::invalid;

const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";

#[derive(Debug, Clone, clap::Args)]
pub(super) struct StoreFlags {
    /// Client URLs of the store
    #[arg(long, value_delimiter = ',')]
    etcd_servers: Vec<String>,
    /// Authority of the store's certificate
    #[arg(long)]
    etcd_cafile: Option<PathBuf>,
    /// Client certificate for the store
    #[arg(long)]
    etcd_certfile: Option<PathBuf>,
    /// Key of the client certificate for the store
    #[arg(long)]
    etcd_keyfile: Option<PathBuf>,
    /// Prefix of all keys in the store
    #[arg(long, default_value = "/registry")]
    etcd_prefix: String,
    /// How long the health check etcd waits for the store
    #[arg(long, default_value = "2s", value_parser = go_duration)]
    etcd_healthcheck_timeout: Duration,
    /// How long the check etcd-readiness of /readyz waits for the store
    #[arg(long, default_value = "2s", value_parser = go_duration)]
    etcd_readycheck_timeout: Duration,
    /// How often the store's history is compacted; 0 never
    #[arg(long, default_value = "5m0s", value_parser = go_duration)]
    etcd_compaction_interval: Duration,
    /// How long events are kept
    #[arg(long, default_value = "1h0m0s", value_parser = go_duration)]
    event_ttl: Duration,
    /// GROUP/RESOURCE#URL;URL: keeps a built-in resource in another store, such as /events#URL. Not for services,
    /// ipaddresses and customresourcedefinitions
    #[arg(long, value_delimiter = ',')]
    etcd_servers_overrides: Vec<String>,
    /// Form in which built-in kinds are written: application/json, or kube-apiserver's default
    /// application/vnd.kubernetes.protobuf, which is slower here. Both are read. application/yaml writes JSON, too
    #[arg(long, default_value = "application/json", value_parser = ["application/json", "application/yaml", PROTOBUF], hide_possible_values = true)]
    storage_media_type: String,
}

impl StoreFlags {
    /// `config` with the settings of these flags.
    pub(super) fn apply(self, config: Config, warnings: &mut Vec<String>) -> Result<Config, ConfigError> {
        if self.storage_media_type == "application/yaml" {
            warnings.push(
                "--storage-media-type=application/yaml is not honoured: objects are stored as JSON"
                    .to_owned(),
            );
        }
        let or_default = |timeout: Duration, default| if timeout.is_zero() { default } else { timeout };
        Ok(Config {
            etcd_overrides: overrides(&self.etcd_servers_overrides, &self.etcd_servers, warnings)?,
            stores_protobuf: self.storage_media_type == PROTOBUF,
            etcd_servers: self.etcd_servers,
            etcd_cafile: self.etcd_cafile,
            etcd_certfile: self.etcd_certfile,
            etcd_keyfile: self.etcd_keyfile,
            etcd_prefix: self.etcd_prefix,
            etcd_health_timeout: or_default(self.etcd_healthcheck_timeout, config.etcd_health_timeout),
            etcd_readiness_timeout: or_default(self.etcd_readycheck_timeout, config.etcd_readiness_timeout),
            etcd_compaction_interval: self.etcd_compaction_interval,
            event_ttl_s: i64::try_from(self.event_ttl.as_secs()).unwrap_or(i64::MAX),
            ..config
        })
    }
}

/// One override for each set of servers other than `main`. The last entry for a resource counts.
fn overrides(
    entries: &[String],
    main: &[String],
    warnings: &mut Vec<String>,
) -> Result<Vec<StoreOverride>, ConfigError> {
    let (mut stores, mut seen) = (Vec::<StoreOverride>::new(), Vec::new());
    for entry in entries.iter().rev() {
        let parts = entry.split_once('#').filter(|(name, servers)| {
            name.matches('/').count() == 1 && !servers.contains('#') && !servers.split(';').any(str::is_empty)
        });
        let wrong = || invalid("etcd-servers-overrides", entry, "must be GROUP/RESOURCE#URL;URL");
        let (name, servers) = parts.ok_or_else(wrong)?;
        let servers: Vec<String> = servers.split(';').map(str::to_owned).collect();
        let prefix = match StoreOverride::stored_resource(name) {
            Ok(resource) => &resource.storage_prefix,
            Err(why) => {
                warnings.push(format!("--etcd-servers-overrides={entry} is not honoured: {why}"));
                continue;
            }
        };
        let is_overruled = seen.contains(&prefix);
        seen.push(prefix);
        if is_overruled || servers.iter().any(|server| main.contains(server)) {
            continue;
        }
        match stores.iter_mut().find(|store| store.servers == servers) {
            Some(store) => store.resources.push(name.to_owned()),
            None => stores.push(StoreOverride { resources: vec![name.to_owned()], servers }),
        }
    }
    Ok(stores)
}

#[cfg(test)]
mod tests {
    use super::super::tests::parse;

    #[test]
    fn a_timeout_of_zero_is_the_default() {
        let (config, _) = parse("--etcd-healthcheck-timeout=0 --etcd-readycheck-timeout=9s").unwrap();
        assert_eq!((config.etcd_health_timeout.as_secs(), config.etcd_readiness_timeout.as_secs()), (2, 9));
    }

    #[test]
    fn resources_with_the_same_servers_share_a_store() {
        let (config, warnings) = parse(
            "--authorization-mode=RBAC --etcd-servers=m --etcd-servers-overrides=/events#old,/pods#m,/services#a \
             --etcd-servers-overrides=events.k8s.io/events#a;b,coordination.k8s.io/leases#a;b,example.com/things#a",
        )
        .unwrap();
        let [store] = &config.etcd_overrides[..] else { panic!("{:?}", config.etcd_overrides) };
        assert_eq!(store.resources, ["coordination.k8s.io/leases", "events.k8s.io/events"]);
        assert_eq!(store.servers, ["a", "b"]);
        assert!(warnings.len() == 2 && warnings[0].contains("things") && warnings[1].contains("/services#a"));
        assert!(parse("--etcd-servers-overrides=events#a").unwrap_err().contains("GROUP/RESOURCE#URL"));
    }
}
