//! Reads the PEM fields of requests for certificates and of bundles.

use rustls_pki_types::pem::{self, PemObject, SectionKind};
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::error::X509Error;
use x509_parser::nom;
use x509_parser::prelude::{FromDer, X509Certificate, X509Name};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

pub(super) use crate::pem::{Block, blocks};
use crate::views::certificatesv1::CertificateSigningRequest;

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    #[error(transparent)]
    Base64(#[from] base64::DecodeError),
    #[error(transparent)]
    Pem(#[from] pem::Error),
    #[error(transparent)]
    Der(#[from] nom::Err<X509Error>),
    #[error(transparent)]
    Name(#[from] X509Error),
    #[error("PEM block type must be CERTIFICATE REQUEST")]
    NoRequest,
    #[error(
        "x509: cannot verify signature: algorithm unimplemented; use an RSA key of 2048 bits or more, or an ECDSA key \
         on P-256 or P-384"
    )]
    Algorithm,
    #[error("x509: the request is not signed with its own key: {0}")]
    Signature(X509Error),
    #[error("only CERTIFICATE PEM blocks are allowed")]
    OtherBlock,
    #[error("must contain at least one CERTIFICATE PEM block")]
    NoCertificate,
}

/// The organizations (groups) in a valid, self-signed request.
pub fn subject_organizations(request: CertificateSigningRequest<'_>) -> Result<Vec<String>, ReadError> {
    read_subject(request, |subject| {
        subject.iter_organization().map(|part| Ok(part.as_str()?.to_owned())).collect()
    })
}

/// The user name in the request; empty if there is none. As in a certificate, the last one of several counts.
pub fn subject_common_name(request: CertificateSigningRequest<'_>) -> Result<String, ReadError> {
    read_subject(request, |subject| {
        Ok(subject.iter_common_name().last().map_or(Ok(""), |name| name.as_str())?.to_owned())
    })
}

#[derive(Debug, thiserror::Error)]
pub(super) enum CertificatesError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("{}, found {:?}", ReadError::OtherBlock, .0)]
    OtherBlock(String),
    #[error("no PEM block headers are permitted")]
    Headers,
    #[error("found CERTIFICATE PEM block containing 0 certificates")]
    EmptyBlock,
    #[error("x509: malformed certificate")]
    Malformed,
}

pub(super) const CERTIFICATE: &str = "CERTIFICATE";

/// `encoded` must be base64 of PEM that contains only certificates.
pub(super) fn check_certificates(encoded: &str) -> Result<(), CertificatesError> {
    let pem = STANDARD.decode(encoded).map_err(ReadError::from)?;
    let mut found = Err(ReadError::NoCertificate.into());
    for Block { label, has_headers, der } in blocks(&String::from_utf8_lossy(&pem)) {
        if label != CERTIFICATE {
            return Err(CertificatesError::OtherBlock(label.to_owned()));
        } else if has_headers {
            return Err(CertificatesError::Headers);
        } else if der.is_empty() {
            return Err(CertificatesError::EmptyBlock);
        }
        let mut rest = der.as_slice();
        while !rest.is_empty() {
            rest = X509Certificate::from_der(rest).map_err(|_| CertificatesError::Malformed)?.0;
        }
        found = Ok(());
    }
    found
}

fn read_subject<T>(
    request: CertificateSigningRequest<'_>,
    read: impl FnOnce(&X509Name<'_>) -> Result<T, ReadError>,
) -> Result<T, ReadError> {
    let pem = STANDARD.decode(request.spec().request())?;
    let Ok((SectionKind::Csr, der)) = <(SectionKind, Vec<u8>)>::from_pem_slice(&pem) else {
        return Err(ReadError::NoRequest);
    };
    let (_, parsed) = X509CertificationRequest::from_der(&der)?;
    parsed.verify_signature().map_err(|error| match error {
        X509Error::SignatureUnsupportedAlgorithm => ReadError::Algorithm,
        other => ReadError::Signature(other),
    })?;
    read(&parsed.certification_request_info.subject)
}
