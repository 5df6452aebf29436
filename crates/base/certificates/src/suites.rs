//! Maps Go's names of cipher suites to those that this TLS library supports.
//!
//! As in Go, a choice restricts only TLS 1.2; all suites of TLS 1.3 are always enabled.

use rustls::crypto::CryptoProvider;
use rustls::{CipherSuite, SupportedCipherSuite};

/// Suites that only Go supports. Source: crypto/tls/cipher_suites.go.
const WEAK: &[&str] = &[
    "TLS_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
];

#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("unexpected TLS cipher suite {0:?}")]
pub struct UnknownSuite(pub String);

/// `None`: a weak suite that Go knows and this library lacks.
pub fn cipher_suite(name: &str) -> Result<Option<CipherSuite>, UnknownSuite> {
    // Go's constants for the two ChaCha20 suites lack the hash.
    let full = if name.ends_with("CHACHA20_POLY1305") { format!("{name}_SHA256") } else { name.to_owned() };
    let go_13 = format!("TLS13_{}", full.trim_start_matches("TLS_"));
    let found = crate::provider().cipher_suites.iter().map(SupportedCipherSuite::suite).find(|suite| {
        let known = format!("{suite:?}");
        known == full || known == go_13
    });
    match found {
        None if !WEAK.contains(&name) => Err(UnknownSuite(name.to_owned())),
        found => Ok(found),
    }
}

/// The crypto provider, restricted to the chosen suites in their order. No choice allows all.
pub fn provider_with_suites(chosen: &[CipherSuite]) -> CryptoProvider {
    let mut provider = crate::provider();
    provider.cipher_suites.clone_from(&crate::server_name::CIPHER_SUITES);
    if !chosen.is_empty() {
        let all = std::mem::take(&mut provider.cipher_suites);
        provider.cipher_suites.extend(all.iter().filter(|suite| suite.tls13().is_some()));
        let older = chosen.iter().filter_map(|name| all.iter().find(|suite| suite.suite() == *name));
        provider.cipher_suites.extend(older.filter(|suite| suite.tls13().is_none()));
    }
    provider
}
