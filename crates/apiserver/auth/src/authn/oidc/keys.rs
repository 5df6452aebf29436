//! An issuer's public keys (JSON Web Keys).
//!
//! Invariant: a key accepts only algorithms of its own type.

use jwt::{Algorithm, PublicKey, Signature, VerifyingKey};
use serde_json::Value;

/// All supported algorithms. Source: upstream `allowedSigningAlgs`, without ES512.
pub(crate) const ALGORITHMS: &[&str] =
    &["ES256", "ES384", "PS256", "PS384", "PS512", "RS256", "RS384", "RS512"];

pub(super) struct Key {
    id: String,
    public: PublicKey,
}

impl Key {
    /// `None`: another type of key, or a key for another use.
    pub(super) fn read(jwk: &Value) -> Option<Key> {
        let text = |name: &str| jwk[name].as_str().unwrap_or_default();
        let public = PublicKey::from_jwk(jwk).filter(|_| matches!(text("use"), "" | "sig"))?;
        Some(Key { id: text("kid").to_owned(), public })
    }

    /// `algorithm` is one that the configuration allows.
    pub(super) fn has_signed(&self, signature: &Signature<'_>, algorithm: Algorithm) -> bool {
        signature.key_id().is_none_or(|id| id.is_empty() || id == self.id)
            && VerifyingKey::new(algorithm, self.public.clone()).is_some_and(|key| signature.is_by(&key))
    }
}
