//! What the subresource `history` needs from a store, beyond etcd's protocol. Not here: the endpoint.

use std::sync::Arc;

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

    #[doc(hidden)]
    fn read_window(&self, _window: KeyWindow) -> BoxFuture<'_, Result<WindowChanges, String>> {
        Box::pin(async { Err("this store cannot tell what has changed since a moment".to_owned()) })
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

/// Asks for the keys that have changed after a moment.
#[doc(hidden)]
pub struct KeyWindow {
    pub prefix: String,
    /// Keys before this one are left out.
    pub from: String,
    pub is_wanted: Arc<dyn Fn(&[u8]) -> bool + Send + Sync>,
    pub since_revision: i64,
    /// Takes the place of the revision, unless it is 0.
    pub since_ms: i64,
    /// An earlier moment is raised to this.
    pub revision_min: i64,
    pub until_revision: i64,
    pub only_deleted: bool,
    pub limit: usize,
}

#[doc(hidden)]
pub struct WindowChanges {
    pub since_revision: i64,
    pub keys: Vec<ChangedKey>,
    pub limits: Vec<String>,
    pub rest: Option<Bytes>,
}

#[doc(hidden)]
pub struct ChangedKey {
    /// Newest first. If the key existed at the moment, the last one wrote the value that it had then.
    pub changes: Vec<KeyChange>,
    /// `None` if the history does not show it.
    pub has_existed: Option<bool>,
}
