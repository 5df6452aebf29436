//! Requests that meet an unreadable object: reads fail, and one kind of deletion removes it.
//!
//! Source of the deletion: apiserver `pkg/registry/generic/registry/corrupt_obj_deleter.go`.
//! Not here: which objects are unreadable (storage/unreadable.rs).

use apimachinery::kinds::{Catalog, Resource};
use apimachinery::status::{FieldError, GroupKind, Path, Status};

use super::{ATTEMPTS_MAX, Registry, Write, group_resource, item};
use crate::options::IGNORE_READ_ERROR;
use crate::storage::{Damage, ExtraOp, ReadError};
use crate::{definitions, strategy};

impl Registry {
    /// Fails if an unreadable object is in `namespace` ("": any) and has `name` (`None`: any). Call it after the feed
    /// has reached the revision of the read.
    pub(crate) fn check_readable(
        &self,
        stored: &Resource,
        namespace: &str,
        name: Option<&str>,
    ) -> Result<(), ReadError> {
        let is_named = |rest: &str| name.is_none_or(|name| rest.rsplit('/').next() == Some(name));
        self.find_unreadable(stored, namespace, is_named).map_or(Ok(()), |damage| Err(damage.into()))
    }

    /// Like `check_readable`, but passes if the cache has an earlier version of each such object.
    pub(crate) fn check_cached(&self, stored: &Resource, namespace: &str) -> Result<(), ReadError> {
        let is_missing = |name: &str| self.cached(stored, &item(namespace, name)).is_none();
        self.find_unreadable(stored, namespace, is_missing).map_or(Ok(()), |damage| Err(damage.into()))
    }

    /// Fails if an object is unreadable that decides how the server treats other requests.
    pub(crate) fn check_configuration(&self) -> Result<(), ReadError> {
        let all = Catalog::builtin().resources().iter().map(Resource::stored);
        all.filter(|stored| strategy::bounds_others(stored) || definitions::is_definitions(stored))
            .try_for_each(|stored| self.check_readable(stored, "", None))
    }

    fn find_unreadable(
        &self,
        stored: &Resource,
        namespace: &str,
        counts: impl Fn(&str) -> bool,
    ) -> Option<Damage> {
        let unreadable = self.storage.unreadable();
        if unreadable.is_empty() {
            return None;
        }
        unreadable.find(&self.storage.key(stored, &item(namespace, "")), counts)
    }

    /// Deletes an object that is unreadable. Finalizers and admission are skipped, because both need the object.
    pub(crate) async fn delete_unreadable(&self, write: &Write<'_>, name: &str) -> Result<(), Status> {
        let (stored, item) = (write.stored(), write.item(name));
        let key = self.storage.key(stored, &item);
        for _ in 0..ATTEMPTS_MAX {
            // Read first, so that a value that is repaired meanwhile is not deleted.
            let revision = self.storage.modified_at(&key).await?;
            let is_unreadable = match self.storage.get(&key).await {
                Ok((found, _)) => {
                    found.is_some_and(|found| self.adopt_record(stored, &item, &found).is_err())
                }
                Err(ReadError::Unreadable(_)) => true,
                Err(error) => return Err(error.into()),
            };
            let Some(expected) = revision.filter(|_| is_unreadable) else {
                let why =
                    "is exclusively used to delete corrupt object(s), try again by removing this option";
                let error = FieldError::invalid(&Path::new(IGNORE_READ_ERROR), true, why);
                return Err(Status::invalid(GroupKind::new(&stored.group, &stored.plural), name, &[error]));
            };
            let delete = [ExtraOp::Delete { key: key.clone(), expected }];
            if self.storage.write_all(&delete, write.deadline).await? {
                // The client's next request must not fail for this object.
                return self.catch_up(stored, self.store_of(stored).revision().await?, write.deadline).await;
            }
        }
        Err(Status::modified(group_resource(write.resource), name))
    }
}
