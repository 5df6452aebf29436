//! The file of `up --config`: flags of the parts, as their own programs take them.
//!
//! Invariant: a flag has its effect, causes the warning of its own program, or is refused. Not here: what `up` sets
//! itself (member/settings.rs).

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow, bail};
use apimachinery::version::Release;
use machines::agreed::Agreed;
use machines::nodes::Features;
use serde_json::{Map, Value};
use tracing::warn;

/// Flags that `up` sets or cannot honour, by the beginnings of their names, and what to do instead.
type Refused = &'static [(&'static [&'static str], &'static str)];

const OF_APISERVER: Refused = &[
    (&["bind-address", "secure-port"], "use the flag --api"),
    (&["emulated-version"], "use the flag --emulated-version"),
    (&["advertise-address"], "use the flag --advertise"),
    (&["tls-cert-file", "tls-private-key-file", "cert-dir"], "use the flag --tls-san, or tls-sni-cert-key"),
    (
        &["client-ca-file", "requestheader-", "proxy-client-", "kubelet-client-", "service-account-signing-"],
        "up uses the keys in the folder pki",
    ),
    (&["etcd-servers", "etcd-cafile", "etcd-certfile", "etcd-keyfile"], "up runs a store of its own"),
    (&["enable-bootstrap-token-auth"], "members and nodes join by such tokens"),
    (&["tracing-", "logging-", "vmodule"], "up exports no traces, and RUST_LOG chooses what it logs"),
];

const OF_STORE: Refused = &[
    (&["backup-"], "give up itself the flag of that name"),
    (&["listen-client-", "listen-peer-", "advertise-"], "use the flags --store, --peer and --advertise"),
    (
        &["name", "data-dir", "initial-cluster", "initial-advertise-", "discovery"],
        "use the flags --dir and --join",
    ),
    (
        &[
            "cert-file",
            "key-file",
            "trusted-ca-",
            "client-cert-",
            "client-key-",
            "client-crl-",
            "auto-tls",
            "peer-",
        ],
        "up uses the keys in the folder pki",
    ),
    (
        &["host-whitelist", "cors", "config-file"],
        "the store of up serves no web pages and reads no other file",
    ),
    (
        &["log-", "enable-distributed-", "distributed-"],
        "up exports no traces, and RUST_LOG chooses what it logs",
    ),
];

/// Of scheduler and controllers.
const OF_CLIENTS: Refused = &[
    (
        &["kubeconfig", "context", "master", "kube-api-", "use-service-account-"],
        "up connects this part to its API server itself",
    ),
    (
        &["authentication-", "authorization-kubeconfig"],
        "the API server of up reviews the clients of this port",
    ),
    (
        &[
            "root-ca-file",
            "cluster-signing-cert-",
            "cluster-signing-key-",
            "cluster-signing-kube",
            "cluster-signing-legacy-",
        ],
        "up uses the keys in the folder pki",
    ),
    (&["controllers", "enable-garbage-collector"], "use the flag --controllers"),
    (&["nodes"], "use the flag --nodes"),
    (&["emulated-version"], "use the flag --emulated-version"),
    (&["identity"], "this part has the name of its member"),
    (&["write-config-to"], "only `binnacle scheduler` writes that file"),
];

/// Beginnings of the flags that only matter to the port of metrics and health.
const OF_PORT: &[&str] = &["tls-", "client-ca-", "authorization-"];

/// Ends of the names of flags whose values are paths.
const PATHS: &[&str] = &["-file", "-path", "config", "-authority"];

/// The settings of the parts, before `up` adds its own.
#[derive(Clone)]
pub(crate) struct Parts {
    pub(crate) release: Release,
    pub(crate) file: Option<PathBuf>,
    /// Of the settings on which members must agree: those in the file, and those that the cluster has supplied.
    pub(crate) given: Agreed,
    pub(crate) inherited: Agreed,
    pub(crate) apiserver: apiserver::Config,
    /// Names of the API server's flags in the file.
    pub(crate) apiserver_flags: Vec<String>,
    pub(crate) store: store::Config,
    pub(crate) scheduler: scheduler::Settings,
    /// The flags of its port of metrics and health, if they ask for one.
    pub(crate) scheduler_port: Option<component::Common>,
    pub(crate) controllers: controllers::command::Options,
    pub(crate) nodes: Features,
}

impl Parts {
    /// Without a file.
    pub(crate) fn of(release: Release) -> Parts {
        Parts {
            release,
            file: None,
            given: Agreed::default(),
            inherited: Agreed::default(),
            apiserver: apiserver::Config::emulating(release),
            apiserver_flags: Vec::new(),
            store: store::Config::new("", ""),
            scheduler: scheduler::Settings::default(),
            scheduler_port: None,
            controllers: controllers::command::Options::default(),
            nodes: Features::default(),
        }
    }

    pub(crate) fn read(path: Option<&Path>, release: Release, of_cluster: &Agreed) -> Result<Parts> {
        let Some(path) = path else {
            return Parts::parse(&[], Path::new(""), release, of_cluster)
                .context("cannot use the settings of the cluster; override them with --config");
        };

        let bytes = std::fs::read(path).with_context(|| {
            format!("cannot read {} (--config /dev/null starts without a file)", path.display())
        })?;
        let parts = Parts::parse(&bytes, path.parent().unwrap_or(path), release, of_cluster);
        Ok(Parts { file: Some(path.to_owned()), ..parts.with_context(|| path.display().to_string())? })
    }

    pub(crate) fn has_apiserver_flag(&self, name: &str) -> bool {
        self.apiserver_flags.iter().any(|given| given == name)
    }

    /// Relative paths begin at `folder`.
    fn parse(bytes: &[u8], folder: &Path, release: Release, of_cluster: &Agreed) -> Result<Parts> {
        let (sections, duplicates) = yaml::decode(bytes)?;
        if let Some(duplicate) = duplicates.first() {
            bail!("{duplicate}");
        }

        let mut parts = Parts::of(release);
        let mut by_section: BTreeMap<String, Vec<Flag>> = BTreeMap::new();
        for (section, flags) in members(sections).context("the file must be a map of sections")? {
            let flags = members(flags).with_context(|| format!("{section} must be a map of flags"))?;
            let flags: Result<Vec<_>> =
                flags.into_iter().map(|(name, value)| flag(&name, value, folder)).collect();
            let flags = flags.with_context(|| section.clone())?;
            for flag in &flags {
                parts.given.set(&section, &flag.name, &flag.values.join(","));
            }
            by_section.insert(section, flags);
        }

        for (section, name, value) in of_cluster.of_config() {
            let flags = by_section.entry(section.to_owned()).or_default();
            if flags.iter().all(|flag| flag.name != name) {
                flags.push(Flag {
                    name: name.to_owned(),
                    values: value.split(',').map(str::to_owned).collect(),
                });
                parts.inherited.set(section, name, value);
            }
        }

        for (section, flags) in by_section {
            let read = match section.as_str() {
                "apiserver" => parts.read_apiserver(&flags),
                "store" => parts.read_store(&flags),
                "scheduler" => parts.read_scheduler(&flags),
                "controllers" => parts.read_controllers(&flags),
                "nodes" => parts.read_nodes(&flags),
                _ => Err(anyhow!(
                    "no such section; there are apiserver, store, scheduler, controllers and nodes"
                )),
            };
            read.context(section)?;
        }
        Ok(parts)
    }

    fn read_apiserver(&mut self, flags: &[Flag]) -> Result<()> {
        let mut warnings = Vec::new();
        let mut arguments = arguments(flags, OF_APISERVER)?;
        arguments.push(format!("--emulated-version={}", self.release).into());
        let parsed = apiserver::Flags::parse_from(arguments, &mut warnings).map_err(usage)?;
        self.apiserver = parsed.into_config(&mut warnings)?;
        self.apiserver_flags = flags.iter().map(|flag| flag.name.clone()).collect();
        // The others are about flags that are missing, which `up` does not need.
        let is_given = |warning: &&String| flags.iter().any(|flag| warning.contains(&flag.name));
        warnings.iter().filter(is_given).for_each(|warning| warn!("{warning}"));
        Ok(())
    }

    fn read_store(&mut self, flags: &[Flag]) -> Result<()> {
        let parsed = store::Flags::parse(arguments(flags, OF_STORE)?, [])?;
        parsed.warnings.iter().for_each(|warning| warn!("{warning}"));
        self.store = store::Config::from_flags(&parsed)?;
        Ok(())
    }

    fn read_scheduler(&mut self, flags: &[Flag]) -> Result<()> {
        let arguments = arguments(&joined(flags), OF_CLIENTS)?;
        (self.scheduler, self.scheduler_port) =
            scheduler::command::parse_with_port(arguments).map_err(usage)?;
        check_port(flags, self.scheduler_port.is_some())
    }

    fn read_controllers(&mut self, flags: &[Flag]) -> Result<()> {
        let arguments = arguments(&joined(flags), OF_CLIENTS)?;
        self.controllers = controllers::command::parse_options(arguments).map_err(usage)?;
        check_port(flags, self.controllers.port.is_some())
    }

    fn read_nodes(&mut self, flags: &[Flag]) -> Result<()> {
        for Flag { name, values } in flags {
            let feature = match name.as_str() {
                "network" => &mut self.nodes.network,
                "kube-proxy" => &mut self.nodes.kube_proxy,
                "dns" => &mut self.nodes.dns,
                _ => bail!("no such setting: {name}; there are network, kube-proxy and dns"),
            };
            *feature = values.join(",").parse().map_err(|_| anyhow!("{name} must be true or false"))?;
        }
        Ok(())
    }
}

fn check_port(flags: &[Flag], has_port: bool) -> Result<()> {
    let is_of_port = |flag: &&Flag| OF_PORT.iter().any(|start| flag.name.starts_with(start));
    match flags.iter().find(is_of_port) {
        Some(flag) if !has_port => {
            bail!("{}: this part has no port without bind-address or secure-port", flag.name)
        }
        _ => Ok(()),
    }
}

struct Flag {
    name: String,
    /// It is repeated for each of them.
    values: Vec<String>,
}

fn members(value: Value) -> Option<Map<String, Value>> {
    match value {
        Value::Null => Some(Map::new()),
        Value::Object(members) => Some(members),
        _ => None,
    }
}

/// A list repeats the flag, and a map repeats it with `KEY=VALUE`.
fn flag(name: &str, value: Value, folder: &Path) -> Result<Flag> {
    let name = name.trim_start_matches('-').replace('_', "-");
    let is_path = PATHS.iter().any(|end| name.ends_with(end)) && name != "runtime-config";
    let text = |value: &Value| match value {
        Value::String(path) if is_path && !["", "-"].contains(&path.as_str()) => {
            Ok(folder.join(path).display().to_string())
        }
        Value::String(text) => Ok(text.clone()),
        Value::Bool(_) | Value::Number(_) => Ok(value.to_string()),
        _ => Err(anyhow!("{name} needs a text, a number, true or false")),
    };
    let values: Result<Vec<String>> = match &value {
        Value::Array(items) => items.iter().map(text).collect(),
        Value::Object(pairs) => {
            pairs.iter().map(|(key, value)| Ok(format!("{key}={}", text(value)?))).collect()
        }
        value => text(value).map(|text| vec![text]),
    };
    Ok(Flag { values: values?, name })
}

fn arguments(flags: &[Flag], refused: Refused) -> Result<Vec<OsString>> {
    let mut arguments = Vec::new();
    for Flag { name, values } in flags {
        if let Some((_, why)) =
            refused.iter().find(|(starts, _)| starts.iter().any(|start| name.starts_with(start)))
        {
            bail!("{name} cannot be set here: {why}");
        }
        arguments.extend(values.iter().map(|value| format!("--{name}={value}").into()));
    }
    Ok(arguments)
}

/// For programs that keep only the last value of a repeated flag, and take lists with commas.
fn joined(flags: &[Flag]) -> Vec<Flag> {
    flags.iter().map(|flag| Flag { name: flag.name.clone(), values: vec![flag.values.join(",")] }).collect()
}

/// The error of a command line, without the advice about its program's `--help`.
fn usage(error: impl std::fmt::Display) -> anyhow::Error {
    let text = error.to_string();
    anyhow!("{}", text.split("\n\n").next().unwrap_or_default().trim_start_matches("error: ").trim_end())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Parts, String> {
        Parts::parse(text.as_bytes(), Path::new("/etc/binnacle"), Release::DEFAULT, &Agreed::default())
            .map_err(|error| format!("{error:#}"))
    }

    #[test]
    fn flags_are_texts_numbers_lists_or_maps_and_paths_begin_at_the_file() {
        let parts = parse(
            "\u{feff}apiserver:\r\n  --max-requests-inflight: 7\r\n  api_audiences: [a, b]\r\n  audit-policy-file: audit.yaml\r\n  \
             feature-gates: {AllowUnsafeMalformedObjectDeletion: true}\r\nstore: {quota-backend-bytes: 8000000000}\r\nscheduler:\r\n",
        )
        .unwrap();
        assert_eq!(parts.apiserver.max_requests_inflight, 7);
        assert_eq!(parts.apiserver.api_audiences, ["a", "b"]);
        assert_eq!(parts.apiserver.audit.policy_file.unwrap(), Path::new("/etc/binnacle/audit.yaml"));
        assert!(parts.apiserver.feature_gates.is_on("AllowUnsafeMalformedObjectDeletion"));
        assert_eq!(parts.store.quota_backend_bytes, 8_000_000_000);
        assert!(parse("").unwrap().apiserver_flags.is_empty());
    }

    #[test]
    fn scheduler_and_controllers_take_the_flags_of_their_programs() {
        let parts = parse(
            "scheduler: {scheduler-name: other, leader-elect-lease-duration: 30s}\n\
             controllers: {cluster-cidr: [10.244.0.0/16, 'fd00::/56'], leader-elect: true}",
        )
        .unwrap();
        assert!(format!("{:?}", parts.scheduler).contains("lease_duration: 30s"));
        assert_eq!(
            Ok(parts.controllers.pod_ranges),
            "10.244.0.0/16,fd00::/56".parse::<controllers::PodRanges>()
        );
        let parts = parse("controllers: {cluster-cidr: 10.244.0.0/16, allocate-node-cidrs: false}").unwrap();
        assert_eq!(parts.controllers.pod_ranges, controllers::PodRanges::default());
    }

    #[test]
    fn what_would_have_no_effect_is_refused() {
        for (text, expected) in [
            ("api: {}", "api: no such section"),
            ("apiserver: {no-such: 1}", "apiserver: unknown flag: --no-such"),
            ("apiserver: {secure-port: 1}", "apiserver: secure-port cannot be set here: use the flag --api"),
            ("apiserver: {oidc-client-id: }", "apiserver: oidc-client-id needs a text"),
            ("apiserver: [a]", "apiserver must be a map of flags"),
            ("store: {data-dir: x}", "store: data-dir cannot be set here"),
            ("store: {heartbeat-interval: 0}", "store: --heartbeat-interval must be >0"),
            ("scheduler: {no-such: 1}", "scheduler: unknown flag: --no-such"),
            ("scheduler: {leader-elect-lease-duration: 1s}", "scheduler: the lease duration must be longer"),
            ("controllers: {kubeconfig: a}", "controllers: kubeconfig cannot be set here"),
            ("controllers: {cluster-cidr: a}", "controllers: invalid value 'a' for '--cluster-cidr"),
            ("nodes: {proxy: false}", "nodes: no such setting: proxy"),
            ("nodes: {dns: flannel}", "nodes: dns must be true or false"),
            ("store: {}\nstore: {}", "line 2: key \"store\" already set in map"),
        ] {
            let error = parse(text).err().unwrap();
            assert!(error.starts_with(expected), "{text}: {error}");
        }
    }
}
