//! Updates objects on condition that they have not changed.
//!
//! The edit is first applied to the cached state. An error that could be caused by an outdated cache is returned only
//! after the edit has also failed on the state in the store.

use std::sync::Arc;

use admission::{Charge, Operation};
use apimachinery::Value;
use apimachinery::kinds::{Resource, to_storage};
use apimachinery::status::{FieldError, FieldErrorKind, Status};
use apimachinery::{defaults, meta, rest, validate};
use storage::conversion::{self, view};
use storage::etcd::{ExtraOp, Swapped};
use storage::object::Object;
use storage::{group_kind, group_resource};

use crate::generic::{ATTEMPTS_MAX, encode, same_content};
use crate::strategy::{Extension, devices};
use crate::{Part, Registry, Source, Write, cluster_policy};

/// Creates the new object from the current one, both in the client's version.
pub(crate) type Edit<'a> = &'a mut (dyn FnMut(&Value) -> Result<Value, Status> + Send);

/// Result of an update.
pub enum Updated {
    Object(Arc<Object>),
    /// The object does not exist; the caller may create it.
    Missing,
}

/// The decision for one state of the object.
enum Next {
    Unchanged,
    /// With its quota usage.
    Put(Value, Charge),
    /// The last finalizer was removed, so the object is deleted.
    Remove(Value),
}

impl Registry {
    pub async fn update(
        &self,
        write: &Write<'_>,
        name: &str,
        part: Part,
        source: Source,
        edit: Edit<'_>,
    ) -> Result<Updated, Status> {
        let stored = write.stored();
        let item = write.item(name);
        // A dry run writes nothing, so no transaction would detect that the cache is outdated.
        let mut current = if write.options.dry_run { None } else { self.cacher().cached_last(stored, &item) };
        let mut fresh = false;
        for _ in 0..ATTEMPTS_MAX {
            let Some(old) = current.take() else {
                if fresh {
                    return Ok(Updated::Missing);
                }
                current = self.cacher().fetch(stored, &item).await?.0;
                fresh = true;
                continue;
            };
            let next = self.decide(write, name, part, source, &old, edit).await;
            let (next, extra) = match next {
                Ok((Next::Unchanged, _)) | Err(_) if !fresh => {
                    current = self.cacher().fetch(stored, &item).await?.0;
                    fresh = true;
                    // The decision is repeated only for a different state, because webhooks may have been called.
                    if current.as_ref().map(|found| found.revision()) != Some(old.revision()) {
                        continue;
                    }
                    next?
                }
                next => next?,
            };
            match self.write_next(write, &item, &old, next, &extra).await? {
                Ok(object) => return Ok(Updated::Object(self.cacher().show(write.resource, &object).await?)),
                Err(found) => {
                    current = found;
                    fresh = true;
                }
            }
        }
        Err(Status::modified(group_resource(write.resource), name))
    }

    /// The inner error contains the state written by another client.
    async fn write_next(
        &self,
        write: &Write<'_>,
        item: &str,
        old: &Arc<Object>,
        next: Next,
        extra: &[ExtraOp],
    ) -> Result<Result<Arc<Object>, Option<Arc<Object>>>, Status> {
        let stored = write.stored();
        let key = self.storage.key(stored, item);
        let mut charge = Charge::default();
        let swapped = match next {
            Next::Unchanged => return Ok(Ok(old.clone())),
            Next::Put(value, _) | Next::Remove(value) if write.options.dry_run => {
                return Ok(Ok(Arc::new(Object::new(value, old.revision(), old.size_bytes()))));
            }
            Next::Put(value, cost) => {
                charge = cost;
                let encoded = encode(stored, &value)?;
                let (text, ttl_s) = (encoded.text().clone(), self.cacher().ttl_s(stored));
                let announced = self.cacher().kind(stored)?.announce(item, Some(value), &encoded);
                let swapped =
                    self.storage.update(&key, old.revision(), text, ttl_s, extra, write.deadline).await?;
                if let Swapped::At(revision) = swapped {
                    let object = announced.written(revision);
                    self.record_charge(stored, charge, revision);
                    self.wait_until_cached(write, revision).await;
                    return Ok(Ok(object));
                }
                swapped
            }
            Next::Remove(value) => {
                let swapped = self.storage.delete(&key, old.revision(), extra, write.deadline).await?;
                if let Swapped::At(revision) = swapped {
                    self.wait_until_cached(write, revision).await;
                    return Ok(Ok(Arc::new(Object::new(value, revision, old.size_bytes()))));
                }
                swapped
            }
        };
        match swapped {
            // Another write has taken an address or a part of a quota first.
            Swapped::At(_) | Swapped::Conflict => {
                charge.failed();
                Ok(Err(Some(old.clone())))
            }
            Swapped::Changed(found) => {
                Ok(Err(found.map(|found| self.cacher().adopt(stored, item, found)).transpose()?))
            }
        }
    }

    async fn decide(
        &self,
        write: &Write<'_>,
        name: &str,
        part: Part,
        source: Source,
        old: &Arc<Object>,
        edit: Edit<'_>,
    ) -> Result<(Next, Vec<ExtraOp>), Status> {
        let resource = write.resource;
        let stored = resource.stored();
        let custom = resource.custom.is_some();
        let shown = self.cacher().show(resource, old).await?;
        // Custom resources are validated in the served version and converted last; the others are validated in the
        // stored version.
        let before = if custom { shown.clone() } else { view(stored, old) };
        let mut new =
            write.conversions.complete(self.cacher().webhooks(), resource, || edit(shown.value())).await?;
        let key = self.storage.key(stored, &write.item(name));
        check_identity(write, name, source, old, &new, &key)?;
        keep_system_metadata(&mut new, old.value());
        if part != Part::Status || resource.options().status_has_defaults {
            defaults::apply(resource, &mut new);
        }
        let attributes = self.attributes(write, Operation::Update, name, Some(old.value()));
        self.admission.mutate(&attributes, &mut new).await?;
        let mut new = if custom { new } else { to_storage(resource, new) };
        let config = self.config();
        crate::disabled_fields::drop_disabled(&config.feature_gates, stored, &mut new, Some(before.value()));
        rest::prepare_update(write.ruled_by(), part, &mut new, before.value(), &write.context());
        let known = if custom { shown.value() } else { old.value() };
        let mut errors = Vec::new();
        let extension = Extension::of(stored);
        if let Extension::Devices(kind) = extension {
            errors =
                Box::pin(devices::validate_update(&self.environment, write, kind, part, source, &new, known))
                    .await?;
        }
        if part != Part::Main || !write.is_own() {
            let validate = move |resource: &Resource, new: &Value, old: &Value| {
                validate::update_part(resource, part, new, old)
            };
            errors.extend(self.rules.validate_keywords(resource, &new, known, validate).await?);
        }
        if custom {
            self.rules.validate_object(write, &new, Some(shown.value()), &mut errors).await?;
        }
        errors.extend(cluster_policy::validate(config, stored, &new, Some(before.value())));
        errors.extend(self.rules.validate_definition(stored, part, &new, Some(before.value())).await?);
        if !errors.is_empty() {
            return Err(Status::invalid(group_kind(resource), name, &errors));
        }
        write.warn(|| validate::part_warnings(resource, part, &new, before.value()));
        write.record_update(self.cacher().webhooks(), shown.value(), &mut new).await;
        let charge = self.admission.validate(&attributes, &new).await?;
        if custom {
            new = conversion::to_stored(self.cacher().webhooks(), resource, new).await?;
        }
        if same_content(&new, old.value()) {
            return Ok((Next::Unchanged, Vec::new()));
        }
        crate::escalation::check(&self.environment, write, &new, Some(old.value())).await?;
        if rest::should_delete_during_update(stored, &new) {
            let extra = self.release(stored, old.value()).await?;
            return Ok((Next::Remove(new), extra));
        }
        let mut extra = match (extension, part) {
            (Extension::Service, Part::Main) => {
                self.addresses.claim(self.cacher(), write, &mut new, Some(old.value())).await?
            }
            _ => Vec::new(),
        };
        extra.extend(charge.operations());
        Ok((Next::Put(new, charge), extra))
    }
}

/// The new object must have the name, uid and resource version of the old one.
fn check_identity(
    write: &Write<'_>,
    name: &str,
    source: Source,
    old: &Object,
    new: &Value,
    key: &str,
) -> Result<(), Status> {
    let meta = meta::of(new);
    let resource = group_resource(write.resource);
    let sent = meta.resource_version();
    if sent.is_empty() && source == Source::Whole && !write.resource.strategy.unconditional_update {
        let error = FieldError {
            kind: FieldErrorKind::Invalid,
            field: "metadata.resourceVersion".to_owned(),
            bad_value: None,
            detail: "0x0: must be specified for an update".to_owned(),
        };
        return Err(Status::invalid(group_kind(write.resource), name, &[error]));
    }
    if !sent.is_empty() && sent != "0" && sent != old.revision().to_string() {
        return Err(Status::modified(resource, name));
    }
    let uid = meta::of(old.value()).uid();
    if !meta.uid().is_empty() && meta.uid() != uid {
        let why = format!(
            "StorageError: invalid object, Code: 4, Key: {key}, ResourceVersion: 0, AdditionalErrorMsg: \
             Precondition failed: UID in precondition: {}, UID in object meta: {uid}",
            meta.uid()
        );
        return Err(Status::conflict(resource, name, why));
    }
    Ok(())
}

/// Restores metadata that clients may not change.
fn keep_system_metadata(new: &mut Value, old: &Value) {
    let old = meta::of(old);
    let mut meta = meta::of_mut(new);
    for field in ["uid", "creationTimestamp", "deletionTimestamp", "deletionGracePeriodSeconds", "generation"]
    {
        meta.set(field, old.field(field).cloned());
    }
    meta.remove("selfLink");
    meta.set("resourceVersion", old.field("resourceVersion").cloned());
}
