//! Creates objects: sets server-side fields, runs admission and validation, and writes one transaction.

use std::sync::Arc;

use admission::{Charge, Operation};
use apimachinery::Value;
use apimachinery::status::Status;
use apimachinery::{defaults, kinds, meta, names, rest, time, validate};
use apirequest::now_s;
use futures_util::future::try_join_all;
use rand::Rng as _;
use storage::crd::{GROUP, PLURAL};
use storage::etcd::{Created, ExtraOp};
use storage::object::Object;
use storage::{conversion, group_resource};
use tokio::time::Instant;

use crate::generic::{ATTEMPTS_MAX, encode};
use crate::strategy::{Extension, devices};
use crate::write::{SERVER_TIMEOUT, Stage};
use crate::{Part, Registry, Write, cluster_policy};

/// Attempts to find a free name for `generateName`. Source: upstream registry/generic
/// `maxNameGenerationCreateAttempts`.
const NAMES_MAX: usize = 8;
/// Limit per transaction. Source: etcd's default `--max-txn-ops` is 128.
const OPERATIONS_MAX: usize = 100;

/// Result of the transaction.
enum Stored {
    Object(Arc<Object>),
    /// The name exists already.
    Exists,
    /// Another write has taken an address or a part of a quota first.
    Conflict,
}

/// Whether the client or the kind's strategy gives a new object its labels. The registry looks at the request for this,
/// because defaults may copy labels into the object.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Labels {
    Client,
    Strategy,
}

impl Labels {
    fn of(write: &Write<'_>, sent: &Value) -> Labels {
        let has_own = write.stored().options().inherits_labels && meta::of(sent).labels().next().is_some();
        if has_own { Labels::Client } else { Labels::Strategy }
    }
}

impl Registry {
    pub(crate) async fn create_object(
        &self,
        write: &Write<'_>,
        name_in_path: &str,
        mut value: Value,
    ) -> Result<Arc<Object>, Status> {
        let labels = Labels::of(write, &value);
        begin(write, &mut value);
        let sent = meta::of(&value);
        let asked = if sent.name().is_empty() { sent.generate_name() } else { sent.name() }.to_owned();
        if write.resource.custom.is_some() && self.cacher().catalog().is_ending(write.resource) {
            let why = "create not allowed while custom resource definition is terminating";
            return Err(Status::forbidden(group_resource(write.resource), sent.name(), why));
        }
        let attributes = self.attributes(write, Operation::Create, &asked, None);
        self.mutate_new(&attributes, &mut value).await?;
        crate::escalation::check(&self.environment, write, name_in_path, &value, None).await?;
        identify(write, &mut value);
        let has_prefix = !meta::of(&value).generate_name().is_empty();
        let generated = has_prefix && meta::of(&value).name().is_empty();
        // Only these are repeated: with another name or address, or after a change of a definition or a quota.
        let may_repeat = generated
            || write.resource.custom.is_some()
            || Extension::of(write.stored()) == Extension::Service
            || !self.cacher().core_objects("resourcequotas", write.namespace).is_empty();
        let mut next = Some(value);
        let (mut last_name, mut names) = (String::new(), 0);
        for _ in 0..ATTEMPTS_MAX {
            let Some(mut value) = (if may_repeat { next.clone() } else { next.take() }) else { break };
            if generated {
                let base = meta::of(&value).generate_name().to_owned();
                let name = match write.stored().options().generates_no_suffix {
                    true => base,
                    false => names::generate_name(&base, |below| rand::rng().random_range(0..below)),
                };
                meta::of_mut(&mut value).set_name(&name);
            }
            last_name = meta::of(&value).name().to_owned();
            let (value, extra, charge) = self.prepare_named(write, value, &last_name, labels).await?;
            let stored = self.create_stored(write, value, &last_name, &extra).await?;
            match &stored {
                Stored::Object(object) => {
                    self.record_charge(write.stored(), charge, object.revision());
                    self.wait_for_readers(write, object.revision()).await;
                }
                Stored::Exists | Stored::Conflict => charge.failed(),
            }
            match stored {
                Stored::Object(object) if write.options.minimal => return Ok(object),
                Stored::Object(object) => return self.cacher().show(write.resource, &object).await,
                Stored::Exists if !generated => return Err(self.name_is_taken(write, &last_name, has_prefix)),
                Stored::Exists => names += 1,
                Stored::Conflict => {}
            }
            if names == NAMES_MAX {
                break;
            }
        }
        match names == NAMES_MAX {
            true => Err(Status::generate_name_conflict(group_resource(write.resource), &last_name, 1)),
            false => Err(Status::modified(group_resource(write.resource), &last_name)),
        }
    }

    fn name_is_taken(&self, write: &Write<'_>, name: &str, has_prefix: bool) -> Status {
        let mut status = match has_prefix {
            true => Status::generate_name_conflict(group_resource(write.resource), name, 1),
            false => Status::already_exists(group_resource(write.resource), name),
        };
        let existing = self.cacher().cached_last(write.stored(), &write.item(name));
        if existing.is_some_and(|existing| meta::of(existing.value()).deletion_timestamp().is_some()) {
            status.message.insert_str(0, "object is being deleted: ");
        }
        status
    }

    pub(crate) async fn create_objects(&self, objects: Vec<(Write<'_>, Value)>) -> Result<bool, Status> {
        let deadline = Instant::now() + SERVER_TIMEOUT;
        if !objects.iter().all(|(write, _)| self.cacher().is_in_main_store(write.stored())) {
            return Ok(false);
        }
        let (mut batches, mut together) = (Vec::new(), Vec::new());
        for (write, mut value) in objects {
            let labels = Labels::of(&write, &value);
            begin(&write, &mut value);
            let name = meta::of(&value).name().to_owned();
            let attributes = self.attributes(&write, Operation::Create, &name, None);
            self.mutate_new(&attributes, &mut value).await?;
            identify(&write, &mut value);
            // A new cluster has no quotas.
            let (mut value, mut operations, _) = self.prepare_named(&write, value, &name, labels).await?;
            let key = self.storage.key(write.stored(), &write.item(&name));
            let text = encode(&write, &mut value)?.text().clone();
            operations.push(ExtraOp::Create { key, value: text });
            if together.len() + operations.len() > OPERATIONS_MAX {
                batches.push(std::mem::take(&mut together));
            }
            together.extend(operations);
        }
        batches.push(together);
        let written = batches.iter().map(|batch| self.storage.write_all(batch, deadline));
        Ok(try_join_all(written).await?.into_iter().all(|is_new| is_new))
    }

    /// The stored value, the extra operations for its transaction, and its quota usage.
    async fn prepare_named(
        &self,
        write: &Write<'_>,
        mut value: Value,
        name: &str,
        labels: Labels,
    ) -> Result<(Value, Vec<ExtraOp>, Charge), Status> {
        if write.resource.custom.is_some() {
            // A status that is ignored is not validated either.
            rest::prepare_create(write.resource, &mut value, &write.context());
        }
        // Custom resources are validated in the client's version and converted last; the others are validated in the
        // stored version.
        let custom = write.resource.custom.is_some();
        let mut errors = Vec::new();
        if custom {
            let gates = self.config().feature_gates.gates().clone();
            let validate = move |resource: &kinds::Resource, new: &Value, _: &Value| {
                validate::create_with(&gates, resource, new)
            };
            errors = self.rules.validate_keywords(write.resource, &value, &Value::Null, validate).await?;
        }
        self.rules.validate_object(write, &value, None, &mut errors).await?;
        let mut value = if custom { value } else { kinds::to_storage(write.resource, value) };
        let config = self.config();
        let gates = config.feature_gates.gates();
        crate::disabled_fields::drop_disabled(gates, write.stored(), &mut value, None);
        write.warn(|| validate::prepare_warnings(write.resource, &value));
        let own_labels = (labels == Labels::Client).then(|| meta::of(&value).field("labels").cloned());
        rest::prepare_create(write.ruled_by(), &mut value, &write.context());
        if let Some(labels) = own_labels {
            meta::of_mut(&mut value).set("labels", labels);
        }
        let extension = Extension::of(write.stored());
        let mut extra = match extension {
            Extension::Service => {
                self.addresses.allocate(self.cacher(), &self.storage, write, &mut value, None).await?
            }
            _ => Vec::new(),
        };
        if let Extension::Devices(kind) = extension {
            errors.extend(Box::pin(devices::validate_create(&self.environment, write, kind, &value)).await?);
        }
        let with_empty = write.with_empty_fields(gates, &value, None);
        let sent = with_empty.as_ref().unwrap_or(&value);
        if !custom && !write.is_own() {
            errors.extend(validate::create_with(gates, write.resource, sent));
        }
        errors.extend(cluster_policy::validate(config, write.stored(), &value, None));
        errors.extend(self.rules.validate_definition(write.stored(), Part::Main, sent, None).await?);
        if !errors.is_empty() {
            return Err(write.invalid(name, errors));
        }
        crate::escalation::check_parameters(&self.environment, write, &value, None).await?;
        write.warn(|| validate::warnings_with(gates, write.resource, &value));
        let attributes = self.attributes(write, Operation::Create, name, None);
        let charge = self.admission.validate(&attributes, &value).await?;
        if custom {
            value = conversion::to_stored(self.cacher().webhooks(), write.resource, value).await?;
        }
        extra.extend(charge.operations());
        if let (Some(custom), Some(definitions)) = (&write.resource.custom, kinds::find(GROUP, "v1", PLURAL))
        {
            // Objects must not exist without their definition (crates/apiserver/poststart).
            extra.push(ExtraOp::Exists { key: self.storage.key(definitions, custom.definition_name()) });
        }
        Ok((value, extra, charge))
    }

    async fn create_stored(
        &self,
        write: &Write<'_>,
        mut value: Value,
        name: &str,
        extra: &[ExtraOp],
    ) -> Result<Stored, Status> {
        let stored = write.stored();
        let item = write.item(name);
        if !write.options.dry_run {
            if meta::of(&value).resource_version().parse::<u64>().is_ok_and(|version| version != 0) {
                return Err(Status::unforeseen("resourceVersion should not be set on objects to be created"));
            }
            meta::of_mut(&mut value).remove("resourceVersion");
        }
        let encoded = encode(write, &mut value)?;
        if write.options.dry_run {
            let (existing, _) = self.cacher().fetch(stored, &item).await?;
            return Ok(match existing {
                None => Stored::Object(Arc::new(Object::unsaved(value, encoded.text().len()))),
                Some(_) => Stored::Exists,
            });
        }
        let key = self.storage.key(stored, &item);
        let text = encoded.text().clone();
        let tree = Some(value).filter(|_| !write.options.minimal);
        let announced = self.cacher().kind(stored)?.announce(&item, tree, &encoded);
        match self.storage.create(&key, text, self.cacher().ttl_s(stored), extra, write.deadline).await? {
            Created::At(revision) => Ok(Stored::Object(announced.written(revision))),
            Created::Exists => Ok(Stored::Exists),
            Created::Conflict => Ok(Stored::Conflict),
        }
    }
}

/// Sets the fields of a new object that do not depend on admission. Fields added by admission have no owner.
fn begin(write: &Write<'_>, value: &mut Value) {
    let mut meta = meta::of_mut(value);
    for field in ["uid", "creationTimestamp", "deletionTimestamp", "deletionGracePeriodSeconds", "selfLink"] {
        meta.remove(field);
    }
    let is_nameless = meta.view().name().is_empty() && meta.view().generate_name().is_empty();
    if is_nameless && write.stored().options().name_is_optional {
        meta.set_name(&uuid::Uuid::new_v4().to_string());
    }
    defaults::apply(write.resource, value);
    if !write.applies {
        write.drop_repeated_owners(value, Stage::Sent);
    }
    write.record(&Value::Null, value);
}

/// Mutating admission does not see these fields, and cannot choose them.
fn identify(write: &Write<'_>, value: &mut Value) {
    write.drop_repeated_owners(value, Stage::Admitted);
    let mut meta = meta::of_mut(value);
    meta.set_uid(&uuid::Uuid::new_v4().to_string());
    meta.set_creation_timestamp(&time::format_s(now_s()));
}
