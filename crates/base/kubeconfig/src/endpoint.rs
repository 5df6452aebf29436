//! What a context says about its connection. `Debug` never shows a secret.

use std::fmt;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The servers of one cluster, their CA, and the client's credentials.
#[derive(Clone, Default)]
pub struct Endpoint {
    /// `https://host:port`. Tried in order; the last one that worked is preferred.
    pub servers: Vec<String>,
    pub ca_pem: Option<Vec<u8>>,
    /// Certificate chain and key.
    pub client_identity_pem: Option<(Vec<u8>, Vec<u8>)>,
    pub bearer_token: Option<String>,
    /// A file with a bearer token, read again from time to time. Takes precedence over `bearer_token`.
    pub token_file: Option<PathBuf>,
    /// A program that prints a token or a certificate. Used only if no other credentials are set.
    pub exec: Option<ExecPlugin>,
    /// User and password.
    pub basic: Option<(String, String)>,
    /// Host name expected in the server's certificate, instead of the one in the URL.
    pub tls_server_name: Option<String>,
    /// Accept any server certificate. Logs a warning.
    pub insecure_skip_tls_verify: bool,
    /// `http://`, `https://` or `socks5://` proxy.
    pub proxy_url: Option<String>,
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Endpoint").field("servers", &self.servers).finish_non_exhaustive()
    }
}

/// The `exec` part of a kubeconfig's user.
#[derive(Clone, Debug, Default, Deserialize, Serialize, PartialEq, Eq)]
#[serde(rename_all = "camelCase", default)]
pub struct ExecPlugin {
    pub command: String,
    pub args: Vec<String>,
    pub env: Vec<ExecVariable>,
    pub api_version: String,
    /// Shown if the program is not installed.
    pub install_hint: String,
    pub provide_cluster_info: bool,
    pub interactive_mode: String,
    /// Cluster information for the program; passed if `provide_cluster_info` is set.
    #[serde(skip)]
    pub cluster: Value,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, PartialEq, Eq)]
#[serde(default)]
pub struct ExecVariable {
    pub name: String,
    pub value: String,
}
