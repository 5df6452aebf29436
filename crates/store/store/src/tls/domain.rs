//! Verifies the certificate of a peer for the domain of `--discovery-srv`, instead of the peer's host.
//!
//! A forged SRV record can name an attacker's host, for which a public CA issues a certificate. So
//! without a CA of the cluster's own, the domain is what a peer must prove. Source: etcd embed/config.go
//! `PeerURLsMapAndToken`.

use std::sync::Arc;

use rustls::{
    DigitallySignedStruct, Error, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

#[derive(Debug)]
pub(super) struct ForDomain {
    pub verifier: Arc<dyn ServerCertVerifier>,
    pub domain: String,
}

impl ServerCertVerifier for ForDomain {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _host: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let domain = ServerName::try_from(self.domain.trim_end_matches('.'))
            .map_err(|error| Error::General(format!("--discovery-srv: {error}")))?;
        self.verifier.verify_server_cert(end_entity, intermediates, &domain, ocsp_response, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier.supported_verify_schemes()
    }
}
