//! JSON Web Tokens in the compact form, with ring's cryptography: for the store's logins, service accounts and OpenID
//! Connect.
//!
//! Invariant: a key is bound to one algorithm. A token whose header names another one is not signed by that key.
//! Not here: the meaning of claims, expiry, and which keys are trusted.

mod algorithm;
mod der;
mod keys;
mod public_key;
#[cfg(test)]
mod tests;
mod token;

pub use algorithm::{Algorithm, KeyType};
pub use keys::{SignError, SigningKey, VerifyingKey};
pub use public_key::{PublicKey, PublicKeyError};
pub use token::{Signature, Token, encode};
