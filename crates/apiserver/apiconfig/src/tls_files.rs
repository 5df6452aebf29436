//! Reads certificates from PEM files.

use std::path::{Path, PathBuf};

use certificates::{Anchors, Unusable};
use rustls::RootCertStore;
use rustls_pki_types::CertificateDer;

#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("--tls-cert-file and --tls-private-key-file are needed to serve HTTPS")]
    NoKeyPair,
    #[error("cannot read {path}: {source}")]
    Unreadable {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    #[error("{path} {source}")]
    Unusable {
        path: PathBuf,
        #[source]
        source: Unusable,
    },
    #[error("{path} holds a certificate that cannot be used: {source}")]
    Certificate {
        path: PathBuf,
        #[source]
        source: rustls::Error,
    },
    #[error("{key}, for {certificate}, {source}")]
    KeyPair {
        certificate: PathBuf,
        key: PathBuf,
        #[source]
        source: Unusable,
    },
    #[error("cannot set up TLS: {0}")]
    Settings(#[from] rustls::Error),
}

pub fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    std::fs::read(path).map_err(|source| TlsError::Unreadable { path: path.to_path_buf(), source })
}

/// All certificates of a PEM file, at least one.
pub fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let unusable = |source| TlsError::Unusable { path: path.to_path_buf(), source };
    certificates::certificates(&read(path)?).map_err(unusable)
}

/// The CAs of a PEM file, as certificates and in rustls's form.
pub fn authorities(path: &Path) -> Result<(Anchors, RootCertStore), TlsError> {
    let anchors = Anchors::new(certificates(path)?);
    let roots = anchors.roots();
    let roots = roots.map_err(|source| TlsError::Certificate { path: path.to_path_buf(), source })?;
    Ok((anchors, roots))
}
