//! Verifies certificates that rustls refuses because of their form: X.509 version 1, which `openssl x509 -req` writes
//! by default, and CA certificates used as a leaf.
//!
//! Many clusters use a single self-signed certificate as CA and server certificate, and Go accepts these forms. A
//! certificate is verified here only if it is itself a trusted CA certificate, byte for byte, or has such a form and
//! a trusted CA signed it directly.
//!
//! Invariants:
//! - It must be valid now, allow the purpose, and for a server contain the host name.
//! - The CA must be allowed to sign certificates and have no name constraints.
//! - This admits no new peers: the owner of a CA's key could sign an ordinary leaf as well.
//! - Possession of the private key is verified in the handshake as always.
//!
//! Not here: all other certificates and chains with intermediates, which rustls verifies.

use std::sync::Arc;

use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme,
    client::{
        VerifierBuilderError, WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_name,
    },
    crypto::{CryptoProvider, WebPkiSupportedAlgorithms},
    pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime},
    server::{
        ParsedCertificate, WebPkiClientVerifier,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};
use x509_parser::{certificate::X509Certificate, extensions::ParsedExtension, x509::X509Version};

use crate::{
    der,
    pem::{LEAF_COMMANDS, missing_host_name},
    provider,
};

/// The role of the certificate's owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Server,
    Client,
}

/// The trusted CA certificates.
#[derive(Debug, Clone)]
pub struct Anchors(Vec<CertificateDer<'static>>);

impl Anchors {
    pub fn new(certificates: Vec<CertificateDer<'static>>) -> Anchors {
        Anchors(certificates)
    }

    /// The same CA certificates for rustls.
    pub fn roots(&self) -> Result<RootCertStore, Error> {
        let mut roots = RootCertStore::empty();
        for certificate in &self.0 {
            roots.add(certificate.clone())?;
        }
        Ok(roots)
    }

    /// Verifies the certificate if it has one of the forms above. `None`: rustls must verify it.
    fn verify(
        &self,
        shown: &CertificateDer<'_>,
        purpose: Purpose,
        now: UnixTime,
    ) -> Option<Result<(), CertificateError>> {
        let (_, leaf) = x509_parser::parse_x509_certificate(shown).ok()?;
        let is_ours = self.0.iter().any(|anchor| anchor.as_ref() == shown.as_ref())
            || (has_refused_form(&leaf)
                && knows_critical_extensions(&leaf)
                && self.0.iter().any(|anchor| has_signed(anchor, shown, &leaf)));
        is_ours.then(|| check(&leaf, purpose, now))
    }
}

fn is_authority(certificate: &X509Certificate<'_>) -> bool {
    certificate.basic_constraints().is_ok_and(|found| found.is_some_and(|constraints| constraints.value.ca))
}

/// Whether rustls refuses the leaf because of its form.
fn has_refused_form(leaf: &X509Certificate<'_>) -> bool {
    leaf.version() != X509Version::V3 || is_authority(leaf)
}

/// Whether this module knows all critical extensions of the certificate.
fn knows_critical_extensions(leaf: &X509Certificate<'_>) -> bool {
    leaf.extensions().iter().filter(|extension| extension.critical).all(|extension| {
        matches!(
            extension.parsed_extension(),
            ParsedExtension::BasicConstraints(_)
                | ParsedExtension::KeyUsage(_)
                | ParsedExtension::ExtendedKeyUsage(_)
                | ParsedExtension::SubjectAlternativeName(_)
        )
    })
}

/// Replaces rustls's error about such a leaf by an explanation with a solution.
fn explain(shown: &CertificateDer<'_>, error: Error) -> Error {
    match x509_parser::parse_x509_certificate(shown) {
        Ok((_, leaf)) if has_refused_form(&leaf) => {
            let form = if leaf.version() == X509Version::V3 {
                "an authority's (CA:TRUE)"
            } else {
                "of X.509 version 1"
            };
            Error::General(format!(
                "the certificate of {:?} is {form}, and no trusted authority has signed it itself ({error}); {LEAF_COMMANDS}",
                leaf.subject().to_string()
            ))
        }
        _ => error,
    }
}

/// Whether the CA is allowed to sign certificates and has signed this one.
fn has_signed(anchor: &CertificateDer<'_>, shown: &CertificateDer<'_>, leaf: &X509Certificate<'_>) -> bool {
    let Ok((_, authority)) = x509_parser::parse_x509_certificate(anchor) else { return false };
    if authority.subject().as_raw() != leaf.issuer().as_raw() {
        return false;
    }
    let may_sign = authority.version() != X509Version::V3
        || (is_authority(&authority)
            && authority
                .key_usage()
                .is_ok_and(|usage| usage.is_none_or(|usage| usage.value.key_cert_sign()))
            && authority.name_constraints().is_ok_and(|constraints| constraints.is_none()));
    let (Some(signed), Some(key)) = (der::signed(shown), der::public_key(authority.public_key().raw)) else {
        return false;
    };
    may_sign
        && provider().signature_verification_algorithms.all.iter().any(|algorithm| {
            algorithm.signature_alg_id().as_ref() == signed.algorithm
                && algorithm.public_key_alg_id().as_ref() == key.algorithm
                && algorithm.verify_signature(key.bits, signed.message, signed.signature).is_ok()
        })
}

fn check(leaf: &X509Certificate<'_>, purpose: Purpose, now: UnixTime) -> Result<(), CertificateError> {
    let now_s = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    let validity = leaf.validity();
    if now_s < validity.not_before.timestamp() {
        return Err(CertificateError::NotValidYet);
    }
    if now_s > validity.not_after.timestamp() {
        return Err(CertificateError::Expired);
    }
    let usage = leaf.extended_key_usage().map_err(|_| CertificateError::BadEncoding)?;
    let allowed = usage.is_none_or(|usage| {
        usage.value.any
            || match purpose {
                Purpose::Server => usage.value.server_auth,
                Purpose::Client => usage.value.client_auth,
            }
    });
    if allowed { Ok(()) } else { Err(CertificateError::InvalidPurpose) }
}

/// Verifies server certificates with rustls, or with this module if rustls refuses their form.
#[derive(Debug)]
pub struct ServerVerifier {
    anchors: Anchors,
    library: Arc<WebPkiServerVerifier>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerVerifier {
    pub fn new(
        anchors: Anchors,
        roots: RootCertStore,
        provider: Arc<CryptoProvider>,
    ) -> Result<Arc<ServerVerifier>, VerifierBuilderError> {
        let algorithms = provider.signature_verification_algorithms;
        let library = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider).build()?;
        Ok(Arc::new(ServerVerifier { anchors, library, algorithms }))
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(verified) = self.anchors.verify(end_entity, Purpose::Server, now) else {
            return self
                .library
                .verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
                .map_err(|error| explain(end_entity, error));
        };
        verified?;
        // Certificates of version 1 have no subjectAltName, and Go ignores the common name.
        if let Ok((_, leaf)) = x509_parser::parse_x509_certificate(end_entity)
            && leaf.version() != X509Version::V3
        {
            return Err(Error::General(missing_host_name(&leaf)));
        }
        verify_server_name(&ParsedCertificate::try_from(end_entity)?, server_name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Verifies client certificates in the same way.
#[derive(Debug)]
pub struct ClientVerifier {
    anchors: Anchors,
    library: Arc<dyn ClientCertVerifier>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ClientVerifier {
    pub fn new(
        anchors: Anchors,
        roots: RootCertStore,
        provider: Arc<CryptoProvider>,
    ) -> Result<Arc<ClientVerifier>, VerifierBuilderError> {
        let algorithms = provider.signature_verification_algorithms;
        let library = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider).build()?;
        Ok(Arc::new(ClientVerifier { anchors, library, algorithms }))
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.library.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        match self.anchors.verify(end_entity, Purpose::Client, now) {
            None => self
                .library
                .verify_client_cert(end_entity, intermediates, now)
                .map_err(|error| explain(end_entity, error)),
            Some(verified) => verified.map(|()| ClientCertVerified::assertion()).map_err(Error::from),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// The public key of a certificate of version 1, which rustls cannot parse.
fn version1_key<'a>(certificate: &'a CertificateDer<'_>) -> Option<&'a [u8]> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let is_version1 = parsed.version() != X509Version::V3;
    let info: &'a [u8] = parsed.tbs_certificate.subject_pki.raw;
    is_version1.then_some(info)
}

/// Like the library's, also for certificates of version 1.
pub fn verify_tls12_signature(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    // In TLS 1.2 a client signs the handshake messages themselves.
    let message = &*crate::server_name::restore(message);
    let Some(info) = version1_key(certificate) else {
        return rustls::crypto::verify_tls12_signature(message, certificate, signed, algorithms);
    };
    let key = der::public_key(info).ok_or(CertificateError::BadEncoding)?;
    let of_scheme = algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
    let is_valid = of_scheme.flat_map(|(_, list)| list.iter()).any(|algorithm| {
        algorithm.public_key_alg_id().as_ref() == key.algorithm
            && algorithm.verify_signature(key.bits, message, signed.signature()).is_ok()
    });
    if is_valid {
        Ok(HandshakeSignatureValid::assertion())
    } else {
        Err(CertificateError::BadSignature.into())
    }
}

/// Like the library's, also for certificates of version 1.
pub fn verify_tls13_signature(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    match version1_key(certificate) {
        None => rustls::crypto::verify_tls13_signature(message, certificate, signed, algorithms),
        Some(info) => {
            let key = SubjectPublicKeyInfoDer::from(info);
            rustls::crypto::verify_tls13_signature_with_raw_key(message, &key, signed, algorithms)
        }
    }
}

/// Accepts every server certificate but still checks handshake signatures. The connection is encrypted, but the
/// server's identity is unknown.
#[derive(Debug)]
pub struct AcceptAny {
    provider: Arc<CryptoProvider>,
}

impl AcceptAny {
    pub fn new(provider: Arc<CryptoProvider>) -> AcceptAny {
        AcceptAny { provider }
    }
}

impl ServerCertVerifier for AcceptAny {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(
            message,
            certificate,
            signature,
            &self.provider.signature_verification_algorithms,
        )
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(
            message,
            certificate,
            signature,
            &self.provider.signature_verification_algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
