//! The compact form of RFC 7515: `header.claims.signature`, each in base64url.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Value, json};

use crate::keys::{SignError, SigningKey, VerifyingKey};

/// A token whose parts are decoded on request, so that a forged one costs little.
#[derive(Clone, Copy)]
pub struct Token<'a> {
    /// `header.claims`
    message: &'a str,
    header: &'a str,
    claims: &'a str,
    signature: &'a str,
}

/// The decoded header and signature of a token, for trying keys.
pub struct Signature<'a> {
    header: Value,
    message: &'a str,
    bytes: Vec<u8>,
}

impl<'a> Token<'a> {
    /// A new token. Its header has `alg`, then `header_fields`.
    pub fn issue(
        key: &SigningKey,
        header_fields: &[(&str, &str)],
        claims: &Value,
    ) -> Result<String, SignError> {
        let mut header = json!({"alg": key.verifying_key().algorithm().name()});
        for (name, value) in header_fields {
            header[name] = json!(value);
        }
        let message = format!("{}.{}", encode(&header), encode(claims));
        let signature = URL_SAFE_NO_PAD.encode(key.sign(message.as_bytes())?);
        Ok(format!("{message}.{signature}"))
    }

    pub fn split(text: &'a str) -> Option<Token<'a>> {
        let (message, signature) = text.rsplit_once('.')?;
        let (header, claims) = message.split_once('.')?;
        Some(Token { message, header, claims, signature })
    }

    pub fn header(self) -> Option<Value> {
        decode(self.header)
    }

    /// Anybody may have written them, unless [`Signature::is_by`] holds for a trusted key.
    pub fn unverified_claims(self) -> Option<Value> {
        decode(self.claims)
    }

    pub fn signature(self) -> Option<Signature<'a>> {
        let bytes = URL_SAFE_NO_PAD.decode(self.signature).ok()?;
        Some(Signature { header: self.header()?, message: self.message, bytes })
    }
}

impl Signature<'_> {
    pub fn header(&self) -> &Value {
        &self.header
    }

    /// The header's `kid`.
    pub fn key_id(&self) -> Option<&str> {
        self.header["kid"].as_str()
    }

    pub fn is_by(&self, key: &VerifyingKey) -> bool {
        self.header["alg"] == key.algorithm().name() && key.verifies(self.message.as_bytes(), &self.bytes)
    }
}

/// A header or claims as a part of a token.
pub fn encode(part: &Value) -> String {
    URL_SAFE_NO_PAD.encode(part.to_string())
}

fn decode(part: &str) -> Option<Value> {
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).ok()?).ok()
}
