//! The flags that kube-scheduler and kube-controller-manager have in common.
//!
//! Invariant: every flag of theirs is accepted. A value that is not honoured causes a warning that says what happens.

use std::ffi::OsString;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use goflags::inert::Same::{Any, AnySwitch, Switch, Values};
use goflags::inert::{self, NONE, Row};
use kubeclient::{Client, Endpoint, EndpointError, KubeConfig, KubeConfigError, Transport};
use tracing::warn;

use crate::server::{Authorizer, BindError, Content, Options, Server};

static VERSION: LazyLock<String> = LazyLock::new(apimachinery::version::git_version);

const FRONT_PROXIES: &str = "no front proxy is trusted; clients show a certificate or a token";
const LOG: &str =
    "each line of the log is written to standard error at once, as JSON; RUST_LOG chooses which";
const METRICS: &str = "all metrics are served as they are";
const ONE_VERSION: &str = "the program acts as its own version, with that version's default feature gates";
const PORT: &str =
    "the port has HTTP/1.1 and HTTP/2 over TLS 1.2 and 1.3, with one certificate, and is not shared";
const PROFILES: &str = "there are no profiles of Go's runtime, and /debug/pprof is not served";
const REVIEWS: &str = "the API server is asked about each request";

const INERT: &[Row] = &[
    ("allow-metric-labels", NONE, METRICS),
    ("allow-metric-labels-manifest", NONE, METRICS),
    ("authentication-skip-lookup", Switch(true), "the CA of clients comes from --client-ca-file alone"),
    ("authentication-token-webhook-cache-ttl", Any, REVIEWS),
    (
        "authentication-tolerate-lookup-failure",
        AnySwitch,
        "the CA of clients comes from --client-ca-file alone",
    ),
    ("authorization-webhook-cache-authorized-ttl", Any, REVIEWS),
    ("authorization-webhook-cache-unauthorized-ttl", Any, REVIEWS),
    ("cert-dir", NONE, "without --tls-cert-file, the certificate is made at each start and not written"),
    ("contention-profiling", Switch(false), PROFILES),
    ("disable-http2-serving", Switch(false), PORT),
    ("disabled-metrics", NONE, METRICS),
    ("emulated-version", NONE, ONE_VERSION),
    ("feature-gates", NONE, ONE_VERSION),
    ("http2-max-streams-per-connection", Values(&["0"]), PORT),
    ("kube-api-content-type", Any, "requests are sent as JSON"),
    ("leader-elect-resource-lock", Values(&["leases"]), "the lock is a Lease"),
    ("log-flush-frequency", Any, LOG),
    ("log-json-info-buffer-size", Any, LOG),
    ("log-json-split-stream", Switch(false), LOG),
    ("log-text-info-buffer-size", Any, LOG),
    ("log-text-split-stream", Switch(false), LOG),
    ("logging-format", Values(&["json"]), LOG),
    ("min-compatibility-version", NONE, ONE_VERSION),
    ("permit-address-sharing", AnySwitch, PORT),
    ("permit-port-sharing", Switch(false), PORT),
    ("profiling", Switch(false), PROFILES),
    ("requestheader-allowed-names", Any, FRONT_PROXIES),
    ("requestheader-client-ca-file", Any, FRONT_PROXIES),
    ("requestheader-extra-headers-prefix", Any, FRONT_PROXIES),
    ("requestheader-group-headers", Any, FRONT_PROXIES),
    ("requestheader-uid-headers", Any, FRONT_PROXIES),
    ("requestheader-username-headers", Any, FRONT_PROXIES),
    ("show-hidden-metrics-for-version", NONE, METRICS),
    ("tls-cipher-suites", NONE, PORT),
    ("tls-curve-preferences", NONE, PORT),
    ("tls-min-version", Values(&["VersionTLS12"]), PORT),
    ("tls-sni-cert-key", NONE, PORT),
    ("v", Values(&["0", "1", "2"]), LOG),
    ("vmodule", NONE, LOG),
];

/// How a component reaches the API server, and is reached.
#[derive(Clone, Debug, clap::Args)]
#[command(about = None, long_about = None)]
pub struct Common {
    /// Kubeconfig file [default: those in KUBECONFIG, else ~/.kube/config]
    #[arg(long)]
    kubeconfig: Option<PathBuf>,
    /// Context of the kubeconfig [default: its current context]
    #[arg(long)]
    context: Option<String>,
    /// URL of the API server, in place of that in the kubeconfig
    #[arg(long)]
    master: Option<String>,
    /// Port of metrics and health, with HTTPS; 0 serves nothing [default, if it is free: 10259 for the scheduler, and
    /// 10257 for controllers with --bind-address]
    #[arg(long)]
    secure_port: Option<u16>,
    /// Address of that port [default: 0.0.0.0]
    #[arg(long)]
    bind_address: Option<IpAddr>,
    /// Certificate for it, with its intermediates [default: one of its own]
    #[arg(long, requires = "tls_private_key_file")]
    tls_cert_file: Option<PathBuf>,
    /// Key of that certificate
    #[arg(long, requires = "tls_cert_file")]
    tls_private_key_file: Option<PathBuf>,
    /// CA of clients that show a certificate
    #[arg(long)]
    client_ca_file: Option<PathBuf>,
    /// Paths that need no authorization. The API server authorizes requests for other paths
    #[arg(long, value_delimiter = ',', default_value = "/healthz,/readyz,/livez")]
    authorization_always_allow_paths: Vec<String>,
    /// Kubeconfig for reviews of clients' tokens [default: that of --kubeconfig]
    #[arg(long)]
    authentication_kubeconfig: Option<PathBuf>,
    /// Kubeconfig for reviews of what clients may read [default: that of --kubeconfig]
    #[arg(long)]
    authorization_kubeconfig: Option<PathBuf>,
}

#[derive(Debug, thiserror::Error)]
pub enum PortError {
    #[error(transparent)]
    KubeConfig(#[from] KubeConfigError),
    #[error(transparent)]
    Endpoint(#[from] EndpointError),
    #[error(transparent)]
    Bind(#[from] BindError),
}

/// Reads a command line, and logs the values that have no effect. `inert` has the program's own such flags.
pub fn parse<F: clap::Parser>(arguments: Vec<OsString>, inert: &[Row]) -> Result<F, clap::Error> {
    let mut rows = [INERT, inert].concat();
    rows.sort_by_key(|(name, ..)| *name);
    let command = F::command().display_name("Kubernetes").version(VERSION.as_str());
    let mut command = command.args_override_self(true).args(inert::arguments(&rows));
    command.build();
    let words = goflags::normalize(&command, &[], arguments)?;
    let matches = command.try_get_matches_from_mut(words)?;
    inert::warnings(&rows, &matches).iter().for_each(|warning| warn!("{warning}"));
    F::from_arg_matches(&matches)
}

impl Common {
    /// `configured` is the kubeconfig of a configuration file, which the flag overrides.
    pub fn endpoint(&self, configured: Option<&Path>) -> Result<Endpoint, KubeConfigError> {
        let endpoint =
            KubeConfig::find(self.kubeconfig.as_deref().or(configured))?.endpoint(self.context.as_deref())?;
        Ok(match &self.master {
            Some(server) => Endpoint { servers: vec![server.clone()], ..endpoint },
            None => endpoint,
        })
    }

    pub fn has_bind_address(&self) -> bool {
        self.bind_address.is_some()
    }

    /// Whether a flag asks for the port of metrics and health.
    #[doc(hidden)]
    pub fn names_port(&self) -> bool {
        self.has_bind_address() || self.secure_port.is_some()
    }

    /// The server of metrics and health, unless it is switched off. A default port that is taken is no reason to fail:
    /// several instances may run on a machine.
    pub async fn server(
        &self,
        default_port: u16,
        client: &Client,
        content: impl Content,
    ) -> Result<Option<Server>, PortError> {
        let port = self.secure_port.unwrap_or(default_port);
        if port == 0 {
            return Ok(None);
        }
        let reviewer = |kubeconfig: &Option<PathBuf>| -> Result<Client, PortError> {
            let Some(path) = kubeconfig else { return Ok(client.clone()) };
            Ok(Client::new(Transport::connect(KubeConfig::load(path)?.endpoint(None)?)?, "binnacle"))
        };
        let access = Authorizer {
            authenticating: reviewer(&self.authentication_kubeconfig)?,
            authorizing: reviewer(&self.authorization_kubeconfig)?,
            always_allow_paths: self.authorization_always_allow_paths.clone(),
        };
        let options = Options {
            address: self.bind_address.unwrap_or(Ipv4Addr::UNSPECIFIED.into()),
            port,
            key_pair: self.tls_cert_file.clone().zip(self.tls_private_key_file.clone()),
            client_ca: self.client_ca_file.clone(),
        };
        let is_default =
            self.secure_port.is_none() && self.tls_cert_file.is_none() && self.client_ca_file.is_none();
        match Server::bind(options, access, Box::new(content)).await {
            Err(error) if is_default => {
                warn!(%error, "metrics and health are not served; name another port with --secure-port");
                Ok(None)
            }
            other => Ok(Some(other?)),
        }
    }
}
