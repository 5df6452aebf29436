//! The side of a machine that joins: it recognizes the cluster by the token, and asks for its keys and a place.
//!
//! Invariant: the token is sent only to a server whose certificate comes from the CA that the token pins.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use http::{Method, Uri};
use kubeclient::{Client, Endpoint, Transport};
use rustls::pki_types::{CertificateDer, ServerName};
use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};
use tracing::warn;

use super::JOIN_PATH;
use super::agreed::Agreed;
use super::token::JoinToken;
use crate::folder::Folder;

pub const FILE: &str = "joined.json";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The cluster refuses a change for a few seconds after another one, and during an election.
const PATIENCE: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(500);

#[derive(Serialize, Deserialize)]
pub(super) struct Application {
    pub(super) key: String,
    /// `HOST:PORT`
    pub(super) peer: String,
    /// `None` from an older release.
    pub(super) has_encryption_config: Option<bool>,
}

#[derive(Serialize, Deserialize)]
pub struct Welcome {
    pub joined: Joined,
    /// Of the folder `pki`.
    pub files: BTreeMap<String, String>,
    pub service_ranges: String,
    pub simulated_nodes: u32,
    pub emulated_version: Option<String>,
}

/// What the folder remembers of its join.
#[derive(Serialize, Deserialize)]
pub struct Joined {
    pub name: String,
    /// Names and peer URLs at that time.
    pub members: Vec<(String, String)>,
    #[serde(default)]
    pub settings: Agreed,
}

impl Joined {
    pub fn read(dir: &Path) -> Result<Option<Joined>> {
        durable::read_json(dir, FILE)
    }

    pub fn write(&self, folder: &Folder) -> Result<()> {
        folder.write_json(FILE, self)
    }
}

/// A cluster that is the one that a token was made for.
pub struct Invitation {
    /// From which this machine reaches it.
    pub own_address: IpAddr,
    client: Client,
    token: JoinToken,
}

impl Invitation {
    /// `role` is `member` or `node`.
    pub async fn verify(url: &str, token: Option<&str>, role: &str) -> Result<Invitation> {
        let token =
            token.with_context(|| format!("--join needs --token; `binnacle {role} token` prints both"))?;
        let token = JoinToken::parse(token, role)?;
        let url = complete_url(url)?;
        let (host, port) = host_and_port(&url).context("the URL has no host")?;
        let shown = timeout(CONNECT_TIMEOUT, handshake(host.trim_matches(['[', ']']), port)).await;
        let (own_address, chain) = shown
            .context("no answer")
            .and_then(|shown| shown)
            .with_context(|| format!("cannot reach {url}"))?;
        let Some(authority) = chain.iter().find(|certificate| token.pins(certificate)) else {
            bail!("{url} is not the cluster for which the token was made: it has another CA, or a new one");
        };
        let pem = certificates::certificate_pem(authority);
        let endpoint = Endpoint {
            servers: vec![url],
            ca_pem: Some(pem.into_bytes()),
            bearer_token: Some(token.bearer()),
            ..Endpoint::default()
        };
        Ok(Invitation {
            own_address,
            client: Client::new(Transport::connect(endpoint)?, "binnacle-join"),
            token,
        })
    }

    /// It has the rights of the token.
    pub fn client(&self) -> &Client {
        &self.client
    }

    pub async fn join(self, peer: String, has_encryption_config: bool) -> Result<Welcome> {
        let application = serde_json::to_value(Application {
            key: self.token.key,
            peer,
            has_encryption_config: Some(has_encryption_config),
        })?;
        let (deadline, mut reported) = (Instant::now() + PATIENCE, String::new());
        loop {
            match self.client.request(Method::POST, JOIN_PATH, Some(&application)).await {
                Ok(welcome) => {
                    return serde_json::from_value(welcome).context("cannot read the answer of the cluster");
                }
                Err(error) if error.status().is_some_and(|status| status.code == 401) => {
                    bail!(
                        "cannot join: the token is wrong, expired or revoked; `binnacle member token` prints a new one"
                    )
                }
                Err(error) if error.is_forbidden() && error.to_string().contains(JOIN_PATH) => {
                    bail!("cannot join: this is no token for members; `binnacle member token` prints one")
                }
                Err(error) if error.is_transient() && Instant::now() < deadline => {
                    if std::mem::replace(&mut reported, error.to_string()) != reported {
                        warn!(%error, "failed to join, retrying");
                    }
                    tokio::time::sleep(PAUSE).await;
                }
                Err(error) => bail!("cannot join: {error}"),
            }
        }
    }
}

/// Of the CAs in `trusted_pem`, the one to pin. During a rotation the server shows the new one only once it has read
/// its certificate again.
pub async fn authority_to_pin(url: &str, trusted_pem: Vec<u8>) -> Vec<u8> {
    let trusted = certificates::certificates(&trusted_pem).unwrap_or_default();
    let Some((host, port)) = host_and_port(url).filter(|_| trusted.len() > 1) else { return trusted_pem };

    let shown = timeout(CONNECT_TIMEOUT, handshake(host.trim_matches(['[', ']']), port)).await;
    let Ok(Ok((_, chain))) = shown else { return trusted_pem };
    match trusted.iter().find(|authority| chain.contains(authority)) {
        Some(authority) => certificates::certificate_pem(authority).into_bytes(),
        None => trusted_pem,
    }
}

/// The value of `--join`, with scheme and port.
pub fn complete_url(given: &str) -> Result<String> {
    let (host, port) =
        host_and_port(given).with_context(|| format!("--join {given} is not like https://10.0.0.1:6443"))?;
    Ok(format!("https://{host}:{port}"))
}

fn host_and_port(url: &str) -> Option<(String, u16)> {
    let rest = url.strip_prefix("https://").unwrap_or(url);
    let uri: Uri = format!("https://{rest}").parse().ok().filter(|_| !rest.contains("://"))?;
    Some((uri.host()?.to_owned(), uri.port_u16().unwrap_or(super::API_PORT)))
}

/// Returns this machine's address and the server's certificates, unverified. Sends nothing.
async fn handshake(host: &str, port: u16) -> Result<(IpAddr, Vec<CertificateDer<'static>>)> {
    let provider = Arc::new(certificates::provider());
    let config = rustls::ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(certificates::AcceptAny::new(provider)))
        .with_no_client_auth();
    let stream = TcpStream::connect((host, port)).await?;
    let own = stream.local_addr()?.ip();
    let name = ServerName::try_from(host.to_owned())?;
    let stream = tokio_rustls::TlsConnector::from(Arc::new(config)).connect(name, stream).await?;
    Ok((own, stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec()))
}
