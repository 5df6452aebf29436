//! Encrypts values in the store as configured by `--encryption-provider-config`.
//!
//! Invariants: the first provider of a resource encrypts, all of them can decrypt. A value that none can decrypt is an
//! error that names its key, never a missing object. Formats and texts are upstream's, so each server can read the
//! other's data. Source: apiserver pkg/server/options/encryptionconfig, pkg/storage/value.
//! Not here: when values are read and written (`etcd/encrypted.rs`).

mod ciphers;
mod configuration;
mod kms;

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use apiconfig::reloading_file::ReloadingFile;
use apimachinery::kinds::Catalog;
use bytes::Bytes;
use tokio::time::Instant;

use ciphers::{CipherError, Keys};
pub(crate) use configuration::LoadError;
use kms::{Kms, KmsError};

const ENCRYPTED: &[u8] = b"k8s:enc:";
/// If decryption fails after this time, a KMS plugin hangs.
const HANGS_AFTER: Duration = Duration::from_millis(100);

#[derive(Debug, thiserror::Error)]
#[error("unable to transform key \"{key}\": {source}")]
pub(crate) struct TransformError {
    key: String,
    source: ProviderError,
}

#[derive(Debug, thiserror::Error)]
enum ProviderError {
    #[error(transparent)]
    Cipher(#[from] CipherError),
    #[error(transparent)]
    Kms(#[from] KmsError),
    #[error("the KMS plugin has not answered in time")]
    KmsTimeout,
    #[error("identity transformer tried to read encrypted data")]
    NoProvider,
    #[error("no matching prefix found")]
    NoMatchingPrefix,
    /// One error for each provider whose prefix the value has.
    #[error("{}", apiconfig::aggregate(.0))]
    AllFailed(Vec<ProviderError>),
}

pub(crate) struct Encryption {
    rules: ReloadingFile<Vec<Rule>>,
    /// `/registry/`
    root: String,
    /// A KMS plugin hangs, so `decrypt_within` does not wait for it.
    hangs: AtomicBool,
}

/// The providers of some resources.
struct Rule {
    /// Group and resource; `*` matches any.
    resources: Vec<(String, String)>,
    providers: Vec<Provider>,
}

enum Provider {
    /// Unencrypted.
    Identity,
    Keys(Keys),
    Kms(Box<Kms>),
}

impl Encryption {
    pub(crate) fn open(path: &Path, reload: bool, root: String) -> Result<Encryption, LoadError> {
        let files = if reload { vec![path.to_owned()] } else { Vec::new() };
        let path = path.to_owned();
        let rules = ReloadingFile::new(files, move || configuration::read(&path))?;
        Ok(Encryption { rules, root, hangs: AtomicBool::default() })
    }

    /// Encrypts a value for storage under `key`.
    pub(crate) async fn encrypt(&self, key: &str, value: Bytes) -> Result<Bytes, TransformError> {
        let rules = self.rules.get();
        let Some(provider) = self.rule(&rules, key).and_then(|rule| rule.providers.first()) else {
            return Ok(value);
        };
        let encrypted = match provider {
            Provider::Identity => return Ok(value),
            Provider::Keys(keys) => keys.encrypt(key, &value).map_err(ProviderError::from),
            Provider::Kms(kms) => kms.encrypt(key, &value).await.map_err(ProviderError::from),
        };
        encrypted.map(Bytes::from).map_err(|source| TransformError { key: key.to_owned(), source })
    }

    /// Decrypts a value that `encrypt` has encrypted.
    pub(crate) async fn decrypt(&self, key: &[u8], value: Bytes) -> Result<Bytes, TransformError> {
        let key = String::from_utf8_lossy(key);
        let rules = self.rules.get();
        let providers = self.rule(&rules, &key).map_or(&[][..], |rule| &rule.providers);
        let decrypted = decrypt_with(providers, &key, &value).await;
        let decrypted = decrypted.map_err(|source| TransformError { key: key.into_owned(), source })?;
        Ok(decrypted.unwrap_or(value))
    }

    /// Whether the configuration has more than one way to read the value of `key`.
    pub(crate) fn may_be_stale(&self, key: &str) -> bool {
        let rules = self.rules.get();
        match self.rule(&rules, key).map_or(&[][..], |rule| &rule.providers) {
            [] | [Provider::Identity] => false,
            [Provider::Keys(keys)] => keys.has_several(),
            _ => true,
        }
    }

    /// Whether `encrypt` would use another provider or key than a stored value has.
    pub(crate) async fn is_stale(&self, key: &str, value: &[u8]) -> Result<bool, TransformError> {
        let rules = self.rules.get();
        let is_current = match self.rule(&rules, key).and_then(|rule| rule.providers.first()) {
            None | Some(Provider::Identity) => !value.starts_with(ENCRYPTED),
            Some(Provider::Keys(keys)) => keys.is_current(key, value),
            Some(Provider::Kms(kms)) => (kms.is_current(value).await)
                .map_err(|error| TransformError { key: key.to_owned(), source: error.into() })?,
        };
        Ok(!is_current)
    }

    /// Like `decrypt`, with a limit. After a KMS plugin has exceeded the limit once, values that need it fail at once
    /// until `recovered` is called; all others are still decrypted.
    pub(crate) async fn decrypt_within(
        &self,
        key: &[u8],
        value: Bytes,
        limit: Duration,
    ) -> Result<Bytes, TransformError> {
        let limit = if self.hangs.load(Ordering::Relaxed) { Duration::ZERO } else { limit };
        let begun = Instant::now();
        let decrypted = tokio::time::timeout(limit, self.decrypt(key, value)).await.unwrap_or_else(|_| {
            Err(TransformError {
                key: String::from_utf8_lossy(key).into_owned(),
                source: ProviderError::KmsTimeout,
            })
        });
        if decrypted.is_err() && begun.elapsed() >= HANGS_AFTER {
            self.hangs.store(true, Ordering::Relaxed);
        }
        decrypted
    }

    /// Records that the KMS plugin answers again.
    pub(crate) fn recovered(&self) {
        self.hangs.store(false, Ordering::Relaxed);
    }

    /// The most specific rule for a key.
    fn rule<'a>(&self, rules: &'a [Rule], key: &str) -> Option<&'a Rule> {
        let (group, resource) = stored_resource(key.strip_prefix(self.root.as_str())?)?;
        [(group.as_str(), resource.as_str()), (group.as_str(), "*"), ("*", "*")].into_iter().find_map(
            |wanted| {
                let names = |rule: &&Rule| {
                    rule.resources
                        .iter()
                        .any(|(group, resource)| (group.as_str(), resource.as_str()) == wanted)
                };
                rules.iter().find(names)
            },
        )
    }
}

/// `None`: the value is not encrypted.
async fn decrypt_with(
    providers: &[Provider],
    key: &str,
    value: &Bytes,
) -> Result<Option<Bytes>, ProviderError> {
    let mut failures = Vec::new();
    for provider in providers {
        let decrypted = match provider {
            Provider::Identity if value.starts_with(ENCRYPTED) => continue,
            Provider::Identity => return Ok(None),
            Provider::Keys(keys) => {
                keys.decrypt(key, value).map(|result| result.map_err(ProviderError::from))
            }
            Provider::Kms(kms) => {
                kms.decrypt(key, value).await.map(|result| result.map_err(ProviderError::from))
            }
        };
        match decrypted {
            None => {}
            Some(Ok(decrypted)) => return Ok(Some(Bytes::from(decrypted))),
            Some(Err(why)) => failures.push(why),
        }
    }
    match (failures.as_slice(), providers) {
        ([], []) if value.starts_with(ENCRYPTED) => Err(ProviderError::NoProvider),
        ([], []) => Ok(None),
        ([], _) => Err(ProviderError::NoMatchingPrefix),
        _ => Err(ProviderError::AllFailed(failures)),
    }
}

/// Group and resource of a key without the root. Built-in kinds have their own prefixes.
fn stored_resource(key: &str) -> Option<(String, String)> {
    let mut parts = key.splitn(3, '/');
    let (first, second) = (parts.next()?, parts.next()?);
    let builtin = |prefix: &str| {
        let resource = Catalog::newest().find_storage(prefix)?;
        Some((resource.group.to_string(), resource.plural.to_string()))
    };
    builtin(&format!("{first}/{second}"))
        .or_else(|| builtin(first))
        .or_else(|| first.contains('.').then(|| (first.to_owned(), second.to_owned())))
}

#[cfg(test)]
mod tests;
