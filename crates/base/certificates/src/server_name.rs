//! Lets a TLS server ignore a server name (SNI) that is no host name, as Go does. HAProxy sends `host:port` there if it
//! is configured with `sni req.hdr(host)`.
//!
//! rustls 0.23 rejects such a ClientHello; `invalid_sni_policy` of 0.24 can replace this file. Until then, the listener
//! gives the extension a type that rustls skips, and the type is restored wherever the message is hashed or signed.
//!
//! Invariants: both sides authenticate the bytes that the client sent, or else the handshake fails. A ClientHello with
//! a valid name, or with none, is never changed.

use std::borrow::Cow;
use std::sync::LazyLock;

use rustls::crypto::CipherSuiteCommon;
use rustls::crypto::hash::{Context, Hash, HashAlgorithm, Output};
use rustls::pki_types::ServerName;
use rustls::{SupportedCipherSuite, Tls12CipherSuite, Tls13CipherSuite};

/// The layout and the numbers are those of RFC 8446, section 4.1.2, and RFC 6066, section 3.
const CLIENT_HELLO: u8 = 1;
const SESSION_ID_OFFSET: usize = 38;
const SERVER_NAME: [u8; 2] = [0, 0];
/// The list's length, the name's type and the name's length come before the name.
const NAME_OFFSET: usize = 5;
/// This type is in the range for private use.
const HIDDEN_SERVER_NAME: [u8; 2] = [0xff, 0x5e];

/// Hides an invalid server name in a handshake message from rustls. Returns whether there was one.
#[doc(hidden)]
pub fn hide_invalid_server_name(message: &mut [u8]) -> bool {
    let Some(offset) = find_invalid_name(message, SERVER_NAME) else { return false };
    message[offset..offset + 2].copy_from_slice(&HIDDEN_SERVER_NAME);
    true
}

/// Returns handshake messages as the client sent them.
pub(crate) fn restore(messages: &[u8]) -> Cow<'_, [u8]> {
    let mut messages = Cow::Borrowed(messages);
    if let Some(offset) = find_invalid_name(&messages, HIDDEN_SERVER_NAME) {
        messages.to_mut()[offset..offset + 2].copy_from_slice(&SERVER_NAME);
    }
    messages
}

/// Returns the offset of the extension of this type, if the first message is a ClientHello and the name is invalid.
/// The message may lack its end, as it does when a resumed session is verified.
fn find_invalid_name(message: &[u8], extension_type: [u8; 2]) -> Option<usize> {
    let skip_field = |offset: usize, length_bytes: usize| {
        let length = message.get(offset..offset + length_bytes)?;
        Some(offset + length_bytes + length.iter().fold(0, |sum, byte| sum * 256 + usize::from(*byte)))
    };
    if message.first() != Some(&CLIENT_HELLO) {
        return None;
    }

    let cipher_suites = skip_field(SESSION_ID_OFFSET, 1)?;
    let compressions = skip_field(cipher_suites, 2)?;
    let mut offset = skip_field(compressions, 1)? + 2;
    let end = skip_field(1, 3)?;
    while offset < end {
        let next = skip_field(offset + 2, 2)?;
        if message[offset..offset + 2] == extension_type {
            let name = message.get(offset + 4 + NAME_OFFSET..next)?;
            return ServerName::try_from(name).is_err().then_some(offset);
        }
        offset = next;
    }
    None
}

/// All cipher suites, with transcript hashes that restore a hidden server name.
pub(crate) static CIPHER_SUITES: LazyLock<Vec<SupportedCipherSuite>> =
    LazyLock::new(|| crate::provider().cipher_suites.into_iter().map(wrap_suite).collect());

/// Leaks the suite, because rustls needs a static one.
fn wrap_suite(suite: SupportedCipherSuite) -> SupportedCipherSuite {
    let wrap = |common: &CipherSuiteCommon| CipherSuiteCommon {
        hash_provider: Box::leak(Box::new(RestoringHash(common.hash_provider))),
        ..*common
    };
    match suite {
        SupportedCipherSuite::Tls12(suite) => {
            let suite = Tls12CipherSuite { common: wrap(&suite.common), ..*suite };
            SupportedCipherSuite::Tls12(Box::leak(Box::new(suite)))
        }
        SupportedCipherSuite::Tls13(suite) => {
            let suite = Tls13CipherSuite { common: wrap(&suite.common), ..*suite };
            SupportedCipherSuite::Tls13(Box::leak(Box::new(suite)))
        }
    }
}

struct RestoringHash(&'static dyn Hash);

impl Hash for RestoringHash {
    fn start(&self) -> Box<dyn Context> {
        Box::new(RestoringContext(self.0.start()))
    }

    fn hash(&self, data: &[u8]) -> Output {
        self.0.hash(data)
    }

    fn output_len(&self) -> usize {
        self.0.output_len()
    }

    fn algorithm(&self) -> HashAlgorithm {
        self.0.algorithm()
    }
}

struct RestoringContext(Box<dyn Context>);

impl Context for RestoringContext {
    fn fork_finish(&self) -> Output {
        self.0.fork_finish()
    }

    fn fork(&self) -> Box<dyn Context> {
        Box::new(RestoringContext(self.0.fork()))
    }

    fn finish(self: Box<Self>) -> Output {
        self.0.finish()
    }

    fn update(&mut self, messages: &[u8]) {
        self.0.update(&restore(messages));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build_hello(extension_type: [u8; 2], name: &str) -> Vec<u8> {
        let prefix = |bytes: &[u8]| [&(bytes.len() as u16).to_be_bytes(), bytes].concat();
        let names = prefix(&[&[0][..], &prefix(name.as_bytes())].concat());
        let extensions = [&[0, 23, 0, 0][..], &extension_type, &prefix(&names)].concat();
        let body = [&[3; 34][..], &[1, 9], &prefix(&[0x13, 1]), &[1, 0], &prefix(&extensions)].concat();
        [&[CLIENT_HELLO, 0][..], &prefix(&body)].concat()
    }

    #[test]
    fn only_invalid_names_are_hidden_or_restored() {
        for (name, is_invalid) in [("api:6443", true), ("[::1]", true), ("api", false), ("10.0.0.1", false)] {
            assert_eq!(hide_invalid_server_name(&mut build_hello(SERVER_NAME, name)), is_invalid, "{name}");
            // Otherwise an attacker on the path could hide a valid name unnoticed.
            let forged = build_hello(HIDDEN_SERVER_NAME, name);
            assert_eq!(restore(&forged) != forged, is_invalid, "{name}");
        }
    }

    #[test]
    fn any_damaged_or_truncated_hello_is_hashed_as_it_was_sent() {
        let hello = build_hello(SERVER_NAME, "api:6443");
        for offset in 0..hello.len() {
            let damaged = (0..=255).map(|byte| [&hello[..offset], &[byte], &hello[offset + 1..]].concat());
            for sent in damaged.chain([hello[..offset].to_vec()]) {
                let mut received = sent.clone();
                hide_invalid_server_name(&mut received);
                assert_eq!(restore(&received), sent);
            }
        }
    }
}
