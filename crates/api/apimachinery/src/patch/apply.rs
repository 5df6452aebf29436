//! Server-side apply, and the record of the owners of fields.
//!
//! `apply` merges a configuration into an object, refuses to take fields from others unless forced, and removes what
//! the same manager no longer applies. `record_update` records the owner of what any other write changed. Both rewrite
//! `metadata.managedFields`, as a text (managed_fields.rs), and are pure: the time is a parameter. Texts of conflicts
//! are upstream's.
//! Source: apimachinery `pkg/util/managedfields`, structured-merge-diff `merge/update.go`.
//! Not here: defaults and validation of the result, retries (the registry).

mod check;
mod configuration;
mod creation;
mod custom;
mod managers;
pub(super) mod path;
mod pruning;
mod scale;
mod set;
mod shape;
mod stored;
mod versions;
mod walk;

pub use configuration::merge_configuration;
pub use scale::{apply_scale, apply_scale_across, replicas_are_owned};
pub use versions::{ConversionWebhook, Versions};

use std::collections::BTreeMap;
use std::sync::LazyLock;

use super::PatchError;
use crate::schema::{Kind, Schema};
use crate::status::{Cause, Status};
use crate::{Value, json, meta, structural, time};
use managers::{Fields, Manager, Managers, Owned};
use path::Step;
use set::FieldSet;
use shape::{Shape, View};
use walk::{Comparison, compare, field_set, merge};

const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
const BEFORE_FIRST_APPLY: &str = "before-first-apply";

/// Never owned: what identifies the object, and what the server sets.
const STRIPPED: &[&[&str]] = &[
    &["apiVersion"],
    &["kind"],
    &["metadata"],
    &["metadata", "name"],
    &["metadata", "namespace"],
    &["metadata", "creationTimestamp"],
    &["metadata", "selfLink"],
    &["metadata", "uid"],
    &["metadata", "clusterName"],
    &["metadata", "generation"],
    &["metadata", "managedFields"],
    &["metadata", "resourceVersion"],
];

static STRIPPED_SET: LazyLock<FieldSet> = LazyLock::new(|| FieldSet::of_fields(STRIPPED));

/// One write, as far as ownership is concerned.
#[derive(Clone, Copy)]
pub struct Write<'a> {
    pub schema: &'a Schema,
    /// The schema of a custom resource; it takes the place of `type_name`.
    pub custom: Option<&'a structural::Schema>,
    /// Schema type of the object, such as `apps.v1.Deployment`.
    pub type_name: &'a str,
    /// Version of the request, such as `apps/v1`.
    pub api_version: &'a str,
    pub kind: &'a str,
    /// Empty for the object itself.
    pub subresource: &'a str,
    pub manager: &'a str,
    /// Fields that this write cannot change, by name: `[["status"]]` for the object itself when it has a status
    /// subresource, `[["spec"], ["metadata"]]` for the status.
    pub ignored: &'a [&'a [&'a str]],
    /// Seconds since the Unix epoch.
    pub now_s: i64,
}

#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum ApplyError {
    /// Others own fields that the configuration would change.
    #[error("{}", .0.message)]
    Conflict(Box<Status>),
    #[error(transparent)]
    Patch(#[from] PatchError),
}

impl ApplyError {
    pub fn to_status(&self) -> Status {
        match self {
            ApplyError::Conflict(status) => status.as_ref().clone(),
            ApplyError::Patch(error) => error.to_status(),
        }
    }
}

/// The object after applying `config`. `live` is null or empty when the object does not exist. The result is equal to
/// `live` when nothing changes. A null in `config` is a value with an owner; pruning decides what it becomes.
pub fn apply(write: Write<'_>, live: &Value, config: &Value, force: bool) -> Result<Value, ApplyError> {
    apply_across(write, Versions::default(), live, config, force)
}

/// Like `apply`, for a kind whose managers may have written in other versions.
pub fn apply_across<'a>(
    write: Write<'a>,
    versions: Versions<'a>,
    live: &Value,
    config: &Value,
    force: bool,
) -> Result<Value, ApplyError> {
    write.check_config(config)?;
    let empty = Value::Object(serde_json::Map::new());
    let live = if live.is_object() { live } else { &empty };
    let managed = Managers::read(live).ok_or_else(|| {
        PatchError::Unprocessable("failed to decode managed fields of the live object".to_owned())
    })?;
    let mut bare = live.clone();
    meta::of_mut(&mut bare).remove("managedFields");
    let mut managed = if managed.is_empty() { write.owners_before(&bare) } else { managed };
    versions.reconcile(write, &mut managed);
    let result = match write.merged(versions, &bare, config, managed.clone(), force) {
        Err(Refusal::Conflicts(conflicts)) if write.manager == "kubectl" => {
            let allowed = write.owned_by_last_applied(&bare);
            let rest: Vec<Conflict> = conflicts.into_iter().filter(|(_, path)| !allowed.has(path)).collect();
            if rest.is_empty() {
                write.merged(versions, &bare, config, managed, true)
            } else {
                Err(Refusal::Conflicts(rest))
            }
        }
        result => result,
    };
    let (mut object, managers) = result.map_err(|refusal| match refusal {
        Refusal::Conflicts(conflicts) => ApplyError::Conflict(Box::new(conflict_status(&conflicts))),
        Refusal::Conversion(error) => ApplyError::Patch(error),
    })?;
    if write.manager == "kubectl"
        && meta::of(&object).annotation(LAST_APPLIED).is_some_and(|text| !text.is_empty())
    {
        let mut applied = config.clone();
        meta::of_mut(&mut applied).remove_annotation(LAST_APPLIED);
        meta::of_mut(&mut object).set_annotation(LAST_APPLIED, &applied.to_string());
    }
    managers.write(&mut object);
    Ok(object)
}

/// Records in `new` the owner of what changed since `live` (null when the object is created). Never fails: an object
/// whose managed fields cannot be read starts over without any.
pub fn record_update(write: Write<'_>, live: &Value, new: &mut Value) {
    // Cannot fail, because nothing is converted.
    _ = record_update_across(write, Versions::default(), live, new);
}

/// Like `record_update`, for a kind whose managers may have written in other versions. If a conversion fails, `new`
/// keeps its content.
pub fn record_update_across<'a>(
    write: Write<'a>,
    versions: Versions<'a>,
    live: &Value,
    new: &mut Value,
) -> Result<(), PatchError> {
    let sent = meta::of_mut(new).fields().shift_remove("managedFields");
    let mut managed = write.managers_for_update(live, sent.as_ref());
    if managed.is_empty() && !meta::of(live).uid().is_empty() {
        return Ok(()); // nobody tracks this object, and only a creation starts to
    }
    if managed.is_empty() && !live.is_object() && write.ignored.iter().all(|path| path.len() == 1) {
        write.created(new).write(new);
        return Ok(());
    }
    let nothing = if live.is_object() { Value::Null } else { write.nothing() };
    let live = if live.is_object() { live } else { &nothing };
    managed.inherit(write.manager);
    versions.reconcile(write, &mut managed);
    let elsewhere = versions.compare(write, &managed, live, new);
    let elsewhere = elsewhere.inspect_err(|_| {
        meta::of_mut(new).set("managedFields", sent);
    })?;
    // `live` has managed fields and `new` has none. That removes nothing, because managed fields have no owner.
    let mut managers = write.updated(live, new, managed, write.manager, &elsewhere);
    managers.cap();
    managers.write(new);
    Ok(())
}

/// Whether any manager owns the field at the end of a path of members.
pub fn is_owned(object: &Value, path: &[String]) -> bool {
    let path: Vec<Step> = path.iter().cloned().map(Step::Field).collect();
    Managers::read(object)
        .is_some_and(|managers| managers.entries.values().any(|owned| owned.fields.set().has(&path)))
}

/// Group and version as Go prints them: `/v1`, `apps/v1`.
fn versioned(api_version: &str) -> String {
    if api_version.contains('/') { api_version.to_owned() } else { format!("/{api_version}") }
}

type Conflict = (Manager, Vec<Step>);

enum Refusal {
    Conflicts(Vec<Conflict>),
    Conversion(PatchError),
}

/// What a write changes, by the `apiVersion` of managers that did not write in the version of the request.
type Elsewhere = BTreeMap<String, Comparison>;

impl<'a> Write<'a> {
    fn view(&self) -> View<'a> {
        View { schema: self.schema, custom: self.custom }
    }

    fn shape(&self) -> Shape<'a> {
        self.view().root(self.type_name)
    }

    fn check_config(&self, config: &Value) -> Result<(), PatchError> {
        let bad = |message: String| Err(PatchError::BadRequest(message));
        let sent = meta::of(config);
        if (sent.api_version(), sent.kind()) != (self.api_version, self.kind) {
            let is_readable = sent.api_version().matches('/').count() < 2;
            let (version, kind) = if is_readable { (sent.api_version(), sent.kind()) } else { ("", "") };
            return bad(format!("invalid object type: {}, Kind={kind}", versioned(version)));
        }
        if sent.field("managedFields").is_some_and(|fields| !fields.is_null()) {
            return bad("metadata.managedFields must be nil".to_owned());
        }
        let mut errors = Vec::new();
        check::validate(self.view(), self.shape(), config, "", &mut errors);
        if errors.is_empty() {
            return Ok(());
        }
        let version = versioned(self.api_version);
        let what = format!("{}/{}; {version}, Kind={}", sent.namespace(), sent.name(), self.kind);
        let errors = if let [only] = errors.as_slice() {
            only.clone()
        } else {
            format!("errors:\n  {}", errors.join("\n  "))
        };
        Err(PatchError::Unforeseen(format!("failed to create typed patch object ({what}): {errors}")))
    }

    /// The fields of an object without managed fields get one owner that stands for all earlier writes.
    fn owners_before(&self, live: &Value) -> Managers {
        self.updated(&self.nothing(), live, Managers::default(), BEFORE_FIRST_APPLY, &Elsewhere::new())
    }

    /// What a new object is compared with: Go's empty struct, or an empty object for a custom resource.
    fn nothing(&self) -> Value {
        let type_ = self.schema.type_(self.type_name).filter(|_| self.custom.is_none());
        let empty = type_.and_then(|type_| json::zero(self.schema, &Kind::Ref(type_.name)));
        empty.unwrap_or_else(|| Value::Object(serde_json::Map::new()))
    }

    /// `sent` is what the new object says of its managed fields.
    fn managers_for_update(&self, live: &Value, sent: Option<&Value>) -> Managers {
        let of_live = || Managers::read(live).unwrap_or_default();
        if !self.subresource.is_empty() {
            return of_live();
        }
        // an empty list, or a list of one empty entry, resets
        if let Some(Value::Array(entries)) = sent
            && (entries.is_empty() || *entries == [Value::Object(serde_json::Map::new())])
        {
            return Managers::default();
        }
        let sent = sent.and_then(Managers::of);
        sent.filter(|managers| !managers.is_empty()).unwrap_or_else(of_live)
    }

    fn ignored_set(&self) -> FieldSet {
        FieldSet::of_fields(self.ignored)
    }

    fn compare(&self, old: &Value, new: &Value) -> Comparison {
        compare(self.view(), self.shape(), old, new)
    }

    /// The one manager of a new object, if it says anything that can be owned.
    fn created(&self, new: &Value) -> Managers {
        let mut managers = Managers::default();
        if let Some(fields) = creation::fields(self.view(), self.shape(), new, self.ignored) {
            let owned = Owned {
                fields: Fields::of_stored(fields),
                api_version: self.api_version.to_owned(),
                time: Some(time::format_s(self.now_s)),
            };
            managers
                .entries
                .insert(Manager::new(self.manager, false, self.api_version, self.subresource), owned);
        }
        managers
    }

    /// Managers after an update by `name`: it owns what it changed, the others lose that and what is gone.
    fn updated(
        &self,
        old: &Value,
        new: &Value,
        mut managers: Managers,
        name: &str,
        elsewhere: &Elsewhere,
    ) -> Managers {
        let mut comparison = self.compare(old, new);
        let ignored = self.ignored_set();
        for set in [&mut comparison.removed, &mut comparison.modified, &mut comparison.added] {
            set.subtract(&ignored, true);
            set.subtract(&STRIPPED_SET, false);
        }
        let manager = Manager::new(name, false, self.api_version, self.subresource);
        let before = managers.entries.remove(&manager);
        self.take_from_others(&comparison, elsewhere, &mut managers, None);
        let before = before.map(|before| {
            let fields = before.fields.without(&comparison.removed);
            Owned { fields, ..before }
        });
        let own = comparison.into_changed();
        let owned = if own.is_empty() {
            before
        } else {
            Some(Owned {
                fields: match before {
                    Some(before) => before.fields.with(own),
                    None => own.into(),
                },
                api_version: self.api_version.to_owned(),
                // Upstream loses the time on the way from the Scale to its workload.
                time: (self.subresource != "scale").then(|| time::format_s(self.now_s)),
            })
        };
        managers.entries.extend(owned.map(|owned| (manager, owned)));
        managers.drop_empty();
        managers
    }

    fn take_from_others(
        &self,
        comparison: &Comparison,
        elsewhere: &Elsewhere,
        managers: &mut Managers,
        except: Option<&Manager>,
    ) {
        let changed_here = comparison.changed();
        for (manager, owned) in &mut managers.entries {
            let there = elsewhere.get(&owned.api_version);
            let changed_there = there.map(Comparison::changed);
            let changed = changed_there.as_ref().unwrap_or(&changed_here);
            let removed = &there.unwrap_or(comparison).removed;
            if Some(manager) != except && (owned.fields.may_meet(changed) || owned.fields.may_meet(removed)) {
                let set = owned.fields.set();
                let lost = set.intersection(changed);
                owned.fields = set.difference(&lost).difference(removed).into();
            }
        }
        managers.drop_empty();
    }

    /// `live` and `config` have no managed fields.
    fn merged(
        &self,
        versions: Versions<'a>,
        live: &Value,
        config: &Value,
        mut managers: Managers,
        force: bool,
    ) -> Result<(Value, Managers), Refusal> {
        let (view, shape) = (self.view(), self.shape());
        let merged = merge(view, shape, Some(live), Some(config)).unwrap_or_else(|| live.clone());
        let own = field_set(view, shape, config).recursive_difference(&self.ignored_set());
        let manager = Manager::new(self.manager, true, self.api_version, self.subresource);
        let last = managers.entries.remove(&manager);
        let last_time = last.as_ref().and_then(|last| last.time.clone());
        let owned = Owned { fields: own.into(), api_version: self.api_version.to_owned(), time: last_time };
        managers.entries.insert(manager.clone(), owned);
        let object = match last.filter(|last| !last.fields.set().is_empty()) {
            Some(last) => {
                pruning::pruned(*self, versions, merged, &managers, &last).map_err(Refusal::Conversion)?
            }
            None => merged,
        };

        let comparison = self.compare(live, &object).without(&self.ignored_set());
        let changed = comparison.changed();
        let elsewhere = versions.compare(*self, &managers, live, &object).map_err(Refusal::Conversion)?;
        let mut conflicts: Vec<Conflict> = Vec::new();
        for (other, owned) in managers.entries.iter().filter(|(other, _)| **other != manager) {
            let there = elsewhere.get(&owned.api_version).map(Comparison::changed);
            let lost = owned.fields.set().intersection(there.as_ref().unwrap_or(&changed));
            conflicts.extend(lost.paths().into_iter().map(|path| (other.clone(), path)));
        }
        if !force && !conflicts.is_empty() {
            return Err(Refusal::Conflicts(conflicts));
        }
        self.take_from_others(&comparison, &elsewhere, &mut managers, Some(&manager));
        if let Some(owned) = managers.entries.get_mut(&manager) {
            owned.fields = owned.fields.set().difference(&STRIPPED_SET).into();
            if object != *live {
                owned.time = Some(time::format_s(self.now_s));
            }
        }
        managers.drop_empty();
        Ok((object, managers))
    }

    /// Fields that client-side apply set last and that did not change since: kubectl may take them over.
    fn owned_by_last_applied(&self, live: &Value) -> FieldSet {
        let text = meta::of(live).annotation(LAST_APPLIED).unwrap_or_default();
        let Ok(applied) = serde_json::from_str::<Value>(text) else { return FieldSet::default() };
        if meta::of(&applied).api_version() != self.api_version {
            return FieldSet::default();
        }
        let comparison = self.compare(&applied, live);
        let fields = field_set(self.view(), self.shape(), &applied);
        fields.difference(&comparison.modified).difference(&comparison.added).difference(&comparison.removed)
    }
}

fn text_of(path: &[Step]) -> String {
    path.iter().map(ToString::to_string).collect()
}

fn conflict_status(conflicts: &[Conflict]) -> Status {
    let causes = conflicts.iter().map(|(manager, path)| Cause {
        reason: "FieldManagerConflict".to_owned(),
        message: format!("conflict with {}", manager.describe()),
        field: text_of(path),
    });
    let message = if let [(manager, path)] = conflicts {
        format!("Apply failed with 1 conflict: conflict with {}: {}", manager.describe(), text_of(path))
    } else {
        let mut lines = Vec::new();
        let mut before = None;
        for (manager, path) in conflicts {
            if before != Some(manager) {
                lines.push(format!("conflicts with {}:", manager.describe()));
                before = Some(manager);
            }
            lines.push(format!("- {}", text_of(path)));
        }
        format!("Apply failed with {} conflicts: {}", conflicts.len(), lines.join("\n"))
    };
    Status::apply_conflict(message, causes.collect())
}

#[cfg(test)]
mod tests;
