//! The node's certificate, with which this program, the kubelet and kube-proxy call the API server.
//!
//! Certificate and key are one file, which is replaced atomically. client-go reads it again for each connection.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use apimachinery::time;
use apimachinery::views::View as _;
use apimachinery::views::certificatesv1::CertificateSigningRequest;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kubeclient::{Client, Endpoint, Transport};
use machines::nodes::Description;
use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair};
use serde_json::json;
use tokio::time::{Instant, sleep};
use x509_parser::parse_x509_certificate;

use crate::folder;

const FILE: &str = "client.pem";
/// The controllers may have to elect a leader first.
const SIGNING_TIMEOUT: Duration = Duration::from_secs(60);
const SIGNING_PAUSE: Duration = Duration::from_millis(100);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// A signer dates a certificate back by this time. Source: pkg/controller/certificates/signer.
const BACKDATE_S: i64 = 300;

#[derive(Clone, PartialEq)]
pub(crate) struct Identity {
    pem: Vec<u8>,
    issuer: Vec<u8>,
    begins_s: i64,
    pub(crate) ends_s: i64,
}

/// A client that may ask for the certificate of a node: one with a token, or the member of the same process.
#[derive(Clone)]
pub struct Sponsor(pub Client);

impl Identity {
    pub(crate) fn read() -> Result<Identity> {
        let read = std::fs::read(path()).map_err(Into::into).and_then(Identity::parse);
        read.with_context(|| format!("cannot use {}", path().display()))
    }

    pub(crate) fn write(&self) -> Result<()> {
        folder::write(FILE, &self.pem)
    }

    /// Makes a new key, and waits for its certificate.
    pub(crate) async fn request(client: &Client, node: &str) -> Result<Identity> {
        let key = KeyPair::generate()?;
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, "system:nodes");
        params.distinguished_name.push(DnType::CommonName, format!("system:node:{node}"));

        let request = json!({
            "metadata": {"generateName": "node-"},
            "spec": {
                "request": STANDARD.encode(params.serialize_request(&key)?.pem()?),
                "signerName": "kubernetes.io/kube-apiserver-client-kubelet",
                "usages": ["digital signature", "client auth"],
            },
        });
        let chain = signed(client, &request).await?;
        Identity::parse([chain, key.serialize_pem().into_bytes()].join(&b'\n'))
    }

    pub(crate) fn endpoint(&self, cluster: &Description, servers: Vec<String>) -> Endpoint {
        Endpoint {
            servers,
            ca_pem: Some(cluster.trusted_pem.clone().into_bytes()),
            client_identity_pem: Some((self.pem.clone(), self.pem.clone())),
            ..Endpoint::default()
        }
    }

    pub(crate) fn client(&self, cluster: &Description, servers: Vec<String>) -> Result<Client> {
        let transport = Transport::connect(self.endpoint(cluster, servers))?;
        Ok(Client::new(transport, "binnacle-node").with_timeout(REQUEST_TIMEOUT))
    }

    /// After two thirds of its time, and when a rotation has come to sign with another CA.
    pub(crate) fn is_due(&self, cluster: &Description, now_s: i64) -> bool {
        let issued_s = self.begins_s + BACKDATE_S;
        if now_s > issued_s + (self.ends_s - issued_s) / 3 * 2 {
            return true;
        }

        let is_rotating = subjects(&cluster.trusted_pem).len() > 1;
        is_rotating && subjects(&cluster.signing_pem).first().is_some_and(|signer| *signer != self.issuer)
    }

    fn parse(pem: Vec<u8>) -> Result<Identity> {
        let chain = certificates::certificates(&pem)?;
        let (_, leaf) = parse_x509_certificate(chain.first().context("it has no certificate")?)?;
        Ok(Identity {
            issuer: leaf.issuer().as_raw().to_vec(),
            begins_s: leaf.validity().not_before.timestamp(),
            ends_s: leaf.validity().not_after.timestamp(),
            pem,
        })
    }
}

pub(crate) fn path() -> PathBuf {
    folder::state(FILE)
}

pub(crate) fn is_refusal(error: &anyhow::Error) -> bool {
    let status = error.downcast_ref::<kubeclient::Error>().and_then(kubeclient::Error::status);
    status.is_some_and(|status| status.code == 401)
}

/// Says what to type after a request with the node's certificate has failed.
pub(crate) fn explain(error: anyhow::Error, identity: &Identity) -> anyhow::Error {
    if error.downcast_ref().is_some_and(kubeclient::Error::is_forbidden) {
        return anyhow!("{error}; `binnacle node token` on a member gives nodes their rights again");
    }
    if !is_refusal(&error) {
        // The cause changes with each try, and would be logged each time.
        tracing::debug!(error = format!("{error:#}"), "no member answers");
        return anyhow!(
            "no member answers; pods go on. If all have new addresses: `binnacle node --join URL`. If they have a new \
             CA, type the command that `binnacle node token` prints on a member"
        );
    }

    let why = if identity.ends_s < jiff::Timestamp::now().as_second() {
        format!("has expired at {}", time::format_s(identity.ends_s))
    } else {
        "is refused, as after a rotation of the CA that the node has missed".to_owned()
    };
    anyhow!(
        "this node's certificate {why}; pods go on. Type here the command that `binnacle node token` prints on a member"
    )
}

async fn signed(client: &Client, request: &serde_json::Value) -> Result<Vec<u8>> {
    let requests = client.api("certificates.k8s.io", "v1", "certificatesigningrequests");
    let mut current = requests.create(request).await?;
    let name = apimachinery::meta::of(&current).name().to_owned();

    let deadline = Instant::now() + SIGNING_TIMEOUT;
    loop {
        let view = CertificateSigningRequest::of(&current);
        if !view.status().certificate().is_empty() {
            return Ok(STANDARD.decode(view.status().certificate())?);
        }
        let mut conditions = view.status().conditions().iter();
        if let Some(refusal) = conditions.find(|found| ["Denied", "Failed"].contains(&found.type_())) {
            bail!("the CertificateSigningRequest {name} was refused: {}", refusal.message());
        }
        if Instant::now() > deadline {
            bail!("nobody signs the CertificateSigningRequest {name}; see `binnacle doctor` on a member");
        }

        sleep(SIGNING_PAUSE).await;
        match requests.get(&name).await {
            Err(error) if error.is_transient() => {}
            answer => current = answer?,
        }
    }
}

fn subjects(pem: &str) -> Vec<Vec<u8>> {
    let chain = certificates::certificates(pem.as_bytes()).unwrap_or_default();
    chain
        .iter()
        .filter_map(|der| Some(parse_x509_certificate(der).ok()?.1.subject().as_raw().to_vec()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn authority(name: &str) -> String {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.self_signed(&KeyPair::generate().unwrap()).unwrap().pem()
    }

    #[test]
    fn a_certificate_is_replaced_when_it_is_old_or_another_ca_signs() {
        let [old, new] = ["old", "new"].map(authority);
        let identity = Identity {
            pem: Vec::new(),
            issuer: subjects(&old).remove(0),
            begins_s: -BACKDATE_S,
            ends_s: 900,
        };
        let is_due = |trusted: &[&str], signing: &str, now_s| {
            let cluster = Description {
                trusted_pem: trusted.concat(),
                signing_pem: signing.into(),
                ..Default::default()
            };
            identity.is_due(&cluster, now_s)
        };

        assert!(!is_due(&[&old], &old, 600));
        assert!(is_due(&[&old], &old, 601));
        assert!(!is_due(&[&old, &new], &old, 0));
        assert!(is_due(&[&new, &old], &new, 0));
    }
}
