//! Whether the certificate and the key of a TLS Secret belong together. The texts are those of Go's `crypto/tls`.
//!
//! The check compares public keys and computes none, except for Ed25519. So an ECDSA key that does not contain its
//! public key, which no common tool writes, passes with any ECDSA certificate.

use ring::signature::{Ed25519KeyPair, KeyPair as _};
use x509_parser::asn1_rs::{Any, Tag};
use x509_parser::oid_registry::{OID_KEY_TYPE_EC_PUBLIC_KEY, OID_PKCS1_RSAENCRYPTION, OID_SIG_ED25519};
use x509_parser::pem::Pem;
use x509_parser::prelude::{FromDer, X509Certificate};

#[derive(Debug, thiserror::Error)]
pub(super) enum KeyPairError {
    #[error("tls: failed to find any PEM data in {0} input")]
    NoPem(&'static str),
    #[error(
        "tls: failed to find certificate PEM data in certificate input, but did find a private key; PEM inputs may \
         have been switched"
    )]
    KeyAsCertificate,
    #[error(
        "tls: failed to find \"CERTIFICATE\" PEM block in certificate input after skipping PEM blocks of the following \
         types: [{0}]"
    )]
    NoCertificate(String),
    #[error("tls: found a certificate rather than a key in the PEM for the private key")]
    CertificateAsKey,
    #[error(
        "tls: failed to find PEM block with type ending in \"PRIVATE KEY\" in key input after skipping PEM blocks of \
         the following types: [{0}]"
    )]
    NoKey(String),
    #[error("x509: malformed certificate")]
    MalformedCertificate,
    #[error("tls: failed to parse private key")]
    MalformedKey,
    #[error("tls: private key type does not match public key type")]
    OtherAlgorithm,
    #[error("tls: private key does not match public key")]
    OtherKey,
}

/// What a private key tells about its public key.
enum Public {
    /// The modulus
    Rsa(Vec<u8>),
    /// The point, if the key contains it
    Ecdsa(Option<Vec<u8>>),
    Ed25519(Vec<u8>),
}

pub(super) fn check(certificates: &[u8], keys: &[u8]) -> Result<(), KeyPairError> {
    let is_certificate: fn(&str) -> bool = |label| label == "CERTIFICATE";
    let is_key: fn(&str) -> bool = |label| label == "PRIVATE KEY" || label.ends_with(" PRIVATE KEY");
    let certificate =
        first_block(certificates, is_certificate).map_err(|labels| match labels.as_slice() {
            [] => KeyPairError::NoPem("certificate"),
            [only] if is_key(only) => KeyPairError::KeyAsCertificate,
            _ => KeyPairError::NoCertificate(labels.join(" ")),
        })?;
    let key = first_block(keys, is_key).map_err(|labels| match labels.as_slice() {
        [] => KeyPairError::NoPem("key"),
        [only] if is_certificate(only) => KeyPairError::CertificateAsKey,
        _ => KeyPairError::NoKey(labels.join(" ")),
    })?;
    let (_, certificate) =
        X509Certificate::from_der(&certificate).map_err(|_| KeyPairError::MalformedCertificate)?;
    let certified: &[u8] = &certificate.public_key().subject_public_key.data;
    let (algorithm, is_same) = match public_key(&key).ok_or(KeyPairError::MalformedKey)? {
        Public::Rsa(modulus) => {
            (OID_PKCS1_RSAENCRYPTION, members(certified).first().is_some_and(|first| first.data == modulus))
        }
        Public::Ecdsa(point) => (OID_KEY_TYPE_EC_PUBLIC_KEY, point.is_none_or(|point| point == certified)),
        Public::Ed25519(point) => (OID_SIG_ED25519, point == certified),
    };
    if certificate.public_key().algorithm.algorithm != algorithm {
        return Err(KeyPairError::OtherAlgorithm);
    }
    if is_same { Ok(()) } else { Err(KeyPairError::OtherKey) }
}

/// The content of the first PEM block with a wanted label, or else the labels of all blocks.
fn first_block(pem: &[u8], is_wanted: fn(&str) -> bool) -> Result<Vec<u8>, Vec<String>> {
    let mut labels = Vec::new();
    for block in Pem::iter_from_buffer(pem).map_while(Result::ok) {
        if is_wanted(&block.label) {
            return Ok(block.contents);
        }
        labels.push(block.label);
    }
    Err(labels)
}

/// Reads PKCS #1, SEC 1, or one of them or an Ed25519 key inside of PKCS #8.
fn public_key(der: &[u8]) -> Option<Public> {
    if let Ok(pair) = Ed25519KeyPair::from_pkcs8_maybe_unchecked(der) {
        return Some(Public::Ed25519(pair.public_key().as_ref().to_vec()));
    }
    let inner = match members(der).as_slice() {
        [_version, algorithm, key, ..] if algorithm.tag() == Tag::Sequence => key.data,
        _ => der,
    };
    match members(inner).as_slice() {
        [_version, modulus, _, ..] if modulus.tag() == Tag::Integer => {
            Some(Public::Rsa(modulus.data.to_vec()))
        }
        [_version, secret, rest @ ..] if secret.tag() == Tag::OctetString => {
            // `[1] BIT STRING`, whose first byte counts the unused bits
            let bits = rest
                .iter()
                .find(|field| field.tag() == Tag(1))
                .and_then(|field| Any::from_der(field.data).ok());
            Some(Public::Ecdsa(bits.and_then(|(_, bits)| Some(bits.data.get(1..)?.to_vec()))))
        }
        _ => None,
    }
}

/// The members of a DER sequence, up to the first malformed one.
fn members(der: &[u8]) -> Vec<Any<'_>> {
    let mut rest = Any::from_der(der).map_or(&[][..], |(_, sequence)| sequence.data);
    let mut members = Vec::new();
    while let Ok((after, member)) = Any::from_der(rest) {
        members.push(member);
        rest = after;
    }
    members
}
