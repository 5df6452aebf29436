//! Encrypts values before they are written to the store, and decrypts them after they are read.
//!
//! Invariants: requests wait for a KMS plugin until its configured timeout. The feed, on which all watches and
//! consistent reads depend, waits at most `FEED_WAIT_MAX`, and does not wait again until the plugin has recovered. If
//! the feed could not decrypt a value, it is unreadable (unreadable.rs), and the server tries again.
//! Not here: the ciphers (encryption.rs).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use apiconfig::Config;
use bytes::Bytes;
use wire::etcdserverpb as pb;

use super::{CorruptObject, Page, ReadError, Storage, Stored, WriteError};
use crate::encryption::{Encryption, LoadError, TransformError};

/// Limit for the feed. A healthy KMS plugin answers within milliseconds, and is asked only for unknown keys.
const FEED_WAIT_MAX: Duration = Duration::from_millis(200);
/// Limit when the whole state is read.
const READ_WAIT_MAX: Duration = Duration::from_secs(10);
/// Interval and number of attempts to decrypt values that failed before.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
const RETRIED_MAX: usize = 16;

/// Values that could not be decrypted, by key and revision.
pub(crate) type Undecrypted = BTreeMap<(Bytes, i64), CorruptObject>;

impl Storage {
    pub(crate) fn with_encryption(mut self, config: &Config) -> Result<Storage, LoadError> {
        let Some(path) = &config.encryption_file else { return Ok(self) };
        let encryption = Encryption::open(path, config.encryption_reload, self.root())?;
        self.encryption = Some(Arc::new(encryption));
        Ok(self)
    }

    pub(super) async fn to_stored(&self, key: &str, value: Bytes) -> Result<Bytes, WriteError> {
        let value = self.in_storage_format(value);
        match &self.encryption {
            None => Ok(value),
            Some(encryption) => Box::pin(encryption.encrypt(key, value))
                .await
                .map_err(|error| WriteError::Refused(error.to_string())),
        }
    }

    pub(crate) async fn decrypt(&self, key: &[u8], value: Bytes) -> Result<Bytes, CorruptObject> {
        match &self.encryption {
            None => Ok(value),
            Some(encryption) => Box::pin(encryption.decrypt(key, value)).await.map_err(undecryptable),
        }
    }

    /// Whether a write would encrypt the value of `key` with another provider or key than it has now.
    pub async fn is_stale(&self, key: &str) -> Result<bool, ReadError> {
        let encryption = self.encryption.as_ref().filter(|encryption| encryption.may_be_stale(key));
        let Some(encryption) = encryption else { return Ok(false) };
        let request = pb::RangeRequest { key: Bytes::from(key.to_owned()), limit: 1, ..Default::default() };
        let Some((_, stored)) = self.of(key).range(request).await?.rows.pop() else { return Ok(false) };
        Ok(encryption.is_stale(key, &stored.value).await.map_err(undecryptable)?)
    }

    /// Decrypts a page, if all its values can be decrypted.
    pub(super) async fn decrypt_page(&self, page: Page) -> Result<Page, ReadError> {
        if self.encryption.is_none() {
            return Ok(page);
        }
        let mut rows = Vec::with_capacity(page.rows.len());
        for (key, Stored { value, revision }) in page.rows {
            let value = self.decrypt(&key, value).await?;
            rows.push((key, Stored { value, revision }));
        }
        Ok(Page { rows, ..page })
    }

    /// Decrypts the values of events in place.
    pub(crate) async fn decrypt_events(&self, response: &mut pb::WatchResponse) -> Undecrypted {
        let puts = response
            .events
            .iter_mut()
            .filter(|event| event.r#type != wire::mvccpb::event::EventType::Delete as i32);
        let values =
            puts.filter_map(|event| event.kv.as_mut()).map(|kv| (&kv.key, kv.mod_revision, &mut kv.value));
        match &self.encryption {
            Some(encryption) => decrypt_all(encryption, values.collect(), FEED_WAIT_MAX).await,
            None => Undecrypted::new(),
        }
    }

    /// A page of all rows, decrypted as far as possible. With `revision` 0, reads the latest state.
    pub(crate) async fn page_of_all(
        &self,
        start: Option<Bytes>,
        revision: i64,
    ) -> Result<(Page, Undecrypted), ReadError> {
        let mut page = self.page_raw(&self.root(), start, revision).await?;
        let Some(encryption) = &self.encryption else { return Ok((page, Undecrypted::new())) };
        let values = page.rows.iter_mut().map(|(key, stored)| (&*key, stored.revision, &mut stored.value));
        let undecrypted = decrypt_all(encryption, values.collect(), READ_WAIT_MAX).await;
        Ok((page, undecrypted))
    }

    /// Resolves when a value that the feed could not decrypt becomes readable, for example because a KMS plugin answers
    /// again.
    pub(crate) async fn readable_again(&self) {
        let Some(encryption) = &self.encryption else { return std::future::pending().await };
        let mut last = String::new();
        loop {
            tokio::time::sleep(RETRY_INTERVAL).await;
            let keys = self.unreadable.encrypted_after(&last, RETRIED_MAX);
            last = keys.last().cloned().unwrap_or_default();
            for key in keys {
                let is_read = matches!(self.get(&key).await, Ok((Some(_), _)));
                if is_read && matches!(self.unreadable.get(&key), Some(CorruptObject::Decryption(_))) {
                    encryption.recovered();
                    return;
                }
            }
        }
    }
}

/// `values` are keys with the revision and the value of a write.
async fn decrypt_all(
    encryption: &Encryption,
    values: Vec<(&Bytes, i64, &mut Bytes)>,
    limit: Duration,
) -> Undecrypted {
    let mut undecrypted = Undecrypted::new();
    for (key, revision, value) in values {
        match encryption.decrypt_within(key, std::mem::take(value), limit).await {
            Ok(decrypted) => *value = decrypted,
            Err(error) => drop(undecrypted.insert((key.clone(), revision), undecryptable(error))),
        }
    }
    undecrypted
}

fn undecryptable(error: TransformError) -> CorruptObject {
    CorruptObject::Decryption(error.to_string())
}
