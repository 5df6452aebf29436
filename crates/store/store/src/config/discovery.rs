//! Settings for finding the first members by discovery, and their flags.
//!
//! Not here: the discovery itself (discovery.rs).

use std::{fmt, path::PathBuf, time::Duration};

use super::{
    ConfigError,
    parse::{duration, invalid, names},
};
use crate::flags::Flags;

/// What etcd's sample configuration file has for `initial-cluster`. As in etcd, it does not conflict with discovery.
pub(super) const INITIAL_CLUSTER_DEFAULT: &str = "default=http://localhost:2380";

/// Where a member without data finds the first members, instead of `initial_cluster`.
#[derive(Debug, Clone)]
pub enum Discovery {
    Srv(SrvDiscovery),
    Service(Box<DiscoveryService>),
}

/// The DNS has an SRV record for each member.
#[derive(Debug, Clone)]
pub struct SrvDiscovery {
    pub domain: String,
    /// Distinguishes the clusters of one domain. May be empty.
    pub suffix: String,
    pub resolver: dns::Resolver,
}

/// Members register with another cluster: etcd's v3 discovery.
#[derive(Debug, Clone)]
pub struct DiscoveryService {
    pub endpoints: Vec<String>,
    /// Names the new cluster at the service, and replaces `initial_cluster_token`.
    pub token: String,
    pub dial_timeout: Duration,
    pub request_timeout: Duration,
    pub keepalive_time: Duration,
    pub keepalive_timeout: Duration,
    /// Endpoints without a scheme get no TLS, unless another setting asks for it.
    pub insecure_transport: bool,
    pub skip_verify: bool,
    pub ca_file: Option<PathBuf>,
    /// Certificate and key.
    pub client_files: Option<(PathBuf, PathBuf)>,
    /// Expected in the service's certificate, instead of the endpoint's host.
    pub server_name: Option<String>,
    pub login: DiscoveryLogin,
}

/// How a member authenticates at the discovery service.
#[derive(Clone)]
pub enum DiscoveryLogin {
    Anonymous,
    Password { name: String, password: String },
    Token(String),
}

impl fmt::Debug for DiscoveryLogin {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("DiscoveryLogin")
    }
}

impl Discovery {
    pub(super) fn from_flags(flags: &Flags) -> Result<Option<Discovery>, ConfigError> {
        let (domain, endpoints) = (flags.value("discovery-srv"), names(flags.value("discovery-endpoints")));
        let is_listed = !["", INITIAL_CLUSTER_DEFAULT].contains(&flags.value("initial-cluster"));
        if [is_listed, !domain.is_empty(), !endpoints.is_empty()].into_iter().filter(|set| *set).count() > 1 {
            return Err(ConfigError::SeveralBootstraps);
        }
        if flags.value("discovery-token").is_empty() != endpoints.is_empty() {
            return Err(ConfigError::HalfDiscovery);
        }
        Ok(match domain {
            "" if endpoints.is_empty() => None,
            "" => Some(Discovery::Service(Box::new(service(flags, endpoints)?))),
            domain => Some(Discovery::Srv(SrvDiscovery {
                domain: domain.to_owned(),
                suffix: flags.value("discovery-srv-name").to_owned(),
                resolver: dns::Resolver::system(),
            })),
        })
    }
}

fn service(flags: &Flags, endpoints: Vec<String>) -> Result<DiscoveryService, ConfigError> {
    let given = |name| Some(flags.value(name)).filter(|value| !value.is_empty());
    let positive = |name| match duration(flags, name)? {
        Duration::ZERO => Err(invalid(name, flags.value(name), "must be greater than 0")),
        time => Ok(time),
    };
    let client_files = match (given("discovery-cert"), given("discovery-key")) {
        (None, None) => None,
        (Some(cert), Some(key)) => Some((cert.into(), key.into())),
        _ => return Err(ConfigError::HalfKeyPair { cert: "discovery-cert", key: "discovery-key" }),
    };
    let with = |name: &str, password: &str| DiscoveryLogin::Password {
        name: name.into(),
        password: password.into(),
    };
    let login = match (given("discovery-auth-token"), given("discovery-user"), given("discovery-password")) {
        (None, None, None) => DiscoveryLogin::Anonymous,
        (Some(token), ..) => DiscoveryLogin::Token(token.to_owned()),
        (None, Some(name), Some(password)) => with(name, password),
        (None, user, _) => match user.and_then(|user| user.split_once(':')) {
            Some((name, password)) => with(name, password),
            None => {
                return Err(ConfigError::HalfKeyPair { cert: "discovery-user", key: "discovery-password" });
            }
        },
    };
    Ok(DiscoveryService {
        endpoints,
        token: flags.value("discovery-token").to_owned(),
        dial_timeout: positive("discovery-dial-timeout")?,
        request_timeout: positive("discovery-request-timeout")?,
        keepalive_time: duration(flags, "discovery-keepalive-time")?,
        keepalive_timeout: positive("discovery-keepalive-timeout")?,
        insecure_transport: flags.is_on("discovery-insecure-transport"),
        skip_verify: flags.is_on("discovery-insecure-skip-tls-verify"),
        ca_file: given("discovery-cacert").map(PathBuf::from),
        client_files,
        server_name: given("discovery-server-name").map(str::to_owned),
        login,
    })
}
