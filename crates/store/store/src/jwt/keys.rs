//! Keys for signed tokens, in the PEM forms that Go's JWT library accepts.
//!
//! Public keys: SPKI, PKCS#1 or a certificate. Private keys: PKCS#8, PKCS#1 or SEC1. An HMAC secret is the file's
//! bytes.

use jwt::{Algorithm, KeyType, PublicKey, SigningKey, VerifyingKey};
use rustls_pki_types::{PrivateKeyDer, pem::PemObject as _};

use super::JwtError;

pub(super) struct Keys {
    /// `None` on a member that has only the public key.
    pub signing: Option<SigningKey>,
    pub verifying: VerifyingKey,
}

impl Keys {
    pub(super) fn new(
        algorithm: Algorithm,
        public: Option<&[u8]>,
        private: Option<&[u8]>,
    ) -> Result<Keys, JwtError> {
        let kind = match algorithm.key_type() {
            Some(KeyType::Rsa) => "RSA",
            Some(KeyType::P256 | KeyType::P384) => "ECDSA",
            Some(KeyType::Ed25519) => "Ed25519",
            None => {
                let key = private.and_then(|secret| SigningKey::from_secret(algorithm, secret));
                return key.map(Keys::of_signing).ok_or(JwtError::MissingKey);
            }
        };
        let signing = private.map(|pem| {
            let key =
                PrivateKeyDer::from_pem_slice(pem).ok().and_then(|key| SigningKey::new(algorithm, &key));
            key.ok_or(JwtError::WrongKey { kind, what: "private" })
        });
        let verifying = public.map(|pem| {
            let key = PublicKey::from_pem(pem).filter(PublicKey::has_valid_size);
            key.and_then(|key| VerifyingKey::new(algorithm, key))
                .ok_or(JwtError::WrongKey { kind, what: "public" })
        });
        match (signing.transpose()?, verifying.transpose()?) {
            (None, None) => Err(JwtError::MissingKey),
            (None, Some(verifying)) => Ok(Keys { signing: None, verifying }),
            (Some(own), Some(given)) if own.verifying_key().public_key() != given.public_key() => {
                Err(JwtError::KeyMismatch)
            }
            (Some(signing), _) => Ok(Keys::of_signing(signing)),
        }
    }

    fn of_signing(key: SigningKey) -> Keys {
        Keys { verifying: key.verifying_key().clone(), signing: Some(key) }
    }
}
