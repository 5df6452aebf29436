//! `--etcd-servers-overrides`: resources whose objects are in other stores than the main one.
//!
//! Invariants: a key is read and written in its own store only, and its revisions are that store's. Objects that the
//! main store holds from before the override are copied once, into a store that has none of their resource; the
//! originals are neither served nor changed.
//! Not here: following each store (cacher/stores.rs).

use std::sync::Arc;

use apimachinery::kinds::Resource;
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::time::Instant;
use tracing::warn;

use super::{CALL_TIMEOUT, ExtraOp, ReadError, Storage, Swapped, WriteError, put};

/// Enough concurrent copies for them to share fsyncs.
const COPIES_AT_ONCE: usize = 32;

#[derive(Debug, thiserror::Error)]
pub(crate) enum CopyError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Write(#[from] WriteError),
}

impl Storage {
    /// The same settings on another store, which gets the objects of `resources`.
    pub(crate) fn add_store(&mut self, client: wire::Client, resources: &[&Arc<Resource>]) -> Storage {
        let other = Storage {
            client,
            lease: Arc::default(),
            compacted: Arc::default(),
            overrides: Arc::default(),
            ..self.clone()
        };
        let prefixes: Vec<_> =
            resources.iter().map(|resource| (self.resource_prefix(resource), other.clone())).collect();
        Arc::make_mut(&mut self.overrides).extend(prefixes);
        other
    }

    /// The store of a key, or of the keys of a resource.
    pub(super) fn of(&self, key: &str) -> &Storage {
        self.overrides.iter().find(|(prefix, _)| key.starts_with(prefix)).map_or(self, |(_, other)| other)
    }

    /// Like `swap`, in the store of `key`. No transaction spans two stores, so the operations of another store are
    /// written first. They charge quotas, whose controller corrects a charge for an object that was not written.
    pub(super) async fn swap_in_store(
        &self,
        key: &str,
        expected: i64,
        write: wire::etcdserverpb::request_op::Request,
        extra: &[ExtraOp],
        deadline: Instant,
    ) -> Result<Swapped, WriteError> {
        let store = self.of(key);
        let is_together = |operation: &ExtraOp| std::ptr::eq(self.of(operation.key()), store);
        if extra.iter().all(is_together) {
            return store.swap(key, expected, write, extra, deadline).await;
        }
        let (together, apart): (Vec<_>, Vec<_>) = extra.iter().cloned().partition(is_together);
        match Box::pin(self.write_all(&apart, deadline)).await? {
            true => Box::pin(store.swap(key, expected, write, &together, deadline)).await,
            false => Ok(Swapped::Conflict),
        }
    }

    /// Copies the main store's objects of `resource` to its own store, unless that is in use for them already. Several
    /// servers may do this at once, and after a crash it continues.
    pub(crate) async fn copy_to_override(
        &self,
        resource: &Resource,
        ttl_s: Option<i64>,
    ) -> Result<(), CopyError> {
        let (prefix, name) = (self.resource_prefix(resource), resource.group_resource());
        // As stored, because encryption depends on the key alone.
        let rows = self.list_raw(&prefix, 0).await?.rows;
        if rows.is_empty() {
            return Ok(());
        }
        let count = rows.len();
        let rows =
            rows.into_iter().map(|(key, stored)| (String::from_utf8_lossy(&key).into_owned(), stored.value));
        match self.of(&prefix).receive(resource, rows.collect(), ttl_s).await? {
            true => warn!(
                resource = name,
                count,
                "copied objects to the store of --etcd-servers-overrides; the originals stay in --etcd-servers and are not served"
            ),
            false => warn!(
                resource = name,
                count,
                "objects in --etcd-servers are not served, because the store of --etcd-servers-overrides is in use for their resource"
            ),
        }
        Ok(())
    }

    /// The revision at which the objects of `resource` began to be copied to this store, if they were.
    pub(crate) async fn copied_at(&self, resource: &Resource) -> Result<Option<i64>, ReadError> {
        self.modified_at(&self.copy_key("begun", resource)).await
    }

    fn copy_key(&self, mark: &str, resource: &Resource) -> String {
        format!("{}/copies/{mark}/{}", self.prefix, resource.storage_prefix)
    }

    /// Returns `false` if this store has had objects of the resource before.
    async fn receive(
        &self,
        resource: &Resource,
        rows: Vec<(String, Bytes)>,
        ttl_s: Option<i64>,
    ) -> Result<bool, CopyError> {
        let deadline = || Instant::now() + CALL_TIMEOUT;
        // `begun` stays, so that deleted objects do not return. Each copy needs `running`, so that a slow server
        // copies nothing after another one has finished and serves.
        let [begun, running] = ["begun", "running"].map(|mark| self.copy_key(mark, resource));
        let begin = [
            ExtraOp::Empty { prefix: self.resource_prefix(resource) },
            ExtraOp::Create { key: begun, value: Bytes::from_static(b"1") },
            ExtraOp::Create { key: running.clone(), value: Bytes::from_static(b"1") },
        ];
        self.write_all(&begin, deadline()).await?;
        let Some(expected) = self.modified_at(&running).await? else {
            return Ok(false);
        };
        let condition = [ExtraOp::Exists { key: running.clone() }];
        let condition = &condition;
        let copy = |(key, value): (String, Bytes)| async move {
            let lease = self.lease_for(ttl_s).await?;
            self.swap(&key, 0, put(&key, value, lease), condition, deadline()).await.map(drop)
        };
        let copied = stream::iter(rows).map(Ok).try_for_each_concurrent(COPIES_AT_ONCE, copy);
        copied.await?;
        let end = [ExtraOp::Delete { key: running, expected }];
        self.write_all(&end, deadline()).await?;
        Ok(true)
    }
}
