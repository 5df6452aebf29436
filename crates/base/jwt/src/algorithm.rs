//! The signature algorithms of RFC 7518 and RFC 8037, without ES512, whose curve ring lacks.

use ring::{hmac, signature as s};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Algorithm {
    Hs256,
    Hs384,
    Hs512,
    Rs256,
    Rs384,
    Rs512,
    Ps256,
    Ps384,
    Ps512,
    Es256,
    Es384,
    EdDsa,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyType {
    Rsa,
    P256,
    P384,
    Ed25519,
}

/// What ring needs for an algorithm.
pub(crate) enum Family {
    Hmac(hmac::Algorithm),
    Rsa(&'static dyn s::RsaEncoding, &'static s::RsaParameters),
    Ecdsa(KeyType, &'static s::EcdsaSigningAlgorithm, &'static s::EcdsaVerificationAlgorithm),
    Ed25519,
}

use Algorithm::{EdDsa, Es256, Es384, Hs256, Hs384, Hs512, Ps256, Ps384, Ps512, Rs256, Rs384, Rs512};

impl Algorithm {
    pub(crate) const ALL: [Algorithm; 12] =
        [Hs256, Hs384, Hs512, Rs256, Rs384, Rs512, Ps256, Ps384, Ps512, Es256, Es384, EdDsa];

    /// `None` also for `none`.
    pub fn from_name(name: &str) -> Option<Algorithm> {
        Algorithm::ALL.into_iter().find(|algorithm| algorithm.name() == name)
    }

    /// The `alg` of a header.
    pub fn name(self) -> &'static str {
        match self {
            Hs256 => "HS256",
            Hs384 => "HS384",
            Hs512 => "HS512",
            Rs256 => "RS256",
            Rs384 => "RS384",
            Rs512 => "RS512",
            Ps256 => "PS256",
            Ps384 => "PS384",
            Ps512 => "PS512",
            Es256 => "ES256",
            Es384 => "ES384",
            EdDsa => "EdDSA",
        }
    }

    /// `None` for HMAC, whose key is a shared secret.
    pub fn key_type(self) -> Option<KeyType> {
        match self.family() {
            Family::Hmac(_) => None,
            Family::Rsa(..) => Some(KeyType::Rsa),
            Family::Ecdsa(curve, ..) => Some(curve),
            Family::Ed25519 => Some(KeyType::Ed25519),
        }
    }

    pub(crate) fn family(self) -> Family {
        match self {
            Hs256 => Family::Hmac(hmac::HMAC_SHA256),
            Hs384 => Family::Hmac(hmac::HMAC_SHA384),
            Hs512 => Family::Hmac(hmac::HMAC_SHA512),
            Rs256 => Family::Rsa(&s::RSA_PKCS1_SHA256, &s::RSA_PKCS1_2048_8192_SHA256),
            Rs384 => Family::Rsa(&s::RSA_PKCS1_SHA384, &s::RSA_PKCS1_2048_8192_SHA384),
            Rs512 => Family::Rsa(&s::RSA_PKCS1_SHA512, &s::RSA_PKCS1_2048_8192_SHA512),
            Ps256 => Family::Rsa(&s::RSA_PSS_SHA256, &s::RSA_PSS_2048_8192_SHA256),
            Ps384 => Family::Rsa(&s::RSA_PSS_SHA384, &s::RSA_PSS_2048_8192_SHA384),
            Ps512 => Family::Rsa(&s::RSA_PSS_SHA512, &s::RSA_PSS_2048_8192_SHA512),
            Es256 => {
                Family::Ecdsa(KeyType::P256, &s::ECDSA_P256_SHA256_FIXED_SIGNING, &s::ECDSA_P256_SHA256_FIXED)
            }
            Es384 => {
                Family::Ecdsa(KeyType::P384, &s::ECDSA_P384_SHA384_FIXED_SIGNING, &s::ECDSA_P384_SHA384_FIXED)
            }
            EdDsa => Family::Ed25519,
        }
    }
}
