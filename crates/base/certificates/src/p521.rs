//! A rustls crypto provider: ring, plus ECDSA on P-521, which ring lacks.

use std::sync::{Arc, LazyLock};

use ::p521::ecdsa::signature::Signer as _;
use ::p521::ecdsa::signature::hazmat::PrehashVerifier as _;
use ::p521::ecdsa::{Signature, SigningKey, VerifyingKey};
use ::p521::pkcs8::{DecodePrivateKey as _, EncodePublicKey as _};
use rustls::crypto::{CryptoProvider, KeyProvider, WebPkiSupportedAlgorithms, ring};
use rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, PrivateKeyDer, SignatureVerificationAlgorithm,
    SubjectPublicKeyInfoDer, alg_id,
};
use rustls::{Error, SignatureAlgorithm, SignatureScheme, sign};
use sha2::{Digest as _, Sha256, Sha384, Sha512};

/// Size of a scalar of the curve.
const FIELD_BYTES: usize = 66;

#[derive(Debug)]
struct Verification {
    signature: AlgorithmIdentifier,
    hash: fn(&[u8]) -> Vec<u8>,
}

static SHA256: &dyn SignatureVerificationAlgorithm =
    &Verification { signature: alg_id::ECDSA_SHA256, hash: |message| Sha256::digest(message).to_vec() };
static SHA384: &dyn SignatureVerificationAlgorithm =
    &Verification { signature: alg_id::ECDSA_SHA384, hash: |message| Sha384::digest(message).to_vec() };
static SHA512: &dyn SignatureVerificationAlgorithm =
    &Verification { signature: alg_id::ECDSA_SHA512, hash: |message| Sha512::digest(message).to_vec() };

impl SignatureVerificationAlgorithm for Verification {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let key = VerifyingKey::from_sec1_bytes(public_key).map_err(|_| InvalidSignature)?;
        let signature = Signature::from_der(signature).map_err(|_| InvalidSignature)?;
        // Padded with leading zeros, because the library refuses a hash that is much shorter than the field.
        let hash = (self.hash)(message);
        let mut number = [0; FIELD_BYTES];
        number[FIELD_BYTES - hash.len()..].copy_from_slice(&hash);
        key.verify_prehash(&number, &signature).map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        alg_id::ECDSA_P521
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.signature
    }
}

static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> = LazyLock::new(|| {
    let ring = ring::default_provider().signature_verification_algorithms;
    let mut all = ring.all.to_vec();
    all.extend([SHA256, SHA384, SHA512]);
    let mut mapping = ring.mapping.to_vec();
    // In TLS 1.2 a signature scheme fixes only the hash, so P-521 keys may be used with SHA-256 and SHA-384. TLS 1.3
    // uses only the first algorithm of each list, which does not change.
    for (scheme, added) in
        [(SignatureScheme::ECDSA_NISTP256_SHA256, SHA256), (SignatureScheme::ECDSA_NISTP384_SHA384, SHA384)]
    {
        for (_, algorithms) in mapping.iter_mut().filter(|(known, _)| *known == scheme) {
            *algorithms = [*algorithms, &[added]].concat().leak();
        }
    }
    mapping.push((SignatureScheme::ECDSA_NISTP521_SHA512, vec![SHA512].leak()));
    // Leaked once per process.
    WebPkiSupportedAlgorithms { all: all.leak(), mapping: mapping.leak() }
});

/// The crypto provider for all TLS connections.
pub fn provider() -> CryptoProvider {
    CryptoProvider {
        signature_verification_algorithms: *ALGORITHMS,
        key_provider: &Keys,
        ..ring::default_provider()
    }
}

#[derive(Debug)]
struct Keys;

impl KeyProvider for Keys {
    fn load_private_key(&self, key: PrivateKeyDer<'static>) -> Result<Arc<dyn sign::SigningKey>, Error> {
        match Key::read(&key) {
            Some(key) => Ok(Arc::new(key)),
            None => ring::default_provider().key_provider.load_private_key(key),
        }
    }
}

#[derive(Clone)]
struct Key {
    secret: SigningKey,
    public: SubjectPublicKeyInfoDer<'static>,
}

impl Key {
    fn read(key: &PrivateKeyDer<'_>) -> Option<Key> {
        let secret = match key {
            PrivateKeyDer::Pkcs8(key) => ::p521::SecretKey::from_pkcs8_der(key.secret_pkcs8_der()).ok()?,
            PrivateKeyDer::Sec1(key) => ::p521::SecretKey::from_sec1_der(key.secret_sec1_der()).ok()?,
            _ => return None,
        };
        let public = secret.public_key().to_public_key_der().ok()?.into_vec().into();
        Some(Key { secret: SigningKey::from_bytes(&secret.to_bytes()).ok()?, public })
    }
}

impl std::fmt::Debug for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Key(P-521)")
    }
}

impl sign::SigningKey for Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn sign::Signer>> {
        offered.contains(&SignatureScheme::ECDSA_NISTP521_SHA512).then(|| Box::new(self.clone()) as Box<_>)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(self.public.clone())
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl sign::Signer for Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signature: Signature =
            self.secret.try_sign(message).map_err(|error| Error::General(error.to_string()))?;
        Ok(signature.to_der().as_bytes().to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        SignatureScheme::ECDSA_NISTP521_SHA512
    }
}
