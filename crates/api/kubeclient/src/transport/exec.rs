//! Exec credential plugins (`client.authentication.k8s.io`, v1 and v1beta1): programs of cloud providers that print a
//! token or a client certificate.
//!
//! Invariants: one run at a time; its output is bounded and cached until it expires or the server refuses it. Errors
//! name the program but never contain its output.

use std::io::IsTerminal;
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;

use apimachinery::{Value, time};
use certificates::Unusable;
use kubeconfig::ExecPlugin;
use rustls::sign::CertifiedKey;
use serde_json::json;
use tokio::io::AsyncReadExt;
use tokio::process::Command;

use super::identity::RequestAuth;
use super::tls::{EndpointError, secret};

const GROUP: &str = "client.authentication.k8s.io";
const OUTPUT_BYTES_MAX: u64 = 1 << 20;

#[derive(Debug, thiserror::Error)]
pub enum ExecError {
    #[error("the exec plugin of the kubeconfig has no command")]
    NoCommand,
    #[error(
        "the exec plugin {command} speaks {version:?}, which is not supported; write the kubeconfig again with the provider's \
         current program, which uses {GROUP}/v1 or v1beta1"
    )]
    Version { command: String, version: String },
    #[error(
        "the exec plugin {command} has interactiveMode {mode:?}; it must be Never, IfAvailable or Always"
    )]
    Mode { command: String, mode: String },
    #[error("the exec plugin {command} asks questions, but standard input is not a terminal")]
    NoTerminal { command: String },
    #[error("the exec plugin {command} of the kubeconfig is not installed{hint}")]
    Missing { command: String, hint: String },
    #[error("cannot run the exec plugin {command}: {source}")]
    Run { command: String, source: std::io::Error },
    #[error("the exec plugin {command} failed ({status}); its own message is above")]
    Failed { command: String, status: ExitStatus },
    #[error("the exec plugin {command} returned an invalid credential: {reason}")]
    Answer { command: String, reason: String },
}

/// Why the output of the program is no ExecCredential. No text quotes a secret.
#[derive(Debug, thiserror::Error)]
enum CredentialError {
    #[error("it did not print JSON")]
    NotJson,
    #[error("the kubeconfig says {expected}, it printed {printed}")]
    Kind { expected: String, printed: String },
    #[error("it printed only one of certificate and key")]
    HalfKeyPair,
    #[error("its certificate and key cannot be used: {0}")]
    KeyPair(#[from] Unusable),
    #[error(transparent)]
    Token(#[from] EndpointError),
    #[error("it printed neither a token nor a certificate")]
    Empty,
    #[error("its expirationTimestamp is not a time")]
    Expiration,
}

/// Checks the configuration without running the program.
pub(super) fn check(plugin: &ExecPlugin) -> Result<(), ExecError> {
    let command = || plugin.command.clone();
    if plugin.command.is_empty() {
        return Err(ExecError::NoCommand);
    }
    let version = plugin.api_version.strip_prefix(GROUP).unwrap_or_default();
    match (version, plugin.interactive_mode.as_str()) {
        ("/v1beta1", "") | ("/v1" | "/v1beta1", "Never" | "IfAvailable" | "Always") => Ok(()),
        ("/v1" | "/v1beta1", mode) => Err(ExecError::Mode { command: command(), mode: mode.to_owned() }),
        _ => Err(ExecError::Version { command: command(), version: plugin.api_version.clone() }),
    }
}

pub(super) async fn run(plugin: &ExecPlugin) -> Result<RequestAuth, ExecError> {
    let has_terminal = std::io::stdin().is_terminal();
    let interactive = match plugin.interactive_mode.as_str() {
        "Never" => false,
        "Always" if !has_terminal => {
            return Err(ExecError::NoTerminal { command: plugin.command.clone() });
        }
        _ => has_terminal,
    };
    let mut info = json!({
            "apiVersion": plugin.api_version, "kind": "ExecCredential", "spec": {"interactive": interactive}});
    if plugin.provide_cluster_info {
        info["spec"]["cluster"] = plugin.cluster.clone();
    }
    let output = output(plugin, &info, interactive).await?;
    read(plugin, &output)
        .map_err(|error| ExecError::Answer { command: plugin.command.clone(), reason: error.to_string() })
}

async fn output(plugin: &ExecPlugin, info: &Value, interactive: bool) -> Result<Vec<u8>, ExecError> {
    let failed = |source: std::io::Error| match source.kind() {
        std::io::ErrorKind::NotFound => {
            let hint = if plugin.install_hint.is_empty() { "" } else { ": " };
            let hint = format!("{hint}{}", plugin.install_hint.trim());
            ExecError::Missing { command: plugin.command.clone(), hint }
        }
        _ => ExecError::Run { command: plugin.command.clone(), source },
    };
    let mut child = Command::new(&plugin.command)
        .args(&plugin.args)
        .envs(plugin.env.iter().map(|variable| (&variable.name, &variable.value)))
        .env("KUBERNETES_EXEC_INFO", info.to_string())
        .stdin(if interactive { Stdio::inherit() } else { Stdio::null() })
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(failed)?;
    let mut output = Vec::new();
    if let Some(stdout) = child.stdout.take() {
        stdout.take(OUTPUT_BYTES_MAX).read_to_end(&mut output).await.map_err(failed)?;
    }
    let status = child.wait().await.map_err(failed)?;
    if status.success() {
        Ok(output)
    } else {
        Err(ExecError::Failed { command: plugin.command.clone(), status })
    }
}

fn read(plugin: &ExecPlugin, output: &[u8]) -> Result<RequestAuth, CredentialError> {
    // The parser's message would quote the output, which may contain secrets.
    let answer: Value = serde_json::from_slice(output).map_err(|_| CredentialError::NotJson)?;
    if answer["kind"] != "ExecCredential" || answer["apiVersion"] != plugin.api_version.as_str() {
        let printed = format!("{} {}", answer["apiVersion"], answer["kind"]);
        return Err(CredentialError::Kind { expected: plugin.api_version.clone(), printed });
    }
    let status = &answer["status"];
    let text = |field: &str| status[field].as_str().filter(|text| !text.is_empty());
    let certificate = match (text("clientCertificateData"), text("clientKeyData")) {
        (Some(chain), Some(key)) => Some(key_pair(chain.as_bytes(), key.as_bytes())?),
        (None, None) => None,
        _ => return Err(CredentialError::HalfKeyPair),
    };
    let token = text("token").map(|token| secret("bearer token", &format!("Bearer {token}")));
    let authorization = token.transpose()?;
    if certificate.is_none() && authorization.is_none() {
        return Err(CredentialError::Empty);
    }
    let expires_s = match text("expirationTimestamp") {
        Some(text) => Some(time::parse_s(text).ok_or(CredentialError::Expiration)?),
        None => None,
    };
    Ok(RequestAuth { authorization, certificate: certificate.map(Arc::new), expires_s })
}

fn key_pair(chain: &[u8], key: &[u8]) -> Result<CertifiedKey, Unusable> {
    let chain = certificates::certificates(chain)?;
    certificates::key_pair(chain, certificates::private_key(key)?, &certificates::provider())
}
