//! kube-apiserver's command line. `Flags` is the one table from which come the parser, `--help` and
//! docs/reference/apiserver-flags.md.
//!
//! Invariants: no value is silently ignored: one that is not honoured causes a warning that says what happens instead.
//! Only what kube-apiserver refuses too is an error. The last value of a flag counts; lists add up.
//! Not here: reading keys and certificates.

mod api;
mod audit;
mod authorization;
mod emulation;
mod identity;
mod inert;
pub(crate) mod logging;
mod monitoring;
#[cfg(test)]
mod page;
mod serving;
mod store;
#[cfg(test)]
mod tests;
mod tokens;

use std::ffi::OsString;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::Duration;

use apiconfig::config::AuthorizationMode;
use apiconfig::{Config, ConfigError, Egress, go_duration};
use clap::{CommandFactory, FromArgMatches, Parser};
use goflags::GoBool;

use logging::LogOptions;

/// Flags without which the server would be less secure than its operator believes.
const REFUSED: &[(&str, &str)] = &[(
    "basic-auth-file",
    "basic authentication was removed in Kubernetes 1.19; use client certificates, OIDC or --token-auth-file",
)];

static VERSION: LazyLock<String> = LazyLock::new(apimachinery::version::git_version);

/// The Kubernetes API server on an etcd v3 store.
#[derive(Debug, Clone, Parser)]
#[command(name = "Kubernetes", bin_name = "kube-apiserver", version = VERSION.as_str(), term_width = 110)]
#[command(args_override_self = true)]
pub struct Flags {
    /// Address to listen on; unspecified means all interfaces
    #[arg(long, default_value = "0.0.0.0")]
    bind_address: IpAddr,
    /// Port for HTTPS
    #[arg(long, default_value_t = 6443)]
    secure_port: u16,
    /// Address under which members of the cluster reach this server [default: the bind address; if that is
    /// unspecified, an address of the interface with the default route]
    #[arg(long)]
    advertise_address: Option<IpAddr>,
    /// Directory of apiserver.crt and apiserver.key, used when no certificate file is named and made if missing
    #[arg(long, default_value = "/var/run/kubernetes")]
    cert_dir: PathBuf,
    /// Server certificate, followed by its intermediates, in PEM
    #[arg(long)]
    tls_cert_file: Option<PathBuf>,
    /// Private key of the server certificate, in PEM
    #[arg(long)]
    tls_private_key_file: Option<PathBuf>,
    /// Oldest TLS version: VersionTLS12 or VersionTLS13
    #[arg(long, default_value = "VersionTLS12")]
    tls_min_version: String,
    /// Authorities whose client certificates are accepted, in PEM
    #[arg(long)]
    client_ca_file: Option<PathBuf>,
    /// CSV file: token,user,uid[,"group1,group2"]
    #[arg(long)]
    token_auth_file: Option<PathBuf>,
    /// Issuer of tokens of service accounts; may be repeated, the first one issues
    #[arg(long)]
    service_account_issuer: Vec<String>,
    /// Private key that signs tokens of service accounts, in PEM
    #[arg(long)]
    service_account_signing_key_file: Option<PathBuf>,
    /// Unix socket of a program that signs tokens of service accounts, instead of the key files
    #[arg(long, conflicts_with_all = ["service_account_signing_key_file", "service_account_key_file"])]
    service_account_signing_endpoint: Option<String>,
    /// Accept a token of a Secret only while the Secret and its account exist
    #[arg(long, num_args = 0..=1, require_equals = true, default_value = "true", default_missing_value = "true")]
    service_account_lookup: GoBool,
    /// URL of the public keys in /.well-known/openid-configuration [default: that of this server]
    #[arg(long)]
    service_account_jwks_uri: Option<String>,
    /// Keys whose tokens of service accounts are accepted, in PEM; may be repeated
    #[arg(long, value_delimiter = ',')]
    service_account_key_file: Vec<PathBuf>,
    /// Whom tokens must be for [default: the issuers]
    #[arg(long, value_delimiter = ',')]
    api_audiences: Vec<String>,
    /// Longest validity of a token of a service account; 0 is no limit
    #[arg(long, default_value = "0s", value_parser = go_duration)]
    service_account_max_token_expiration: Duration,
    /// Let the tokens that pods get by default hold for a year
    #[arg(long, num_args = 0..=1, require_equals = true, default_value = "true", default_missing_value = "true")]
    service_account_extend_token_expiration: GoBool,
    #[command(flatten)]
    identity: identity::IdentityFlags,
    /// Serve requests without credentials as system:anonymous. The authorization mode AlwaysAllow turns this off
    #[arg(long, num_args = 0..=1, require_equals = true, default_value = "true", default_missing_value = "true")]
    anonymous_auth: GoBool,
    #[command(flatten)]
    tokens: tokens::TokenFlags,
    #[command(flatten)]
    authorization: authorization::AuthorizationFlags,
    #[command(flatten)]
    audit: audit::AuditFlags,
    /// Client certificate for kubelets
    #[arg(long)]
    kubelet_client_certificate: Option<PathBuf>,
    /// Key of the client certificate for kubelets
    #[arg(long)]
    kubelet_client_key: Option<PathBuf>,
    /// Authority of the kubelets' certificates; without it any certificate is accepted
    #[arg(long)]
    kubelet_certificate_authority: Option<PathBuf>,
    /// Types of a node's addresses by which its kubelet is reached, the best first
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "Hostname,InternalDNS,InternalIP,ExternalDNS,ExternalIP"
    )]
    kubelet_preferred_address_types: Vec<String>,
    /// Client certificate for aggregated API servers
    #[arg(long)]
    proxy_client_cert_file: Option<PathBuf>,
    /// Key of the client certificate for aggregated API servers
    #[arg(long)]
    proxy_client_key_file: Option<PathBuf>,
    /// Origins allowed by CORS, as regular expressions
    #[arg(long, value_delimiter = ',')]
    cors_allowed_origins: Vec<String>,
    #[command(flatten)]
    store: store::StoreFlags,
    #[command(flatten)]
    api: api::ApiFlags,
    /// Admission plugins to use besides the default ones
    #[arg(long, visible_alias = "admission-control", value_delimiter = ',')]
    enable_admission_plugins: Vec<String>,
    /// Admission plugins not to use
    #[arg(long, value_delimiter = ',')]
    disable_admission_plugins: Vec<String>,
    /// AdmissionConfiguration, in YAML or JSON
    #[arg(long)]
    admission_control_config_file: Option<PathBuf>,
    /// Reading requests served at once; 0 is unlimited
    #[arg(long, default_value_t = 400)]
    max_requests_inflight: usize,
    /// Writing requests served at once; 0 is unlimited
    #[arg(long, default_value_t = 200)]
    max_mutating_requests_inflight: usize,
    /// Deadline of requests that are not long-running
    #[arg(long, default_value = "1m0s", value_parser = go_duration)]
    request_timeout: Duration,
    /// Shortest life of a watch, in seconds
    #[arg(long, default_value_t = 1800)]
    min_request_timeout: u64,
    /// Chance that a request closes its HTTP/2 connection in peace, 0 to 0.02
    #[arg(long, default_value_t = 0.0)]
    goaway_chance: f64,
    /// Streams per HTTP/2 connection; 0 is the default
    #[arg(long, default_value_t = 0)]
    http2_max_streams_per_connection: u32,
    /// How long /readyz fails before the server stops listening
    #[arg(long, default_value = "0s", value_parser = go_duration)]
    shutdown_delay_duration: Duration,
    #[command(flatten)]
    serving: serving::ServingFlags,
    /// EgressSelectorConfiguration: proxies through which the cluster and the control plane are reached. The store is
    /// always reached directly
    #[arg(long)]
    egress_selector_config_file: Option<PathBuf>,
    #[command(flatten)]
    monitoring: monitoring::MonitoringFlags,
    #[command(flatten)]
    inert: inert::InertFlags,
}

impl Flags {
    /// Parses a command line without the program's name. `--help` and `--version` are returned as clap's `Usage`
    /// errors. `warnings` gets one line for each value of a flag without effect.
    pub fn parse_from(
        arguments: impl IntoIterator<Item = OsString>,
        warnings: &mut Vec<String>,
    ) -> Result<Flags, clap::Error> {
        let mut command = Flags::command();
        command.build();
        let words = goflags::normalize(&command, REFUSED, arguments)?;
        let flags = Flags::from_arg_matches(&command.try_get_matches_from_mut(words)?)?;
        warnings.extend_from_slice(&flags.inert.0);
        Ok(flags)
    }

    /// How the program should write its log.
    pub fn log(&self) -> LogOptions {
        self.monitoring.log()
    }

    pub(crate) fn take_tracing(&mut self) -> Result<Option<telemetry::Settings>, ConfigError> {
        self.monitoring.take_tracing()
    }

    /// Validates the values and converts them to a configuration.
    pub fn into_config(self, warnings: &mut Vec<String>) -> Result<Config, ConfigError> {
        let tls_self_signed = self.tls_cert_file.is_none() && self.tls_private_key_file.is_none();
        let (tls_cert_file, tls_private_key_file) = self.key_pair();
        let authorization = self.authorization.into_config(warnings)?;
        let allows_all = authorization.modes.contains(&AuthorizationMode::AlwaysAllow);
        if allows_all && self.anonymous_auth.0 {
            let why = "--anonymous-auth is set to false: the mode AlwaysAllow would give anonymous requests every right";
            warnings.push(why.to_owned());
        }
        let config = Config {
            authorization,
            oidc: self.tokens.oidc()?,
            token_webhook: self.tokens.webhook(),
            authentication_file: self.tokens.authentication_config,
            tls13_only: tls13_only(&self.tls_min_version, warnings)?,
            serving: self.serving.into_config(warnings)?,
            audit: self.audit.into_config(warnings)?,
            metrics: self.monitoring.into_metrics(warnings)?,
            egress: match &self.egress_selector_config_file {
                Some(path) => Egress::read(path, warnings)?,
                None => Egress::default(),
            },
            http2_max_streams_per_connection: match self.http2_max_streams_per_connection {
                0 => Config::default().http2_max_streams_per_connection,
                streams => streams,
            },
            min_request_timeout: Duration::from_secs(self.min_request_timeout),
            tls_cert_file,
            tls_private_key_file,
            tls_self_signed,
            bind_address: self.bind_address,
            secure_port: self.secure_port,
            advertise_address: self.advertise_address,
            client_ca_file: self.client_ca_file,
            token_auth_file: self.token_auth_file,
            service_account_signing_key_file: self.service_account_signing_key_file,
            service_account_signing_endpoint: self.service_account_signing_endpoint,
            service_account_lookup: self.service_account_lookup.0,
            service_account_jwks_uri: self.service_account_jwks_uri,
            service_account_key_files: self.service_account_key_file,
            service_account_issuers: self.service_account_issuer,
            api_audiences: self.api_audiences,
            service_account_max_token_expiration: self.service_account_max_token_expiration,
            service_account_extend_token_expiration: self.service_account_extend_token_expiration.0,
            bootstrap_token_auth: self.identity.enable_bootstrap_token_auth.0,
            front_proxy: self.identity.front_proxy(),
            anonymous_auth: self.anonymous_auth.0 && !allows_all,
            encryption_file: self.identity.encryption_provider_config,
            encryption_reload: self.identity.encryption_provider_config_automatic_reload.0,
            kubelet_client_certificate: self.kubelet_client_certificate,
            kubelet_client_key: self.kubelet_client_key,
            kubelet_certificate_authority: self.kubelet_certificate_authority,
            kubelet_preferred_address_types: self.kubelet_preferred_address_types,
            proxy_client_cert_file: self.proxy_client_cert_file,
            proxy_client_key_file: self.proxy_client_key_file,
            cors_allowed_origins: self.cors_allowed_origins,
            enable_admission_plugins: self.enable_admission_plugins,
            disable_admission_plugins: self.disable_admission_plugins,
            priority_and_fairness: self.identity.enable_priority_and_fairness.0,
            admission_control_config_file: self.admission_control_config_file,
            max_requests_inflight: self.max_requests_inflight,
            max_mutating_requests_inflight: self.max_mutating_requests_inflight,
            request_timeout: self.request_timeout,
            goaway_chance: self.goaway_chance,
            shutdown_delay: self.shutdown_delay_duration,
            ..Config::default()
        };
        let config = self.api.apply(self.store.apply(config, warnings)?, warnings)?;
        config.validate()?;
        Ok(config)
    }

    /// The files of `--cert-dir` are used if none are named; envtest relies on this.
    fn key_pair(&self) -> (Option<PathBuf>, Option<PathBuf>) {
        if self.tls_cert_file.is_some() || self.tls_private_key_file.is_some() {
            return (self.tls_cert_file.clone(), self.tls_private_key_file.clone());
        }
        (Some(self.cert_dir.join("apiserver.crt")), Some(self.cert_dir.join("apiserver.key")))
    }
}

fn invalid(flag: &'static str, value: &str, why: impl std::fmt::Display) -> ConfigError {
    ConfigError::Value { flag, value: value.to_owned(), why: why.to_string() }
}

fn tls13_only(version: &str, warnings: &mut Vec<String>) -> Result<bool, ConfigError> {
    match version {
        "VersionTLS10" | "VersionTLS11" => {
            warnings
                .push(format!("--tls-min-version={version} is not honoured: the oldest version is TLS 1.2"));
            Ok(false)
        }
        "VersionTLS12" => Ok(false),
        "VersionTLS13" => Ok(true),
        _ => Err(invalid("tls-min-version", version, "must be VersionTLS12 or VersionTLS13")),
    }
}
