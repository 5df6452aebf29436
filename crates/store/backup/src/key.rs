//! The key that encrypts a backup: AES-256-GCM with random nonces.

use std::path::Path;
use std::sync::Arc;

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hmac;

use crate::Error;

const SIZE_BYTES_MIN: usize = 32;
const SIZE_BYTES_MAX: u64 = 4096;

#[derive(Clone)]
pub struct Key {
    cipher: Arc<LessSafeKey>,
    /// Tells another key from damage. Never 0.
    pub(crate) id: u64,
}

impl Key {
    pub fn read(path: &Path) -> Result<Key, Error> {
        let wrong = |why: &dyn std::fmt::Display| {
            let path = path.display();
            Error::Settings(format!("key file {path}: {why}; `openssl rand -base64 32` prints a new key"))
        };
        let mut secret = Vec::new();
        let read = std::fs::File::open(path).and_then(|file| {
            std::io::Read::read_to_end(&mut std::io::Read::take(file, SIZE_BYTES_MAX + 1), &mut secret)
        });
        let size_bytes = read.map_err(|error| wrong(&error))?;
        if secret.trim_ascii().len() < SIZE_BYTES_MIN || size_bytes as u64 > SIZE_BYTES_MAX {
            return Err(wrong(&format_args!("it must have from {SIZE_BYTES_MIN} to {SIZE_BYTES_MAX} bytes")));
        }
        Ok(Key::of(secret.trim_ascii()))
    }

    pub(crate) fn of(secret: &[u8]) -> Key {
        let derived = |purpose: &[u8]| hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), purpose);
        let cipher = UnboundKey::new(&AES_256_GCM, derived(b"cipher").as_ref()).expect("both have 256 bits");
        let id = derived(b"id").as_ref()[..8].iter().fold(0, |id, byte| id << 8 | u64::from(*byte));
        Key { cipher: Arc::new(LessSafeKey::new(cipher)), id: id | 1 }
    }

    /// Appends the tag and the nonce. `context` is authenticated, too.
    pub(crate) fn encrypt(&self, context: &[u8], bytes: &mut Vec<u8>) {
        let nonce: [u8; NONCE_LEN] = rand::random();
        self.cipher
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(context), bytes)
            .expect("a file is far below 64 GiB");
        bytes.extend_from_slice(&nonce);
    }

    pub(crate) fn decrypt(&self, context: &[u8], bytes: &[u8]) -> Option<Vec<u8>> {
        let (sealed, nonce) = bytes.split_last_chunk::<NONCE_LEN>()?;
        let (nonce, mut plain) = (Nonce::assume_unique_for_key(*nonce), sealed.to_vec());
        let length = self.cipher.open_in_place(nonce, Aad::from(context), &mut plain).ok()?.len();
        plain.truncate(length);
        Some(plain)
    }
}
