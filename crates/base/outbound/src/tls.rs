//! Trusted server certificates and our client certificate.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::SystemTime;
use std::{fmt, fs};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use certificates::{AcceptAny, Anchors, ServerVerifier};
use parking_lot::Mutex;
use rustls::client::ResolvesClientCert;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, SignatureScheme};
use serde_json::Value;

use crate::ConfigError;

/// The server certificates to accept.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Trust {
    /// Certificates signed by a CA that the system trusts.
    #[default]
    System,
    /// Certificates signed by one of these CAs, in PEM.
    Authorities(Vec<u8>),
    /// Any certificate. The connection is encrypted, but the server's identity is unknown.
    Anyone,
}

impl Trust {
    /// A `caBundle` of an API object: PEM in base64. If it is empty, the system's CAs are used.
    pub fn of_bundle(bundle: &Value) -> Result<Trust, ConfigError> {
        match bundle.as_str().unwrap_or_default() {
            "" => Ok(Trust::System),
            text => STANDARD
                .decode(text)
                .map(Trust::Authorities)
                .map_err(|_| ConfigError::Base64 { what: "caBundle" }),
        }
    }
}

/// Our client certificate.
#[derive(Clone, Default, PartialEq, Eq)]
pub enum Identity {
    #[default]
    None,
    /// Certificate chain and key.
    Pem { chain: Vec<u8>, key: Vec<u8> },
    /// Files in PEM. They are read again when they change. If the new files do not match, the old pair stays in use.
    Files { chain: PathBuf, key: PathBuf },
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Identity::None => "None",
            Identity::Pem { .. } => "Pem",
            Identity::Files { .. } => "Files",
        })
    }
}

/// HTTP/1.1 only: on one HTTP/2 connection all calls would go to the same server behind a Service, and kubelets and
/// API servers upgrade only HTTP/1.1 connections.
pub(crate) fn client_config(trust: &Trust, identity: &Identity) -> Result<Arc<ClientConfig>, ConfigError> {
    let failed = |error: &dyn fmt::Display| ConfigError::Tls(error.to_string());
    let provider = Arc::new(certificates::provider());
    let builder = ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .map_err(|error| failed(&error))?
        .dangerous();
    let builder = match trust {
        Trust::Anyone => builder.with_custom_certificate_verifier(Arc::new(AcceptAny::new(provider.clone()))),
        Trust::System => {
            let roots = certificates::load_system_roots();
            if roots.is_empty() {
                return Err(ConfigError::NoRoots);
            }
            let verifier = ServerVerifier::new(Anchors::new(Vec::new()), roots, provider.clone());
            builder.with_custom_certificate_verifier(verifier.map_err(|error| failed(&error))?)
        }
        Trust::Authorities(pem) => {
            let list = certificates::certificates(pem)
                .map_err(|source| ConfigError::Pem { what: "CA certificate", source })?;
            let anchors = Anchors::new(list);
            let roots = anchors.roots().map_err(|error| failed(&error))?;
            let verifier = ServerVerifier::new(anchors, roots, provider.clone());
            builder.with_custom_certificate_verifier(verifier.map_err(|error| failed(&error))?)
        }
    };
    let mut config = match identity {
        Identity::None => builder.with_no_client_auth(),
        Identity::Pem { chain, key } => {
            builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key_pair(chain, key)?)))
        }
        Identity::Files { chain, key } => {
            builder.with_client_cert_resolver(Arc::new(FilePair::open(chain.clone(), key.clone())?))
        }
    };
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}

fn key_pair(chain: &[u8], key: &[u8]) -> Result<CertifiedKey, ConfigError> {
    let of = |what| move |source| ConfigError::Pem { what, source };
    let chain = certificates::certificates(chain).map_err(of("client certificate"))?;
    let key = certificates::private_key(key).map_err(of("client key"))?;
    certificates::key_pair(chain, key, &certificates::provider()).map_err(of("client key"))
}

/// A client certificate whose files may be renewed.
struct FilePair {
    chain: PathBuf,
    key: PathBuf,
    current: Mutex<(Times, Arc<CertifiedKey>)>,
}

type Times = [Option<SystemTime>; 2];

impl FilePair {
    fn open(chain: PathBuf, key: PathBuf) -> Result<FilePair, ConfigError> {
        let current = Mutex::new((times(&chain, &key), Arc::new(read_pair(&chain, &key)?)));
        Ok(FilePair { chain, key, current })
    }

    fn current(&self) -> Arc<CertifiedKey> {
        let mut current = self.current.lock();
        let now = times(&self.chain, &self.key);
        if now != current.0
            && let Ok(pair) = read_pair(&self.chain, &self.key)
        {
            *current = (now, Arc::new(pair));
        }
        current.1.clone()
    }
}

fn times(chain: &PathBuf, key: &PathBuf) -> Times {
    [chain, key].map(|path| fs::metadata(path).and_then(|found| found.modified()).ok())
}

fn read_pair(chain: &PathBuf, key: &PathBuf) -> Result<CertifiedKey, ConfigError> {
    key_pair(&read(chain)?, &read(key)?)
}

pub(crate) fn read(path: &PathBuf) -> Result<Vec<u8>, ConfigError> {
    fs::read(path)
        .map_err(|error| ConfigError::File { path: path.display().to_string(), reason: error.to_string() })
}

impl fmt::Debug for FilePair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "FilePair({})", self.chain.display())
    }
}

impl ResolvesClientCert for FilePair {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.current())
    }

    fn has_certs(&self) -> bool {
        true
    }
}
