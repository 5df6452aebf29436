//! The complete and validated configuration of an API server; nothing later reads flags or the environment.
//!
//! Not here: the names of the flags (`crates/apiserver/apiserver`).

mod audit;
mod overrides;
mod own_address;
mod serving;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use apimachinery::cidr::{ServiceRanges, ServiceRangesError};
use apimachinery::kinds::Catalog;
use apimachinery::version::Release;
pub use audit::{AuditConfig, AuditRotation, AuditWebhookConfig};
pub use overrides::StoreOverride;
pub use serving::{NamedKeyPair, ServingConfig};

use crate::{ConfigError, Egress, FeatureGates, ForwardCompatibility, Releases, RuntimeConfig};

/// With `Config::default()`, only in-process callers are authenticated.
#[derive(Debug, Clone)]
pub struct Config {
    pub bind_address: IpAddr,
    pub secure_port: u16,
    /// The address at which clients on other machines reach this server; `None`: the bind address, or that of the
    /// default route.
    pub advertise_address: Option<IpAddr>,
    pub tls_cert_file: Option<PathBuf>,
    pub tls_private_key_file: Option<PathBuf>,
    /// Generate the key pair if neither of its files exists. Only the program `kube-apiserver` does this.
    pub tls_self_signed: bool,
    pub tls13_only: bool,
    /// CAs of client certificates; `None` disables authentication by certificate.
    pub client_ca_file: Option<PathBuf>,
    pub token_auth_file: Option<PathBuf>,
    /// Signs service account tokens; `None`: no tokens are issued.
    pub service_account_signing_key_file: Option<PathBuf>,
    /// Path of the socket of an external signer, or `@NAME` for an abstract one; replaces the key files.
    pub service_account_signing_endpoint: Option<String>,
    /// A token of a Secret is valid only while the Secret and the account exist.
    pub service_account_lookup: bool,
    /// `None`: the keys that this server publishes.
    pub service_account_jwks_uri: Option<String>,
    /// Further keys whose service account tokens are accepted.
    pub service_account_key_files: Vec<PathBuf>,
    /// Issuers of service account tokens. New tokens have the first one; tokens of all are accepted.
    pub service_account_issuers: Vec<String>,
    /// Accepted audiences of tokens; empty: the issuers.
    pub api_audiences: Vec<String>,
    /// 0: no limit.
    pub service_account_max_token_expiration: Duration,
    /// Default tokens of pods are valid for a year; use after the requested time is recorded.
    pub service_account_extend_token_expiration: bool,
    /// Accept bootstrap tokens, with which new nodes request their first certificate.
    pub bootstrap_token_auth: bool,
    pub front_proxy: FrontProxyConfig,
    pub anonymous_auth: bool,
    pub authorization: AuthorizationConfig,
    /// Configures token issuers, and may replace `anonymous_auth`.
    pub authentication_file: Option<PathBuf>,
    pub oidc: Option<OidcConfig>,
    pub token_webhook: Option<TokenWebhookConfig>,
    pub audit: AuditConfig,
    /// Configures how objects are encrypted in the store.
    pub encryption_file: Option<PathBuf>,
    /// Reload that file when it changes.
    pub encryption_reload: bool,
    /// The client certificate for kubelets, and the CAs of their certificates; without CAs any certificate is accepted,
    /// as upstream does.
    pub kubelet_client_certificate: Option<PathBuf>,
    pub kubelet_client_key: Option<PathBuf>,
    pub kubelet_certificate_authority: Option<PathBuf>,
    /// Types of node addresses, in the order of preference.
    pub kubelet_preferred_address_types: Vec<String>,
    /// The client certificate for aggregated API servers, which proves that the user headers come from this server.
    pub proxy_client_cert_file: Option<PathBuf>,
    pub proxy_client_key_file: Option<PathBuf>,
    pub cors_allowed_origins: Vec<String>,
    pub etcd_servers: Vec<String>,
    /// Each needs a client in `start_with_stores`.
    pub etcd_overrides: Vec<StoreOverride>,
    /// Write built-in kinds as protobuf instead of JSON.
    pub stores_protobuf: bool,
    pub etcd_cafile: Option<PathBuf>,
    pub etcd_certfile: Option<PathBuf>,
    pub etcd_keyfile: Option<PathBuf>,
    pub etcd_prefix: String,
    /// How long the checks `etcd` and `etcd-readiness` wait for the store.
    pub etcd_health_timeout: Duration,
    pub etcd_readiness_timeout: Duration,
    /// 0 disables compaction by this server.
    pub etcd_compaction_interval: Duration,
    pub event_ttl_s: i64,
    /// One CIDR, or one of each IP family with a comma between them.
    pub service_cluster_ip_range: String,
    pub service_node_port_range: (u16, u16),
    pub enable_admission_plugins: Vec<String>,
    pub disable_admission_plugins: Vec<String>,
    /// Distribute the sum of the next two limits among priority levels; otherwise each is a separate limit.
    pub priority_and_fairness: bool,
    /// An AdmissionConfiguration with the settings of plugins.
    pub admission_control_config_file: Option<PathBuf>,
    /// Limit of concurrent reading requests; 0: no limit.
    pub max_requests_inflight: usize,
    /// Limit of concurrent writing requests; 0: no limit.
    pub max_mutating_requests_inflight: usize,
    /// Timeout of all requests that are not long-running.
    pub request_timeout: Duration,
    /// Minimum duration of a watch without `timeoutSeconds`; the maximum is twice as long.
    pub min_request_timeout: Duration,
    /// Probability that an HTTP/2 request closes its connection, so that clients are distributed over members.
    pub goaway_chance: f64,
    pub http2_max_streams_per_connection: u32,
    pub connections_max: usize,
    /// How long /readyz fails before the listener closes.
    pub shutdown_delay: Duration,
    pub serving: ServingConfig,
    /// Host, with or without a port, in the URLs that name this server; `None`: the advertised address.
    pub external_hostname: Option<String>,
    pub egress: Egress,
    pub metrics: MetricsConfig,
    pub runtime_config: RuntimeConfig,
    pub feature_gates: FeatureGates,
    /// Admit privileged and hostProcess containers.
    pub allow_privileged: bool,
    /// For the tolerations that the plugin DefaultTolerationSeconds adds.
    pub not_ready_toleration_s: i64,
    pub unreachable_toleration_s: i64,
    /// A deletion adds the finalizers of its propagation policy.
    pub garbage_collection: bool,
    pub aggregator_rejects_redirects: bool,
    /// `None`: the Service `kubernetes` is of type ClusterIP.
    pub kubernetes_service_node_port: Option<u16>,
    /// Add this server's address to the endpoints of the Service `kubernetes`.
    pub publishes_endpoints: bool,
}

/// What `/metrics` leaves out.
#[derive(Debug, Clone, Default)]
pub struct MetricsConfig {
    pub disabled: Vec<String>,
    /// By metric and label. Other values of such a label are counted together.
    pub allowed_label_values: BTreeMap<String, BTreeMap<String, Vec<String>>>,
}

/// Proxies that may authenticate users, and the headers they use.
#[derive(Debug, Clone, Default)]
pub struct FrontProxyConfig {
    /// CAs of the proxies' certificates; `None`: no proxy is trusted.
    pub client_ca_file: Option<PathBuf>,
    /// Accepted common names of proxies; empty: all.
    pub allowed_names: Vec<String>,
    pub username_headers: Vec<String>,
    pub uid_headers: Vec<String>,
    pub group_headers: Vec<String>,
    pub extra_header_prefixes: Vec<String>,
}

/// The authorization modes and their settings.
#[derive(Debug, Clone)]
pub struct AuthorizationConfig {
    /// In this order; the first that allows or denies decides.
    pub modes: Vec<AuthorizationMode>,
    /// A file with the modes and their webhooks; replaces `modes` and `webhook`.
    pub file: Option<PathBuf>,
    /// Policies of the ABAC mode.
    pub policy_file: Option<PathBuf>,
    pub webhook: Option<WebhookAuthorizationConfig>,
}

impl Default for AuthorizationConfig {
    fn default() -> AuthorizationConfig {
        let modes = vec![AuthorizationMode::Node, AuthorizationMode::Rbac];
        AuthorizationConfig { modes, file: None, policy_file: None, webhook: None }
    }
}

/// The webhook of the mode Webhook.
#[derive(Debug, Clone)]
pub struct WebhookAuthorizationConfig {
    pub kubeconfig: PathBuf,
    /// `v1` or `v1beta1`
    pub version: String,
    pub authorized_ttl: Duration,
    pub unauthorized_ttl: Duration,
}

/// The OpenID provider configured by flags.
#[derive(Debug, Clone, Default)]
pub struct OidcConfig {
    pub issuer_url: String,
    pub client_id: String,
    pub ca_file: Option<PathBuf>,
    pub username_claim: String,
    /// `-` means no prefix. Empty means the issuer, except for the claim `email`.
    pub username_prefix: String,
    pub groups_claim: String,
    pub groups_prefix: String,
    pub signing_algorithms: Vec<String>,
    pub required_claims: Vec<(String, String)>,
}

/// The webhook that authenticates tokens.
#[derive(Debug, Clone)]
pub struct TokenWebhookConfig {
    pub kubeconfig: PathBuf,
    /// `v1` or `v1beta1`
    pub version: String,
    pub cache_ttl: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AuthorizationMode {
    AlwaysAllow,
    AlwaysDeny,
    /// Policies in a file.
    Abac,
    /// Permissions of kubelets.
    Node,
    Rbac,
    /// A webhook.
    Webhook,
}

impl AuthorizationMode {
    /// The names in flags and files.
    pub const NAMES: &'static [&'static str] =
        &["ABAC", "AlwaysAllow", "AlwaysDeny", "Node", "RBAC", "Webhook"];

    pub fn named(name: &str) -> Option<AuthorizationMode> {
        Some(match name {
            "ABAC" => AuthorizationMode::Abac,
            "AlwaysAllow" => AuthorizationMode::AlwaysAllow,
            "AlwaysDeny" => AuthorizationMode::AlwaysDeny,
            "Node" => AuthorizationMode::Node,
            "RBAC" => AuthorizationMode::Rbac,
            "Webhook" => AuthorizationMode::Webhook,
            _ => return None,
        })
    }
}

impl Default for Config {
    fn default() -> Config {
        Config {
            bind_address: IpAddr::V4(Ipv4Addr::UNSPECIFIED),
            secure_port: 6443,
            advertise_address: None,
            tls_cert_file: None,
            tls_private_key_file: None,
            tls_self_signed: false,
            tls13_only: false,
            client_ca_file: None,
            token_auth_file: None,
            service_account_signing_key_file: None,
            service_account_signing_endpoint: None,
            service_account_lookup: true,
            service_account_jwks_uri: None,
            service_account_key_files: Vec::new(),
            service_account_issuers: Vec::new(),
            api_audiences: Vec::new(),
            service_account_max_token_expiration: Duration::ZERO,
            service_account_extend_token_expiration: true,
            bootstrap_token_auth: false,
            front_proxy: FrontProxyConfig::default(),
            anonymous_auth: true,
            authorization: AuthorizationConfig::default(),
            authentication_file: None,
            oidc: None,
            token_webhook: None,
            audit: AuditConfig::default(),
            encryption_file: None,
            encryption_reload: false,
            kubelet_client_certificate: None,
            kubelet_client_key: None,
            kubelet_certificate_authority: None,
            kubelet_preferred_address_types: [
                "Hostname",
                "InternalDNS",
                "InternalIP",
                "ExternalDNS",
                "ExternalIP",
            ]
            .map(str::to_string)
            .to_vec(),
            proxy_client_cert_file: None,
            proxy_client_key_file: None,
            cors_allowed_origins: Vec::new(),
            etcd_servers: Vec::new(),
            etcd_overrides: Vec::new(),
            stores_protobuf: false,
            etcd_cafile: None,
            etcd_certfile: None,
            etcd_keyfile: None,
            etcd_prefix: "/registry".to_string(),
            etcd_health_timeout: Duration::from_secs(2),
            etcd_readiness_timeout: Duration::from_secs(2),
            etcd_compaction_interval: Duration::from_secs(300),
            event_ttl_s: 3600,
            service_cluster_ip_range: "10.0.0.0/24".to_string(),
            service_node_port_range: (30000, 32767),
            enable_admission_plugins: Vec::new(),
            disable_admission_plugins: Vec::new(),
            priority_and_fairness: true,
            admission_control_config_file: None,
            max_requests_inflight: 400,
            max_mutating_requests_inflight: 200,
            request_timeout: Duration::from_secs(60),
            min_request_timeout: Duration::from_secs(1800),
            goaway_chance: 0.0,
            http2_max_streams_per_connection: 250,
            connections_max: 50_000,
            shutdown_delay: Duration::ZERO,
            serving: ServingConfig::default(),
            external_hostname: None,
            egress: Egress::default(),
            metrics: MetricsConfig::default(),
            runtime_config: RuntimeConfig::default(),
            feature_gates: FeatureGates::default(),
            allow_privileged: true,
            not_ready_toleration_s: 300,
            unreachable_toleration_s: 300,
            garbage_collection: true,
            aggregator_rejects_redirects: true,
            kubernetes_service_node_port: None,
            publishes_endpoints: true,
        }
    }
}

impl Config {
    /// The default configuration of a server with `--emulated-version`.
    pub fn emulating(release: Release) -> Config {
        let runtime_config = RuntimeConfig::default().emulating(release, ForwardCompatibility::default());
        Config {
            // Only a setting can be refused, and there is none.
            runtime_config: runtime_config.unwrap_or_default(),
            feature_gates: FeatureGates::of(Releases::emulating(release), &BTreeMap::new(), &mut Vec::new()),
            ..Config::default()
        }
    }

    /// The built-in kinds of the emulated release, also those that `runtime_config` switches off.
    pub fn builtin_kinds(&self) -> &'static Arc<Catalog> {
        Catalog::of(self.feature_gates.releases().emulated)
    }

    /// The address given to clients.
    pub fn advertised(&self) -> IpAddr {
        match self.advertise_address {
            Some(address) => address,
            None if self.bind_address == Ipv6Addr::UNSPECIFIED
                && self.service_ranges().is_ok_and(|ranges| ranges.first_address().is_ipv6()) =>
            {
                own_address::host_address_v6().unwrap_or(Ipv6Addr::LOCALHOST).into()
            }
            None if self.bind_address.is_unspecified() => {
                own_address::host_address().unwrap_or(Ipv4Addr::LOCALHOST).into()
            }
            None => self.bind_address,
        }
    }

    pub fn service_ranges(&self) -> Result<ServiceRanges, ConfigError> {
        self.service_cluster_ip_range.parse().map_err(|error: ServiceRangesError| ConfigError::Value {
            flag: "service-cluster-ip-range",
            value: self.service_cluster_ip_range.clone(),
            why: error.to_string(),
        })
    }

    /// `host:port` in the URLs that name this server.
    pub fn external_address(&self) -> String {
        let with_port = |address| SocketAddr::new(address, self.secure_port).to_string();
        match self.external_hostname.as_deref().map(|host| (host, host.parse::<IpAddr>())) {
            None => with_port(self.advertised()),
            Some((_, Ok(address))) => with_port(address),
            Some((host, Err(_))) if host.contains(':') => host.to_owned(),
            Some((host, Err(_))) => format!("{host}:{}", self.secure_port),
        }
    }

    /// Checks rules that the types do not enforce.
    pub fn validate(&self) -> Result<(), ConfigError> {
        if self.tls_cert_file.is_some() != self.tls_private_key_file.is_some() {
            return Err(ConfigError::HalfKeyPair);
        }
        if self.etcd_certfile.is_some() != self.etcd_keyfile.is_some() {
            return Err(ConfigError::HalfEtcdKeyPair);
        }
        for (flags, one, other) in [
            (
                "--kubelet-client-certificate and --kubelet-client-key",
                &self.kubelet_client_certificate,
                &self.kubelet_client_key,
            ),
            (
                "--proxy-client-cert-file and --proxy-client-key-file",
                &self.proxy_client_cert_file,
                &self.proxy_client_key_file,
            ),
        ] {
            if one.is_some() != other.is_some() {
                return Err(ConfigError::Usage(format!("{flags} must be given together")));
            }
        }
        if self.authorization.file.is_none() && self.authorization.modes.is_empty() {
            return Err(ConfigError::Value {
                flag: "authorization-mode",
                value: String::new(),
                why: "at least one authorization-mode must be passed".to_string(),
            });
        }
        if !(0.0..=0.02).contains(&self.goaway_chance) {
            return Err(ConfigError::Value {
                flag: "goaway-chance",
                value: self.goaway_chance.to_string(),
                why: "must be between 0 and 0.02".to_string(),
            });
        }
        if let Some(uri) = self.service_account_jwks_uri.as_ref().filter(|uri| !uri.starts_with("https://")) {
            let why = "requires https scheme".to_owned();
            return Err(ConfigError::Value { flag: "service-account-jwks-uri", value: uri.clone(), why });
        }
        if !self.etcd_prefix.starts_with('/') {
            return Err(ConfigError::Value {
                flag: "etcd-prefix",
                value: self.etcd_prefix.clone(),
                why: "must start with /".to_string(),
            });
        }
        Ok(())
    }
}
