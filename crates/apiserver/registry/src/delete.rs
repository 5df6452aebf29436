//! Deletes objects: checks preconditions, and respects grace periods and finalizers.
//!
//! Rules are upstream's (apiserver `pkg/registry/rest/delete.go`, `pkg/registry/generic/registry/store.go`).

use std::sync::Arc;

use admission::Operation;
use apimachinery::Value;
use apimachinery::kinds::Resource;
use apimachinery::meta;
use apimachinery::status::{GroupResource, Status};
use apimachinery::{rest, time};
use apirequest::options::{DeleteOptions, Propagation};
use apirequest::{User, now_s};
use futures_util::future::BoxFuture;
use serde_json::json;
use storage::etcd::{ExtraOp, Swapped};
use storage::group_resource;
use storage::object::Object;
use storage::record::Encoded;

use crate::strategy::{Extension, addresses};
use crate::{Registry, Write};

const ATTEMPTS_MAX: usize = 64;
const ORPHAN: &str = "orphan";
const FOREGROUND: &str = "foregroundDeletion";

/// Result of a delete, with the last state of the object in the client's version.
pub enum Deleted {
    Gone(Arc<Object>),
    /// Finalizers or a grace period delay the deletion.
    Pending(Arc<Object>),
}

enum Next {
    /// Remove the object; contains its last state.
    Remove(Value),
    /// It is already being deleted, and this request changes nothing.
    Leave,
    Put(Value),
}

impl Registry {
    pub(crate) async fn delete_object(
        &self,
        write: &Write<'_>,
        name: &str,
        options: &DeleteOptions,
    ) -> Result<Deleted, Status> {
        let stored = write.stored();
        let item = write.item(name);
        // A dry run writes nothing, so no transaction would detect that the cache is outdated.
        let mut current = if write.options.dry_run { None } else { self.cacher().cached_last(stored, &item) };
        let mut fresh = false;
        for _ in 0..ATTEMPTS_MAX {
            let Some(old) = current.take() else {
                if fresh {
                    return Err(Status::not_found(group_resource(write.resource), name));
                }
                current = self.cacher().fetch(stored, &item).await?.0;
                fresh = true;
                continue;
            };
            // If the last state cannot be converted for the response, the object is not deleted.
            self.last_seen(write, &old).await?;
            let requested = if write.is_of_collection { "" } else { name };
            let attributes = self.attributes(write, Operation::Delete, requested, Some(old.value()));
            let next = match check_preconditions(write.resource, name, old.value(), options) {
                Ok(()) => {
                    self.admission.validate(&attributes, old.value()).await?;
                    match self.config().garbage_collection {
                        true => decide(stored, old.value(), options),
                        false => decide(stored, old.value(), &without_propagation(options, old.value())),
                    }
                }
                Err(_) if !fresh => Next::Leave,
                Err(status) => return Err(status),
            };
            if matches!(next, Next::Leave) && !fresh {
                current = self.cacher().fetch(stored, &item).await?.0;
                fresh = true;
                continue;
            }
            match self.delete_next(write, &item, &old, next).await? {
                Ok(deleted) => return Ok(deleted),
                Err(found) => {
                    current = found;
                    fresh = true;
                }
            }
        }
        Err(Status::modified(group_resource(write.resource), name))
    }

    /// Operations for the transaction that removes the object: they free what was allocated for it.
    pub(crate) async fn release(&self, stored: &Resource, object: &Value) -> Result<Vec<ExtraOp>, Status> {
        match Extension::of(stored) {
            Extension::Service => addresses::release(self.cacher(), &self.storage, object).await,
            _ => Ok(Vec::new()),
        }
    }

    pub(crate) async fn after_removal(&self, write: &Write<'_>, object: &Value, revision: i64) {
        self.wait_for_readers(write, revision).await;
        // From 1.37 on, only the controller of Endpoints deletes them.
        let is_older = self.config().feature_gates.releases().emulated.0 < 37;
        if is_older && Extension::of(write.stored()) == Extension::Service {
            self.delete_endpoints(object).await;
        }
    }

    /// After a Service was removed: a new one of its name must not get the old Endpoints.
    fn delete_endpoints<'a>(&'a self, service: &'a Value) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let Some(endpoints) = apimachinery::kinds::find("", "v1", "endpoints") else { return };
            let (caller, service) = (User::server(), meta::of(service));
            let write = Write::by_server(&caller, endpoints, service.namespace(), "");
            match self.delete(&write, service.name(), &DeleteOptions::default()).await {
                Err(error) if error.code != 404 => {
                    tracing::warn!(service = write.item(service.name()), %error, "failed to delete the Endpoints of a Service");
                }
                _ => {}
            }
        })
    }

    /// The last state of the object for the response. The server's own deletes do not need the conversion webhook.
    async fn last_seen(&self, write: &Write<'_>, object: &Arc<Object>) -> Result<Arc<Object>, Status> {
        if write.is_own() { Ok(object.clone()) } else { self.cacher().show(write.resource, object).await }
    }

    async fn delete_next(
        &self,
        write: &Write<'_>,
        item: &str,
        old: &Arc<Object>,
        next: Next,
    ) -> Result<Result<Deleted, Option<Arc<Object>>>, Status> {
        let stored = write.stored();
        let key = self.storage.key(stored, item);
        let swapped = match next {
            Next::Leave => return Ok(Ok(Deleted::Pending(self.last_seen(write, old).await?))),
            Next::Remove(last) if write.options.dry_run => {
                let object = Arc::new(Object::new(last, old.revision(), old.size_bytes()));
                return Ok(Ok(Deleted::Gone(self.last_seen(write, &object).await?)));
            }
            Next::Remove(last) => {
                let extra = self.release(stored, old.value()).await?;
                match self.storage.delete(&key, old.revision(), &extra, write.deadline).await? {
                    Swapped::At(revision) => {
                        self.after_removal(write, old.value(), revision).await;
                        let gone = Arc::new(Object::new(last, revision, old.size_bytes()));
                        return Ok(Ok(Deleted::Gone(self.last_seen(write, &gone).await?)));
                    }
                    changed => changed,
                }
            }
            Next::Put(value) if write.options.dry_run => {
                let object = Arc::new(Object::new(value, old.revision(), old.size_bytes()));
                return Ok(Ok(Deleted::Pending(self.last_seen(write, &object).await?)));
            }
            Next::Put(value) => {
                let encoded = Encoded::of(&value);
                let (text, ttl_s) = (encoded.text().clone(), self.cacher().ttl_s(stored));
                let announced = self.cacher().kind(stored)?.announce(item, Some(value), &encoded);
                match self.storage.update(&key, old.revision(), text, ttl_s, &[], write.deadline).await? {
                    Swapped::At(revision) => {
                        self.wait_for_readers(write, revision).await;
                        let object = announced.written(revision);
                        return Ok(Ok(Deleted::Pending(self.last_seen(write, &object).await?)));
                    }
                    changed => changed,
                }
            }
        };
        match swapped {
            Swapped::Changed(found) => {
                Ok(Err(found.map(|found| self.cacher().adopt(stored, item, found)).transpose()?))
            }
            // Its address has changed meanwhile; try again.
            Swapped::At(_) | Swapped::Conflict => Ok(Err(Some(old.clone()))),
        }
    }
}

/// Checks that the object is the one that the client wants to delete.
pub fn check_preconditions(
    resource: &Resource,
    name: &str,
    old: &Value,
    options: &DeleteOptions,
) -> Result<(), Status> {
    let (revision, uid) = (meta::of(old).resource_version(), meta::of(old).uid());
    for (what, expected, found, meaning) in [
        ("UID", &options.precondition_uid, uid, "deleted and then recreated"),
        ("ResourceVersion", &options.precondition_resource_version, revision, "modified"),
    ] {
        if let Some(expected) = expected.as_deref().filter(|expected| *expected != found) {
            if resource.options().deletion_sets_only_timestamp {
                let why = format!(
                    "Precondition failed: {what} in precondition: {expected}, {what} in object meta: {found}"
                );
                return Err(Status::conflict(group_resource(resource), name, why));
            }
            let why = format!(
                "the {what} in the precondition ({expected}) does not match the {what} in record ({found}). The object might have been {meaning}"
            );
            // Here upstream uses the kind instead of the resource.
            return Err(Status::conflict(GroupResource::new(&resource.group, &resource.kind), name, why));
        }
    }
    Ok(())
}

/// Options that add no finalizer of the garbage collector, and remove none.
fn without_propagation(options: &DeleteOptions, old: &Value) -> DeleteOptions {
    let has_one = [ORPHAN, FOREGROUND].iter().any(|name| meta::of(old).has_finalizer(name));
    let propagation = (!has_one).then_some(Propagation::Background);
    DeleteOptions { propagation, orphan_dependents: None, ..options.clone() }
}

/// Decides about an object whose preconditions hold.
fn decide(stored: &Resource, old: &Value, options: &DeleteOptions) -> Next {
    let is_deleting = meta::of(old).deletion_timestamp().is_some();
    if is_deleting && rest::delays_deletion(stored, old) {
        return Next::Leave;
    }
    let mut new = old.clone();
    rest::prepare_delete(stored, &mut new, now_s());
    let held = rest::delays_deletion(stored, &new);
    let mut grace_s = 0;
    if stored.strategy.graceful_delete {
        let left_s = meta::of(old).deletion_grace_period_s().unwrap_or(0);
        match (is_deleting, options.grace_period_s.map(|seconds| if seconds < 0 { 1 } else { seconds })) {
            (false, requested) => {
                grace_s = rest::grace_period_s(stored, old, requested);
                mark_deleted(&mut new, now_s().saturating_add(grace_s), grace_s, stored);
            }
            (true, _) if left_s <= 0 => {}
            // The grace period of an object that is being deleted can only be shortened.
            (true, Some(requested_s)) if requested_s < left_s => {
                grace_s = requested_s;
                let due_s = meta::of(old).deletion_timestamp().and_then(time::parse_s).unwrap_or_else(now_s);
                let due_s = due_s.saturating_sub(left_s).saturating_add(grace_s);
                if due_s < now_s() {
                    grace_s = grace_s.min(1);
                }
                meta::of_mut(&mut new).set_deletion(&time::format_s(due_s.max(now_s())), grace_s);
            }
            (true, _) => return Next::Leave,
        }
    }
    let finalizers = finalizers_after(stored, old, options);
    meta::of_mut(&mut new).set_finalizers(&finalizers);
    if !held && finalizers.is_empty() && grace_s == 0 {
        return Next::Remove(new);
    }
    if meta::of(&new).deletion_timestamp().is_none() {
        mark_deleted(&mut new, now_s(), 0, stored);
    }
    if new == *old { Next::Leave } else { Next::Put(new) }
}

fn mark_deleted(value: &mut Value, due_s: i64, grace_s: i64, stored: &Resource) {
    let generation = meta::of(value).generation();
    let mut meta = meta::of_mut(value);
    if stored.options().deletion_sets_only_timestamp {
        // Without a grace period, upstream omits the field.
        meta.set("deletionTimestamp", Some(json!(time::format_s(due_s))));
        return;
    }
    meta.set_deletion(&time::format_s(due_s), grace_s);
    if generation > 0 {
        meta.set_generation(generation + 1);
    }
}

/// The finalizers for the propagation policy, together with the existing ones.
fn finalizers_after(stored: &Resource, old: &Value, options: &DeleteOptions) -> Vec<String> {
    let view = meta::of(old);
    let is_of_collector = |name: &&str| [ORPHAN, FOREGROUND].contains(name);
    let present = view.finalizers().find(is_of_collector);
    let wanted = match (options.orphan_dependents, options.propagation) {
        _ if stored.options().cannot_own => None,
        (Some(true), _) | (None, Some(Propagation::Orphan)) => Some(ORPHAN),
        (None, Some(Propagation::Foreground)) => Some(FOREGROUND),
        (Some(false), _) | (None, Some(Propagation::Background)) => None,
        (None, None) => present.or(stored.options().orphans_by_default.then_some(ORPHAN)),
    };
    let kept = view.finalizers().filter(|name| present == wanted || !is_of_collector(name));
    let own = stored.options().deletion_finalizer.filter(|name| !view.has_finalizer(name));
    kept.chain(own).chain(wanted.filter(|_| present != wanted)).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use apimachinery::kinds::find;

    fn outcome(group: &str, plural: &str, object: Value, options: DeleteOptions) -> String {
        let stored = find(group, "v1", plural).unwrap();
        match decide(stored, &object, &options) {
            Next::Remove(_) => "remove".to_owned(),
            Next::Leave => "leave".to_owned(),
            Next::Put(new) => {
                let meta = meta::of(&new);
                let finalizers: Vec<_> = meta.finalizers().collect();
                format!("put grace {:?} finalizers {finalizers:?}", meta.deletion_grace_period_s())
            }
        }
    }

    #[test]
    fn what_a_delete_does_depends_on_grace_finalizers_and_policy() {
        let policy =
            |propagation| DeleteOptions { propagation: Some(propagation), ..DeleteOptions::default() };
        let grace = |grace_s| DeleteOptions { grace_period_s: Some(grace_s), ..DeleteOptions::default() };
        let none = DeleteOptions::default;
        let bound = || json!({"metadata": {"name": "a"}, "spec": {"nodeName": "n", "terminationGracePeriodSeconds": 30}});
        let terminating = || {
            let mut pod = bound();
            meta::of_mut(&mut pod).set_deletion("2126-01-01T00:00:30Z", 30);
            pod
        };
        let mut overdue = bound();
        meta::of_mut(&mut overdue).set_deletion("2026-01-01T00:00:30Z", 30);
        let waiting = |finalizer: &str| {
            let mut object = json!({"metadata": {"name": "a", "finalizers": [finalizer]}});
            meta::of_mut(&mut object).set_deletion("2026-01-01T00:00:00Z", 0);
            object
        };
        for (plural, object, options, expected) in [
            ("configmaps", json!({"metadata": {"name": "a"}}), none(), "remove"),
            ("configmaps", json!({"metadata": {"name": "a"}}), grace(30), "remove"),
            (
                "configmaps",
                json!({"metadata": {"finalizers": ["x/y"]}}),
                none(),
                "put grace Some(0) finalizers [\"x/y\"]",
            ),
            (
                "configmaps",
                json!({"metadata": {}}),
                policy(Propagation::Foreground),
                "put grace Some(0) finalizers [\"foregroundDeletion\"]",
            ),
            (
                "configmaps",
                json!({"metadata": {}}),
                policy(Propagation::Orphan),
                "put grace Some(0) finalizers [\"orphan\"]",
            ),
            (
                "configmaps",
                json!({"metadata": {"finalizers": ["orphan"]}}),
                policy(Propagation::Background),
                "remove",
            ),
            ("pods", json!({"metadata": {}, "spec": {}}), none(), "remove"),
            ("pods", bound(), none(), "put grace Some(30) finalizers []"),
            ("pods", bound(), grace(5), "put grace Some(5) finalizers []"),
            ("pods", bound(), grace(0), "remove"),
            ("pods", terminating(), none(), "leave"),
            ("pods", terminating(), grace(60), "leave"),
            ("pods", terminating(), grace(10), "put grace Some(10) finalizers []"),
            ("pods", terminating(), grace(0), "remove"),
            ("pods", overdue, grace(10), "put grace Some(1) finalizers []"),
            (
                "namespaces",
                json!({"metadata": {}, "spec": {"finalizers": ["kubernetes"]}}),
                none(),
                "put grace None finalizers []",
            ),
            ("namespaces", json!({"metadata": {}, "spec": {}}), none(), "remove"),
            ("configmaps", waiting("foregroundDeletion"), none(), "leave"),
            ("configmaps", waiting("foregroundDeletion"), policy(Propagation::Background), "remove"),
            (
                "configmaps",
                waiting("foregroundDeletion"),
                policy(Propagation::Orphan),
                "put grace Some(0) finalizers [\"orphan\"]",
            ),
            ("configmaps", waiting("x/y"), policy(Propagation::Background), "leave"),
        ] {
            assert_eq!(
                outcome("", plural, object.clone(), options.clone()),
                expected,
                "{plural} {object} {options:?}"
            );
        }
    }
}
