//! Encryption with keys of a KMS plugin, which is called over its Unix socket (KMS v2).
//!
//! Values are encrypted with keys derived from a random seed. The plugin encrypts the seed, which is stored with each
//! value.
//! Invariants: the plugin is called once per `CHECK_INTERVAL` and for unknown seeds, not for each value. If it does not
//! answer, writes fail after `SEED_AGE_MAX`. Source: apiserver pkg/storage/value/encrypt/envelope/kmsv2.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use apirequest::digest_cache::{self, DigestCache};
use prost::Message;
use ring::hkdf::{HKDF_SHA256, KeyType, Prk};
use tonic::transport::{Channel, Endpoint};
use tracing::info;

use super::ciphers::{CipherError, gcm_decrypt, gcm_encrypt, random};

const CHECK_INTERVAL: Duration = Duration::from_secs(60);
const SEED_AGE_MAX: Duration = Duration::from_secs(3 * 60);
const SEEDS_MAX: usize = 10_000;
const SEEDS_TTL: Duration = Duration::from_secs(24 * 3600);
const SEED_BYTES: usize = 32;
const ID_BYTES_MAX: usize = 1024;

#[derive(Debug, thiserror::Error)]
pub(crate) enum KmsError {
    /// The message of the gRPC status.
    #[error("{0}")]
    Call(String),
    #[error("failed to decrypt DEK, error: {0}")]
    DecryptSeed(#[source] Box<KmsError>),
    #[error("failed to encrypt DEK, error: {0}")]
    EncryptSeed(#[source] Box<KmsError>),
    #[error("kmsv2 Provider {provider} is not healthy, error: {source}")]
    Unhealthy { provider: String, source: Box<KmsError> },
    #[error("got unexpected healthz status: {0}")]
    Healthz(String),
    #[error("expected KMSv2 API version v2, got {0}")]
    Version(String),
    #[error("the program encrypts with another key than its status names")]
    KeyIdMismatch,
    #[error(transparent)]
    Envelope(#[from] prost::DecodeError),
    #[error("unknown encryptedDEKSourceType: {0}")]
    SeedType(i32),
    #[error("{field} is empty")]
    Empty { field: &'static str },
    #[error("{field} is {bytes} bytes, which exceeds the max size of {ID_BYTES_MAX}")]
    TooLong { field: &'static str, bytes: usize },
    #[error("failed to derive a key")]
    Derive,
    #[error(transparent)]
    Cipher(#[from] CipherError),
}

/// The stored form of a value.
#[derive(Clone, PartialEq, Message)]
struct Envelope {
    #[prost(bytes = "vec", tag = "1")]
    data: Vec<u8>,
    #[prost(string, tag = "2")]
    key_id: String,
    #[prost(bytes = "vec", tag = "3")]
    seed: Vec<u8>,
    #[prost(map = "string, bytes", tag = "4")]
    annotations: HashMap<String, Vec<u8>>,
    /// 0: the seed is the key. 1: keys are derived from it.
    #[prost(int32, tag = "5")]
    seed_type: i32,
}

#[derive(Clone, PartialEq, Message)]
struct StatusRequest {}

#[derive(Clone, PartialEq, Message)]
struct StatusResponse {
    #[prost(string, tag = "1")]
    version: String,
    #[prost(string, tag = "2")]
    healthz: String,
    #[prost(string, tag = "3")]
    key_id: String,
}

#[derive(Clone, PartialEq, Message)]
struct DecryptRequest {
    #[prost(bytes = "vec", tag = "1")]
    ciphertext: Vec<u8>,
    #[prost(string, tag = "2")]
    uid: String,
    #[prost(string, tag = "3")]
    key_id: String,
    #[prost(map = "string, bytes", tag = "4")]
    annotations: HashMap<String, Vec<u8>>,
}

#[derive(Clone, PartialEq, Message)]
struct DecryptResponse {
    #[prost(bytes = "vec", tag = "1")]
    plaintext: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct EncryptRequest {
    #[prost(bytes = "vec", tag = "1")]
    plaintext: Vec<u8>,
    #[prost(string, tag = "2")]
    uid: String,
}

#[derive(Clone, PartialEq, Message)]
struct EncryptResponse {
    #[prost(bytes = "vec", tag = "1")]
    ciphertext: Vec<u8>,
    #[prost(string, tag = "2")]
    key_id: String,
    #[prost(map = "string, bytes", tag = "3")]
    annotations: HashMap<String, Vec<u8>>,
}

pub(super) struct Kms {
    name: String,
    prefix: String,
    channel: Channel,
    timeout: Duration,
    current: tokio::sync::Mutex<Option<Current>>,
    seeds: DigestCache<Arc<Vec<u8>>>,
}

/// The current seed, and the envelope with its encrypted form.
#[derive(Clone)]
struct Current {
    seed: Arc<Vec<u8>>,
    envelope: Envelope,
    /// Time of the last call, and of the last confirmation that the plugin's key has not changed.
    checked_at: Instant,
    confirmed_at: Instant,
}

impl Kms {
    /// `socket`: `unix:///path`.
    pub(super) fn new(name: &str, socket: &str, timeout: Duration) -> Result<Kms, tonic::transport::Error> {
        let endpoint = Endpoint::from_shared(socket.to_owned())?;
        Ok(Kms {
            name: name.to_owned(),
            prefix: format!("k8s:enc:kms:v2:{name}:"),
            channel: endpoint.connect_lazy(),
            timeout,
            current: tokio::sync::Mutex::default(),
            seeds: DigestCache::new(SEEDS_MAX),
        })
    }

    pub(super) async fn encrypt(&self, key: &str, value: &[u8]) -> Result<Vec<u8>, KmsError> {
        let Current { seed, mut envelope, .. } = self.current().await?;
        let salt: [u8; SEED_BYTES] = random()?;
        envelope.data = [&salt[..], &gcm_encrypt(&derive_key(&seed, &salt)?, key, value)?].concat();
        Ok([self.prefix.as_bytes(), &envelope.encode_to_vec()].concat())
    }

    /// Whether the value is encrypted with the key that the plugin has now.
    pub(super) async fn is_current(&self, value: &[u8]) -> Result<bool, KmsError> {
        let Some(encrypted) = value.strip_prefix(self.prefix.as_bytes()) else { return Ok(false) };
        let (stored, current) = (Envelope::decode(encrypted)?, self.current().await?.envelope);
        Ok(stored.key_id == current.key_id && stored.seed_type == current.seed_type)
    }

    /// `None`: the value belongs to another provider.
    pub(super) async fn decrypt(&self, key: &str, value: &[u8]) -> Option<Result<Vec<u8>, KmsError>> {
        let encrypted = value.strip_prefix(self.prefix.as_bytes())?;
        Some(self.decrypt_envelope(key, encrypted).await)
    }

    async fn decrypt_envelope(&self, key: &str, encrypted: &[u8]) -> Result<Vec<u8>, KmsError> {
        let envelope = Envelope::decode(encrypted)?;
        check(&envelope)?;
        let seed = self.seed(&envelope).await?;
        if envelope.seed_type == 0 {
            return Ok(gcm_decrypt(&seed, key, &envelope.data)?);
        }
        let (salt, data) = envelope.data.split_at_checked(SEED_BYTES).ok_or(CipherError::TooShort)?;
        Ok(gcm_decrypt(&derive_key(&seed, salt)?, key, data)?)
    }

    async fn seed(&self, envelope: &Envelope) -> Result<Arc<Vec<u8>>, KmsError> {
        let id = digest(envelope);
        if let Some(seed) = self.seeds.get(&id) {
            return Ok(seed);
        }
        let request = DecryptRequest {
            ciphertext: envelope.seed.clone(),
            uid: uuid::Uuid::new_v4().to_string(),
            key_id: envelope.key_id.clone(),
            annotations: envelope.annotations.clone(),
        };
        let response: DecryptResponse = self
            .call("/v2.KeyManagementService/Decrypt", request)
            .await
            .map_err(|error| KmsError::DecryptSeed(Box::new(error)))?;
        let seed = Arc::new(response.plaintext);
        self.seeds.put(id, seed.clone(), SEEDS_TTL);
        Ok(seed)
    }

    /// The seed for encryption; creates a new one if the plugin has a new key.
    async fn current(&self) -> Result<Current, KmsError> {
        let mut slot = self.current.lock().await;
        if let Some(current) = slot.as_ref().filter(|current| current.checked_at.elapsed() < CHECK_INTERVAL) {
            return Ok(current.clone());
        }
        let why = match self.renew(slot.as_ref()).await {
            Ok(current) => return Ok(slot.insert(current).clone()),
            Err(why) => why,
        };
        let Some(old) = slot.as_mut().filter(|old| old.confirmed_at.elapsed() < SEED_AGE_MAX) else {
            return Err(KmsError::Unhealthy { provider: self.name.clone(), source: Box::new(why) });
        };
        // While the plugin does not answer, it is not called for each value.
        old.checked_at = Instant::now().checked_sub(CHECK_INTERVAL * 5 / 6).unwrap_or(old.checked_at);
        Ok(old.clone())
    }

    async fn renew(&self, old: Option<&Current>) -> Result<Current, KmsError> {
        let status: StatusResponse = self.call("/v2.KeyManagementService/Status", StatusRequest {}).await?;
        if status.healthz != "ok" {
            return Err(KmsError::Healthz(status.healthz));
        }
        if !matches!(status.version.as_str(), "v2" | "v2beta1") {
            return Err(KmsError::Version(status.version));
        }
        let now = Instant::now();
        if let Some(old) = old.filter(|old| old.envelope.key_id == status.key_id) {
            return Ok(Current { checked_at: now, confirmed_at: now, ..old.clone() });
        }
        let seed: [u8; SEED_BYTES] = random()?;
        let request = EncryptRequest { plaintext: seed.to_vec(), uid: uuid::Uuid::new_v4().to_string() };
        let encrypted: EncryptResponse = self
            .call("/v2.KeyManagementService/Encrypt", request)
            .await
            .map_err(|error| KmsError::EncryptSeed(Box::new(error)))?;
        if encrypted.key_id != status.key_id {
            return Err(KmsError::KeyIdMismatch);
        }
        let envelope = Envelope {
            data: vec![0],
            key_id: encrypted.key_id,
            seed: encrypted.ciphertext,
            annotations: encrypted.annotations,
            seed_type: 1,
        };
        check(&envelope)?;
        info!(provider = self.name, "generated a new DEK seed");
        let seed = Arc::new(seed.to_vec());
        self.seeds.put(digest(&envelope), seed.clone(), SEEDS_TTL);
        Ok(Current { seed, envelope, checked_at: now, confirmed_at: now })
    }

    async fn call<Q, A>(&self, method: &'static str, request: Q) -> Result<A, KmsError>
    where
        Q: Message + Default + 'static,
        A: Message + Default + 'static,
    {
        outbound::call_unary(&self.channel, method, request, self.timeout).await.map_err(KmsError::Call)
    }
}

/// Source: `ValidateEncryptedObject`.
fn check(envelope: &Envelope) -> Result<(), KmsError> {
    let size = |field: &'static str, bytes: usize| match bytes {
        0 => Err(KmsError::Empty { field }),
        bytes if bytes > ID_BYTES_MAX => Err(KmsError::TooLong { field, bytes }),
        _ => Ok(()),
    };
    if !matches!(envelope.seed_type, 0 | 1) {
        return Err(KmsError::SeedType(envelope.seed_type));
    }
    if envelope.data.is_empty() {
        return Err(KmsError::Empty { field: "encrypted data" });
    }
    size("encrypted DEK source", envelope.seed.len())?;
    size("keyID", envelope.key_id.len())
}

/// A hash of all data that the plugin needs to decrypt a seed.
fn digest(envelope: &Envelope) -> digest_cache::Key {
    let named =
        Envelope { data: Vec::new(), annotations: HashMap::new(), ..envelope.clone() }.encode_to_vec();
    let mut annotations: Vec<_> = envelope.annotations.iter().collect();
    annotations.sort();
    digest_cache::key(&[&format!("{named:?}"), &format!("{annotations:?}")])
}

/// HKDF without the extract step, because the seed is random.
fn derive_key(seed: &[u8], salt: &[u8]) -> Result<[u8; SEED_BYTES], KmsError> {
    struct Length;
    impl KeyType for Length {
        fn len(&self) -> usize {
            SEED_BYTES
        }
    }
    let mut key = [0; SEED_BYTES];
    let filled =
        Prk::new_less_safe(HKDF_SHA256, seed).expand(&[salt], Length).and_then(|okm| okm.fill(&mut key));
    filled.map_err(|_| KmsError::Derive)?;
    Ok(key)
}

#[cfg(test)]
mod tests;
