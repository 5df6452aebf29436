//! From flags to the settings of a member.
//!
//! Not here: certificates (tls_flags.rs), recovery and corruption checks (operations.rs), rules that involve several
//! settings (`Config::check`).

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use super::{
    AutoCompaction, ClusterState, Config, ConfigError, Discovery, Operations, TlsVersions,
    discovery::INITIAL_CLUSTER_DEFAULT,
    suites::parse_suites,
    tls_flags::{CLIENT, PEER, tls_files},
};
use crate::{
    flags::Flags,
    jwt::{Jwt, JwtError},
    url::{Url, UrlError},
};

impl Config {
    /// Parses and validates flags.
    pub fn from_flags(flags: &Flags) -> Result<Config, ConfigError> {
        let mut config = Config::new(flags.value("name"), flags.data_dir());
        config.read_urls(flags)?;
        config.read_cluster(flags)?;
        config.read_security(flags)?;
        config.read_limits(flags)?;
        config.operations = Operations::from_flags(flags)?;
        config.check()?;
        Ok(config)
    }

    fn read_urls(&mut self, flags: &Flags) -> Result<(), ConfigError> {
        if flags.given("listen-client-urls") && !flags.given("advertise-client-urls") && !flags.is_from_file {
            return Err(ConfigError::NoAdvertisedUrl);
        }
        self.listen_client_urls = urls(flags, "listen-client-urls")?;
        self.listen_client_urls.extend(urls(flags, "listen-client-http-urls")?);
        self.listen_peer_urls = urls(flags, "listen-peer-urls")?;
        self.listen_metrics_urls = urls(flags, "listen-metrics-urls")?;
        self.socket_options.reuse_port = flags.is_on("socket-reuse-port");
        self.advertise_client_urls = urls(flags, "advertise-client-urls")?;
        self.initial_advertise_peer_urls = urls(flags, "initial-advertise-peer-urls")?;
        Ok(())
    }

    fn read_cluster(&mut self, flags: &Flags) -> Result<(), ConfigError> {
        self.discovery = Discovery::from_flags(flags)?;
        let listed = flags.value("initial-cluster");
        // As in etcd, the default value stands for this member, whatever its name is.
        if self.discovery.is_none() && (listed != INITIAL_CLUSTER_DEFAULT || self.name == "default") {
            match parse_cluster(listed) {
                Ok(members) => self.initial_cluster = members,
                Err(error) if crate::layout::has_data(&self.data_dir) => {
                    tracing::warn!(%error, "ignoring an invalid --initial-cluster, because the member has data");
                }
                Err(error) => return Err(error),
            }
        }
        // etcd then advertises the address of the default route, which has to be the listed one.
        let own = self.listed_peer_urls();
        let listens_everywhere = self.listen_peer_urls.first().and_then(Url::host) == Some("0.0.0.0");
        if listens_everywhere && !flags.given("initial-advertise-peer-urls") && !own.is_empty() {
            self.initial_advertise_peer_urls = own;
        }
        self.initial_cluster_state = match flags.value("initial-cluster-state") {
            "new" => ClusterState::New,
            "existing" => ClusterState::Existing,
            other => {
                let reason = "want one of [new existing]";
                return Err(invalid("initial-cluster-state", other, reason));
            }
        };
        self.initial_cluster_token = flags.value("initial-cluster-token").to_owned();
        self.strict_reconfig_check = flags.is_on("strict-reconfig-check");
        self.pre_vote = flags.is_on("pre-vote");
        self.learners_max = number(flags, "max-learners")?;
        Ok(())
    }

    fn read_security(&mut self, flags: &Flags) -> Result<(), ConfigError> {
        self.client_tls = tls_files(flags, CLIENT)?;
        self.peer_tls = tls_files(flags, PEER)?;
        self.client_auto_tls = flags.is_on("auto-tls");
        self.peer_auto_tls = flags.is_on("peer-auto-tls");
        self.cors_origins = names(flags.value("cors"));
        self.allowed_hosts = names(flags.value("host-whitelist"));
        self.self_signed_validity_years = number(flags, "self-signed-cert-validity")?;
        if flags.is_from_file {
            self.self_signed_validity_years = self.self_signed_validity_years.max(1);
        }
        if self.self_signed_validity_years == 0 && (self.client_auto_tls || self.peer_auto_tls) {
            return Err(invalid("self-signed-cert-validity", "0", "must be at least 1"));
        }
        self.tls_rules.cipher_suites = parse_suites(flags.value("cipher-suites"))
            .map_err(|error| invalid("cipher-suites", flags.value("cipher-suites"), error))?;
        self.tls_rules.versions = match (flags.value("tls-min-version"), flags.value("tls-max-version")) {
            ("TLS1.2" | "", "TLS1.3" | "") => TlsVersions::From12,
            ("TLS1.2" | "", "TLS1.2") => TlsVersions::Only12,
            ("TLS1.3", "TLS1.3" | "") => TlsVersions::Only13,
            (min, max) => {
                return Err(invalid("tls-min-version", &format!("{min}..{max}"), "no such TLS versions"));
            }
        };
        self.jwt = match flags.value("auth-token").split_once(',').unwrap_or((flags.value("auth-token"), ""))
        {
            ("simple" | "", _) => None,
            ("jwt", options) => Some(Arc::new(Jwt::from_options(options).map_err(|error| match error {
                // etcd prints only `JwtError::Options` for these. The cause is added in parentheses.
                JwtError::Method | JwtError::Read { .. } => {
                    invalid("auth-token", "jwt", format!("{} ({error})", JwtError::Options))
                }
                error => invalid("auth-token", "jwt", error),
            })?)),
            (kind, _) => return Err(invalid("auth-token", kind, JwtError::Options)),
        };
        match number(flags, "bcrypt-cost")? {
            cost @ 4..=31 => self.bcrypt_cost = cost,
            cost => {
                tracing::warn!("--bcrypt-cost={cost} is not between 4 and 31; using {}", self.bcrypt_cost)
            }
        }
        self.auth_token_ttl =
            nonzero_or(Duration::from_secs(number(flags, "auth-token-ttl")?), self.auth_token_ttl);
        Ok(())
    }

    fn read_limits(&mut self, flags: &Flags) -> Result<(), ConfigError> {
        self.heartbeat_interval_ms = number(flags, "heartbeat-interval")?;
        self.election_timeout_ms = number(flags, "election-timeout")?;
        self.snapshot_count = nonzero_or(number(flags, "snapshot-count")?, self.snapshot_count);
        self.fsync = !flags.is_on("unsafe-no-fsync");
        self.quota_backend_bytes = number(flags, "quota-backend-bytes")?;
        self.memory_budget_bytes = number(flags, "memory-budget-bytes")?;
        if (1..crate::budget::LIMIT_BYTES_MIN).contains(&self.memory_budget_bytes) {
            let reason = format!("must be 0 or at least {}", crate::budget::LIMIT_BYTES_MIN);
            return Err(invalid("memory-budget-bytes", flags.value("memory-budget-bytes"), reason));
        }
        self.watches_max = number(flags, "max-watches")?;
        self.txn_operations_max = number(flags, "max-txn-ops")?;
        self.request_size_bytes_max = number(flags, "max-request-bytes")?;
        self.concurrent_streams_max = nonzero_or(number(flags, "max-concurrent-streams")?, u32::MAX);
        self.keepalive_min_time = duration(flags, "grpc-keepalive-min-time")?;
        self.keepalive_interval =
            Some(duration(flags, "grpc-keepalive-interval")?).filter(|time| !time.is_zero());
        self.keepalive_timeout =
            nonzero_or(duration(flags, "grpc-keepalive-timeout")?, self.keepalive_timeout);
        self.watch_progress_interval =
            nonzero_or(duration(flags, "watch-progress-notify-interval")?, self.watch_progress_interval)
                .max(Duration::from_millis(100));
        self.auto_compaction = auto_compaction(flags)?;
        self.debug = flags.is_on("enable-pprof");
        self.gateway = flags.is_on("enable-grpc-gateway");
        self.metrics_extensive = match flags.value("metrics") {
            "basic" => false,
            "extensive" => true,
            other => {
                tracing::warn!("--metrics={other} is neither basic nor extensive; using basic");
                false
            }
        };
        Ok(())
    }
}

pub(super) fn invalid(name: &'static str, value: &str, reason: impl ToString) -> ConfigError {
    ConfigError::Value { name, value: value.to_owned(), reason: reason.to_string() }
}

/// As in etcd, a repeated URL counts once. Each port 0 stands for another port.
fn urls(flags: &Flags, name: &'static str) -> Result<Vec<Url>, ConfigError> {
    let mut urls = Url::parse_list(flags.value(name))
        .map_err(|error: UrlError| invalid(name, flags.value(name), error))?;
    let mut seen = BTreeSet::new();
    urls.retain(|url| url.port() == Some(0) || seen.insert(url.clone()));
    Ok(urls)
}

fn parse_cluster(text: &str) -> Result<Vec<(String, Url)>, ConfigError> {
    let parse = |entry: &String| {
        let (name, url) = entry.split_once('=').ok_or_else(|| ConfigError::ClusterEntry(entry.clone()))?;
        Ok((name.trim().to_owned(), url.parse().map_err(|error| invalid("initial-cluster", url, error))?))
    };
    names(text).iter().map(parse).collect()
}

/// etcd replaces a zero in many settings with their default.
pub(super) fn nonzero_or<T: Default + PartialEq>(value: T, default: T) -> T {
    if value == T::default() { default } else { value }
}

/// Splits a comma-separated list.
pub(super) fn names(text: &str) -> Vec<String> {
    text.split(',').map(str::trim).filter(|part| !part.is_empty()).map(str::to_owned).collect()
}

/// Accepts Go's prefixes and underscores. A leading zero alone does not mean octal.
pub(super) fn number<T: TryFrom<i128>>(flags: &Flags, name: &'static str) -> Result<T, ConfigError> {
    let text = flags.value(name).replace('_', "").to_ascii_lowercase();
    let (digits, radix) = match text.split_at_checked(2) {
        Some(("0x", digits)) => (digits, 16),
        Some(("0o", digits)) => (digits, 8),
        Some(("0b", digits)) => (digits, 2),
        _ => (text.as_str(), 10),
    };
    let number = i128::from_str_radix(digits, radix).ok().and_then(|number| T::try_from(number).ok());
    number.ok_or_else(|| invalid(name, flags.value(name), "parse error"))
}

pub(super) fn duration(flags: &Flags, name: &'static str) -> Result<Duration, ConfigError> {
    duration::parse(flags.value(name)).map_err(|_| invalid(name, flags.value(name), "parse error"))
}

/// As in etcd, a bare number means hours in periodic mode and revisions in revision mode.
fn auto_compaction(flags: &Flags) -> Result<AutoCompaction, ConfigError> {
    let retention = match flags.value("auto-compaction-retention") {
        "" => "0",
        given => given,
    };
    let wrong = || invalid("auto-compaction-retention", retention, "parse error");
    match flags.value("auto-compaction-mode") {
        "periodic" => {
            let time = match retention.parse::<u32>() {
                Ok(hours) => Duration::from_secs(3600) * hours,
                Err(_) => duration::parse(retention).map_err(|_| wrong())?,
            };
            Ok(if time.is_zero() { AutoCompaction::Off } else { AutoCompaction::Periodic(time) })
        }
        "revision" => match retention.parse::<i64>() {
            Ok(0) => Ok(AutoCompaction::Off),
            Ok(revisions @ 1..) => Ok(AutoCompaction::Revision(revisions)),
            _ => {
                // etcd keeps one revision for each nanosecond, which no store reaches.
                duration::parse(retention).map_err(|_| wrong())?;
                tracing::warn!(
                    "--auto-compaction-retention={retention} is not a number of revisions; nothing is compacted"
                );
                Ok(AutoCompaction::Off)
            }
        },
        other => Err(ConfigError::CompactionMode(other.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use std::{ffi::OsString, path::PathBuf};

    use super::*;
    use crate::config::QUOTA_BYTES_DEFAULT;

    fn config(line: &str) -> Result<Config, ConfigError> {
        Config::from_flags(&Flags::parse(line.split_whitespace().map(OsString::from), []).unwrap())
    }

    #[test]
    fn invalid_settings_are_reported_by_name() {
        for (line, text) in [
            ("--heartbeat-interval=x", "invalid value \"x\" for flag -heartbeat-interval: parse error"),
            (
                "--election-timeout=400",
                "--election-timeout[400ms] should be at least as 5 times as --heartbeat-interval[100ms]",
            ),
            (
                "--listen-client-urls=http://127.0.0.1:1",
                "--advertise-client-urls is required when --listen-client-urls is set explicitly",
            ),
            (
                "--name a --initial-cluster b=http://h:1",
                "couldn't find local name \"a\" in the initial cluster configuration",
            ),
            (
                "--name a --initial-cluster a=http://h:1",
                "--initial-cluster has a=http://h:1 but missing from --initial-advertise-peer-urls=http://localhost:2380",
            ),
            ("--cert-file x", "cert-file and key-file must be given together"),
            (
                "--peer-client-key-file x",
                "peer-client-cert-file and peer-client-key-file must be given together",
            ),
            (
                "--cert-file c --key-file k --client-cert-auth",
                "--client-cert-auth needs --trusted-ca-file, the CA to verify certificates with",
            ),
            (
                "--listen-peer-urls https://h:1",
                "https://h:1 needs TLS: give --peer-cert-file and --peer-key-file",
            ),
            (
                "--initial-cluster-state=old",
                "invalid value \"old\" for flag -initial-cluster-state: want one of [new existing]",
            ),
            (
                "--cert-file c --key-file k --client-crl-file x",
                "--client-crl-file needs --trusted-ca-file, the CA to verify certificates with",
            ),
            (
                "--peer-cert-allowed-cn a,b --peer-cert-allowed-hostname c",
                "AllowedCNs and AllowedHostnames are mutually exclusive (cns=\"a,b\", hostnames=\"c\")",
            ),
            (
                "--cipher-suites=X",
                "invalid value \"X\" for flag -cipher-suites: unexpected TLS cipher suite \"X\"",
            ),
            (
                "--auto-tls --self-signed-cert-validity=0",
                "invalid value \"0\" for flag -self-signed-cert-validity: must be at least 1",
            ),
            (
                "--auth-token=other",
                "invalid value \"other\" for flag -auth-token: auth: invalid auth options",
            ),
            (
                "--auth-token=jwt,sign-method=ES256",
                "invalid value \"jwt\" for flag -auth-token: auth: missing key data",
            ),
            ("--discovery-token=t", "both --discovery-token and --discovery-endpoints must be set"),
            (
                "--discovery-srv=a.test --initial-cluster default=http://h:1",
                "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \"discovery-endpoints\" or \"discovery-srv\"",
            ),
            (
                "--discovery-token=t --discovery-endpoints=h:1 --discovery-user=ana",
                "discovery-user and discovery-password must be given together",
            ),
            (
                "--discovery-token=t --discovery-endpoints=h:1 --discovery-dial-timeout=0",
                "invalid value \"0\" for flag -discovery-dial-timeout: must be greater than 0",
            ),
            ("--auto-compaction-mode=x", "unknown auto-compaction-mode \"x\""),
        ] {
            assert_eq!(config(line).unwrap_err().to_string(), text);
        }
    }

    #[test]
    fn tls_flags_are_parsed() {
        let config = config(
            "--listen-client-urls https://h:1 --advertise-client-urls https://h:1 --auto-tls \
             --peer-cert-file c --peer-key-file k --peer-trusted-ca-file a --peer-crl-file r \
             --peer-cert-allowed-cn one,two --cipher-suites TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
        )
        .unwrap();
        assert!(config.client_auto_tls && config.client_tls.is_none());
        let peer = config.peer_tls.unwrap();
        assert_eq!(peer.crl_file, Some(PathBuf::from("r")));
        assert_eq!(peer.allowed_common_names, ["one", "two"]);
        assert_eq!(config.tls_rules.cipher_suites.len(), 1);
    }

    #[test]
    fn zero_means_the_default() {
        let zeroes = config(
            "--snapshot-count=0 --auth-token-ttl=0 --bcrypt-cost=0 --max-concurrent-streams=0 \
             --grpc-keepalive-timeout=0 --watch-progress-notify-interval=0 --compaction-batch-limit=0",
        );
        let read = |config: Config| {
            let times = [config.auth_token_ttl, config.keepalive_timeout, config.watch_progress_interval];
            (
                times,
                config.snapshot_count,
                config.bcrypt_cost,
                config.concurrent_streams_max,
                config.operations,
            )
        };
        assert_eq!(read(zeroes.unwrap()), read(config("").unwrap()));
    }

    #[test]
    fn defaults_are_those_of_etcd() {
        let config = config("").unwrap();
        assert_eq!(config.data_dir, PathBuf::from("default.etcd"));
        assert_eq!(config.quota_bytes(), Some(QUOTA_BYTES_DEFAULT));
        assert_eq!(config.request_timeout(), Duration::from_secs(7));
        assert_eq!(config.auto_compaction, AutoCompaction::Off);
    }
}
