//! The CAs that the system trusts.

use std::sync::LazyLock;

use rustls::RootCertStore;

/// macOS has the last one. Source: Go's crypto/x509/root_linux.go.
const SYSTEM_AUTHORITIES: [&str; 6] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/pki/tls/cacert.pem",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// The system's trusted CAs in PEM form. As in Go programs, `SSL_CERT_FILE` overrides the location.
#[doc(hidden)]
pub fn system_authorities() -> Option<Vec<u8>> {
    if let Some(path) = std::env::var_os("SSL_CERT_FILE") {
        return std::fs::read(path).ok();
    }
    SYSTEM_AUTHORITIES.iter().find_map(|path| std::fs::read(path).ok())
}

/// Reads the system's CAs once. Certificates that rustls cannot parse are skipped, as in Go.
#[doc(hidden)]
pub fn load_system_roots() -> RootCertStore {
    static ROOTS: LazyLock<RootCertStore> = LazyLock::new(|| {
        let mut roots = RootCertStore::empty();
        if let Some(pem) = system_authorities() {
            roots.add_parsable_certificates(crate::certificates(&pem).unwrap_or_default());
        }
        roots
    });
    ROOTS.clone()
}
