//! TLS settings of the listener: versions 1.2 and 1.3, HTTP/2 and HTTP/1.1, optional client certificates.
//!
//! Invariant: the handshake only proves that the client owns its certificate's key. The authenticator checks who signed
//! the certificate (`crates/apiserver/auth`), so that an unknown certificate gets an audited 401 instead of a failed
//! handshake, as in kube-apiserver. A renewed key pair is loaded without a restart.
//! Not here: reading the connection (`server.rs`).

mod server_names;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use apiconfig::tls_files::{authorities, certificates, read};
use apiconfig::{Config, TlsError};
use certificates::{Unusable, verify_tls12_signature, verify_tls13_signature};
use parking_lot::Mutex;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::CertifiedKey;
use rustls::{DigitallySignedStruct, DistinguishedName, ServerConfig, SignatureScheme};
use rustls_pki_types::{CertificateDer, UnixTime};
use tracing::{info, warn};

use server_names::ByServerName;
pub(crate) use server_names::for_addresses;

/// The listener's settings from the files that `config` names. The key pair is read again when its files change.
pub fn server_config(config: &Config) -> Result<Arc<ServerConfig>, TlsError> {
    let (Some(certificate), Some(key)) = (&config.tls_cert_file, &config.tls_private_key_file) else {
        return Err(TlsError::NoKeyPair);
    };
    let mut hints = Vec::new();
    for path in config.client_ca_file.iter().chain(&config.front_proxy.client_ca_file) {
        hints.extend(authorities(path)?.1.subjects());
    }
    let serving = &config.serving;
    let mut provider = certificates::provider_with_suites(&serving.cipher_suites);
    provider.kx_groups.retain(|group| serving.curves.is_empty() || serving.curves.contains(&group.name()));
    let provider = Arc::new(provider);
    let default = ReloadingKeyPair::open(certificate, key, &provider)?;
    let versions: &[&rustls::SupportedProtocolVersion] =
        if config.tls13_only { &[&rustls::version::TLS13] } else { rustls::ALL_VERSIONS };
    let mut tls = ServerConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(versions)?
        .with_client_cert_verifier(Arc::new(RequestClientCertificate::new(&provider, hints)))
        .with_cert_resolver(Arc::new(ByServerName::new(default, &serving.named_key_pairs, &provider)?));
    tls.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    tls.alpn_protocols.retain(|protocol| !serving.http1_only || protocol != b"h2");
    Ok(Arc::new(tls))
}

/// How often a handshake checks whether the key pair's files have changed.
const RELOAD_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug)]
struct KeyPairFiles {
    certificate: PathBuf,
    key: PathBuf,
    provider: Arc<CryptoProvider>,
}

/// Modification times of certificate and key.
type Modified = [Option<SystemTime>; 2];

impl KeyPairFiles {
    fn read(&self) -> Result<Arc<CertifiedKey>, TlsError> {
        let chain = certificates(&self.certificate)?;
        let key = certificates::private_key(&read(&self.key)?)
            .map_err(|source| TlsError::Unusable { path: self.key.clone(), source })?;
        let pair =
            certificates::key_pair(chain, key, &self.provider).map_err(|source| self.mismatch(source))?;
        if let Some(warning) = certificates::client_warning(&pair.cert) {
            warn!(file = %self.certificate.display(), "{warning}");
        }
        Ok(Arc::new(pair))
    }

    fn modified(&self) -> Modified {
        [&self.certificate, &self.key]
            .map(|path| std::fs::metadata(path).and_then(|file| file.modified()).ok())
    }

    fn mismatch(&self, source: Unusable) -> TlsError {
        TlsError::KeyPair { certificate: self.certificate.clone(), key: self.key.clone(), source }
    }
}

/// The last valid key pair in the files. An incomplete or invalid one does not replace it.
#[derive(Debug)]
struct ReloadingKeyPair {
    files: KeyPairFiles,
    interval: Duration,
    current: Mutex<Current>,
}

#[derive(Debug)]
struct Current {
    pair: Arc<CertifiedKey>,
    modified: Modified,
    checked_at: Instant,
}

impl ReloadingKeyPair {
    fn open(
        certificate: &Path,
        key: &Path,
        provider: &Arc<CryptoProvider>,
    ) -> Result<ReloadingKeyPair, TlsError> {
        let files =
            KeyPairFiles { certificate: certificate.into(), key: key.into(), provider: provider.clone() };
        ReloadingKeyPair::read(files, RELOAD_INTERVAL)
    }

    fn read(files: KeyPairFiles, interval: Duration) -> Result<ReloadingKeyPair, TlsError> {
        let modified = files.modified();
        let current = Current { pair: files.read()?, modified, checked_at: Instant::now() };
        Ok(ReloadingKeyPair { files, interval, current: Mutex::new(current) })
    }

    fn get(&self) -> Arc<CertifiedKey> {
        let mut current = self.current.lock();
        if current.checked_at.elapsed() < self.interval {
            return current.pair.clone();
        }
        current.checked_at = Instant::now();
        let modified = self.files.modified();
        if modified == current.modified {
            return current.pair.clone();
        }
        match self.files.read() {
            Ok(pair) => {
                info!(certificate = %self.files.certificate.display(), "reloaded the serving certificate");
                current.pair = pair;
                current.modified = modified;
            }
            // Perhaps only one of the two files is updated yet; the next check decides.
            Err(error) => warn!(%error, "failed to reload the serving certificate, keeping the previous one"),
        }
        current.pair.clone()
    }
}

/// Requests a certificate from every client, accepts any or none, and checks that the client has its key.
#[derive(Debug)]
struct RequestClientCertificate {
    algorithms: WebPkiSupportedAlgorithms,
    /// Names of the trusted CAs, so that clients with several certificates choose the right one.
    hints: Vec<DistinguishedName>,
}

impl RequestClientCertificate {
    fn new(provider: &CryptoProvider, hints: Vec<DistinguishedName>) -> RequestClientCertificate {
        RequestClientCertificate { algorithms: provider.signature_verification_algorithms, hints }
    }
}

impl ClientCertVerifier for RequestClientCertificate {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.hints
    }

    fn verify_client_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(directory: &Path, certificate: bool, key: bool) -> Vec<u8> {
        let pair = rcgen::generate_simple_self_signed(vec!["localhost".to_string()]).unwrap();
        if certificate {
            std::fs::write(directory.join("tls.crt"), pair.cert.pem()).unwrap();
        }
        if key {
            std::fs::write(directory.join("tls.key"), pair.signing_key.serialize_pem()).unwrap();
        }
        pair.cert.der().to_vec()
    }

    fn fresh(directory: &Path) -> Result<ReloadingKeyPair, TlsError> {
        let provider = Arc::new(certificates::provider());
        let files =
            KeyPairFiles { certificate: directory.join("tls.crt"), key: directory.join("tls.key"), provider };
        ReloadingKeyPair::read(files, Duration::ZERO)
    }

    fn leaf(pair: &ReloadingKeyPair) -> Vec<u8> {
        pair.get().cert[0].to_vec()
    }

    #[test]
    fn a_new_key_pair_is_used_and_a_broken_one_never_replaces_a_good_one() {
        let directory = tempfile::tempdir().unwrap();
        let first = write(directory.path(), true, true);
        let pair = fresh(directory.path()).unwrap();
        assert_eq!(leaf(&pair), first);
        // File systems store times in steps of a few milliseconds.
        std::thread::sleep(Duration::from_millis(30));
        write(directory.path(), true, false);
        assert_eq!(leaf(&pair), first, "a certificate without its key");
        std::fs::write(directory.path().join("tls.crt"), "").unwrap();
        assert_eq!(leaf(&pair), first, "an empty file");
        let second = write(directory.path(), true, true);
        assert_eq!(leaf(&pair), second);
        std::fs::remove_file(directory.path().join("tls.key")).unwrap();
        assert_eq!(leaf(&pair), second, "a removed file");
    }

    #[test]
    fn a_key_of_another_certificate_is_refused_at_the_start() {
        let directory = tempfile::tempdir().unwrap();
        write(directory.path(), true, true);
        write(directory.path(), false, true);
        assert!(matches!(fresh(directory.path()), Err(TlsError::KeyPair { .. })));
        std::fs::remove_file(directory.path().join("tls.crt")).unwrap();
        assert!(matches!(fresh(directory.path()), Err(TlsError::Unreadable { .. })));
    }
}
