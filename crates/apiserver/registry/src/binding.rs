//! Binds a pod to a node.
//!
//! The pod is changed as text, because a tree of it would cost more than the rest of the request. As in upstream's
//! server, the pod's node and its condition get no owner in the managed fields.

mod text;

use apimachinery::Value;
use apimachinery::status::Status;
use apirequest::now_s;
use storage::etcd::Swapped;
use storage::group_resource;

use crate::generic::{ATTEMPTS_MAX, check_size};
use crate::{Registry, Write};

impl Registry {
    pub(crate) async fn bind_pod(
        &self,
        write: &Write<'_>,
        name: &str,
        binding: &Value,
    ) -> Result<bool, Status> {
        let (stored, item) = (write.stored(), write.item(name));
        let key = self.storage.key(stored, &item);
        // In a dry run, upstream's errors show the key without the store's prefix.
        let shown_key =
            if write.options.dry_run { &format!("/{}/{item}", stored.storage_prefix) } else { &key };
        // A dry run writes nothing, so no transaction would detect that the cache is outdated.
        let mut current = if write.options.dry_run { None } else { self.cacher().cached(stored, &item) };
        let mut fresh = false;
        for _ in 0..ATTEMPTS_MAX {
            let Some(old) = current.take() else {
                if fresh {
                    return Ok(false);
                }
                current = self.cacher().fetch(stored, &item).await?.0;
                fresh = true;
                continue;
            };
            let bound = match text::bind(
                self.config().feature_gates.gates(),
                old.record(),
                shown_key,
                name,
                binding,
                now_s(),
            ) {
                // The cache may be outdated.
                Err(_) if !fresh => continue,
                bound => bound?,
            };
            check_size(stored, &bound)?;
            if write.options.dry_run {
                return Ok(true);
            }
            let announced = self.cacher().kind(stored)?.announce(&item, None, &bound);
            let text = bound.text().clone();
            match self.storage.update(&key, old.revision(), text, None, &[], write.deadline).await? {
                Swapped::At(revision) => {
                    announced.written(revision);
                    self.wait_for_readers(write, revision).await;
                    return Ok(true);
                }
                Swapped::Conflict => current = Some(old),
                Swapped::Changed(found) => {
                    current = found.map(|found| self.cacher().adopt(stored, &item, found)).transpose()?;
                }
            }
            fresh = true;
        }
        Err(Status::modified(group_resource(write.resource), name))
    }
}
