//! The last known quotas of each namespace, with a lock for writing them.
//!
//! The cache learns of a write only through the store's event, so a second write based on the cached quota would fail.
//! Therefore writes that count towards the quotas of a namespace run one after the other, each based on the result of
//! the previous one. If another server has written in between, the next attempt reads the quotas from the store.

use std::collections::HashMap;
use std::sync::Arc;

use apimachinery::Value;
use apimachinery::amounts::Amounts;
use apimachinery::meta;
use apimachinery::patch::apply;
use apimachinery::status::Status;
use apimachinery::views::ViewMut;
use apimachinery::views::corev1::ResourceQuotaMut;
use parking_lot::Mutex;
use storage::etcd::{self, ExtraOp};
use storage::object::Object;
use storage::ownership::{self, SERVER_MANAGER};
use storage::resources::RESOURCE_QUOTAS;
use storage::{Cacher, item};
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};
use tokio::time::Instant;

/// Limit of remembered namespaces; above it, idle ones are removed.
const NAMESPACES_MAX: usize = 1_024;

#[derive(Default)]
pub(super) struct QuotaAccessor(Mutex<HashMap<String, Arc<AsyncMutex<RecentWrites>>>>);

/// A namespace's quotas that are newer than the cache.
#[derive(Default)]
struct RecentWrites {
    written: Vec<Arc<Object>>,
    /// Another server has written since.
    outdated: bool,
}

/// The quotas of a namespace, locked for one writer.
pub(super) struct LockedQuotas {
    recent: OwnedMutexGuard<RecentWrites>,
    quotas: Vec<Arc<Object>>,
}

/// The quota update of a write, for its transaction. Dropping it has no effect on the quotas.
#[derive(Default)]
pub struct Charge(Option<QuotaUpdate>);

struct QuotaUpdate {
    recent: OwnedMutexGuard<RecentWrites>,
    rows: Vec<Row>,
}

struct Row {
    key: String,
    expected: i64,
    new: Value,
}

impl QuotaAccessor {
    pub(super) async fn lock(
        &self,
        cacher: &Cacher,
        namespace: &str,
        deadline: Instant,
    ) -> Result<LockedQuotas, Status> {
        let lock = {
            let mut all = self.0.lock();
            if all.len() >= NAMESPACES_MAX {
                all.retain(|_, lock| Arc::strong_count(lock) > 1);
            }
            all.entry(namespace.to_owned()).or_default().clone()
        };
        let mut recent = tokio::time::timeout_at(deadline, lock.lock_owned())
            .await
            .map_err(|_| Status::internal("resource quota evaluation timed out"))?;
        let resource = RESOURCE_QUOTAS.v1();
        let snapshot = match recent.outdated {
            true => cacher.consistent(resource, deadline).await?,
            false => cacher.cache().snapshot(&*cacher.kind(resource)?),
        };
        recent.outdated = false;
        let newest = |cached: &Arc<Object>| {
            let name = meta::of(cached.value()).name();
            let mut written = recent.written.iter();
            let written = written.find(|written| meta::of(written.value()).name() == name);
            written.filter(|written| written.revision() > cached.revision()).unwrap_or(cached).clone()
        };
        let quotas = snapshot.scan(namespace, None).map(|(_, cached)| newest(&cached)).collect();
        Ok(LockedQuotas { recent, quotas })
    }
}

impl LockedQuotas {
    pub(super) fn quotas(&self) -> &[Arc<Object>] {
        &self.quotas
    }

    /// `changed` are some of these quotas with their usage after the write.
    pub(super) fn charge(self, cacher: &Cacher, changed: Vec<(Arc<Object>, Amounts)>) -> Charge {
        let resource = RESOURCE_QUOTAS.v1();
        let rows = changed.into_iter().map(|(quota, used)| {
            let old = quota.value();
            let mut new = Value::clone(old);
            ResourceQuotaMut::of(&mut new).status().used().set_json(used.to_value());
            let (namespace, name) = (meta::of(old).namespace(), meta::of(old).name());
            apply::record_update(
                ownership::of_write(resource, "v1", "status", SERVER_MANAGER),
                old,
                &mut new,
            );
            let key = cacher.key(resource, &item(namespace, name));
            Row { key, expected: quota.revision(), new }
        });
        let rows = rows.collect();
        Charge(Some(QuotaUpdate { recent: self.recent, rows }))
    }
}

impl Charge {
    /// The operations for the transaction.
    pub fn operations(&self) -> Vec<ExtraOp> {
        let rows = self.0.iter().flat_map(|update| &update.rows);
        let replace = |row: &Row| ExtraOp::Replace {
            key: row.key.clone(),
            expected: row.expected,
            value: etcd::encode(&row.new),
        };
        rows.map(replace).collect()
    }

    /// Call this after the transaction was written at `revision`.
    pub fn committed(self, revision: i64) {
        let Some(mut update) = self.0 else { return };
        for row in update.rows {
            let name = meta::of(&row.new).name().to_owned();
            update.recent.written.retain(|written| meta::of(written.value()).name() != name);
            update.recent.written.push(Arc::new(Object::new(row.new, revision, 0)));
        }
    }

    /// Call this if the transaction failed, perhaps because another server has changed a quota.
    pub fn failed(self) {
        if let Some(mut update) = self.0 {
            update.recent.outdated = true;
        }
    }
}
