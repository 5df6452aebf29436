//! Connections to the kubelet of a node: its address and our credentials.
//!
//! Source: pkg/kubelet/client/kubelet_client.go. Not here: the requests (`pods.rs`).

use std::fs;

use apiconfig::Config;
use apiconfig::reloading_file::ReloadingFile;
use apimachinery::status::Status;
use apimachinery::views::View;
use apimachinery::views::corev1::Node;
use apimachinery::{Value, meta};
use outbound::{ConfigError, Endpoint, Identity, Options, Trust};
use storage::services::is_simulated;

use crate::location;

/// Settings for all kubelets.
pub(crate) struct Kubelets {
    /// Only the TLS settings and credentials of these are used.
    verified: ReloadingFile<Endpoint>,
    unverified: Endpoint,
    address_types: Vec<String>,
}

/// Why a node has no kubelet that can be called.
pub(crate) enum KubeletError {
    Simulated,
    Other(Status),
}

impl Kubelets {
    pub(crate) fn new(config: &Config) -> Result<Kubelets, ConfigError> {
        let identity = match (&config.kubelet_client_certificate, &config.kubelet_client_key) {
            (Some(chain), Some(key)) => Identity::Files { chain: chain.clone(), key: key.clone() },
            _ => Identity::None,
        };
        let proxy = config.egress.cluster.clone();
        let make = move |trust| {
            let (url, identity) = ("https://kubelet".to_owned(), identity.clone());
            Endpoint::new(Options { url, trust, identity, ..Options::default() })
                .map(|endpoint| endpoint.through(proxy.as_ref()))
        };
        let unverified = make(Trust::Anyone)?;
        let authority = config.kubelet_certificate_authority.clone();
        // A new endpoint has no connections that were made with the earlier certificate.
        let files = authority.iter().chain(&config.kubelet_client_certificate).cloned().collect();
        let verified = ReloadingFile::new(files, move || match &authority {
            // As upstream: without a CA, any certificate of a kubelet is accepted.
            None => make(Trust::Anyone),
            Some(path) => make(Trust::Authorities(fs::read(path).map_err(|error| ConfigError::File {
                path: path.display().to_string(),
                reason: error.to_string(),
            })?)),
        });
        Ok(Kubelets {
            verified: verified?,
            unverified,
            address_types: config.kubelet_preferred_address_types.clone(),
        })
    }

    /// `insecure`: accept any certificate, as requested by the client.
    pub(crate) fn of_node(&self, node: &Value, insecure: bool) -> Result<Endpoint, KubeletError> {
        let endpoint = if insecure { self.unverified.clone() } else { Endpoint::clone(&self.verified.get()) };
        let url = self.url(node)?;
        endpoint.at(&url).map_err(|error| KubeletError::Other(Status::unforeseen(error.to_string())))
    }

    fn url(&self, node: &Value) -> Result<String, KubeletError> {
        let (name, addresses) = (meta::of(node).name(), Node::of(node).status().addresses());
        if is_simulated(node) {
            return Err(KubeletError::Simulated);
        }
        let failed = |why: String| KubeletError::Other(Status::unforeseen(why));
        let port = port(node).ok_or_else(|| {
            failed(format!(
                "node {name} has no kubelet: status.daemonEndpoints.kubeletEndpoint.Port is not set"
            ))
        })?;
        let of_type = |wanted: &String| addresses.iter().find(|address| address.type_() == wanted);
        let host = self.address_types.iter().find_map(of_type).map(|address| address.address());
        let host = host.ok_or_else(|| {
            let known: Vec<String> = addresses
                .iter()
                .map(|address| format!("{{{} {}}}", address.type_(), address.address()))
                .collect();
            failed(format!("no preferred addresses found; known addresses: [{}]", known.join(" ")))
        })?;
        Ok(location::url("https", host, &port.to_string()))
    }
}

/// The port of the kubelet.
pub(crate) fn port(node: &Value) -> Option<i64> {
    Some(Node::of(node).status().daemon_endpoints().kubelet_endpoint().port()).filter(|port| *port > 0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_kubelet_is_found_by_the_nodes_status() {
        let kubelets = Kubelets::new(&Config::default()).unwrap_or_else(|error| panic!("{error}"));
        let node = |port: u16, version: &str, addresses: Value| {
            json!({"metadata": {"name": "n"}, "status": {
                "nodeInfo": {"kubeletVersion": version}, "addresses": addresses,
                "daemonEndpoints": {"kubeletEndpoint": {"Port": port}},
            }})
        };
        let addresses =
            json!([{"type": "InternalIP", "address": "fd00::5"}, {"type": "Hostname", "address": "h"}]);
        let internal = json!([{"type": "InternalIP", "address": "10.0.0.5"}]);
        let other = json!([{"type": "Other", "address": "x"}]);
        for (node, expected) in [
            (node(10250, "v1.36.0", addresses), "https://h:10250"),
            (node(10250, "v1.36.0", internal.clone()), "https://10.0.0.5:10250"),
            (node(10250, "v1.36.0", other), "no preferred addresses found; known addresses: [{Other x}]"),
            (
                node(0, "v1.36.0", internal.clone()),
                "node n has no kubelet: status.daemonEndpoints.kubeletEndpoint.Port is not set",
            ),
            (node(0, "v1.36.0-simulated", internal), "simulated"),
        ] {
            let found = match kubelets.url(&node) {
                Ok(url) => url,
                Err(KubeletError::Simulated) => "simulated".to_owned(),
                Err(KubeletError::Other(status)) => status.message,
            };
            assert_eq!(found, expected);
        }
    }
}
