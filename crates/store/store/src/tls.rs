//! TLS settings of the listeners and towards peers, from the files that the flags name.
//!
//! Invariants: a changed file takes effect at the next handshake. If a changed file is invalid, the previous settings
//! stay in use. Not here: restrictions of client certificates (tls/guard.rs), generated certificates
//! (tls/self_signed.rs).

mod domain;
pub(crate) mod guard;
mod reload;
pub(crate) mod self_signed;

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use certificates::{AcceptAny, Anchors, ClientVerifier, ServerVerifier, Unusable};
use rustls::{
    ClientConfig, RootCertStore, ServerConfig, SupportedProtocolVersion,
    crypto::CryptoProvider,
    server::VerifierBuilderError,
    sign::{CertifiedKey, SingleCertAndKey},
    version::{TLS12, TLS13},
};
use rustls_pki_types::{CertificateDer, pem::PemObject};

use crate::config::{TlsFiles, TlsRules, TlsVersions};
pub(crate) use reload::Reloading;

/// Why TLS cannot be set up. The text names the file.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("cannot read {what} file {path}: {source}", path = .path.display())]
    Read { what: &'static str, path: PathBuf, source: std::io::Error },
    #[error("{what} file {path} {source}", path = .path.display())]
    NotPem { what: &'static str, path: PathBuf, source: Unusable },
    #[error("revocation list {path} cannot be parsed", path = .path.display())]
    NotCrl { path: PathBuf },
    #[error("certificate file {path} cannot be used: {source}", path = .path.display())]
    Unusable { path: PathBuf, source: rustls::Error },
    #[error("authority file {path} cannot be used: {source}", path = .path.display())]
    Authority { path: PathBuf, source: VerifierBuilderError },
    #[error("cannot make a certificate in {path}: {source}", path = .path.display())]
    SelfSign { path: PathBuf, source: rcgen::Error },
    #[error("cannot write {path}: {source}", path = .path.display())]
    Write { path: PathBuf, source: std::io::Error },
}

/// TLS settings of a listener. The files are checked for changes before each handshake.
pub(crate) fn server(
    files: &TlsFiles,
    rules: &TlsRules,
    http1: bool,
) -> Result<Arc<Reloading<ServerConfig>>, TlsError> {
    let (watched, files, rules) = (paths(files), files.clone(), rules.clone());
    Reloading::new(watched, move || read_server(&files, &rules, http1))
}

/// TLS settings for connections to peers. Unless `client_files` is set, the member presents the listener's
/// certificate. Without a CA, peers must have a certificate for `srv_domain`, if there is one.
pub(crate) fn peer_client(
    files: &TlsFiles,
    rules: &TlsRules,
    srv_domain: Option<String>,
) -> Result<Arc<Reloading<ClientConfig>>, TlsError> {
    let (watched, files, rules) = (paths(files), files.clone(), rules.clone());
    Reloading::new(watched, move || read_peer_client(&files, &rules, srv_domain.clone()))
}

fn paths(files: &TlsFiles) -> Vec<PathBuf> {
    let mut paths = vec![files.cert_file.clone(), files.key_file.clone()];
    paths.extend(files.trusted_ca_file.clone());
    paths.extend(files.crl_file.clone());
    paths.extend(files.client_files.clone().into_iter().flat_map(|(cert, key)| [cert, key]));
    paths
}

/// Settings of a listener for HTTP/2 and, if `http1`, HTTP/1.1. As in etcd, the listener requires client certificates
/// if a CA is configured.
fn read_server(files: &TlsFiles, rules: &TlsRules, http1: bool) -> Result<ServerConfig, TlsError> {
    let provider = Arc::new(certificates::provider_with_suites(&rules.cipher_suites));
    let unusable = |source| TlsError::Unusable { path: files.cert_file.clone(), source };
    let builder = ServerConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(protocol(rules.versions))
        .map_err(unusable)?;
    let builder = match &files.trusted_ca_file {
        None => builder.with_no_client_auth(),
        Some(path) => {
            let (anchors, roots) = authorities(path)?;
            let verifier = ClientVerifier::new(anchors, roots, provider.clone())
                .map_err(|source| TlsError::Authority { path: path.clone(), source })?;
            builder.with_client_cert_verifier(guard::ClientGuard::new(verifier, files)?)
        }
    };
    let pair = pair(&files.cert_file, &files.key_file, &provider)?;
    if let Some(doubt) = certificates::client_warning(&pair.cert) {
        tracing::warn!(file = %files.cert_file.display(), "{doubt}");
    }
    let mut config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(pair)));
    config.alpn_protocols = vec![b"h2".to_vec()];
    if http1 {
        config.alpn_protocols.push(b"http/1.1".to_vec());
    }
    Ok(config)
}

fn read_peer_client(
    files: &TlsFiles,
    rules: &TlsRules,
    srv_domain: Option<String>,
) -> Result<ClientConfig, TlsError> {
    let provider = Arc::new(certificates::provider_with_suites(&rules.cipher_suites));
    let unusable = |source| TlsError::Unusable { path: files.cert_file.clone(), source };
    let builder = ClientConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(protocol(rules.versions))
        .map_err(unusable)?;
    let builder = match &files.trusted_ca_file {
        Some(path) => {
            let (anchors, roots) = authorities(path)?;
            let verifier = ServerVerifier::new(anchors, roots, provider.clone())
                .map_err(|source| TlsError::Authority { path: path.clone(), source })?;
            builder.dangerous().with_custom_certificate_verifier(verifier)
        }
        // With `--peer-auto-tls` each member generates its own certificate, so there is no CA to verify it.
        None if files.self_signed => {
            builder.dangerous().with_custom_certificate_verifier(Arc::new(AcceptAny::new(provider.clone())))
        }
        // Trust the system's CAs, as Go does, and this member's own certificate, which members may share.
        None => {
            let own = certificates_of(&files.cert_file, "certificate")?;
            let systems = wire::system_authorities().unwrap_or_default();
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(CertificateDer::pem_slice_iter(&systems).flatten());
            roots.add_parsable_certificates(own.iter().cloned());
            let verifier = ServerVerifier::new(Anchors::new(own), roots, provider.clone())
                .map_err(|source| TlsError::Authority { path: files.cert_file.clone(), source })?;
            builder.dangerous().with_custom_certificate_verifier(match srv_domain {
                Some(domain) => Arc::new(domain::ForDomain { verifier, domain }),
                None => verifier,
            })
        }
    };
    let (cert_file, key_file) = match &files.client_files {
        Some((cert_file, key_file)) => (cert_file, key_file),
        None => (&files.cert_file, &files.key_file),
    };
    let pair = pair(cert_file, key_file, &provider)?;
    let mut config = builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(pair)));
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(config)
}

/// The common name of a verified client certificate. With `--client-cert-auth` it is the user name. If there are
/// several, the last one counts, as in Go's `pkix.Name`.
pub(crate) fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let name = parsed.subject().iter_common_name().last()?.as_str().ok()?;
    (!name.is_empty()).then(|| name.to_owned())
}

static ONLY_12: &[&SupportedProtocolVersion] = &[&TLS12];
static ONLY_13: &[&SupportedProtocolVersion] = &[&TLS13];
static FROM_12: &[&SupportedProtocolVersion] = &[&TLS13, &TLS12];

fn protocol(versions: TlsVersions) -> &'static [&'static SupportedProtocolVersion] {
    match versions {
        TlsVersions::From12 => FROM_12,
        TlsVersions::Only12 => ONLY_12,
        TlsVersions::Only13 => ONLY_13,
    }
}

fn read(path: &Path, what: &'static str) -> Result<Vec<u8>, TlsError> {
    fs::read(path).map_err(|source| TlsError::Read { what, path: path.to_owned(), source })
}

fn certificates_of(path: &Path, what: &'static str) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let wrong = |source| TlsError::NotPem { what, path: path.to_owned(), source };
    certificates::certificates(&read(path, what)?).map_err(wrong)
}

/// A certificate chain of this member, with its key.
fn pair(cert_file: &Path, key_file: &Path, provider: &CryptoProvider) -> Result<CertifiedKey, TlsError> {
    let wrong = |source| TlsError::NotPem { what: "key", path: key_file.to_owned(), source };
    let chain = certificates_of(cert_file, "certificate")?;
    let key = certificates::private_key(&read(key_file, "key")?).map_err(wrong)?;
    certificates::key_pair(chain, key, provider).map_err(wrong)
}

fn authorities(path: &Path) -> Result<(Anchors, RootCertStore), TlsError> {
    let anchors = Anchors::new(certificates_of(path, "authority")?);
    let roots = anchors.roots().map_err(|source| TlsError::Unusable { path: path.to_owned(), source })?;
    Ok((anchors, roots))
}
