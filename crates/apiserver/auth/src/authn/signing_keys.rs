//! The keys of service account tokens: RSA with SHA-256, ECDSA on P-256 and P-384.
//!
//! Invariant: the type of a key decides its algorithm; the token's header only selects the key.
//! Not here: signatures (crates/base/jwt), claims (service_accounts.rs).

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use apirequest::digest_cache::{self, DigestCache};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jwt::{Algorithm, PublicKey, PublicKeyError, SignError, SigningKey, Token};
use rustls_pki_types::PrivateKeyDer;
use rustls_pki_types::pem::{self, PemObject, SectionKind};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

/// Limit of tokens with a cached signature check, and the time for which it is cached.
const TOKENS_MAX: usize = 16_384;
const TOKEN_TTL: Duration = Duration::from_secs(600);
/// One for each type of key.
const ALGORITHMS: [Algorithm; 3] = [Algorithm::Rs256, Algorithm::Es256, Algorithm::Es384];

#[derive(Debug, thiserror::Error)]
pub(super) enum KeyError {
    #[error(transparent)]
    Open(#[from] std::io::Error),
    #[error(transparent)]
    Pem(#[from] pem::Error),
    #[error("the file has no key in PEM form")]
    NoKey,
    #[error("the file {0}")]
    NoPrivateKey(#[from] certificates::Unusable),
    #[error("{0}")]
    PrivateKeyFormat(&'static str),
    #[error("unexpected error: failed to parse private key as RSA, ECDSA, or EdDSA")]
    PrivateKey,
    #[error("the key is neither RSA nor ECDSA")]
    Type,
    #[error(transparent)]
    PublicKey(PublicKeyError),
}

/// A key that checks signatures.
#[derive(Clone)]
pub(super) struct VerifyingKey {
    /// Source: upstream `keyIDFromPublicKey`.
    id: String,
    key: jwt::VerifyingKey,
    jwk: Value,
    /// Whether `/openid/v1/jwks` lists the key.
    is_published: bool,
}

impl VerifyingKey {
    fn from_spki(der: &[u8]) -> Result<VerifyingKey, KeyError> {
        VerifyingKey::named(der, &URL_SAFE_NO_PAD.encode(Sha256::digest(der)), true)
    }

    /// An external signer chooses the ids of its keys.
    pub(super) fn named(der: &[u8], id: &str, is_published: bool) -> Result<VerifyingKey, KeyError> {
        let public = PublicKey::from_spki(der).map_err(|error| match error {
            PublicKeyError::Type => KeyError::Type,
            error => KeyError::PublicKey(error),
        })?;
        let key =
            ALGORITHMS.into_iter().find_map(|algorithm| jwt::VerifyingKey::new(algorithm, public.clone()));
        let (key, mut jwk) = key.zip(public.to_jwk()).ok_or(KeyError::Type)?;
        for (name, value) in [("use", "sig"), ("kid", id), ("alg", key.algorithm().name())] {
            jwk[name] = json!(value);
        }
        Ok(VerifyingKey { id: id.to_owned(), key, jwk, is_published })
    }

    /// In the form of `/openid/v1/jwks`.
    pub(super) fn jwk(&self) -> &Value {
        &self.jwk
    }
}

/// The keys whose tokens are accepted.
pub(super) struct KeySet {
    keys: Vec<VerifyingKey>,
    /// Claims of tokens that one of these keys has signed.
    verified_claims: DigestCache<Arc<Value>>,
}

impl KeySet {
    pub(super) fn new(keys: Vec<VerifyingKey>) -> KeySet {
        KeySet { keys, verified_claims: DigestCache::new(TOKENS_MAX) }
    }

    /// `None`: none of the keys has signed the token.
    pub(super) fn claims(&self, token: &str) -> Option<Arc<Value>> {
        let key = digest_cache::key(&[token]);
        if let Some(claims) = self.verified_claims.get(&key) {
            return Some(claims);
        }
        let claims = Arc::new(verified(token, &self.keys)?);
        self.verified_claims.put(key, claims.clone(), TOKEN_TTL);
        Some(claims)
    }

    /// `None`: no key has this id.
    pub(super) fn is_published(&self, id: &str) -> Option<bool> {
        self.keys.iter().find(|key| key.id == id).map(|key| key.is_published)
    }

    /// For `/openid/v1/jwks`, without duplicates.
    pub(super) fn jwks(&self) -> Value {
        let mut keys: Vec<&Value> = Vec::new();
        for key in self.keys.iter().filter(|key| key.is_published).map(VerifyingKey::jwk) {
            if !keys.contains(&key) {
                keys.push(key);
            }
        }
        json!({ "keys": keys })
    }
}

/// All keys of a PEM file: public ones, and those that belong to private ones and certificates.
pub(super) fn read_verifying(path: &Path) -> Result<Vec<VerifyingKey>, KeyError> {
    let pem = std::fs::read(path)?;
    let mut keys = Vec::new();
    for section in <(SectionKind, Vec<u8>)>::pem_slice_iter(&pem) {
        let (kind, der) = section?;
        let key = match kind {
            SectionKind::PublicKey => VerifyingKey::from_spki(&der)?,
            SectionKind::Certificate => {
                let parsed = x509_parser::parse_x509_certificate(&der)
                    .map_err(|error| KeyError::PublicKey(error.into()))?;
                VerifyingKey::from_spki(parsed.1.public_key().raw)?
            }
            SectionKind::RsaPrivateKey | SectionKind::PrivateKey | SectionKind::EcPrivateKey => {
                let key = PrivateKeyDer::try_from(der).map_err(KeyError::PrivateKeyFormat)?;
                SigningPair::new(key)?.public
            }
            _ => continue,
        };
        keys.push(key);
    }
    if keys.is_empty() { Err(KeyError::NoKey) } else { Ok(keys) }
}

/// A private key with its public half.
pub(super) struct SigningPair {
    private: SigningKey,
    pub(super) public: VerifyingKey,
}

impl SigningPair {
    pub(super) fn read(path: &Path) -> Result<SigningPair, KeyError> {
        SigningPair::new(certificates::private_key(&std::fs::read(path)?)?)
    }

    fn new(key: PrivateKeyDer<'static>) -> Result<SigningPair, KeyError> {
        // An Ed25519 key is read only to say that its type is the problem.
        let mut algorithms = ALGORITHMS.into_iter().chain([Algorithm::EdDsa]);
        let private =
            algorithms.find_map(|algorithm| SigningKey::new(algorithm, &key)).ok_or(KeyError::PrivateKey)?;
        let spki = private.verifying_key().public_key().ok_or(KeyError::Type)?.to_spki();
        Ok(SigningPair { private, public: VerifyingKey::from_spki(&spki)? })
    }

    pub(super) fn token(&self, claims: &Value) -> Result<String, SignError> {
        Token::issue(&self.private, &[("kid", &self.public.id)], claims)
    }
}

/// The claims of a token that was signed by one of the keys.
fn verified(token: &str, keys: &[VerifyingKey]) -> Option<Value> {
    let token = Token::split(token)?;
    let signature = token.signature()?;
    let mut candidates = keys.iter().filter(|key| signature.key_id().is_none_or(|id| id == key.id));
    candidates.any(|candidate| signature.is_by(&candidate.key)).then(|| token.unverified_claims())?
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pair(algorithm: &'static rcgen::SignatureAlgorithm) -> SigningPair {
        let key = rcgen::KeyPair::generate_for(algorithm).unwrap();
        SigningPair::new(PrivateKeyDer::try_from(key.serialize_der()).unwrap()).unwrap()
    }

    #[test]
    fn a_token_is_verified_by_the_key_that_it_names() {
        for algorithm in [&rcgen::PKCS_ECDSA_P256_SHA256, &rcgen::PKCS_ECDSA_P384_SHA384] {
            let (own, other, claims) = (pair(algorithm), pair(algorithm), json!({"sub": "a"}));
            let both = [other.public.clone(), own.public.clone()];
            let token = own.token(&claims).unwrap();
            assert_eq!(verified(&token, &both).as_ref(), Some(&claims));
            assert_eq!(verified(&token, &both[..1]), None);
            let misnamed = Token::issue(&own.private, &[("kid", &other.public.id)], &claims).unwrap();
            assert_eq!(verified(&misnamed, &both), None);
            let unnamed = Token::issue(&own.private, &[], &claims).unwrap();
            assert_eq!(verified(&unnamed, &both[..1]), None);
            assert_eq!(verified(&unnamed, &both), Some(claims));
        }
    }

    #[test]
    fn an_ed25519_key_is_refused_for_its_type() {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
        let pair = SigningPair::new(PrivateKeyDer::try_from(key.serialize_der()).unwrap());
        assert!(matches!(pair, Err(KeyError::Type)));
    }
}
