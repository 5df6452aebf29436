//! `--egress-selector-config-file`: the proxies through which this server reaches others.
//!
//! Format: `EgressSelectorConfiguration` of apiserver.k8s.io. Not here: the tunnels (`outbound`).

use std::path::Path;

use apimachinery::{Value, yaml};
use outbound::{Identity, Proxy, Trust};

use crate::ConfigError;

/// `None`: connections are direct.
#[derive(Debug, Clone, Default)]
pub struct Egress {
    /// For kubelets, pods, and Services: those of webhooks and of aggregated API servers too.
    pub cluster: Option<Proxy>,
    /// For webhooks with a URL, and for those of authentication, authorization and audit.
    pub control_plane: Option<Proxy>,
}

#[derive(Debug, thiserror::Error)]
enum ConnectionError {
    #[error("expected Direct without a transport, GRPC with uds, or HTTPConnect with uds or tcp")]
    Transport,
    #[error("{path}: {source}")]
    CaBundle { path: String, source: std::io::Error },
    #[error(transparent)]
    Endpoint(#[from] outbound::ConfigError),
}

impl Egress {
    pub fn read(path: &Path, warnings: &mut Vec<String>) -> Result<Egress, ConfigError> {
        let value = path.display().to_string();
        let invalid =
            |why| ConfigError::Value { flag: "egress-selector-config-file", value: value.clone(), why };
        let text = std::fs::read(path).map_err(|error| invalid(error.to_string()))?;
        let (file, _) = yaml::decode(&text).map_err(|error| invalid(error.to_string()))?;
        if file["kind"] != "EgressSelectorConfiguration" {
            return Err(invalid("the kind must be EgressSelectorConfiguration".to_owned()));
        }
        let mut egress = Egress::default();
        for selection in file["egressSelections"].as_array().into_iter().flatten() {
            let name = selection["name"].as_str().unwrap_or_default().to_lowercase();
            let proxy = proxy(&selection["connection"]).map_err(|why| invalid(format!("{name}: {why}")))?;
            match name.as_str() {
                "cluster" => egress.cluster = proxy,
                "controlplane" | "master" => egress.control_plane = proxy,
                "etcd" => warnings.extend(proxy.map(|_| {
                    format!("--egress-selector-config-file={value} is honoured in part: the store is reached directly")
                })),
                _ => return Err(invalid(format!("{name:?} is none of cluster, controlplane and etcd"))),
            }
        }
        Ok(egress)
    }
}

fn proxy(connection: &Value) -> Result<Option<Proxy>, ConnectionError> {
    let (socket, tcp) = (connection["transport"]["uds"]["udsName"].as_str(), &connection["transport"]["tcp"]);
    match (connection["proxyProtocol"].as_str(), socket, tcp["url"].as_str()) {
        (Some("Direct"), None, None) => Ok(None),
        (Some("GRPC"), Some(socket), None) => Ok(Some(Proxy::konnectivity(socket))),
        (Some("HTTPConnect"), Some(socket), None) => Ok(Some(Proxy::connect_at_socket(socket))),
        (Some("HTTPConnect"), None, Some(url)) => connect_at_url(url, &tcp["tlsConfig"]).map(Some),
        _ => Err(ConnectionError::Transport),
    }
}

fn connect_at_url(url: &str, tls: &Value) -> Result<Proxy, ConnectionError> {
    let text = |field: &str| tls[field].as_str().filter(|text| !text.is_empty());
    let trust = match text("caBundle") {
        Some(path) => Trust::Authorities(
            std::fs::read(path)
                .map_err(|source| ConnectionError::CaBundle { path: path.to_owned(), source })?,
        ),
        None => Trust::System,
    };
    let identity = match text("clientCert").zip(text("clientKey")) {
        Some((chain, key)) => Identity::Files { chain: chain.into(), key: key.into() },
        None => Identity::None,
    };
    let server_name = text("tlsServerName").map(str::to_owned);
    let options =
        outbound::Options { url: url.to_owned(), trust, identity, server_name, ..Default::default() };
    Ok(Proxy::connect_at_url(options)?)
}
