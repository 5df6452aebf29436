//! Updates objects on condition that they have not changed.
//!
//! The edit is first applied to the cached state. An error that could be caused by an outdated cache is returned only
//! after the edit has also failed on the state in the store.

use std::sync::Arc;

use admission::{Charge, Operation};
use apimachinery::Value;
use apimachinery::kinds::{Resource, to_storage};
use apimachinery::status::{FieldError, GroupKind, Path, Status};
use apimachinery::{defaults, meta, rest, validate};
use apirequest::options;
use storage::conversion::{self, view};
use storage::etcd::{ExtraOp, Swapped};
use storage::group_resource;
use storage::object::Object;

use crate::generic::{ATTEMPTS_MAX, encode, same_content};
use crate::strategy::{Extension, devices, pod_certificates};
use crate::write::Stage;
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
    pub(crate) async fn update_object(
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

    /// Prepares the object of a PUT for its creation, or says why the PUT cannot create it.
    pub fn creatable(
        &self,
        write: &Write<'_>,
        name: &str,
        part: Part,
        mut value: Value,
    ) -> Result<Value, Status> {
        if part != Part::Main || !write.resource.strategy.create_on_update {
            return Err(Status::not_found(group_resource(write.resource), name));
        }
        self.check_uid(write, name, &value, "")?;
        options::object_version(meta::of(&value).resource_version())?;
        meta::of_mut(&mut value).remove("resourceVersion");
        Ok(value)
    }

    /// In an object that is sent as a whole, the UID is a precondition.
    fn check_uid(&self, write: &Write<'_>, name: &str, new: &Value, stored: &str) -> Result<(), Status> {
        let sent = meta::of(new).uid();
        if sent.is_empty() || sent == stored {
            return Ok(());
        }
        let key = match write.options.dry_run {
            true => format!("/{}/{}", write.stored().storage_prefix, write.item(name)),
            false => self.storage.key(write.stored(), &write.item(name)),
        };
        let why = format!(
            "StorageError: invalid object, Code: 4, Key: {key}, ResourceVersion: 0, AdditionalErrorMsg: \
             Precondition failed: UID in precondition: {sent}, UID in object meta: {stored}"
        );
        Err(Status::conflict(group_resource(write.resource), name, why))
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
            Next::Put(mut value, cost) => {
                charge = cost;
                let encoded = encode(write, &mut value)?;
                let (text, ttl_s) = (encoded.text().clone(), self.cacher().ttl_s(stored));
                let announced = self.cacher().kind(stored)?.announce(item, Some(value), &encoded);
                let swapped =
                    self.storage.update(&key, old.revision(), text, ttl_s, extra, write.deadline).await?;
                if let Swapped::At(revision) = swapped {
                    let object = announced.written(revision);
                    self.record_charge(stored, charge, revision);
                    self.wait_for_readers(write, revision).await;
                    return Ok(Ok(object));
                }
                swapped
            }
            Next::Remove(value) => {
                let swapped = self.storage.delete(&key, old.revision(), extra, write.deadline).await?;
                if let Swapped::At(revision) = swapped {
                    self.after_removal(write, old.value(), revision).await;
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
        if source == Source::Whole {
            self.check_uid(write, name, &new, meta::of(old.value()).uid())?;
        }
        check_version(write, name, old, &new)?;
        if source == Source::Whole {
            write.drop_repeated_owners(&mut new, Stage::Sent);
        }
        if part != Part::Status || resource.options().status_has_defaults {
            defaults::apply(resource, &mut new);
        } else {
            defaults::apply_to_status(resource, &mut new);
        }
        // A client owns what it has sent, and not what admission or a strategy makes of it.
        write.record_update(self.cacher().webhooks(), shown.value(), &mut new).await;
        keep_system_metadata(&mut new, old.value(), part);
        if !write.options.dry_run {
            meta::of_mut(&mut new).remove("selfLink");
        }
        let attributes = self.attributes(write, Operation::Update, name, Some(old.value()));
        self.admission.mutate(&attributes, &mut new).await?;
        write.drop_repeated_owners(&mut new, Stage::Admitted);
        crate::escalation::check(&self.environment, write, name, &new, Some(old.value())).await?;
        let mut new = if custom { new } else { to_storage(resource, new) };
        let config = self.config();
        let gates = config.feature_gates.gates();
        let drop_disabled =
            |new: &mut Value| crate::disabled_fields::drop_disabled(gates, stored, new, Some(before.value()));
        let drops_last = stored.options().counts_dropped_fields;
        if !drops_last {
            drop_disabled(&mut new);
        }
        if part == Part::Resize {
            crate::disabled_fields::drop_disabled_resize(gates, &mut new, before.value());
        }
        rest::prepare_update(write.ruled_by(), part, &mut new, before.value(), &write.context());
        if drops_last {
            drop_disabled(&mut new);
        }
        let known = if custom { shown.value() } else { old.value() };
        let mut errors = Vec::new();
        let extension = Extension::of(stored);
        let mut extra = match (extension, part) {
            (Extension::Service, Part::Main) => {
                self.addresses
                    .allocate(self.cacher(), &self.storage, write, &mut new, Some(old.value()))
                    .await?
            }
            _ => Vec::new(),
        };
        if let Extension::Devices(kind) = extension {
            errors =
                Box::pin(devices::validate_update(&self.environment, write, kind, part, source, &new, known))
                    .await?;
        }
        let with_empty = (part == Part::Main)
            .then(|| write.with_empty_fields(gates, &new, Some(before.value())))
            .flatten();
        let sent = with_empty.as_ref().unwrap_or(&new);
        if !custom && (part != Part::Main || !write.is_own()) {
            errors.extend(validate::update_part_with(gates, resource, part, sent, known));
        } else if part != Part::Main || !write.is_own() {
            let gates = gates.clone();
            let validate = move |resource: &Resource, new: &Value, old: &Value| {
                validate::update_part_with(&gates, resource, part, new, old)
            };
            errors.extend(self.rules.validate_keywords(resource, &new, known, validate).await?);
        }
        if custom {
            self.rules.validate_object(write, &new, Some(shown.value()), &mut errors).await?;
        }
        errors.extend(cluster_policy::validate(config, stored, &new, Some(before.value())));
        errors.extend(self.rules.validate_definition(stored, part, sent, Some(before.value())).await?);
        if extension == Extension::PodCertificateRequest && errors.is_empty() {
            errors = Box::pin(pod_certificates::validate_answer(&self.environment, write, &new, known)).await;
        }
        if !errors.is_empty() {
            return Err(write.invalid(name, errors));
        }
        crate::escalation::check_parameters(&self.environment, write, &new, Some(old.value())).await?;
        write.warn(|| validate::part_warnings_with(gates, resource, part, &new, before.value()));
        let charge = self.admission.validate(&attributes, &new).await?;
        if custom {
            new = conversion::to_stored(self.cacher().webhooks(), resource, new).await?;
        }
        // Writing every object again, unchanged, is how administrators and migrations move to a new key.
        if same_content(&new, old.value())
            && !Box::pin(self.storage.is_stale(&self.storage.key(stored, &write.item(name)))).await?
        {
            return Ok((Next::Unchanged, Vec::new()));
        }
        if rest::should_delete_during_update(stored, &new) {
            let extra = self.release(stored, old.value()).await?;
            return Ok((Next::Remove(new), extra));
        }
        extra.extend(charge.operations());
        Ok((Next::Put(new, charge), extra))
    }
}

/// The new object must have the resource version of the old one.
fn check_version(write: &Write<'_>, name: &str, old: &Object, new: &Value) -> Result<(), Status> {
    let (sent, resource) = (meta::of(new), group_resource(write.resource));
    match options::object_version(sent.resource_version())? {
        0 if write.resource.strategy.unconditional_update || write.is_own() => Ok(()),
        0 => {
            let metadata = Path::new("metadata");
            let error =
                FieldError::invalid(&metadata.child("resourceVersion"), 0, "must be specified for an update");
            Err(Status::invalid(GroupKind::new(resource.group, resource.resource), name, &[error]))
        }
        version if i64::try_from(version) == Ok(old.revision()) => Ok(()),
        _ => Err(Status::modified(resource, name)),
    }
}

/// Restores metadata that clients may not change. Where upstream refuses a change instead, it is left to validation.
fn keep_system_metadata(new: &mut Value, old: &Value, part: Part) {
    let (old, mut new) = (meta::of(old), meta::of_mut(new));
    for field in ["creationTimestamp", "generation", "resourceVersion"] {
        new.set(field, old.field(field).cloned());
    }
    if part != Part::Main || old.deletion_timestamp().is_some() {
        new.set("deletionTimestamp", old.field("deletionTimestamp").cloned());
    }
    for field in ["uid", "deletionGracePeriodSeconds"] {
        if new.view().field(field).is_none() {
            new.set(field, old.field(field).cloned());
        }
    }
}
