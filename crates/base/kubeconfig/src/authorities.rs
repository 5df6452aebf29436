//! The system's CA certificates, used when a kubeconfig names no CA.

use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

/// The system's CA certificates as PEM. Unusable ones are left out, because the user did not choose this list.
pub(super) fn system_ca_pem() -> Option<Vec<u8>> {
    let pem = certificates::system_authorities()?;
    let readable = CertificateDer::pem_slice_iter(&pem).filter_map(Result::ok);
    let usable = readable.filter(|certificate| RootCertStore::empty().add(certificate.clone()).is_ok());
    let text: String = usable.map(|certificate| certificates::certificate_pem(&certificate)).collect();
    (!text.is_empty()).then(|| text.into_bytes())
}
