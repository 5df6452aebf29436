//! Public keys in the forms in which they are exchanged: SubjectPublicKeyInfo, PEM, and JSON Web Key (RFC 7517).

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use rustls_pki_types::alg_id;
use serde_json::{Value, json};
use x509_parser::error::X509Error;
use x509_parser::prelude::FromDer as _;
use x509_parser::public_key::{PublicKey as Parsed, RSAPublicKey};
use x509_parser::x509::SubjectPublicKeyInfo;

use crate::algorithm::KeyType;
use crate::der::{self, BIT_STRING, INTEGER, SEQUENCE};

/// Source: RFC 5480, RFC 8410.
const P256: &str = "1.2.840.10045.3.1.7";
const P384: &str = "1.3.132.0.34";
const ED25519: &str = "1.3.101.112";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublicKey {
    pub(crate) type_: KeyType,
    /// As ring takes it: PKCS#1 for RSA, otherwise the point.
    pub(crate) bytes: Vec<u8>,
}

#[derive(Debug, thiserror::Error)]
pub enum PublicKeyError {
    #[error(transparent)]
    Der(#[from] x509_parser::nom::Err<X509Error>),
    #[error(transparent)]
    Content(#[from] X509Error),
    #[error("the key is on a curve other than P-256 and P-384")]
    Curve,
    #[error("the key has an unsupported type")]
    Type,
}

impl PublicKey {
    pub fn key_type(&self) -> KeyType {
        self.type_
    }

    /// False for a compressed or truncated point, which verifies no signature.
    pub fn has_valid_size(&self) -> bool {
        match self.type_ {
            KeyType::Rsa => true,
            KeyType::P256 => self.bytes.len() == 1 + 2 * 32,
            KeyType::P384 => self.bytes.len() == 1 + 2 * 48,
            KeyType::Ed25519 => self.bytes.len() == 32,
        }
    }

    pub fn from_spki(der: &[u8]) -> Result<PublicKey, PublicKeyError> {
        let (_, info) = SubjectPublicKeyInfo::from_der(der)?;
        let type_ = match info.parsed()? {
            Parsed::RSA(_) => KeyType::Rsa,
            Parsed::EC(_) => {
                let curve = info.algorithm.parameters.as_ref().and_then(|curve| curve.as_oid().ok());
                match curve.map(|curve| curve.to_id_string()).as_deref() {
                    Some(P256) => KeyType::P256,
                    Some(P384) => KeyType::P384,
                    _ => return Err(PublicKeyError::Curve),
                }
            }
            _ if info.algorithm.algorithm.to_id_string() == ED25519 => KeyType::Ed25519,
            _ => return Err(PublicKeyError::Type),
        };
        Ok(PublicKey { type_, bytes: info.subject_public_key.data.to_vec() })
    }

    pub fn to_spki(&self) -> Vec<u8> {
        let algorithm = match self.type_ {
            KeyType::Rsa => alg_id::RSA_ENCRYPTION,
            KeyType::P256 => alg_id::ECDSA_P256,
            KeyType::P384 => alg_id::ECDSA_P384,
            KeyType::Ed25519 => alg_id::ED25519,
        };
        let key = der::encode(BIT_STRING, &[&[0], &self.bytes]);
        der::encode(SEQUENCE, &[&der::encode(SEQUENCE, &[algorithm.as_ref()]), &key])
    }

    /// The first section of the text: a SubjectPublicKeyInfo, a PKCS#1 key or a certificate.
    pub fn from_pem(pem: &[u8]) -> Option<PublicKey> {
        let (_, pem) = x509_parser::pem::parse_x509_pem(pem).ok()?;
        match pem.label.as_str() {
            "RSA PUBLIC KEY" => Some(PublicKey { type_: KeyType::Rsa, bytes: pem.contents }),
            "PUBLIC KEY" => PublicKey::from_spki(&pem.contents).ok(),
            "CERTIFICATE" => PublicKey::from_spki(pem.parse_x509().ok()?.public_key().raw).ok(),
            _ => None,
        }
    }

    /// `None` unless it is a valid RSA or ECDSA key.
    pub fn from_jwk(jwk: &Value) -> Option<PublicKey> {
        let number = |name: &str| URL_SAFE_NO_PAD.decode(jwk[name].as_str()?.trim_end_matches('=')).ok();
        let type_ = match (jwk["kty"].as_str()?, jwk["crv"].as_str()) {
            ("RSA", _) => {
                let bytes = der::encode(SEQUENCE, &[&integer(&number("n")?)?, &integer(&number("e")?)?]);
                return Some(PublicKey { type_: KeyType::Rsa, bytes });
            }
            ("EC", Some("P-256")) => KeyType::P256,
            ("EC", Some("P-384")) => KeyType::P384,
            _ => return None,
        };
        let (x, y) = (number("x")?, number("y")?);
        // An uncompressed point.
        let key = PublicKey { type_, bytes: [&[4][..], &x, &y].concat() };
        (x.len() == y.len() && key.has_valid_size()).then_some(key)
    }

    /// The type and the numbers, without `use`, `kid` and `alg`. `None` unless it is an RSA or ECDSA key.
    pub fn to_jwk(&self) -> Option<Value> {
        let text = |bytes: &[u8]| URL_SAFE_NO_PAD.encode(bytes);
        let curve = match self.type_ {
            KeyType::Rsa => {
                let (_, key) = RSAPublicKey::from_der(&self.bytes).ok()?;
                let [n, e] =
                    [key.modulus, key.exponent].map(|number| text(der::without_leading_zeros(number)));
                return Some(json!({"kty": "RSA", "n": n, "e": e}));
            }
            KeyType::P256 => "P-256",
            KeyType::P384 => "P-384",
            KeyType::Ed25519 => return None,
        };
        let coordinates = self.bytes.get(1..).unwrap_or_default();
        let (x, y) = coordinates.split_at(coordinates.len() / 2);
        Some(json!({"kty": "EC", "crv": curve, "x": text(x), "y": text(y)}))
    }
}

/// A positive number of a JSON Web Key in DER. Leading zeros are not allowed there (RFC 7518, section 2).
fn integer(digits: &[u8]) -> Option<Vec<u8>> {
    match digits.first()? {
        0 => None,
        0x80.. => Some(der::encode(INTEGER, &[&[0], digits])),
        _ => Some(der::encode(INTEGER, &[digits])),
    }
}
