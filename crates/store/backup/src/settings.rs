//! Where and how a cluster is backed up, and the id by which it finds its backup there.

use std::sync::Arc;
use std::time::Duration;

use replica::Handle;

use crate::{Archive, Files, Key, Target};

/// The id of the backup is stored as the name of this member, which does not exist. So all members have it, it takes
/// no revision, no client can delete it, and a restore drops it.
pub(crate) const ID_HOLDER: u64 = u64::MAX;

#[derive(Clone)]
pub struct Settings {
    pub target: Target,
    pub key: Option<Key>,
    /// Every moment of this time can be restored.
    pub retention: Duration,
    /// Called every second; blocks.
    pub files: Arc<dyn Fn() -> Result<Files, String> + Send + Sync>,
}

impl Settings {
    pub fn new(target: Target, key: Option<Key>, retention: Duration) -> Settings {
        Settings { target, key, retention, files: Arc::new(|| Ok(Files::new())) }
    }

    /// None until the cluster has chosen an id.
    pub(crate) fn archive(&self, handle: &Handle) -> Option<Archive> {
        let id = handle.read(|store, _| Some(store.member_attributes(ID_HOLDER)?.name.clone()))?;
        Some(Archive { target: self.target.clone(), key: self.key.clone(), id })
    }
}
