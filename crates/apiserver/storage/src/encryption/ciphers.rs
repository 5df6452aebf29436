//! Encryption with keys from the configuration file: AES-CBC, AES-GCM and XSalsa20-Poly1305.
//!
//! A stored value is `k8s:enc:CIPHER:v1:KEY NAME:` and the encrypted text. Invariant: secrets do not leave this module.

use aes::cipher::block_padding::Pkcs7;
use aes::cipher::{BlockDecryptMut, BlockEncryptMut, KeyIvInit};
use crypto_secretbox::aead::Aead;
use crypto_secretbox::{KeyInit, XSalsa20Poly1305};
use ring::aead::{AES_128_GCM, AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::rand::{SecureRandom, SystemRandom};

const AES_BLOCK_BYTES: usize = 16;
const SECRETBOX_NONCE_BYTES: usize = 24;

#[derive(Debug, thiserror::Error)]
pub(crate) enum CipherError {
    #[error("the stored data was shorter than the required size")]
    TooShort,
    #[error("the stored data is not a multiple of the block size")]
    PartialBlock,
    #[error("invalid padding on input")]
    Padding,
    #[error("cipher: message authentication failed")]
    Authentication,
    #[error("no matching key was found for the provided {transformer} transformer")]
    NoMatchingKey { transformer: &'static str },
    #[error("the provider has no key")]
    NoKey,
    #[error("the key has a size that cannot be used")]
    KeySize,
    #[error("the value is too large")]
    TooLarge,
    #[error("unable to read sufficient random bytes")]
    Random,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cipher {
    AesCbc,
    AesGcm,
    Secretbox,
}

/// The keys of one provider; the first one encrypts.
pub(super) struct Keys {
    pub(super) cipher: Cipher,
    pub(super) keys: Vec<Key>,
}

pub(super) struct Key {
    pub(super) name: String,
    pub(super) secret: Vec<u8>,
}

impl Cipher {
    fn prefix(self) -> &'static str {
        match self {
            Cipher::AesCbc => "k8s:enc:aescbc:v1:",
            Cipher::AesGcm => "k8s:enc:aesgcm:v1:",
            Cipher::Secretbox => "k8s:enc:secretbox:v1:",
        }
    }

    fn encrypt(self, secret: &[u8], key: &str, value: &[u8]) -> Result<Vec<u8>, CipherError> {
        match self {
            Cipher::AesCbc => cbc_encrypt(secret, value),
            Cipher::AesGcm => gcm_encrypt(secret, key, value),
            Cipher::Secretbox => {
                let nonce: [u8; SECRETBOX_NONCE_BYTES] = random()?;
                let cipher = XSalsa20Poly1305::new_from_slice(secret).map_err(|_| CipherError::KeySize)?;
                let encrypted = cipher.encrypt(&nonce.into(), value).map_err(|_| CipherError::TooLarge)?;
                Ok([&nonce[..], &encrypted].concat())
            }
        }
    }

    fn decrypt(self, secret: &[u8], key: &str, encrypted: &[u8]) -> Result<Vec<u8>, CipherError> {
        match self {
            Cipher::AesCbc => cbc_decrypt(secret, encrypted),
            Cipher::AesGcm => gcm_decrypt(secret, key, encrypted),
            Cipher::Secretbox => {
                let (nonce, encrypted) =
                    encrypted.split_at_checked(SECRETBOX_NONCE_BYTES).ok_or(CipherError::TooShort)?;
                let cipher = XSalsa20Poly1305::new_from_slice(secret).map_err(|_| CipherError::KeySize)?;
                cipher.decrypt(nonce.into(), encrypted).map_err(|_| CipherError::Authentication)
            }
        }
    }
}

impl Keys {
    pub(super) fn encrypt(&self, key: &str, value: &[u8]) -> Result<Vec<u8>, CipherError> {
        let first = self.keys.first().ok_or(CipherError::NoKey)?;
        let encrypted = self.cipher.encrypt(&first.secret, key, value)?;
        Ok([self.cipher.prefix().as_bytes(), first.name.as_bytes(), b":", &encrypted].concat())
    }

    pub(super) fn has_several(&self) -> bool {
        self.keys.len() > 1
    }

    /// Whether the first key has encrypted the value. Its name does not prove that: other keys may have the same.
    pub(super) fn is_current(&self, key: &str, value: &[u8]) -> bool {
        self.keys.first().is_some_and(|first| {
            let encrypted = value.strip_prefix(format!("{}{}:", self.cipher.prefix(), first.name).as_bytes());
            encrypted.is_some_and(|encrypted| self.cipher.decrypt(&first.secret, key, encrypted).is_ok())
        })
    }

    /// `None`: the value was encrypted with another cipher.
    pub(super) fn decrypt(&self, key: &str, value: &[u8]) -> Option<Result<Vec<u8>, CipherError>> {
        let rest = value.strip_prefix(self.cipher.prefix().as_bytes())?;
        let mut why = None;
        for known in &self.keys {
            let Some(encrypted) =
                rest.strip_prefix(known.name.as_bytes()).and_then(|rest| rest.strip_prefix(b":"))
            else {
                continue;
            };
            match self.cipher.decrypt(&known.secret, key, encrypted) {
                Ok(decrypted) => return Some(Ok(decrypted)),
                Err(error) => why = Some(error),
            }
        }
        let transformer = if self.cipher == Cipher::Secretbox { "Secretbox" } else { "AES" };
        Some(Err(why.unwrap_or(CipherError::NoMatchingKey { transformer })))
    }
}

pub(super) fn random<const N: usize>() -> Result<[u8; N], CipherError> {
    let mut bytes = [0; N];
    let filled = SystemRandom::new().fill(&mut bytes);
    filled.map_err(|_| CipherError::Random)?;
    Ok(bytes)
}

/// Authenticates `key` as well, so that a value cannot be moved to another key.
pub(super) fn gcm_encrypt(secret: &[u8], key: &str, value: &[u8]) -> Result<Vec<u8>, CipherError> {
    let nonce: [u8; NONCE_LEN] = random()?;
    let mut encrypted = value.to_vec();
    gcm(secret)?
        .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(key), &mut encrypted)
        .map_err(|_| CipherError::TooLarge)?;
    Ok([&nonce[..], &encrypted].concat())
}

pub(super) fn gcm_decrypt(secret: &[u8], key: &str, encrypted: &[u8]) -> Result<Vec<u8>, CipherError> {
    let (nonce, encrypted) = encrypted.split_at_checked(NONCE_LEN).ok_or(CipherError::TooShort)?;
    let nonce = Nonce::try_assume_unique_for_key(nonce).map_err(|_| CipherError::TooShort)?;
    let mut decrypted = encrypted.to_vec();
    let length = gcm(secret)?
        .open_in_place(nonce, Aad::from(key), &mut decrypted)
        .map_err(|_| CipherError::Authentication)?
        .len();
    decrypted.truncate(length);
    Ok(decrypted)
}

fn gcm(secret: &[u8]) -> Result<LessSafeKey, CipherError> {
    let algorithm = if secret.len() == 16 { &AES_128_GCM } else { &AES_256_GCM };
    let key = UnboundKey::new(algorithm, secret).map_err(|_| CipherError::KeySize)?;
    Ok(LessSafeKey::new(key))
}

fn cbc_encrypt(secret: &[u8], value: &[u8]) -> Result<Vec<u8>, CipherError> {
    let iv: [u8; AES_BLOCK_BYTES] = random()?;
    macro_rules! encrypted {
        ($size:ty) => {
            cbc::Encryptor::<$size>::new_from_slices(secret, &iv)
                .map_err(|_| CipherError::KeySize)?
                .encrypt_padded_vec_mut::<Pkcs7>(value)
        };
    }
    let encrypted = match secret.len() {
        16 => encrypted!(aes::Aes128),
        24 => encrypted!(aes::Aes192),
        _ => encrypted!(aes::Aes256),
    };
    Ok([&iv[..], &encrypted].concat())
}

fn cbc_decrypt(secret: &[u8], encrypted: &[u8]) -> Result<Vec<u8>, CipherError> {
    let (iv, encrypted) = encrypted.split_at_checked(AES_BLOCK_BYTES).ok_or(CipherError::TooShort)?;
    if encrypted.len() % AES_BLOCK_BYTES != 0 {
        return Err(CipherError::PartialBlock);
    }
    macro_rules! decrypted {
        ($size:ty) => {
            cbc::Decryptor::<$size>::new_from_slices(secret, iv)
                .map_err(|_| CipherError::KeySize)?
                .decrypt_padded_vec_mut::<Pkcs7>(encrypted)
        };
    }
    let decrypted = match secret.len() {
        16 => decrypted!(aes::Aes128),
        24 => decrypted!(aes::Aes192),
        _ => decrypted!(aes::Aes256),
    };
    decrypted.map_err(|_| CipherError::Padding)
}
