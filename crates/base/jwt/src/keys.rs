//! Keys that sign and verify with one algorithm. A private key does not leave this file.

use ring::hmac;
use ring::rand::SystemRandom;
use ring::signature::{
    self, EcdsaKeyPair, Ed25519KeyPair, KeyPair as _, RsaKeyPair, UnparsedPublicKey, VerificationAlgorithm,
};
use rustls_pki_types::PrivateKeyDer;

use crate::algorithm::{Algorithm, Family};
use crate::der;
use crate::public_key::PublicKey;

pub struct SigningKey {
    signer: Signer,
    verifying: VerifyingKey,
}

enum Signer {
    Hmac(hmac::Key),
    Rsa(RsaKeyPair, &'static dyn signature::RsaEncoding),
    Ecdsa(EcdsaKeyPair),
    Ed25519(Ed25519KeyPair),
}

#[derive(Clone)]
pub struct VerifyingKey {
    algorithm: Algorithm,
    verifier: Verifier,
}

#[derive(Clone)]
enum Verifier {
    Hmac(hmac::Key),
    Public(PublicKey, &'static dyn VerificationAlgorithm),
}

/// The system gave no random numbers.
#[derive(Debug, thiserror::Error)]
#[error("signing failed")]
pub struct SignError;

impl SigningKey {
    /// From PKCS#8, PKCS#1 or SEC1. `None`: it is no valid key for this algorithm.
    pub fn new(algorithm: Algorithm, key: &PrivateKeyDer<'_>) -> Option<SigningKey> {
        let (der, random) = (key.secret_der(), SystemRandom::new());
        let signer = match (algorithm.family(), key) {
            (Family::Rsa(encoding, _), PrivateKeyDer::Pkcs1(_)) => {
                Signer::Rsa(RsaKeyPair::from_der(der).ok()?, encoding)
            }
            (Family::Rsa(encoding, _), PrivateKeyDer::Pkcs8(_)) => {
                Signer::Rsa(RsaKeyPair::from_pkcs8(der).ok()?, encoding)
            }
            (Family::Ecdsa(_, signing, _), PrivateKeyDer::Pkcs8(_)) => {
                Signer::Ecdsa(EcdsaKeyPair::from_pkcs8(signing, der, &random).ok()?)
            }
            (Family::Ecdsa(_, signing, _), PrivateKeyDer::Sec1(_)) => {
                let (secret, point) = der::sec1(der)?;
                Signer::Ecdsa(
                    EcdsaKeyPair::from_private_key_and_public_key(signing, &secret, &point, &random).ok()?,
                )
            }
            (Family::Ed25519, PrivateKeyDer::Pkcs8(_)) => {
                Signer::Ed25519(Ed25519KeyPair::from_pkcs8_maybe_unchecked(der).ok()?)
            }
            _ => return None,
        };
        let bytes = match &signer {
            Signer::Hmac(_) => return None,
            Signer::Rsa(key, _) => key.public_key().as_ref().to_vec(),
            Signer::Ecdsa(key) => key.public_key().as_ref().to_vec(),
            Signer::Ed25519(key) => key.public_key().as_ref().to_vec(),
        };
        let verifying = VerifyingKey::new(algorithm, PublicKey { type_: algorithm.key_type()?, bytes })?;
        Some(SigningKey { signer, verifying })
    }

    /// `None`: the algorithm is no HMAC, or the secret is empty.
    pub fn from_secret(algorithm: Algorithm, secret: &[u8]) -> Option<SigningKey> {
        let Family::Hmac(hash) = algorithm.family() else { return None };
        let key = hmac::Key::new(hash, secret);
        let verifying = VerifyingKey { algorithm, verifier: Verifier::Hmac(key.clone()) };
        (!secret.is_empty()).then_some(SigningKey { signer: Signer::Hmac(key), verifying })
    }

    pub fn verifying_key(&self) -> &VerifyingKey {
        &self.verifying
    }

    pub(crate) fn sign(&self, message: &[u8]) -> Result<Vec<u8>, SignError> {
        let random = SystemRandom::new();
        Ok(match &self.signer {
            Signer::Hmac(key) => hmac::sign(key, message).as_ref().to_vec(),
            Signer::Rsa(key, encoding) => {
                let mut signature = vec![0; key.public().modulus_len()];
                key.sign(*encoding, &random, message, &mut signature).map_err(|_| SignError)?;
                signature
            }
            Signer::Ecdsa(key) => key.sign(&random, message).map_err(|_| SignError)?.as_ref().to_vec(),
            Signer::Ed25519(key) => key.sign(message).as_ref().to_vec(),
        })
    }
}

impl VerifyingKey {
    /// `None`: the algorithm is not for keys of this type. So a public key never becomes an HMAC secret.
    pub fn new(algorithm: Algorithm, key: PublicKey) -> Option<VerifyingKey> {
        let verification: &'static dyn VerificationAlgorithm = match algorithm.family() {
            Family::Hmac(_) => return None,
            Family::Rsa(_, verification) => verification,
            Family::Ecdsa(_, _, verification) => verification,
            Family::Ed25519 => &signature::ED25519,
        };
        let fits = algorithm.key_type() == Some(key.type_);
        fits.then_some(VerifyingKey { algorithm, verifier: Verifier::Public(key, verification) })
    }

    pub fn algorithm(&self) -> Algorithm {
        self.algorithm
    }

    /// `None` for HMAC.
    pub fn public_key(&self) -> Option<&PublicKey> {
        match &self.verifier {
            Verifier::Hmac(_) => None,
            Verifier::Public(key, _) => Some(key),
        }
    }

    pub(crate) fn verifies(&self, message: &[u8], signature: &[u8]) -> bool {
        match &self.verifier {
            Verifier::Hmac(key) => hmac::verify(key, message, signature).is_ok(),
            Verifier::Public(key, verification) => {
                UnparsedPublicKey::new(*verification, &key.bytes).verify(message, signature).is_ok()
            }
        }
    }
}
