//! `--auth-token jwt,...`: signed tokens, which every member verifies with a key.
//!
//! Claims as in etcd: `username`, `revision` (of users and roles at the login) and `exp` in seconds since 1970. A
//! token whose header names another signing method than the configured one is refused before its signature is checked.
//! With only a public key, a member verifies tokens but cannot issue them.
//! Not here: the compact form and the cryptography (crates/base/jwt).

mod keys;

use std::{
    fmt, fs,
    path::PathBuf,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use jwt::{Algorithm, Token};
use serde_json::json;

use keys::Keys;

/// Longer tokens are refused without parsing.
const TOKEN_SIZE_BYTES_MAX: usize = 4096;
const LIFETIME_DEFAULT: Duration = Duration::from_secs(300);

/// Why `--auth-token` cannot be used. The texts are etcd's where etcd has one.
#[derive(Debug, thiserror::Error)]
pub enum JwtError {
    #[error("auth: invalid auth options")]
    Options,
    #[error("auth: invalid auth signature method")]
    Method,
    #[error("auth: missing key data")]
    MissingKey,
    #[error("auth: public and private keys don't match")]
    KeyMismatch,
    #[error("{method} is not supported by this store, use ES256 or ES384")]
    Unsupported { method: &'static str },
    #[error("open {path}: {source}", path = .path.display())]
    Read { path: PathBuf, source: std::io::Error },
    #[error("key is not a valid {kind} {what} key")]
    WrongKey { kind: &'static str, what: &'static str },
    #[error("auth: token signing attempted with verify-only key")]
    VerifyOnly,
    #[error("the token could not be signed")]
    Sign,
}

/// The user, and the revision of users and roles at the time of the login.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Claims {
    pub name: String,
    pub auth_revision: u64,
}

/// Issues and verifies tokens.
pub struct Jwt {
    keys: Keys,
    lifetime: Duration,
}

impl fmt::Debug for Jwt {
    /// Omits the keys.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Jwt({})", self.keys.verifying.algorithm().name())
    }
}

impl Jwt {
    /// Parses what follows `jwt,`: `pub-key=FILE,priv-key=FILE,sign-method=NAME,ttl=5m`.
    pub(crate) fn from_options(options: &str) -> Result<Jwt, JwtError> {
        let (mut public, mut private, mut method, mut lifetime) = (None, None, "", LIFETIME_DEFAULT);
        for option in options.split(',') {
            match option.split_once('=').ok_or(JwtError::Options)? {
                ("pub-key", path) => public = read(path)?,
                ("priv-key", path) => private = read(path)?,
                ("sign-method", name) => method = name,
                ("ttl", "") => {}
                ("ttl", text) => lifetime = duration::parse(text).map_err(|_| JwtError::Options)?,
                // etcd ignores unknown options, with a warning.
                _ => {}
            }
        }
        if method == "ES512" {
            return Err(JwtError::Unsupported { method: "ES512" });
        }
        let algorithm = Algorithm::from_name(method).ok_or(JwtError::Method)?;
        Ok(Jwt { keys: Keys::new(algorithm, public.as_deref(), private.as_deref())?, lifetime })
    }

    pub(crate) fn issue(&self, name: &str, auth_revision: u64) -> Result<String, JwtError> {
        self.issue_at(name, auth_revision, now_s())
    }

    fn issue_at(&self, name: &str, auth_revision: u64, now_s: u64) -> Result<String, JwtError> {
        let key = self.keys.signing.as_ref().ok_or(JwtError::VerifyOnly)?;
        let expiry_s = now_s.saturating_add(self.lifetime.as_secs());
        let claims = json!({"exp": expiry_s, "revision": auth_revision, "username": name});
        Token::issue(key, &[("typ", "JWT")], &claims).map_err(|_| JwtError::Sign)
    }

    /// `None` if the signature is wrong or the token has expired.
    pub(crate) fn verify(&self, token: &str) -> Option<Claims> {
        self.verify_at(token, now_s())
    }

    fn verify_at(&self, token: &str, now_s: u64) -> Option<Claims> {
        if token.len() > TOKEN_SIZE_BYTES_MAX {
            return None;
        }
        let token = Token::split(token)?;
        if !token.signature()?.is_by(&self.keys.verifying) {
            return None;
        }
        let claims = token.unverified_claims()?;
        // Go's JWT libraries may encode numbers as floats.
        let number = |name: &str| {
            let number = claims.get(name)?;
            number
                .as_u64()
                .or_else(|| number.as_f64().filter(|float| *float >= 0.0).map(|float| float as u64))
        };
        let name = claims.get("username")?.as_str()?.to_owned();
        let fresh = number("exp")? >= now_s && claims.get("nbf").is_none_or(|_| number("nbf") <= Some(now_s));
        fresh.then_some(Claims { name, auth_revision: number("revision")? })
    }
}

/// `None` if the path is empty.
fn read(path: &str) -> Result<Option<Vec<u8>>, JwtError> {
    if path.is_empty() {
        return Ok(None);
    }
    fs::read(path).map(Some).map_err(|source| JwtError::Read { path: path.into(), source })
}

fn now_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_secs())
}

#[cfg(test)]
mod tests;
