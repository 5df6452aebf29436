//! TLS settings of a client: trusted CAs and client certificate.

use std::sync::Arc;

use certificates::{AcceptAny, Anchors, ServerVerifier, Unusable};
use rustls::{
    ClientConfig, RootCertStore,
    pki_types::{CertificateDer, ServerName, pem::PemObject},
    sign::SingleCertAndKey,
};

/// The system's trusted CAs in PEM form. As in Go programs, `SSL_CERT_FILE` overrides the location.
pub fn system_authorities() -> Option<Vec<u8>> {
    certificates::system_authorities()
}

/// TLS options of a client.
#[derive(Debug, Clone, Default)]
pub struct ClientTls {
    /// Trusted CA certificates. Required unless `skip_verify` is set.
    pub ca_pem: Option<Vec<u8>>,
    /// `ca_pem` is the system's list. Unusable certificates in it are skipped with a warning, because the user did
    /// not choose them.
    pub ca_is_systems: bool,
    /// The client's certificate chain; comes with `key_pem`.
    pub cert_pem: Option<Vec<u8>>,
    /// The private key of `cert_pem`. Never logged.
    pub key_pem: Option<Vec<u8>>,
    /// Host name expected in the server's certificate, instead of the endpoint's host.
    pub server_name: Option<String>,
    /// Accept any server certificate. Only for tests and emergencies.
    pub skip_verify: bool,
}

/// Why TLS options cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("TLS needs the certificate of an authority to trust")]
    NoAuthority,
    #[error("a client certificate and its key must be given together")]
    HalfKeyPair,
    #[error("{what} {source}")]
    Unusable { what: &'static str, source: Unusable },
    #[error("bad server name {0:?}")]
    ServerName(String),
    #[error("TLS settings refused: {0}")]
    Settings(#[from] rustls::Error),
}

impl ClientTls {
    /// The rustls configuration for HTTP/2.
    pub fn settings(&self) -> Result<Arc<ClientConfig>, TlsError> {
        let provider = Arc::new(certificates::provider());
        let builder =
            ClientConfig::builder_with_provider(provider.clone()).with_safe_default_protocol_versions()?;
        let builder = match &self.ca_pem {
            _ if self.skip_verify => builder
                .dangerous()
                .with_custom_certificate_verifier(Arc::new(AcceptAny::new(provider.clone()))),
            None => return Err(TlsError::NoAuthority),
            Some(pem) => {
                let anchors = match self.ca_is_systems {
                    true => usable(pem)?,
                    false => Anchors::new(certificates::certificates(pem).map_err(of("authority"))?),
                };
                let roots = anchors.roots()?;
                let verifier = ServerVerifier::new(anchors, roots, provider.clone())
                    .map_err(|error| rustls::Error::General(error.to_string()))?;
                builder.dangerous().with_custom_certificate_verifier(verifier)
            }
        };
        let mut config = match (&self.cert_pem, &self.key_pem) {
            (None, None) => builder.with_no_client_auth(),
            (Some(cert), Some(key)) => {
                let chain = certificates::certificates(cert).map_err(of("client certificate"))?;
                let key = certificates::private_key(key).map_err(of("client key"))?;
                let pair = certificates::key_pair(chain, key, &provider).map_err(of("client key"))?;
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(pair)))
            }
            _ => return Err(TlsError::HalfKeyPair),
        };
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Arc::new(config))
    }

    /// The name that the certificate of `host` must contain.
    pub fn name_for(&self, host: &str) -> Result<ServerName<'static>, TlsError> {
        let name = self.server_name.as_deref().unwrap_or(host);
        ServerName::try_from(name.to_owned()).map_err(|_| TlsError::ServerName(name.to_owned()))
    }
}

fn of(what: &'static str) -> impl Fn(Unusable) -> TlsError {
    move |source| TlsError::Unusable { what, source }
}

/// The usable certificates of the system's list.
fn usable(pem: &[u8]) -> Result<Anchors, TlsError> {
    let mut list = Vec::new();
    for (place, certificate) in CertificateDer::pem_slice_iter(pem).enumerate() {
        let certificate = certificate.map_err(|error| error.to_string());
        let checked = certificate.and_then(|certificate| {
            RootCertStore::empty().add(certificate.clone()).map_err(|error| error.to_string())?;
            Ok(certificate)
        });
        match checked {
            Ok(certificate) => list.push(certificate),
            Err(error) => {
                tracing::warn!(place, error, "skipping an unusable CA certificate of the system's list")
            }
        }
    }
    if list.is_empty() { Err(of("authority")(Unusable::NoCertificate)) } else { Ok(Anchors::new(list)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unusable_certificate_is_an_error_in_a_given_file_but_skipped_in_the_systems_list() {
        let key = rcgen::KeyPair::generate().unwrap();
        let good = rcgen::CertificateParams::new(vec!["ca".to_owned()]).unwrap().self_signed(&key).unwrap();
        let odd = "-----BEGIN CERTIFICATE-----\nb2Rk\n-----END CERTIFICATE-----\n";
        let pem = format!("{odd}{}{odd}", good.pem()).into_bytes();
        let given = |ca_pem: &[u8], ca_is_systems| {
            ClientTls { ca_pem: Some(ca_pem.to_vec()), ca_is_systems, ..ClientTls::default() }.settings()
        };
        assert!(given(&pem, true).is_ok());
        assert!(given(&pem, false).is_err());
        let none = given(odd.as_bytes(), true);
        assert!(matches!(none, Err(TlsError::Unusable { source: Unusable::NoCertificate, .. })));
    }
}
