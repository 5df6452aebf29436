//! Where and how a cluster is backed up, and the id by which it finds its backup there.

use std::sync::Arc;
use std::time::Duration;

use replica::Handle;

use crate::record::Record;
use crate::{Archive, Files, Key, Target};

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
        let id = Record::read(handle)?.id;
        Some(Archive { target: self.target.clone(), key: self.key.clone(), id })
    }
}
