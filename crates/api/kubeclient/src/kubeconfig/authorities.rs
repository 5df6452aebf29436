//! The system's CA certificates, used when a kubeconfig names no CA.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

/// Source: Go's crypto/x509/root_linux.go.
const FILES: [&str; 6] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/pki/tls/cacert.pem",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// The system's CA certificates as PEM. Unusable ones are left out, because the user did not choose this list.
pub(super) fn system_ca_pem() -> Option<Vec<u8>> {
    let pem = match std::env::var_os("SSL_CERT_FILE") {
        Some(path) => std::fs::read(path).ok()?,
        None => FILES.iter().find_map(|path| std::fs::read(path).ok())?,
    };
    let readable = CertificateDer::pem_slice_iter(&pem).filter_map(Result::ok);
    let usable = readable.filter(|certificate| RootCertStore::empty().add(certificate.clone()).is_ok());
    let text: String = usable
        .map(|certificate| {
            format!(
                "-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n",
                STANDARD.encode(&certificate)
            )
        })
        .collect();
    (!text.is_empty()).then(|| text.into_bytes())
}
