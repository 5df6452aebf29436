//! Checks whether a read would include an unreadable object; then it must fail.
//!
//! Not here: which objects are unreadable (etcd/unreadable.rs), deleting them (crates/apiserver/registry).

use apimachinery::kinds::{Catalog, Resource};

use crate::etcd::{CorruptObject, ReadError};
use crate::{Cacher, crd, item};

impl Cacher {
    pub fn has_unreadable(&self) -> bool {
        !self.storage.unreadable().is_empty()
    }

    /// Fails if an unreadable object is in `namespace` ("": any) and has `name` (`None`: any). Call it after the feed
    /// has reached the revision of the read.
    pub fn check_readable(
        &self,
        stored: &Resource,
        namespace: &str,
        name: Option<&str>,
    ) -> Result<(), ReadError> {
        let is_named = |rest: &str| name.is_none_or(|name| rest.rsplit('/').next() == Some(name));
        self.find_unreadable(stored, namespace, is_named).map_or(Ok(()), |corrupt| Err(corrupt.into()))
    }

    /// Like `check_readable`, but passes if the cache has an earlier version of each such object.
    pub fn check_cached(&self, stored: &Resource, namespace: &str) -> Result<(), ReadError> {
        let is_missing = |name: &str| self.cached(stored, &item(namespace, name)).is_none();
        self.find_unreadable(stored, namespace, is_missing).map_or(Ok(()), |corrupt| Err(corrupt.into()))
    }

    /// Fails if an object is unreadable that decides how the server treats other requests.
    pub fn check_configuration(&self) -> Result<(), ReadError> {
        let all = Catalog::builtin().resources().iter().map(Resource::stored);
        all.filter(|stored| stored.options().configures_admission || crd::is_crd(stored))
            .try_for_each(|stored| self.check_readable(stored, "", None))
    }

    fn find_unreadable(
        &self,
        stored: &Resource,
        namespace: &str,
        counts: impl Fn(&str) -> bool,
    ) -> Option<CorruptObject> {
        let unreadable = self.storage.unreadable();
        if unreadable.is_empty() {
            return None;
        }
        unreadable.find(&self.storage.key(stored, &item(namespace, "")), counts)
    }
}
