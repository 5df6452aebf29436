//! The deletion that removes an unreadable object.
//!
//! Source: apiserver `pkg/registry/generic/registry/corrupt_obj_deleter.go`.
//! Not here: which objects are unreadable (crates/apiserver/storage).

use apimachinery::status::{FieldError, GroupKind, Path, Status};
use apirequest::options::IGNORE_READ_ERROR;
use storage::etcd::{ExtraOp, ReadError};
use storage::group_resource;

use crate::generic::ATTEMPTS_MAX;
use crate::{Registry, Write};

impl Registry {
    /// Deletes an object that is unreadable. Finalizers and admission are skipped, because both need the object.
    pub async fn delete_unreadable(&self, write: &Write<'_>, name: &str) -> Result<(), Status> {
        let (stored, item) = (write.stored(), write.item(name));
        let key = self.storage.key(stored, &item);
        for _ in 0..ATTEMPTS_MAX {
            // Read first, so that a value that is repaired meanwhile is not deleted.
            let revision = self.storage.modified_at(&key).await?;
            let is_unreadable = match self.storage.get(&key).await {
                Ok((found, _)) => {
                    found.is_some_and(|found| self.cacher().adopt_record(stored, &item, &found).is_err())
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
                return self
                    .cacher()
                    .catch_up(stored, self.cacher().store_of(stored).revision().await?, write.deadline)
                    .await;
            }
        }
        Err(Status::modified(group_resource(write.resource), name))
    }
}
