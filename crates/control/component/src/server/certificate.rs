//! TLS of the server: the configured key pair, or a generated one that is used until the process ends.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use certificates::{Anchors, Unusable};
use rcgen::{CertificateParams, KeyPair};
use rustls::ServerConfig;
use rustls::server::{NoClientAuth, VerifierBuilderError, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};

use super::Options;

#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("cannot read {path}: {source}")]
    Read { path: PathBuf, source: io::Error },
    /// `origin` names the file.
    #[error("{origin} {source}")]
    Unusable { origin: String, source: Unusable },
    #[error(transparent)]
    Generate(#[from] rcgen::Error),
    #[error(transparent)]
    ClientCa(#[from] VerifierBuilderError),
    #[error(transparent)]
    Rustls(#[from] rustls::Error),
}

fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    std::fs::read(path).map_err(|source| TlsError::Read { path: path.to_owned(), source })
}

pub(super) fn tls(options: &Options) -> Result<Arc<ServerConfig>, TlsError> {
    let provider = Arc::new(certificates::provider_with_suites(&[]));
    let (chain, key, origin) = match &options.key_pair {
        Some((certificate, key)) => (read(certificate)?, read(key)?, certificate.display().to_string()),
        None => {
            let names = vec!["localhost".to_owned(), "127.0.0.1".to_owned(), options.address.to_string()];
            let key = KeyPair::generate()?;
            let certificate = CertificateParams::new(names)?.self_signed(&key)?;
            (
                certificate.pem().into_bytes(),
                key.serialize_pem().into_bytes(),
                "the own certificate".to_owned(),
            )
        }
    };
    let unusable = |source| TlsError::Unusable { origin: origin.clone(), source };
    let chain = certificates::certificates(&chain).map_err(unusable)?;
    let key = certificates::private_key(&key).map_err(unusable)?;
    let pair: CertifiedKey = certificates::key_pair(chain, key, &provider).map_err(unusable)?;
    let builder =
        ServerConfig::builder_with_provider(provider.clone()).with_safe_default_protocol_versions()?;
    let builder = match &options.client_ca {
        None => builder.with_client_cert_verifier(Arc::new(NoClientAuth)),
        Some(path) => {
            let anchors = certificates::certificates(&read(path)?);
            let unusable = |source| TlsError::Unusable { origin: path.display().to_string(), source };
            let anchors = Anchors::new(anchors.map_err(unusable)?);
            let verifier = WebPkiClientVerifier::builder_with_provider(anchors.roots()?.into(), provider);
            // Other clients use a token.
            builder.with_client_cert_verifier(verifier.allow_unauthenticated().build()?)
        }
    };
    let mut tls = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(pair)));
    tls.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(Arc::new(tls))
}
