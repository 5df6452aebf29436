//! What the subresource `history` needs from a store, beyond etcd's protocol. Not here: the endpoint.

use bytes::Bytes;
use futures_util::future::BoxFuture;

/// The former values of a store's keys; see [`crate::ApiServer::serve_history`].
pub trait KeyHistory: Send + Sync {
    /// At most `limit` changes of each key. The error is a text for the user.
    fn read(&self, keys: Keys, limit: u32) -> BoxFuture<'_, Result<KeyChanges, String>>;

    /// The revision that created the key; `None` if the key does not exist. The default searches the key's changes, and
    /// takes the oldest one if the creation is no longer known.
    #[doc(hidden)]
    fn create_revision(&self, key: String) -> BoxFuture<'_, Result<Option<i64>, String>> {
        Box::pin(async move {
            let changes = self.read(Keys::One(key), u32::MAX).await?.changes;
            let present = changes.iter().take_while(|change| change.value.is_some());
            let creation = present.clone().find(|change| change.is_creation);
            Ok(creation.or(present.last()).map(|change| change.revision))
        })
    }
}

pub enum Keys {
    One(String),
    /// Those under the prefix that do not exist, and were deleted at this revision and time or later.
    Deleted {
        prefix: String,
        since_revision: i64,
        since_ms: i64,
        /// Keys before this one are left out.
        from: String,
    },
}

pub struct KeyChanges {
    /// By key, and newest first.
    pub changes: Vec<KeyChange>,
    /// Sentences about what the store could not see.
    pub limits: Vec<String>,
    /// The first of the deleted keys that had no room.
    pub rest: Option<Bytes>,
}

pub struct KeyChange {
    pub key: Bytes,
    pub revision: i64,
    /// Since 1970; `None` if it is unknown.
    pub time_ms: Option<i64>,
    /// As stored; `None` for a deletion.
    pub value: Option<Bytes>,
    pub is_creation: bool,
}
